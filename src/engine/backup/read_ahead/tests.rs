//! Reads ahead in a model of a cluster, in which a key is its hash.

use super::*;
use dkc_types::ids::NamespaceId;
use dkc_types::namespace::TableKey;
use dkc_types::prng::Prng;
use dkc_wire::calls::backups::{RangePosition, RangeReply};

/// The table whose keys each fill a reply.
const LARGE: TableKey = TableKey { namespace: NamespaceId(1), period: 0 };

struct Cluster {
    keys: BTreeSet<(TableKey, u64)>,
    /// The last hash of each shard.
    ends: BTreeSet<u64>,
}

/// What a walk has cost.
#[derive(Debug, Default)]
struct Cost {
    rounds: usize,
    requests: usize,
    round_bytes_max: usize,
    waiting_bytes_max: usize,
}

impl Cluster {
    /// Shards of equal ranges. `tables` gives the table of each key of a shard.
    fn even(shards: u64, mut tables: impl FnMut(u64) -> Vec<TableKey>) -> Cluster {
        let width = u64::MAX / shards;
        let keys = (0..shards).flat_map(|shard| tables(shard).into_iter().zip(shard * width..));
        Cluster { keys: keys.collect(), ends: (1..shards).map(|shard| shard * width - 1).chain([u64::MAX]).collect() }
    }

    /// A reply has one key at most.
    fn reply(&self, read: &Read) -> Reply {
        let Read::Keys(ReadRange { table, from, .. }) = read else { panic!("there are no ids") };
        let table = TableKey::from(*table);
        let first = self.ends.range(..from.hash.0).next_back().map_or(0, |before| before + 1);
        let last = *self.ends.range(from.hash.0..).next().unwrap();
        let mut range = RangeReply { last_hash: KeyHash(last), ..RangeReply::default() };
        let mut rest = self.keys.range((table, from.hash.0)..=(table, last)).map(|(_, hash)| *hash);
        if let Some(hash) = rest.next() {
            range.keys.push(&hash.to_be_bytes());
            range.counts = vec![0; if table == LARGE { RangeReply::KEY_BYTES_MAX / 8 } else { 1 }];
        }
        range.next = rest.next().map(|hash| RangePosition::at(KeyHash(hash)));
        let mut later = self.keys.range((TableKey { period: table.period + 1, ..table }, 0)..);
        range.next_table = later.find(|(_, hash)| (first..=last).contains(hash)).map(|&(table, _)| table.into());
        Reply::Keys(range)
    }

    /// Checks that a walk returns each key once, and within its range. Calls `before_read` before each read.
    fn walk(&mut self, mut before_read: impl FnMut(&mut BTreeSet<u64>)) -> Cost {
        let mut reads = ReadAhead::new(Walk::everything(), Wanted::Keys);
        let (mut cost, mut ranges, mut found) = (Cost::default(), Vec::new(), Vec::new());
        loop {
            while let Some(piece) = reads.pop() {
                let Piece::Keys(Step { range, block }) = piece else { panic!("there are no ids") };
                ranges.extend(range.map(|range| range.first.0..=range.last.0));
                for hash in block.keys.iter().map(|key| u64::from_be_bytes(key.try_into().unwrap())) {
                    assert!(ranges.last().unwrap().contains(&hash));
                    found.push((block.table.scope.table_key(), hash));
                }
            }
            let mut replies = Vec::new();
            for read in reads.begin_round() {
                before_read(&mut self.ends);
                replies.push(self.reply(&read));
            }
            if replies.is_empty() {
                break;
            }
            cost.rounds += 1;
            cost.requests += replies.len();
            cost.round_bytes_max = cost.round_bytes_max.max(replies.iter().map(Reply::bytes).sum());
            reads.end_round(replies).unwrap();
            cost.waiting_bytes_max = cost.waiting_bytes_max.max(reads.waiting_bytes);
        }
        assert!(ranges.windows(2).all(|pair| pair[0].end() + 1 == *pair[1].start()), "{ranges:?}");
        found.sort_unstable();
        assert!(found.iter().eq(&self.keys));
        cost
    }
}

fn periods(count: u64) -> impl Iterator<Item = TableKey> {
    (0..count).map(|period| TableKey { namespace: NamespaceId(2), period })
}

#[test]
fn each_key_is_returned_once_and_in_its_range_while_shards_split() {
    for seed in 0..200 {
        let mut prng = Prng::new(seed);
        let key = |_| {
            let table = TableKey { namespace: NamespaceId(2 * prng.below(4) as u32), period: prng.below(3) };
            (table, prng.bits())
        };
        let keys = (0..60).map(key).collect();
        let ends = (0..prng.below(8)).map(|_| prng.bits()).chain([u64::MAX]).collect();
        let mut splits_left = 16;
        Cluster { keys, ends }.walk(|ends| {
            if splits_left > 0 && prng.chance(1, 8) {
                splits_left -= 1;
                ends.insert(prng.bits());
            }
        });
    }
}

#[test]
fn small_tables_are_read_together_also_behind_a_large_one() {
    let cost = Cluster::even(48, |_| periods(240).collect()).walk(|_| {});
    assert!(cost.rounds <= 400, "{cost:?}");

    // The large table of one shard is more than may wait.
    let replies = WAITING_BYTES_MAX / RangeReply::KEY_BYTES_MAX + 10;
    let cost = Cluster::even(12, |_| std::iter::repeat_n(LARGE, replies).chain(periods(500)).collect()).walk(|_| {});
    assert!(cost.rounds <= 12 * replies + 3 * 500, "{cost:?}");
    assert!(cost.round_bytes_max <= ROUND_REPLY_BYTES_TARGET, "{cost:?}");
    assert!(cost.waiting_bytes_max <= WAITING_BYTES_MAX + 2 * ROUND_REPLY_BYTES_TARGET, "{cost:?}");
}

#[test]
fn wrong_guesses_at_most_double_the_requests() {
    let own_periods = |shard| periods(48 * 20).filter(|table| table.period % 48 == shard).collect();
    let cost = Cluster::even(48, own_periods).walk(|_| {});
    assert!(cost.requests <= 2 * 48 * (20 + 1), "{cost:?}");
}
