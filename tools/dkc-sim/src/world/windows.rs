//! Windows of time (`top --last`): what each shard is asked and answers, and a phase that fills the sketches.

use super::World;
use crate::trending::{ShardWindow, WindowAsked};
use crate::workload::{CountersAsked, top_recent};
use dkc_engine::store::part::{PartBody, PartReply, PartRequest, PartResult};
use dkc_types::namespace::TableKey;
use dkc_wire::client::{Part, TopKReply};

/// A sketch of the usual size has room for at least this many keys in every slice.
const USUAL_EXACT_KEYS: usize = 24;

impl World {
    /// A store gets a part. Notes it if it is about a window.
    pub(super) fn note_window_asked(&mut self, part: &PartRequest) {
        let (table, body) = match &part.body {
            PartBody::Scoped(scope, body) => (scope.table_key(), &**body),
            body => (TableKey::DEFAULT, body),
        };
        if let PartBody::TopRecent { k, from, .. } = *body {
            self.windows_asked.insert((part.ticket, part.shard), WindowAsked { table, k: k as usize, from });
        }
    }

    /// A store answers a part. The model gets it if it is about a window.
    pub(super) fn note_window_answered(&mut self, reply: &PartReply) {
        let PartResult::Top { index, keys, counts, totals, window: Some(window), exhausted, .. } = &reply.body else {
            return;
        };
        let shard = reply.shard;
        let Some(mut asked) = self.windows_asked.get(&(reply.ticket, shard)).copied() else { return };
        // It may be a late answer to the first pass, which has asked for fewer keys.
        if !exhausted {
            asked.k = asked.k.min(counts.len().max(1));
        }
        // A rise that is too large for a count has an error even if it is known exactly.
        let has_error = counts.iter().zip(&window.errors).any(|(rise, error)| *error > 0 && *rise < i64::MAX);
        self.report.windows += 1;
        self.report.windows_with_errors += u64::from(has_error);
        self.report.windows_shortened += u64::from(window.since > asked.from);
        let reply = TopKReply {
            parts: vec![Part { shard, keys: counts.len() as u32, applied_index: *index, first_position: 0 }],
            keys: keys.clone(),
            counts: counts.clone(),
            totals: *totals,
            window: Some((**window).clone()),
            ..TopKReply::default()
        };
        let exact_keys_max = self.config.sketch_members_max.map_or(USUAL_EXACT_KEYS, |members| members / 4);
        self.model.shard_answered(shard, *index, ShardWindow { asked, reply, exact_keys_max, checked: false });
    }

    /// A client counts and asks about windows, while clocks go on jumping. Few entries are committed during faults,
    /// too few to fill a sketch. Some single nodes, which are cheap, get enough for slices of hours and days, and restart
    /// meanwhile.
    pub(super) fn fill_windows(&mut self) -> Result<(), String> {
        let is_long = !self.is_cluster() && self.prng.chance(1, 8);
        let steps = if self.workload.has_deadlines() { 12 } else { 5 };
        let (steps, jump_odds) = if is_long { (160, 80) } else { (steps, 4) };
        for _ in 0..steps {
            for _ in 0..if is_long { 1 } else { 3 } {
                let ask = self.workload.next(&mut self.prng);
                self.ask(0, CountersAsked::default(), ask);
            }
            if !is_long || self.prng.chance(1, 4) {
                let ask = top_recent(&mut self.prng);
                self.ask(0, CountersAsked::default(), ask);
            }
            self.fast_forward("a request is not answered", |world| world.raw_clients[0].waiting.is_empty())?;
            if self.prng.chance(1, jump_odds) {
                self.step_all_clocks();
            }
            if !self.is_cluster() && self.prng.chance(1, 2 * jump_odds) {
                self.crash(0, false)?;
            }
        }
        Ok(())
    }
}
