//! Ranges and ranks in both directions, against the definitions of Redis.

use std::collections::BTreeMap;

use super::{Subject, Table, named};
use dkc_types::error::ErrorCode;
use dkc_types::ids::NamespaceId;
use dkc_types::namespace::{Namespace, Scope};
use dkc_types::prng::Prng;
use dkc_types::ranking::{TieOrder, Wanted, model};
use dkc_wire::calls::rankings::{RankingList, ReadRankings};
use dkc_wire::calls::rows::{ReadRows, RowList, WantedRows};

/// The rows of a table, the highest count first.
pub(super) fn sorted(table: &Table, ties: TieOrder) -> Vec<(&[u8], i64)> {
    let mut rows: Vec<_> = table.iter().map(|(key, count)| (&key[..], *count)).collect();
    rows.sort_by(|(key, count), (other_key, other_count)| ties.compare((*count, key), (*other_count, other_key)));
    rows
}

/// The reply of a gateway.
pub(super) fn read_rows(table: &Table, call: &ReadRows) -> RowList {
    let rows = sorted(table, call.ties);
    let (first, length) = match call.wanted {
        WantedRows::Key(ref wanted) => match rows.iter().position(|(key, _)| key == wanted) {
            Some(position) => (position, 1),
            None => return RowList::default(),
        },
        WantedRows::Range { start: start @ 0.., rows: length } => (rows.len().min(start as usize), length),
        WantedRows::Range { start, rows: length } => (rows.len().saturating_sub(start.unsigned_abs() as usize), length),
        WantedRows::Prefix(_) => panic!("no command reads a prefix"),
    };
    let mut list = RowList { preceding: first as u64, total: rows.len() as u64, ..RowList::default() };
    for (key, count) in rows.into_iter().skip(first).take(length as usize) {
        list.keys.push(key);
        list.counts.push(count);
    }
    list
}

/// The same for many queries.
pub(super) fn read_rankings(sets: &BTreeMap<NamespaceId, (Namespace, Table)>, call: &ReadRankings) -> RankingList {
    let answer = |(scope, wanted): &(Scope, Wanted)| {
        let (_, table) = sets.get(&scope.namespace).ok_or(ErrorCode::NoNamespace)?;
        let rows: Vec<_> = sorted(table, call.ties).into_iter().map(|(key, count)| (count, key)).collect();
        Ok(model::answer(&rows, call.ties, wanted, false))
    };
    RankingList(call.queries.iter().map(answer).collect())
}

/// A set with many ties, and its members in the order of `ZRANGE`.
pub(super) fn set_of(members: usize) -> (Subject, Vec<String>) {
    let mut rows: Vec<_> = (0..members).map(|number| (number as i64 % 7 - 3, format!("{number:05}"))).collect();
    let mut subject = Subject::new();
    *subject.create(named("s")) = rows.iter().map(|(score, member)| (member.clone().into_bytes(), *score)).collect();
    rows.sort();
    (subject, rows.into_iter().map(|(_, member)| member).collect())
}

/// The reply of Redis to a range of these members.
fn range_of(members: &[String], start: i64, stop: i64) -> String {
    let size = members.len() as i128;
    let [start, stop] = [start, stop].map(|at| i128::from(at) + if at < 0 { size } else { 0 });
    let found: Vec<_> = (0..).zip(members).filter(|(position, _)| (start..=stop).contains(position)).collect();
    format!("*{} ", found.len()) + &found.iter().map(|(_, member)| format!("$5 {member} ")).collect::<String>()
}

#[test]
fn ranges_and_ranks_follow_the_order_of_redis_in_both_directions() {
    for (seed, size) in (0..).zip([0, 1, 5, 255, 256, 257, 700]) {
        let mut prng = Prng::new(seed);
        let (mut subject, ascending) = set_of(size);
        let descending: Vec<_> = ascending.iter().rev().cloned().collect();
        for _ in 0..120 {
            let [start, stop] = [(); 2].map(|()| match prng.below(6) {
                0 => [i64::MIN, -1, 0, i64::MAX][prng.below(4) as usize],
                1 => prng.below(21) as i64 - 10,
                _ => prng.below(3 * size as u64 + 1) as i64 - 3 * size as i64 / 2,
            });
            for (command, members) in [("zrange", &ascending), ("zrevrange", &descending)] {
                let command = format!("{command} s {start} {stop}\n");
                assert_eq!(subject.say(&command), range_of(members, start, stop), "{size} members: {command}");
            }
        }
        for (command, members) in [("zrank", &ascending), ("zrevrank", &descending)] {
            for (position, member) in members.iter().enumerate().step_by(37) {
                assert_eq!(subject.say(format!("{command} s {member}\n")), format!(":{position} "));
            }
            assert_eq!(subject.say(format!("{command} s x\n{command} s \"\" withscore\n")), "$-1 *-1 ");
            assert_eq!(subject.say(format!("{command} other x\n{command} s x withscore\n")), "$-1 *-1 ");
            assert!(subject.say(format!("{command} s x withscores\n")).starts_with("-ERR syntax"));
        }
    }
}

#[test]
fn a_range_has_ten_thousand_members_at_any_depth() {
    let (mut subject, members) = set_of(20_001);
    for (start, stop) in [(0, 9_999), (10_001, -1), (-10_000, i64::MAX), (15_000, 15_009)] {
        assert_eq!(subject.say(format!("zrange s {start} {stop}\n")), range_of(&members, start, stop));
    }
    for range in ["0 -1", "0 10000", "10000 -1"] {
        assert!(subject.say(format!("zrevrange s {range}\n")).starts_with("-ERR a range has at most 10,000"));
    }
    assert_eq!(subject.say(format!("zrevrank s {} withscore\n", members[0])), "*2 :20000 $2 -3 ");
}
