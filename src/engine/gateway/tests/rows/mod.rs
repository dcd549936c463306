//! Reads by rank and by prefix, against sorted shards that split, change, and answer in any order or twice.

mod one_shard;
mod rankings;

use std::collections::BTreeMap;

use super::splits::informed;
use crate::gateway::tests::*;
use dkc_cluster::ShardMap;
use dkc_types::limits::TOP_FIRST_MARGIN;
use dkc_types::prng::Prng;
use dkc_types::ranking::{Anchor, PrefixRows, RankQuery, RankWindow, TieOrder, model};
use dkc_wire::calls::Payload;
use dkc_wire::calls::rankings::RankingList;
use dkc_wire::calls::rows::{ReadRows, RowList, WantedRows};

const NAMESPACE: NamespaceId = NamespaceId(1);

type Row = (i64, Vec<u8>);

pub(super) fn read(namespace: NamespaceId, ties: TieOrder, wanted: WantedRows) -> ReadRows {
    ReadRows { scope: Scope { namespace, at: None }, ties, wanted }
}

fn hash(key: &[u8]) -> KeyHash {
    KeyHash::of(NAMESPACE.routing_seed(9), key)
}

fn columns(rows: &[Row]) -> (PackedKeys, Vec<i64>) {
    let mut keys = PackedKeys::default();
    let counts = rows.iter().inspect(|(_, key)| keys.push(key)).map(|(count, _)| *count).collect();
    (keys, counts)
}

fn rows_of(list: &RowList) -> Vec<Row> {
    list.rows().map(|(key, count)| (count, key.to_vec())).collect()
}

/// A gateway, and a model of its shards.
struct Cluster {
    subject: Subject,
    map: ShardMap,
    ties: TieOrder,
    /// All rows, in order.
    all: Vec<Row>,
    /// Those of each shard that was asked.
    shards: BTreeMap<ShardId, Vec<Row>>,
    prng: Prng,
    /// Whether shards split, and answers come twice.
    has_faults: bool,
    /// The parts of the last request, and the rows in their answers.
    cost: (usize, usize),
}

impl Cluster {
    fn new(seed: u64, shards: u32, keys: u64, count: impl Fn(&mut Prng, KeyHash) -> i64) -> Cluster {
        let mut prng = Prng::new(seed);
        let mut subject = informed(shards, &[]);
        subject.gateway.view.config.top_margin = TOP_FIRST_MARGIN;
        let map = ShardMap::new(Arc::clone(&subject.gateway.view.config.founding_map));
        let keys = (0..keys).map(|number| format!("{number}").into_bytes());
        let mut all: Vec<Row> = keys.map(|key| (count(&mut prng, hash(&key)), key)).collect();
        let ties = TieOrder::of(prng.chance(1, 2));
        match ties {
            TieOrder::Ascending => all.sort_by(|one, other| other.0.cmp(&one.0).then(one.1.cmp(&other.1))),
            TieOrder::Descending => all.sort_by(|one, other| other.cmp(one)),
        }
        Cluster { subject, map, ties, all, shards: BTreeMap::new(), prng, has_faults: false, cost: (0, 0) }
    }

    /// Few or many keys with few or many ties. In some, the counts depend on the shard.
    fn random(seed: u64) -> Cluster {
        let mut prng = Prng::new(!seed);
        let keys = [3, 100, 6_000][prng.below(3) as usize];
        let spread = [1, 5, 1 << 40][prng.below(3) as usize];
        let skew = prng.below(4);
        let count = |prng: &mut Prng, hash: KeyHash| match skew {
            0 => (hash.0 >> 2) as i64,
            1 if hash.0 >> 62 == 1 => (prng.below(spread) / 4) as i64,
            _ => prng.below(spread) as i64 - 2,
        };
        let mut cluster = Cluster::new(seed, 1 + prng.below(6) as u32, prng.below(keys), count);
        cluster.subject.gateway.view.config.top_margin = prng.below(2) as usize * TOP_FIRST_MARGIN;
        Cluster { has_faults: prng.chance(1, 2), ..cluster }
    }

    fn answer(&mut self, shard: ShardId, body: PartBody) -> PartResult {
        if self.has_faults && self.map.shards().len() < 12 && self.prng.chance(1, 12) {
            self.map.add_splits([shard]);
        }
        if self.map.is_split(shard) {
            return PartResult::Split { body: Box::new(body) };
        }
        let own = || self.all.iter().filter(|(_, key)| self.map.shard_of(hash(key)) == shard).cloned().collect();
        let rows = self.shards.entry(shard).or_insert_with(own);
        if let PartBody::Rankings(list) = &body {
            let rows: Vec<_> = rows.iter().map(|(count, key)| (*count, &key[..])).collect();
            let answers = list.queries.iter().map(|(_, wanted)| Ok(model::answer(&rows, list.ties, wanted, true)));
            return PartResult::Rankings(RankingList(answers.collect()));
        }
        assert!(matches!(body, PartBody::Scoped(scope, _) if scope.namespace == NAMESPACE));
        match body.unscoped() {
            PartBody::Rank(query) => {
                let window = window(rows, self.ties, query);
                self.cost.1 += window.counts.len();
                PartResult::Ranked(Box::new(window))
            }
            PartBody::Prefix { prefix, bytes_max } => {
                let found: Vec<_> = rows.iter().filter(|(_, key)| key.starts_with(prefix)).cloned().collect();
                let fits =
                    found.iter().map(|(_, key)| PrefixRows::row_bytes(key)).sum::<usize>() <= *bytes_max as usize;
                let (keys, counts) = columns(&found);
                let mut deadlines: Vec<_> = keys.iter().map(deadline).collect();
                if deadlines.iter().all(Option::is_none) {
                    deadlines.clear();
                }
                PartResult::Matches(fits.then(|| Box::new(PrefixRows { keys, counts, deadlines })))
            }
            &PartBody::TopK { k, ties, .. } => {
                assert_eq!(ties, self.ties);
                let (keys, counts) = columns(&rows[..rows.len().min(k as usize)]);
                let exhausted = rows.len() <= k as usize;
                let (totals, highest_due, window) = (Default::default(), None, None);
                let index = Index(1);
                PartResult::Top {
                    index,
                    age_micros: 0,
                    keys,
                    counts,
                    exhausted,
                    totals,
                    highest_due,
                    window,
                    expiring: 0,
                }
            }
            other => panic!("{other:?}"),
        }
    }

    /// Answers parts in random order until the request has its reply. `change` runs before each step.
    fn serve(&mut self, mut change: impl FnMut(&mut Cluster)) -> Reply {
        self.cost = (0, 0);
        let mut waiting = Vec::new();
        loop {
            let (mut replies, parts) = self.subject.output();
            if let Some((_, reply)) = replies.pop() {
                assert!(waiting.is_empty() && parts.is_empty() && self.subject.gateway.in_flight() == 0);
                return reply;
            }
            if waiting.is_empty() {
                change(self);
            }
            waiting.extend(parts);
            let PartRequest { ticket, shard, body, .. } =
                waiting.swap_remove(self.prng.below(waiting.len() as u64) as usize);
            let reply = PartReply { ticket, shard, body: self.answer(shard, body) };
            self.cost.0 += 1;

            // The links drop a second answer, unless its ticket is in use again.
            let is_repeated = self.has_faults
                && waiting.is_empty()
                && matches!(reply.body, PartResult::Ranked(_) | PartResult::Rankings(_));
            self.subject.gateway.on_reply(reply.clone());
            if is_repeated {
                self.subject.gateway.on_reply(reply);
            }
        }
    }

    fn send(&mut self, wanted: WantedRows) {
        let call = read(NAMESPACE, self.ties, wanted).into();
        self.subject.send(|encoder, out| encoder.control(out, 1, &call));
    }

    fn read(&mut self, wanted: WantedRows) -> RowList {
        self.send(wanted);
        decoded(self.serve(|_| {}))
    }

    fn check_range(&mut self, start: i64, rows: u32) {
        let list = self.read(WantedRows::Range { start, rows });
        self.check_rows(&list, start, rows);
    }

    fn check_rows(&self, list: &RowList, start: i64, rows: u32) {
        let total = self.all.len() as i64;
        let first = if start < 0 { start + total } else { start }.clamp(0, total) as usize;
        assert_eq!((list.preceding, list.total), (first as u64, total as u64));
        assert!(rows_of(list).iter().eq(self.all[first..].iter().take(rows as usize)), "{rows} rows from {start}");
    }
}

fn decoded(reply: Reply) -> RowList {
    let Reply::Call(encoded) = reply else { panic!("{reply:?}") };
    RowList::decode(&encoded).expect("valid")
}

/// A shard's answer, from its rows in the order `sorted`.
fn window(rows: &[Row], sorted: TieOrder, query: &RankQuery) -> RankWindow {
    let before = |count, key: &[u8]| match query.ties == sorted {
        true => rows.partition_point(|row| sorted.compare((row.0, &row.1[..]), (count, key)).is_lt()),
        false => rows.iter().filter(|row| query.ties.compare((row.0, &row.1[..]), (count, key)).is_lt()).count(),
    };
    let (first, count) = match &query.anchor {
        Anchor::Offset(offset) => (rows.len().min(*offset as usize), None),
        Anchor::Pair(count, key) => (before(*count, key), None),
        Anchor::Key(key) => match rows.iter().find(|row| row.1 == *key) {
            Some((count, _)) => (before(*count, key), Some(*count)),
            None => return RankWindow { total: rows.len() as u64, ..RankWindow::default() },
        },
    };
    let (keys, counts) = columns(&rows[first..rows.len().min(first + query.after as usize)]);
    RankWindow { preceding: first as u64, total: rows.len() as u64, count, keys, counts }
}

fn deadline(key: &[u8]) -> Option<UnixMillis> {
    key.ends_with(b"77").then_some(UnixMillis(key.len() as u64))
}

#[test]
fn a_rank_is_the_position_in_the_sorted_table() {
    for seed in 0..60 {
        let mut cluster = Cluster::random(seed);
        for _ in 0..cluster.all.len().min(8) {
            let position = cluster.prng.below(cluster.all.len() as u64);
            let row = cluster.all[position as usize].clone();
            let found = cluster.read(WantedRows::Key(row.1.clone()));
            assert_eq!((found.preceding, found.total), (position, cluster.all.len() as u64), "seed {seed}");
            assert_eq!(rows_of(&found), [row], "seed {seed}");
        }
        assert_eq!(cluster.read(WantedRows::Key(b"missing".to_vec())), RowList::default(), "seed {seed}");
    }
}

#[test]
fn the_shard_of_a_key_counts_once_even_if_it_is_split_between_the_steps() {
    let mut cluster = Cluster::new(1, 2, 100, |_, _| 1);
    let key = cluster.all[90].1.clone();
    cluster.send(WantedRows::Key(key.clone()));
    let PartRequest { ticket, shard, body, .. } = cluster.subject.output().1.remove(0);
    let body = cluster.answer(shard, body);
    cluster.map.add_splits([shard]);
    cluster.subject.gateway.router.routes.add_splits([shard]);
    cluster.subject.gateway.on_reply(PartReply { ticket, shard, body });
    assert_eq!(decoded(cluster.serve(|_| {})).preceding, 90);
}

#[test]
fn a_range_is_a_slice_of_the_sorted_table() {
    for seed in 0..120 {
        let mut cluster = Cluster::random(seed);
        let total = cluster.all.len() as u64;
        for _ in 0..8 {
            let start = cluster.prng.below(2 * total + 20) as i64 - total as i64 - 10;
            let rows_max = [1, 20, 10_000][cluster.prng.below(3) as usize];
            let rows = 1 + cluster.prng.below(rows_max) as u32;
            cluster.check_range(start, rows);
        }
        [0, i64::MIN, i64::MAX].into_iter().for_each(|start| cluster.check_range(start, 10));
    }
}

#[test]
fn the_cost_of_a_range_does_not_depend_on_its_depth() {
    for shards in [1, 4, 64] {
        let mut cluster = Cluster::new(1, shards, 100_000, |prng, _| prng.below(1_000) as i64);
        let shards = shards as usize;
        for start in (0..100_000).step_by(9_973) {
            for rows in [10, 10_000] {
                cluster.check_range(start, rows);
                let (parts, sent_rows) = cluster.cost;
                assert!(parts <= 5 * shards, "{shards} shards, {rows} rows from {start}: {parts} parts");
                assert!(sent_rows <= rows as usize * 3 / 2 + 132 * shards, "{shards} shards: {sent_rows} rows");
            }
        }
    }
}

#[test]
fn a_range_is_found_if_one_shard_has_all_its_rows() {
    let mut cluster = Cluster::new(1, 3, 60_000, |_, hash| (hash.0 >> 1) as i64);
    for (start, rows) in [(0, 10_000), (25_000, 10_000), (19_990, 30), (-1, 1)] {
        cluster.check_range(start, rows);
        assert!(cluster.cost.0 < 200, "{} parts", cluster.cost.0);
    }
}

#[test]
fn a_range_shows_one_state_of_each_shard_while_keys_move() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 4, 4_000, |prng, _| prng.below(1 << 30) as i64);
        let start = cluster.prng.below(4_000) as i64;
        cluster.send(WantedRows::Range { start, rows: 10 });

        // Between any two steps, the lowest keys of one shard jump to the top.
        let reply = cluster.serve(|cluster| {
            let (highest, ties) = (cluster.all[0].0, cluster.ties);
            let of_one_shard = cluster.all.iter_mut().rev().filter(|(_, key)| hash(key).0 >> 62 == 0);
            of_one_shard.take(50).for_each(|(count, _)| *count = highest + 1);
            cluster.all.sort_by(|one, other| ties.compare((one.0, &one.1), (other.0, &other.1)));
            cluster.shards.clear();
        });
        cluster.check_rows(&decoded(reply), start, 10);
    }
}

#[test]
fn a_top_with_descending_ties_has_the_highest_keys_of_its_last_tie() {
    for seed in 0..40 {
        let mut cluster = Cluster::random(seed);
        let k = 1 + cluster.prng.below(40) as u32;
        let ties = cluster.ties;
        cluster.subject.send(|encoder, out| match (encoder.within(Scope { namespace: NAMESPACE, at: None }), ties) {
            (encoder, TieOrder::Ascending) => encoder.top_k(out, 1, k, ReadConsistency::Linearizable),
            (encoder, TieOrder::Descending) => encoder.top_descending(out, 1, k, false),
        });
        let Reply::TopK(top) = cluster.serve(|_| {}) else { panic!("seed {seed}") };
        let expected = &cluster.all[..cluster.all.len().min(k as usize)];
        assert_eq!((top.keys, top.counts), columns(expected), "seed {seed}");
    }
}

#[test]
fn a_prefix_has_all_its_keys_with_their_deadlines_or_needs_a_scan() {
    for seed in 0..40 {
        let mut cluster = Cluster::random(seed);
        let prefix = format!("{}", cluster.prng.below(30)).into_bytes();
        let found = cluster.read(WantedRows::Prefix(prefix.clone()));
        assert!(!found.needs_scan && found.states().all(|(key, state)| state.deadline == deadline(key)));
        let expected: BTreeSet<_> = cluster.all.iter().filter(|(_, key)| key.starts_with(&prefix)).cloned().collect();
        assert_eq!((found.counts.len(), BTreeSet::from_iter(rows_of(&found))), (expected.len(), expected));
    }

    // Only one shard has too many.
    let mut cluster = Cluster::new(1, 2, 20_000, |_, _| 1);
    cluster.all.retain(|(_, key)| hash(key).0 >> 63 == 0 || key.len() < 3);
    assert_eq!(cluster.read(WantedRows::Prefix(Vec::new())), RowList { needs_scan: true, ..RowList::default() });
}

#[test]
fn a_refusal_in_any_step_ends_the_read() {
    for refused_part in 0..8 {
        let mut cluster = Cluster::new(1, 4, 40_000, |prng, _| prng.below(9) as i64);
        cluster.send(WantedRows::Range { start: 20_000, rows: 1 });
        let mut answered = 0;
        let reply = loop {
            let (mut replies, parts) = cluster.subject.output();
            if let Some((_, reply)) = replies.pop() {
                break reply;
            }
            for PartRequest { ticket, shard, body, .. } in parts {
                let refusal = PartResult::Refused { code: ErrorCode::NoNamespace };
                let body = if answered == refused_part { refusal } else { cluster.answer(shard, body) };
                cluster.subject.gateway.on_reply(PartReply { ticket, shard, body });
                answered += 1;
            }
        };
        assert!(matches!(reply, Reply::Error { code: ErrorCode::NoNamespace, .. }), "{reply:?}");
    }
}

#[test]
fn wrong_merges_are_noticed() {
    let tests: [(&str, fn()); 7] = [
        ("rank-ignores-the-order-of-ties", a_rank_is_the_position_in_the_sorted_table),
        ("rank-steps-share-a-ticket", a_rank_is_the_position_in_the_sorted_table),
        ("rank-counts-a-split-owner-twice", the_shard_of_a_key_counts_once_even_if_it_is_split_between_the_steps),
        ("range-trusts-the-start-of-a-window", a_range_is_a_slice_of_the_sorted_table),
        ("range-trusts-the-end-of-a-window", a_range_is_a_slice_of_the_sorted_table),
        ("top-merges-ties-ascending", a_top_with_descending_ties_has_the_highest_keys_of_its_last_tie),
        ("large-prefixes-lose-a-shard", a_prefix_has_all_its_keys_with_their_deadlines_or_needs_a_scan),
    ];
    for (name, test) in tests {
        mutant::assert_caught(name, test);
    }
}
