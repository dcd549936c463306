//! The restores that a cluster has had, and what they have done to the keys of a backup.

use super::legacy;
use crate::commands::operator::restores;
use crate::commands::session;
use anyhow::Result;
use dkc::backup::Summary;
use dkc::client::blocking::Client;
use dkc::types::session::RESTORE_NAME_PREFIX;
use dkc::wire::calls::restores::{KeyFate, RestoreList, RestoreRecord};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Earlier {
    /// Its number is 0 if it was put together from the session names of an older version.
    pub(super) record: RestoreRecord,
    /// Whether it may have restored counts that the files have too.
    pub(super) concerns_files: bool,
    /// The command that makes the cluster forget it.
    pub(super) forget: String,
}

impl Earlier {
    pub(super) fn is_legacy(&self) -> bool {
        self.record.number == 0
    }

    pub(super) fn overlaps(&self, other: &RestoreRecord) -> bool {
        !self.record.namespaces.is_disjoint(&other.namespaces)
    }

    /// Whether it has skipped keys that a restore of the same files may select.
    pub(super) fn has_skipped_keys_of(&self, other: &RestoreRecord) -> bool {
        let RestoreRecord { skipped, files, .. } = &self.record;
        self.concerns_files && !skipped.is_empty() && *files == other.files && self.overlaps(other)
    }

    /// What can be done about it while it is unfinished.
    pub(super) fn advice(&self) -> String {
        match self.is_legacy() {
            true => format!("finish it with the older dkc that began it, or abandon it with {}", self.forget),
            false => restores::advice(&self.record),
        }
    }
}

/// Reads the restores, the oldest first. Also returns the number of the last one that has begun.
///
/// The counts of another cluster are other counts, unless one cluster was restored into the other. And a restore that
/// the files know of was before the backup, so it cannot have undone a delete after it.
pub(super) fn read(client: &mut Client, own: &RestoreRecord, files: &[Summary]) -> Result<(Vec<Earlier>, u64)> {
    // The names of sessions and those of older records begin alike. A session that is listed has its record by now.
    let names = session::with_prefix(client, RESTORE_NAME_PREFIX.trim_end_matches('-').as_bytes())?;
    let RestoreList { mut records, last } = crate::requests::restores::list(client)?;
    restores::note_expired(&mut records, &names);
    let namespaces = if names.is_empty() { Vec::new() } else { client.namespaces()? };
    let mut all = legacy::restores(&names, &records, &namespaces, own, files);
    for record in records {
        let is_saved = legacy::are_saved(files, RestoreRecord::session_name(record.id).as_bytes());
        let concerns_files = !is_saved && !record.clusters.is_disjoint(&own.clusters);
        all.push(Earlier { forget: format!("`dkc restore --forget {}`", record.number), record, concerns_files });
    }
    Ok((all, last))
}

/// A key, with the name of its namespace and the number of its period.
pub(super) type FullKey<'a> = (&'a str, u64, &'a [u8]);

/// The last restore that has dealt with a key, if it has done this to it. It skips only keys that hold no saved count.
pub(super) fn last_if<'a>(
    fate: KeyFate,
    earlier: &[&'a Earlier],
    (name, period, key): FullKey<'_>,
) -> Option<&'a Earlier> {
    let mut concerned = earlier.iter().rev().filter(|one| one.concerns_files);
    let (last, done) = concerned.find_map(|one| Some((*one, one.record.fate(name, period, key)?)))?;
    (done == fate).then_some(last)
}
