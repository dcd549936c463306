//! Which writes a leader may log while it does not know the cluster's time.
//!
//! An entry without a time deletes no due key. It could add to one, and the next sweep would delete that increment. So
//! it must touch no key that has a deadline when it is applied. The applied state shows that once no unapplied entry
//! can set a deadline (`Replica::may_get_deadlines`). Entries without a time set none, so they do not wait for each
//! other.

use crate::store::command::{Batch, CaseLists, CommandError, CommandPart};
use crate::store::counting::CountingShard;
use crate::store::meta::cluster_clock::ClusterTime;
use crate::store::part::PartReply;
use crate::store::replica::{Replica, WaitingPart};
use dkc_mutant::mutant;
use dkc_types::operation::Operation;

impl Replica {
    /// Sends the waiting parts that need the time back to their gateways.
    pub(in crate::store) fn postpone_timed_parts(&mut self, routing_seed: u64, replies: &mut Vec<PartReply>) {
        let is_timed = |replica: &Replica, part: &WaitingPart| {
            replica.machine.counting().is_some_and(|shard| needs_time(shard, routing_seed, &part.encoded) != Ok(false))
        };
        self.postpone_waiting(is_timed, replies);
    }

    /// As a leader without the time: whether entries that are not applied yet may set deadlines.
    pub(crate) fn may_get_deadlines(&self, time: ClusterTime<'_>) -> bool {
        time.own_clock().is_some()
            && !mutant!("unapplied-deadlines-overlooked")
            && self.machine.counting().is_some()
            && (!self.group.has_applied_own_term()
                || !self.machine.is_consistent()
                || self.group.applied() < self.sweeper.last_timed().min(self.group.last()))
    }
}

/// Whether an encoded part may only be logged in an entry with a time.
fn needs_time(shard: &CountingShard, routing_seed: u64, encoded: &[u8]) -> Result<bool, CommandError> {
    let mut batch = Batch::of_part(encoded);
    let Some(CommandPart::Increments { scope, count, cases: lists, events, .. }) = batch.next_part()? else {
        return Ok(false);
    };

    // First the cases that need no look at the keys.
    let expiring = shard
        .counters_of(scope)
        .filter(|counters| counters.deadline_count() > 0 && !mutant!("deadlines-served-without-a-time"));
    match lists {
        // The deadline of an id goes by the time of its entry.
        _ if events.is_some() => return Ok(true),
        None if expiring.is_none() => return Ok(false),
        Some(_) if scope.periods.is_some() => return Ok(true),
        _ => {}
    }

    // One key with a deadline, or one operation that needs the time, decides for the whole part.
    let hasher = scope.hasher(routing_seed);
    let mut lists = lists.map(CaseLists::reader);
    for _ in 0..count {
        let item = batch.next_increment(hasher)?;
        let is_timed = match lists.as_mut().map(|lists| lists.read(item.delta)).transpose()? {
            Some(Operation::Throttle(_)) if mutant!("throttles-without-a-time") => false,
            operation => operation.is_some_and(Operation::needs_time),
        };
        let deadline = expiring.and_then(|counters| counters.state(item.hash, item.key)?.deadline);
        if deadline.is_some() || is_timed {
            return Ok(true);
        }
    }
    Ok(false)
}
