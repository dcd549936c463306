//! A TopK with a *floor*. It waits only for due keys that can be in the client's answer.
//!
//! The shard finds its highest keys first, due or not. If due keys among them reach the floor, the read waits for their
//! sweep, and then begins again. Other due keys are left out, and the reply has the highest of their counts. The
//! gateway uses the list only if its answer ends above that count (`gateway/top/merge.rs`), so no key is hidden.

use super::ConfirmedRead;
use crate::store::Store;
use crate::store::counting::CountingShard;
use crate::store::part::{PartBody, PartReply, PartResult};
use dkc_mutant::mutant;
use dkc_types::keys::PackedKeys;

impl Store {
    /// Replies to a TopK with a floor, unless it has to wait for due keys in `answer`.
    pub(in crate::store) fn reply_without_due_keys(
        &mut self,
        position: usize,
        mut read: ConfirmedRead,
        mut answer: PartResult,
    ) {
        let replica = &mut self.replicas[position];
        let shard = replica.shard;
        if let Some(counting) = replica.machine.counting_mut()
            && !mutant!("top-lists-due-keys")
        {
            read.awaited = counting.omit_due_keys(&read, &mut answer);
        }

        let ticket = read.ticket;
        if read.awaited.is_empty() || self.admit_read(position, read).is_some() {
            self.output.replies.push(PartReply { ticket, shard, body: answer });
        }
    }
}

impl CountingShard {
    /// Removes the keys from an answer that are due at the time of its read. Returns those that reach the floor.
    fn omit_due_keys(&mut self, read: &ConfirmedRead, answer: &mut PartResult) -> PackedKeys {
        let mut awaited = PackedKeys::default();
        let PartBody::TopK { floor: Some(floor), .. } = read.body else { return awaited };
        let PartResult::Top { keys, counts, exhausted, highest_due, .. } = answer else { return awaited };
        // A read has a time if its table has deadlines.
        let Some((counters, time)) = self.counters_of(read.scope).zip(read.time) else { return awaited };
        if !counters.may_have_due(time) {
            return awaited;
        }

        let listed = std::mem::take(keys);
        let hasher = counters.hasher();
        let hashed: Vec<_> = listed.iter().map(|key| (hasher.hash(key), key)).collect();
        let mut states = Vec::with_capacity(listed.len());
        counters.states(&hashed, &mut states);
        self.tables.charge(listed.len());

        for ((key, count), state) in listed.iter().zip(std::mem::take(counts)).zip(states) {
            if !state.is_some_and(|state| state.is_due(time)) {
                keys.push(key);
                counts.push(count);
                continue;
            }
            if count >= floor {
                awaited.push(key);
            }
            highest_due.get_or_insert(count);
            *exhausted = false;
        }
        awaited
    }
}
