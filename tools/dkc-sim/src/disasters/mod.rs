//! A disaster drill: only some nodes survive, perhaps with damaged files. They are salvaged, a restore chooses among their
//! files, and the result is compared with the undamaged logs and with what was committed.
//!
//! - A replica that reports no loss has the counts and event ids of its whole log, committed or not.
//! - A replica that reports lost entries lacks no others.
//! - With a damaged checkpoint, both hold for all hashes that are not reported as damaged.
//! - The time in the report is that of a committed entry with no lost entry before it.
//! - Without damage nothing is reported as lost, and the chosen source lacks no committed entry that another survivor has.
//! - The restored counts are those of the chosen sources: no two sources are added.
//! - A period that is restored as closed has its final counts.

mod closed_periods;
mod damage;
#[cfg(test)]
mod redelivery;
mod truth;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ledger::Ledger;
use super::lineage::of_relatives;
use super::report::Report;
use dkc_cluster::ShardMap;
use dkc_counters::Pool;
use dkc_engine::backup::{Block, Header, Item, Reader, Selection, SourceId, Summary, Table};
use dkc_engine::host::MemoryDir;
use dkc_engine::store::StoreConfig;
use dkc_engine::store::salvage::{Salvage, SalvageConfig};
use dkc_types::event::{EventDigest, EventRecord};
use dkc_types::ids::{NodeId, ShardId, StoreId};
use dkc_types::operation::KeyState;
use dkc_types::prng::Prng;
use dkc_wal::WalIdentity;
use truth::{TrueLog, TrueStore};

/// The count and deadline of a key, and its event ids.
type SavedKey = (KeyState, BTreeMap<EventDigest, EventRecord>);
type Counts = BTreeMap<(Table, Vec<u8>), SavedKey>;

/// A node that has survived.
pub(super) struct Survivor {
    pub(super) id: NodeId,
    /// Whether all its stores must have a log.
    pub(super) opened: bool,
    pub(super) stores: Vec<MemoryDir>,
}

/// One drill.
pub(super) struct Drill<'a> {
    pub(super) config: &'a StoreConfig,
    /// The committed entries.
    pub(super) ledger: &'a Ledger,
    /// Whether the world has one node. Then all entries in its log are committed.
    pub(super) is_single: bool,
    pub(super) all_survive: bool,
    pub(super) damages_files: bool,
    pub(super) prng: Prng,
    pub(super) report: &'a mut Report,
}

/// The file of a survivor, and the true log of each of its replicas.
struct SalvagedNode {
    file: Vec<u8>,
    logs: BTreeMap<ShardId, Vec<TrueLog>>,
}

impl Drill<'_> {
    /// Salvages the survivors, and checks the result.
    pub(super) fn run(&mut self, survivors: Vec<Survivor>) -> Result<(), String> {
        let nodes: Vec<_> = survivors.into_iter().map(|one| self.salvage(one)).collect::<Result<_, _>>()?;
        let summaries = nodes.iter().map(|node| Summary::read(&node.file[..]).map_err(|error| error.to_string()));
        let summaries: Vec<_> = summaries.collect::<Result<_, _>>()?;
        let selection = Selection::of(&summaries).map_err(|error| error.to_string())?;
        check_restored_counts(self.config.founding_map.routing_seed, &nodes, &selection)?;
        self.check_closed_periods(&nodes, &selection)?;
        if !self.damages_files {
            self.check_choice(&nodes, &selection)?;
        }
        self.report.drills += 1;
        Ok(())
    }

    /// Writes the file of a node, and checks each of its replicas.
    fn salvage(&mut self, Survivor { id, opened, stores }: Survivor) -> Result<SalvagedNode, String> {
        let StoreConfig { cluster, wal, secret, ref founding_map, .. } = *self.config;
        let header = Header { cluster, routing_seed: founding_map.routing_seed, salvaged: Some(id) };
        let (mut file, mut found) = (Vec::new(), Vec::new());
        let mut salvage = Salvage::new(&mut file, &header).map_err(|error| error.to_string())?;
        for (number, mut dir) in (0..).zip(stores) {
            let store = WalIdentity { cluster, node: id, store: StoreId(number) };
            let mut truth = TrueStore::read(&mut dir, store, wal, self.ledger)?;
            if self.damages_files {
                damage::inflict(&mut dir, store.store, truth.end, &mut self.prng);
                truth.note_damage(&mut dir, store, wal);
            }
            let pool = &Pool::borrowed();
            let config = SalvageConfig { store, wal, opened_before: opened, founding_map, secret, pool };
            found.push((truth, salvage.add_store(&config, &mut dir).map_err(|error| error.to_string())?));
        }
        salvage.finish().map_err(|error| error.to_string())?;
        let mut ranges = read_ranges(&file, |_, _| {})?.into_iter();
        let mut logs = BTreeMap::<ShardId, Vec<TrueLog>>::new();
        for (number, (truth, store)) in found.into_iter().enumerate() {
            let located = |what| format!("the salvage of store {number} of node {id}: {what}; {store:?}");
            if !self.damages_files {
                truth.check_nothing_is_lost(&store).map_err(located)?;
            }
            for replica in &store.replicas {
                let counts = (replica.shard != ShardId::META)
                    .then(|| ranges.by_ref().take(replica.pieces.len()).flatten().collect::<Counts>());
                let ledger = (!self.is_single).then_some(self.ledger);
                let compared = truth.check(founding_map, replica, counts.as_ref(), ledger).map_err(located)?;
                let has_lost = replica.freshness.entries_lost > 0;
                self.report.salvages_compared += u64::from(compared);
                self.report.lossy_salvages_compared += u64::from(compared && has_lost);
            }
            truth.logs.into_iter().for_each(|(shard, log)| logs.entry(shard).or_default().push(log));
        }
        Ok(SalvagedNode { file, logs })
    }

    fn check_choice(&mut self, nodes: &[SalvagedNode], selection: &Selection<'_>) -> Result<(), String> {
        for span in &selection.spans {
            let Some(source) = span.source else { continue };
            let range = selection.range(source);
            let (shard, last) = (range.shard, range.freshness.last);
            // A parent may be the source of hashes that its descendants have now.
            let map = &self.config.founding_map;
            let present = ShardMap::with_splits(Arc::clone(map), self.ledger.splits());
            let owner = shard.max(present.shard_of(span.first));
            let committed = self.ledger.entries(owner);
            let logs = || nodes.iter().flat_map(|node| of_relatives(map, owner, &node.logs)).flatten();
            let chosen = logs().find(|log| log.last == last).ok_or("the chosen source has no survivor's log")?;
            let has = chosen.entries_among(committed);
            // An entry of an earlier term may have been committed after the chosen log's term (Raft's figure 8). The
            // survivors cannot know that.
            let better = logs().find(|log| log.last.term >= last.term && log.entries_among(committed) > has);
            if better.is_some() || (self.all_survive && has < committed.len()) {
                return Err(format!(
                    "the source of shard {shard} ends with {last:?}, and lacks committed entry {}",
                    has + 1
                ));
            }
            self.report.longer_logs_passed_over += u64::from(logs().any(|log| log.last.index > last.index));
        }
        Ok(())
    }
}

/// The counts of each range of a file. `filter` may remove keys from a block of a range.
fn read_ranges(file: &[u8], filter: impl Fn(usize, &mut Block)) -> Result<Vec<Counts>, String> {
    let mut reader = Reader::new(file).map_err(|error| error.to_string())?;
    let (mut ranges, mut table) = (Vec::<Counts>::new(), Table::default());
    loop {
        match reader.next_item().map_err(|error| error.to_string())? {
            Item::Range(_) => ranges.push(Counts::new()),
            Item::Block(mut block) => {
                let range = ranges.len() - 1;
                filter(range, &mut block);
                table = block.table;
                for (key, state) in block.rows() {
                    if ranges[range].insert((block.table, key.to_vec()), (state, BTreeMap::new())).is_some() {
                        return Err(format!("key {key:?} is twice in a salvaged range"));
                    }
                }
            }
            Item::Ids(block) => {
                for (key, ids) in block.rows() {
                    if let Some((_, saved)) = ranges.last_mut().and_then(|range| range.get_mut(&(table, key.to_vec())))
                    {
                        saved.extend(ids.iter().map(|id| (id.digest, *id)));
                    }
                }
            }
            Item::KeylessIds(_) | Item::History(_) => {}
            Item::End(..) => return Ok(ranges),
        }
    }
}

fn check_restored_counts(seed: u64, nodes: &[SalvagedNode], selection: &Selection<'_>) -> Result<(), String> {
    for (file, node) in nodes.iter().enumerate() {
        let restored = read_ranges(&node.file, |range, block| selection.filter(SourceId { file, range }, block))?;
        for (range, (mut expected, restored)) in
            read_ranges(&node.file, |_, _| {})?.into_iter().zip(restored).enumerate()
        {
            let chosen = || selection.spans.iter().filter(|span| span.source == Some(SourceId { file, range }));
            expected.retain(|(table, key), _| {
                let hash = table.scope.hasher(seed).hash(key);
                chosen().any(|span| (span.first..=span.last).contains(&hash)) && selection.includes(file, *table)
            });
            if restored != expected {
                return Err(format!("range {range} of file {file} restores {restored:?}, and not {expected:?}"));
            }
        }
    }
    Ok(())
}
