//! In some worlds, raw clients read by rank and by prefix. They also fill the tables with more keys, whose counts tie.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::WAITING_MAX;
use crate::model::PREFIX_SCAN_IDS;
use crate::workload::{ClientRequest, CountersAsked};
use crate::world::World;
use crate::world::slow::is_slow;
use dkc_types::ids::{FormatLevel, Index};
use dkc_types::keys::PackedKeys;
use dkc_types::prng::{Prng, mix};
use dkc_types::ranking::{Around, Place, Positions, TieOrder, Wanted};
use dkc_types::update::{Bounds, Update};
use dkc_wire::calls::Payload;
use dkc_wire::calls::rows::{RowList, WantedRows};
use dkc_wire::client::Reply;

/// How many keys these clients add to those of the workload.
const TIED_KEYS: u64 = 80;
/// The steps of a burst of these requests, and their length.
const BURST_STEPS: usize = 300;
const BURST_STEP_MICROS: u64 = 2_000;

/// The random numbers of these clients, if a world has them. Other worlds are the same as without them.
pub(in crate::world) fn rows_prng(seed: u64) -> Option<Prng> {
    let mut prng = Prng::new(mix(seed ^ 0x7a4c));
    (prng.chance(1, 8) && !is_slow(seed)).then_some(prng)
}

fn tied_key(prng: &mut Prng) -> Vec<u8> {
    format!("r{}", prng.below(TIED_KEYS)).into_bytes()
}

fn choose_query(prng: &mut Prng, keys: &[Vec<u8>]) -> Wanted {
    let key = if prng.chance(1, 3) { keys[prng.below(keys.len() as u64) as usize].clone() } else { tied_key(prng) };
    match prng.below(3) {
        0 => Wanted::Range { start: prng.below(TIED_KEYS) as i64 - 30, rows: 1 + prng.below(12) as u32 },
        1 => {
            let mut keys = PackedKeys::default();
            keys.push(&key);
            Wanted::Positions(Arc::new(Positions { keys, places: vec![Place::Key(0)] }))
        }
        _ => {
            let (before, after) = (prng.below(8) as u32, prng.below(8) as u32);
            Wanted::Around(Arc::new(Around { key, count: None, before, after, counts: Bounds::NONE }))
        }
    }
}

fn choose_request(prng: &mut Prng, keys: &[Vec<u8>]) -> ClientRequest {
    let ties = TieOrder::of(prng.chance(1, 2));
    let wanted = match prng.below(14) {
        0..=3 => {
            let update = if prng.chance(1, 6) { Update::Delete } else { Update::Add };
            let deltas = if update == Update::Delete { 1 } else { 2 };
            let items = (0..=prng.below(20 * deltas)).map(|_| (tied_key(prng), prng.below(deltas) as i64)).collect();
            return ClientRequest::Increment { items, update, want_values: true };
        }
        4 => return ClientRequest::TopDescending(1 + prng.below(30) as u32),
        5 => WantedRows::Key(keys[prng.below(keys.len() as u64) as usize].clone()),
        6 | 7 => WantedRows::Key(tied_key(prng)),
        8 => WantedRows::Prefix([&b"k"[..], b"k1", b"r", b"r3", b"x"][prng.below(5) as usize].to_vec()),
        12.. => return ClientRequest::Rankings(ties, (0..=prng.below(3)).map(|_| choose_query(prng, keys)).collect()),
        _ => WantedRows::Range { start: prng.below(TIED_KEYS) as i64 - 20, rows: 1 + prng.below(12) as u32 },
    };
    ClientRequest::Rows(ties, wanted)
}

impl World {
    /// Sends such a request in addition to another one, about the same counters.
    pub(super) fn ask_about_rows(&mut self, client: usize, counters: CountersAsked) {
        let Some(prng) = &mut self.rows_prng else { return };
        // The model must know the period.
        let is_known = counters.period.is_some() || counters == CountersAsked::default();
        if is_known && self.raw_clients[client].waiting.len() < WAITING_MAX {
            let ask = choose_request(prng, self.workload.keys());
            self.ask(client, counters, ask);
        }
    }

    /// Keeps one table busy with such requests, so that it builds, uses and drops ordered indexes while its keys change.
    /// The last requests are still under way afterwards.
    pub(in crate::world) fn ask_about_rows_in_a_burst(&mut self) -> Result<(), String> {
        if self.rows_prng.is_none() || self.levels.present < FormatLevel::OLDEST {
            return Ok(());
        }
        let counters = self.choose_counters(true);
        for step in 0..BURST_STEPS {
            let client = step % self.raw_clients.len();
            if self.raw_clients[client].waiting.len() < WAITING_MAX / 2 {
                self.ask_about_rows(client, counters);
            }
            self.disturb_burst(step, client, counters)?;
            self.timed_step(BURST_STEP_MICROS)?;
        }
        Ok(())
    }

    /// During other faults few reads are answered. So in a healed world, a burst meets the workload with its deadlines,
    /// a split, and the restart of a node.
    fn disturb_burst(&mut self, step: usize, client: usize, counters: CountersAsked) -> Result<(), String> {
        let Some(prng) = self.rows_prng.as_mut().filter(|_| self.is_healed) else { return Ok(()) };
        if step == BURST_STEPS / 3 {
            self.order_any_split();
        } else if step == BURST_STEPS / 2 {
            let node = prng.below(self.nodes.len() as u64) as usize;
            self.crash(node, false)?;
            self.open_all()?;
        } else if prng.chance(1, 8) && self.raw_clients[client].waiting.len() < WAITING_MAX {
            let ask = self.workload.next(prng);
            self.ask(client, counters, ask);
        }
        Ok(())
    }

    /// The id of a new scan. Some ids stand for a prefix.
    pub(super) fn choose_scan_id(&mut self) -> u64 {
        let has_prefix = self.rows_prng.as_mut().is_some_and(|prng| prng.chance(2, 3));
        self.prng.bits() | if has_prefix { PREFIX_SCAN_IDS } else { 0 }
    }

    /// If the reply is to a read by rank or by prefix, notes how far the shards have come. A TopK becomes a
    /// [`RowList`].
    pub(super) fn note_rows(&mut self, op: usize, reply: Reply) -> Reply {
        let reply = match (&self.model.requests[op].ask, reply) {
            (ClientRequest::Rows(..), reply @ Reply::Call(_)) => reply,
            (ClientRequest::Rankings(..), reply @ Reply::Call(_)) => {
                self.report.ranking_lists += 1;
                reply
            }
            (ClientRequest::TopDescending(_), Reply::TopK(top)) => {
                Reply::Call(RowList { keys: top.keys, counts: top.counts, ..RowList::default() }.encode())
            }
            (_, reply) => return reply,
        };

        // The ledger has what replicas had applied before they crashed. That of a single node lags behind, so a reply
        // that arrives during its crash may have seen any entry.
        let is_unknown = !self.is_cluster() && self.nodes[0].process.is_none();
        let last = |shard| if is_unknown { Index(u64::MAX) } else { self.ledger.last_index(shard) };
        let logged = self.ledger.splits().chain(self.shards());
        let mut applied: BTreeMap<_, _> = logged.map(|shard| (shard, last(shard))).collect();
        for core in self.nodes.iter().flat_map(|node| &node.process).flat_map(|process| &process.stores) {
            for group in core.store.status().shards.iter().filter_map(|status| core.store.group(status.shard)) {
                let index = applied.entry(group.shard()).or_default();
                *index = group.applied().max(*index);
            }
        }
        self.model.requests[op].applied_at_reply = applied;
        self.report.row_reads += 1;
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::rows_prng;
    use crate::{Report, run};

    #[test]
    fn ranks_ranges_and_prefixes_agree_with_the_log_during_faults() {
        let mut all = Report::default();
        for seed in (0..).filter(|seed| rows_prng(*seed).is_some()).take(8) {
            all.add(&run(seed).unwrap_or_else(|violation| panic!("{violation}")));
        }
        let Report { row_reads, ranking_lists, index_builds, index_reads, index_drops, .. } = all;
        assert!(row_reads > 100 && index_builds > 0 && index_reads > 100 && index_drops > 0, "{all:?}");
        assert!(ranking_lists > 20, "{all:?}");
    }
}
