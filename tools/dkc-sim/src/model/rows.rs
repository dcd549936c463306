//! Checks reads by rank and by prefix against the sorted keys of the log.
//!
//! Their replies name no log indexes. So each shard may have been read in any state from the last one that a client had
//! seen before the request, up to the last one that a replica had applied before the reply. The rows of the reply must
//! be those of one such state of each shard, and its position and total must be the sums over the same states.

use std::collections::{BTreeMap, BTreeSet};

use super::{ModelRequest, ModelTable};
use crate::deadlines::{ClockLog, check_column, check_none_due};
use crate::hashes::may_have_keys;
use crate::lineage::{of_relatives, owns};
use crate::replay::Replay;
use crate::workload::ClientRequest;
use dkc_cluster::FoundingMap;
use dkc_types::ids::{Index, ShardId};
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::TableKey;
use dkc_types::ranking::{Ranking, TieOrder, Wanted};
use dkc_wire::calls::Payload;
use dkc_wire::calls::rankings::RankingList;
use dkc_wire::calls::rows::{RowList, WantedRows};
use dkc_wire::client::Reply;

/// Marks the ids of scans that have a prefix.
pub(crate) const PREFIX_SCAN_IDS: u64 = 0xffff_ffff << 32;

/// The prefix of the scan with this id.
pub(crate) fn prefix_of_scan(id: u64) -> &'static [u8] {
    if id >= PREFIX_SCAN_IDS { [&b"k1"[..], b"r", b"r2", b"x"][id as usize % 4] } else { b"" }
}

/// How many of a shard's keys precede the rows of a reply, and how many keys it has.
type Share = (u64, u64);

/// What a read has asked for.
#[derive(Clone, Copy)]
enum Asked<'a> {
    /// This many rows of a TopK, whose totals may include due keys.
    Top(usize),
    Range {
        start: i64,
        rows: usize,
    },
    Key(&'a [u8]),
    /// A key, and this many rows before and after it. The shards count only the other keys.
    Around(&'a [u8], [u64; 2]),
    Prefix(&'a [u8]),
}

impl Asked<'_> {
    fn of_rows(wanted: &WantedRows) -> Asked<'_> {
        match wanted {
            &WantedRows::Range { start, rows } => Asked::Range { start, rows: rows as usize },
            WantedRows::Key(key) => Asked::Key(key),
            WantedRows::Prefix(prefix) => Asked::Prefix(prefix),
        }
    }
}

/// A query of a list, and its answer as rows. The position of a key is that key with no rows around it.
fn rows_of_query(wanted: &Wanted, answer: Ranking) -> (Asked<'_>, RowList) {
    let (position, total) = (answer.position(), answer.total);
    let mut rows =
        RowList { preceding: position, total, keys: answer.keys, counts: answer.counts, ..RowList::default() };
    let asked = match wanted {
        &Wanted::Range { start, rows } => Asked::Range { start, rows: rows as usize },
        Wanted::Around(around) => {
            rows.preceding = position.saturating_sub(around.before.into());
            Asked::Around(&around.key, [around.before, around.after].map(u64::from))
        }
        Wanted::Positions(positions) => {
            let key = positions.keys.key(0);
            if let [Some(count)] = answer.key_counts[..] {
                rows.keys.push(key);
                rows.counts.push(count);
                rows.total += 1;
            } else {
                rows = RowList::default();
            }
            Asked::Around(key, [0, 0])
        }
    };
    (asked, rows)
}

/// An answered read, and the states that fit it so far.
struct RowsCheck<'a> {
    op: &'a ModelRequest,
    ties: TieOrder,
    asked: Asked<'a>,
    reply: RowList,
    /// For each shard that is not split.
    shares: BTreeMap<ShardId, BTreeSet<Share>>,
    /// Whether a state of the key's own shard has the count of the reply, or lacks a key that the reply lacks.
    has_seen_key: bool,
}

/// The checks of all reads that were answered since the last check.
pub(super) struct RowsChecks<'a> {
    map: &'a FoundingMap,
    clocks: &'a ClockLog,
    checks: Vec<RowsCheck<'a>>,
}

impl<'a> RowsChecks<'a> {
    pub(super) fn new(
        map: &'a FoundingMap,
        clocks: &'a ClockLog,
        requests: &'a [ModelRequest],
        found: &BTreeMap<ShardId, Replay>,
    ) -> Result<RowsChecks<'a>, String> {
        // The log of a child begins with that of its parent, so it has the states of both.
        let is_split = |shard: &ShardId| map.children_of(*shard).is_some_and(|[lower, _]| found.contains_key(&lower));
        let shards = |namespace| {
            let read = found.keys().filter(move |shard| !is_split(shard) && may_have_keys(map, **shard, namespace));
            read.map(|shard| (*shard, BTreeSet::new()))
        };

        let mut checks = Vec::new();
        for op in requests.iter().filter(|op| !op.checked) {
            let Some(Reply::Call(encoded)) = &op.reply else { continue };
            let rows = || RowList::decode(encoded).map_err(|error| error.text);
            let (ties, reads) = match &op.ask {
                ClientRequest::Rows(ties, wanted) => (*ties, vec![(Asked::of_rows(wanted), rows()?)]),
                ClientRequest::TopDescending(k) => (TieOrder::Descending, vec![(Asked::Top(*k as usize), rows()?)]),
                ClientRequest::Rankings(ties, queries) => {
                    let RankingList(answers) = RankingList::decode(encoded).map_err(|error| error.text)?;
                    if answers.len() != queries.len() {
                        return Err(format!("{queries:?} have the answers {answers:?}"));
                    }
                    let answered = queries.iter().zip(answers);
                    (*ties, answered.filter_map(|(wanted, answer)| Some(rows_of_query(wanted, answer.ok()?))).collect())
                }
                _ => continue,
            };
            for (asked, reply) in reads {
                checks.push(RowsCheck {
                    op,
                    ties,
                    asked,
                    reply,
                    shares: shards(op.counters.namespace).collect(),
                    has_seen_key: false,
                });
            }
        }
        Ok(RowsChecks { map, clocks, checks })
    }

    /// Offers the state of a shard after one of its entries to all reads that may have seen it.
    pub(super) fn offer(&mut self, shard: ShardId, index: Index, tables: &BTreeMap<TableKey, ModelTable<'_>>) {
        let nothing = ModelTable::default();
        for check in self.checks.iter_mut().filter(|check| check.shares.contains_key(&shard)) {
            let op = check.op;
            let is_stale = of_relatives(self.map, shard, &op.acked_up_to).any(|(acked, _)| index < *acked);
            if is_stale || of_relatives(self.map, shard, &op.applied_at_reply).all(|applied| index > *applied) {
                continue;
            }
            let key = TableKey { namespace: op.counters.namespace, period: op.counters.period.unwrap_or(0) };
            let table = tables.get(&key).unwrap_or(&nothing);
            let without_hidden: Vec<_> = self.clocks.hidden(op.clocks).filter_map(|at| table.without_due(at)).collect();
            for shown in without_hidden.iter().chain([table]) {
                let share = check.fit(shown, |row| owns(self.map, shard, key.namespace, row));
                check.shares.entry(shard).or_default().extend(share);
            }
        }
    }

    pub(super) fn finish(self) -> Result<(), String> {
        for check in self.checks {
            let wrong = |what| format!("{:?} in {:?} {what}: {:?}", check.op.ask, check.op.counters, check.reply);
            check.finish().map_err(wrong)?;
        }
        Ok(())
    }
}

impl RowsCheck<'_> {
    /// What a shard adds to the reply if it was read in this state. `None` if it cannot have been.
    fn fit(&mut self, table: &ModelTable<'_>, is_own: impl Fn(&[u8]) -> bool) -> Option<Share> {
        let (ties, clocks) = (self.ties, self.op.clocks);
        let mut own: Vec<_> = table.counts.iter().map(|(key, count)| (*count, *key)).collect();
        own.retain(|(_, key)| is_own(key));
        own.sort_by(|one, other| ties.compare(*one, *other));
        let all: Vec<_> = self.reply.rows().map(|(key, count)| (count, key)).collect();
        let mut listed: Vec<_> = all.iter().copied().filter(|(_, key)| is_own(key)).collect();
        let none_due = |rows: &[(i64, &[u8])]| {
            check_none_due(rows.iter().filter_map(|(_, key)| table.deadlines.get(*key).copied()), clocks).is_ok()
        };

        match self.asked {
            Asked::Prefix(prefix) => {
                own.retain(|(_, key)| key.starts_with(prefix));
                listed.sort_by(|one, other| ties.compare(*one, *other));
                let mut keys = PackedKeys::default();
                let states = self.reply.states().filter(|(key, _)| is_own(key)).inspect(|(key, _)| keys.push(key));
                let column: Vec<_> = states.map(|(_, state)| state.deadline).collect();
                (listed == own && check_column(&keys, &column, &table.deadlines, clocks).is_ok()).then_some((0, 0))
            }

            // A shard may count the other keys later than it has read the key itself.
            Asked::Key(key) => {
                let count = all.first().map(|(count, _)| *count);
                self.has_seen_key |= is_own(key) && table.counts.get(key).copied() == count;
                let Some(count) = count else { return Some((0, 0)) };
                let precedes = |row: &&(i64, &[u8])| row.1 != key && ties.compare(**row, (count, key)).is_lt();
                none_due(&own).then(|| (own.iter().filter(precedes).count() as u64, own.len() as u64))
            }

            Asked::Range { .. } | Asked::Top(_) | Asked::Around(..) => {
                // The key in the middle is read first, and adds nothing to the share of its shard.
                if let Asked::Around(key, _) = self.asked {
                    let count = all.iter().find(|row| row.1 == key).map(|row| row.0);
                    self.has_seen_key |= is_own(key) && table.counts.get(key).copied() == count;
                    if count.is_none() {
                        return Some((0, 0));
                    }
                    own.retain(|row| row.1 != key);
                    listed.retain(|row| row.1 != key);
                }
                let before = |row: &(i64, &[u8])| own.partition_point(|own| ties.compare(*own, *row).is_lt());
                let through = |row: &(i64, &[u8])| own.partition_point(|own| ties.compare(*own, *row).is_le());
                let first = all.first().map_or(0, before);
                let is_whole = matches!(self.asked, Asked::Top(rows) if all.len() < rows);
                let end = if is_whole { own.len() } else { all.last().map_or(0, through) };
                let fits = own.get(first..end) == Some(&listed[..]);
                match self.asked {
                    Asked::Top(_) => (fits && none_due(&listed)).then_some((first as u64, 0)),
                    _ => (fits && none_due(&own)).then_some((first as u64, own.len() as u64)),
                }
            }
        }
    }

    fn finish(&self) -> Result<(), String> {
        let RowList { preceding, total, needs_scan, .. } = self.reply;
        let rows: Vec<_> = self.reply.rows().map(|(key, count)| (count, key)).collect();
        let is_sorted = rows.is_sorted_by(|one, other| self.ties.compare(*one, *other).is_lt());
        let is_well_formed = match self.asked {
            Asked::Prefix(_) => !needs_scan,
            Asked::Key(key) => self.has_seen_key && rows.len() <= 1 && rows.iter().all(|row| row.1 == key),
            Asked::Around(..) if rows.is_empty() => self.has_seen_key && (preceding, total) == (0, 0),
            Asked::Around(key, [before, after]) => {
                // A side has fewer rows only at an end of the table.
                let is_full =
                    |found: u64, wanted: u64, is_at_end: bool| found == wanted || (found < wanted && is_at_end);
                let places: Vec<_> = (0u64..).zip(&rows).filter(|(_, row)| row.1 == key).map(|(at, _)| at).collect();
                let length = rows.len() as u64;
                let has_sides = |at: u64| {
                    is_full(at, before, preceding == 0) && is_full(length - 1 - at, after, preceding + length == total)
                };
                self.has_seen_key && is_sorted && matches!(places[..], [at] if has_sides(at))
            }
            Asked::Range { start, rows: rows_max } => {
                let first = if start < 0 { start + total as i64 } else { start }.clamp(0, total as i64) as u64;
                is_sorted && preceding == first && rows.len() == rows_max.min((total - first) as usize)
            }
            Asked::Top(rows_max) => is_sorted && rows.len() <= rows_max,
        };
        if !is_well_formed {
            return Err("has the wrong rows".into());
        }

        // For a missing key no other shard is read, and some may have applied no entry yet.
        if matches!(self.asked, Asked::Key(_) | Asked::Around(..)) && rows.is_empty() && (preceding, total) == (0, 0) {
            return Ok(());
        }

        let mut sums = BTreeSet::from([(0, u64::from(matches!(self.asked, Asked::Around(..))))]);
        for (shard, shares) in &self.shares {
            if shares.is_empty() {
                return Err(format!("fits no state of shard {shard}"));
            }
            let add = |sum: Share| shares.iter().map(move |share| (sum.0 + share.0, sum.1 + share.1));
            sums = sums.into_iter().flat_map(add).collect();
        }
        let expected = (if rows.is_empty() { 0 } else { preceding }, total);
        if sums.contains(&expected) { Ok(()) } else { Err(format!("has none of the positions and totals {sums:?}")) }
    }
}
