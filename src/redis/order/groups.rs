//! Lets ranks share a wave with the writes of their set (`sorted_set::timeline`).
//!
//! A *group* is the merged commands of a set in one wave. They share a request, so a rank may join them, and further
//! ones may follow it. That holds only while no other command on the set is in that wave or a later one. For everything
//! else, a rank in a group is a read of the whole table.
//!
//! The positions are read after the scores. So behind a rank, a read of scores joins only if the group has written its
//! members: it then shows nothing that the replies to those writes do not.

use std::collections::BTreeMap;

use crate::request::Arguments;
use crate::task::{Form, Task};
use dkc_mutant::mutant;
use dkc_types::limits::{POSITION_KEYS_MAX, RANKING_KEY_BYTES_MAX};

/// Tables and keys are named by the positions of their holders.
#[derive(Default)]
pub(super) struct Groups {
    /// The latest group of each table.
    latest: BTreeMap<usize, Group>,
    /// The wave of the last merged write of each key.
    written: BTreeMap<usize, u32>,
}

#[derive(Clone, Copy, Default)]
struct Group {
    /// `None` until the table has a merged command.
    wave: Option<u32>,
    has_rank: bool,
    /// The members of its commands, and their size. One query has to name them all.
    members: usize,
    member_bytes: usize,
    /// The first wave behind the other commands on the table.
    free_from: u32,
}

impl Group {
    fn with(self, arguments: &Arguments<'_>) -> Group {
        let member_bytes = self.member_bytes + arguments.keys().map(<[u8]>::len).sum::<usize>();
        Group { members: self.members + arguments.keys.len(), member_bytes, ..self }
    }
}

impl Groups {
    /// The wave of a table's group, if a command may join it. Other commands need a group only if it has a rank.
    pub(super) fn open_wave(&self, table: usize, is_rank: bool, arguments: &Arguments<'_>) -> Option<u32> {
        let group = self.latest.get(&table).filter(|group| is_rank || group.has_rank)?.with(arguments);
        let fits = group.members <= POSITION_KEYS_MAX && group.member_bytes <= RANKING_KEY_BYTES_MAX;
        group.wave.filter(|wave| fits && (*wave >= group.free_from || mutant!("groups-ignore-other-commands")))
    }

    /// Whether merged commands write all these keys in a wave.
    pub(super) fn are_written(&self, keys: &[usize], wave: u32) -> bool {
        keys.iter().all(|key| self.written.get(key) == Some(&wave))
    }

    /// Notes the keys of a merged write.
    pub(super) fn record_write(&mut self, keys: &[usize], wave: u32) {
        self.written.extend(keys.iter().map(|key| (*key, wave)));
    }

    /// Notes a command that locks a table.
    pub(super) fn record(&mut self, table: usize, wave: u32, task: &Task, arguments: &Arguments<'_>) {
        let group = self.latest.entry(table).or_default();
        if task.form != Form::Merged || arguments.set.is_none() {
            group.free_from = group.free_from.max(wave + 1);
            return;
        }
        if group.wave < Some(wave) {
            *group = Group { wave: Some(wave), free_from: group.free_from, ..Group::default() };
        }
        if group.wave == Some(wave) {
            *group = Group { has_rank: group.has_rank || task.is_merged_rank(), ..group.with(arguments) };
        }
    }
}
