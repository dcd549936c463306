//! Runs reports against a model with periods of unequal length, and against a server.

use super::*;
use crate::blocking::Client;
use crate::{Namespace, Periods, pack};
use dkc_engine::host::Server;
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::{KEY_BYTES_MAX, LIST_PAGE_BYTES};
use dkc_types::prng::Prng;
use dkc_types::ranking::model;
use dkc_types::totals::Totals;
use dkc_wire::calls::rankings::RankingList;
use dkc_wire::calls::{AnyControl, Payload};
use dkc_wire::client::{ExtraColumns, GetReply, ScanReply, TopKReply};
use dkc_wire::frame::FrameKind;
use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

type Table = BTreeMap<Vec<u8>, i64>;
type Rows = Vec<(Vec<u8>, i64)>;

const TIMEOUT: Duration = Duration::from_secs(60);
const DAY: u64 = 86_400;

thread_local! {
    /// How many earlier periods the model returns with a series.
    static EARLIER_MAX: Cell<u32> = const { Cell::new(u32::MAX) };
    static REQUESTS: Cell<u32> = const { Cell::new(0) };
}

fn table(counts: impl IntoIterator<Item = i64>) -> Table {
    (0..).zip(counts).map(|(number, count)| (format!("{number:05}").into_bytes(), count)).collect()
}

fn highest(table: &Table, k: u32) -> Vec<(Vec<u8>, i64)> {
    let mut rows: Vec<_> = table.iter().collect();
    rows.sort_by_key(|(_, count)| Reverse(**count));
    rows.into_iter().take(k as usize).map(|(key, count)| (key.clone(), *count)).collect()
}

/// Table n, from 1 on, begins at n². With `ticks`, a new period begins after each request.
fn run<R: Report>(tables: &[Table], ticks: bool, report: Result<R, ClientError>) -> Result<R::Output, ErrorCode> {
    run_counting_scans(tables, ticks, report, &mut 0)
}

/// A scan has two pieces. Every other scan is lost after its first piece.
fn run_counting_scans<R: Report>(
    tables: &[Table],
    ticks: bool,
    report: Result<R, ClientError>,
    scans: &mut u32,
) -> Result<R::Output, ErrorCode> {
    let code = |error: ClientError| error.code().expect("a refusal");
    let (mut report, mut present, empty) = (report.map_err(code)?, tables.len() as u64, Table::new());
    loop {
        REQUESTS.set(REQUESTS.get() + 1);
        let (scope, op) = match report.request() {
            (scope, AnyOp::Op(op)) => (scope, op),
            (_, AnyOp::Control(call)) => match report.step(Ok(lists(tables, call)), &[(ShardId(1), KeyHash(0))]) {
                Ok(None) => continue,
                result => return result.map(Option::unwrap).map_err(code),
            },
        };
        let number = scope.at.map_or(present, |at| at.0.isqrt());
        present += u64::from(ticks);
        let table = tables.get((number as usize).wrapping_sub(1)).unwrap_or(&empty);
        let period = Some(UnixSeconds(number * number));
        let result = match op {
            _ if number == 0 => Err(refused(ErrorCode::NoPeriod, "expired")),
            Op::Get { keys, .. } => {
                assert!(pack(&keys.iter().collect::<Vec<_>>()).is_ok(), "the keys fit into a request");
                let (found, counts) = keys.iter().map(|key| table.get(key).map_or((0, 0), |count| (1, *count))).unzip();
                Ok(Answer::Counts(GetReply { counts, found, period, ..GetReply::default() }))
            }
            Op::Series { keys, earlier } => {
                let counts_in = |number: u64| {
                    let table = tables.get(number as usize - 1).unwrap_or(&empty);
                    keys.iter().map(move |key| table.get(key).copied().unwrap_or(0))
                };
                assert!(pack(&keys.iter().collect::<Vec<_>>()).is_ok(), "the keys fit into a request");
                let earlier = (1..number).rev().take(earlier.min(EARLIER_MAX.get()) as usize);
                let earlier_periods = earlier.clone().map(|number| UnixSeconds(number * number)).collect();
                let (counts, earlier_counts) = (counts_in(number).collect(), earlier.flat_map(counts_in).collect());
                let extra = Some(Box::new(ExtraColumns { earlier_periods, earlier_counts, ..Default::default() }));
                Ok(Answer::Counts(GetReply { counts, period, extra, ..GetReply::default() }))
            }
            Op::TopK { k, .. } => {
                let totals = Totals { keys: table.len() as u64, sum: 0 };
                let mut top = TopKReply { period, totals, ..TopKReply::default() };
                for (key, count) in highest(table, k) {
                    top.keys.push(&key);
                    top.counts.push(count);
                }
                Ok(Answer::Top(top))
            }
            Op::ScanPrefix { scan, .. } if scan.piece == 1 && *scans % 2 == 1 => {
                Err(refused(ErrorCode::ScanLost, "lost"))
            }
            Op::ScanPrefix { scan, .. } => {
                *scans += u32::from(scan.piece == 0);
                let mut piece = ScanReply { last: scan.piece == 1, ..ScanReply::default() };
                for (key, count) in table.iter().skip(scan.piece as usize).step_by(2) {
                    piece.keys.push(key);
                    piece.counts.push(*count);
                }
                Ok(Answer::Scanned(piece))
            }
            _ => panic!("{op:?}"),
        };
        if let Some(output) = report.step(result, &[(ShardId(1), KeyHash(0))]).map_err(code)? {
            return Ok(output);
        }
    }
}

/// The reply to the lists of many periods.
fn lists(tables: &[Table], call: AnyControl) -> Answer {
    let AnyControl::ReadRankings(call) = call else { panic!("{call:?}") };
    let list = |(scope, wanted): &(Scope, Wanted)| {
        let rows = highest(&tables[scope.at.unwrap().0.isqrt() as usize - 1], u32::MAX);
        let rows: Vec<_> = rows.iter().map(|(key, count)| (*count, &key[..])).collect();
        Ok(Ranking { period: scope.at, ..model::answer(&rows, call.ties, wanted, false) })
    };
    assert!(ReadRankings::decode(&call.encode()).is_ok(), "the queries fit into a request");
    Answer::Called(RankingList(call.queries.iter().map(list).collect()).encode())
}

fn top(tables: &[Table], k: u32) -> Result<Vec<(Vec<u8>, i64)>, ErrorCode> {
    run(tables, true, TopReport::new(Scope::default(), k, tables.len() as u32)).map(|top| top.rows)
}

/// The top with memory for `keys_max` sums, and the number of its scans.
fn top_within(tables: &[Table], k: u32, keys_max: usize) -> (Result<Rows, ErrorCode>, u32) {
    let bytes_max = keys_max * ("00000".len() + sums::SUM_BYTES);
    let report = TopReport::new(Scope::default(), k, tables.len() as u32).map(|top| top.with_bytes_max(bytes_max));
    let mut scans = 0;
    (run_counting_scans(tables, true, report, &mut scans).map(|top| top.rows), scans)
}

fn sums(tables: &[Table]) -> Table {
    let mut sums = Table::new();
    tables.iter().flatten().for_each(|(key, count)| *sums.entry(key.clone()).or_default() += count);
    sums
}

#[test]
fn a_series_has_each_period_once_while_new_periods_begin() {
    let tables = [table([i64::MAX]), table([]), table([5])];
    let series = |periods| run(&tables, true, SeriesReport::new(Scope::default(), b"00000", periods));
    for (earlier_max, requests) in [(u32::MAX, 1), (1, 2), (0, 3)] {
        EARLIER_MAX.set(earlier_max);
        REQUESTS.set(0);
        let all = series(3).unwrap();
        let counts: Vec<_> = all.periods.iter().map(|period| (period.start.0, period.count)).collect();
        assert_eq!((counts, all.sum()), (vec![(1, i64::MAX), (4, 0), (9, 5)], i128::from(i64::MAX) + 5));
        assert_eq!(REQUESTS.get(), requests);
        assert_eq!([series(4), series(0)], [Err(ErrorCode::NoPeriod), Err(ErrorCode::Malformed)]);
    }
}

#[test]
fn the_starts_the_lists_and_the_candidates_of_all_periods_take_one_request_each() {
    let tables = [table(0..100), table([7]), table(0..100), table(0..100)];
    REQUESTS.set(0);
    assert_eq!((top(&tables, 2), REQUESTS.get()), (Ok(highest(&sums(&tables), 2)), 3));
}

#[test]
fn the_top_of_random_tables_with_ties_and_negative_counts_is_exact() {
    for seed in 0..5_000 {
        let mut prng = Prng::new(seed);
        EARLIER_MAX.set([u32::MAX, 1, 0][seed as usize % 3]);
        let (k, spread) = (1 + prng.below(3) as u32, 1 + prng.below(6));
        let tables: Vec<Table> = (0..=prng.below(4))
            .map(|_| {
                let (lowest, density) = (prng.below(8) as i64 - 6, prng.below(5));
                let mut table = table((0..40).map(|_| lowest + prng.below(spread) as i64));
                table.retain(|_, _| prng.chance(density, 4));
                table
            })
            .collect();
        assert_eq!(top(&tables, k), Ok(highest(&sums(&tables), k)), "seed {seed}");
    }
}

#[test]
fn candidates_are_read_in_several_requests() {
    let long = |table: Table| table.into_iter().map(|(key, count)| (key.repeat(200), count)).collect();
    let tables: [Table; 2] = [long(table(0..2_000)), long(table((0..2_000).map(|number| number % 7)))];
    assert_eq!(top(&tables, 300), Ok(highest(&sums(&tables), 300)));
}

#[test]
fn evenly_spread_counts_are_listed_if_their_sums_fit() {
    let tables = [table(0..21_000), table([]), table((0..21_000).rev()), table([-1, 1])];
    let exact = Ok(highest(&sums(&tables), 2_500));
    assert_eq!(top_within(&tables, 2_500, 21_000), (exact, 6));
    assert_eq!(top_within(&tables, 2_500, 20_999), (Err(ErrorCode::TooLarge), 2));
}

#[test]
fn a_listing_replaces_only_costly_rounds_and_is_tried_once() {
    let skewed = [table(0..2_000), table(0..2_000)];
    assert_eq!(top_within(&skewed, 50, 2_000), (Ok(highest(&sums(&skewed), 50)), 0));

    // The second round proves this top with 1,600 candidates.
    let tables = [table((0..1_000).chain([0; 1_000])), table((0..1_000).rev().chain([0; 1_000]))];
    for (keys_max, scans) in [(2_000, 4), (1_999, 2), (1_600, 0)] {
        assert_eq!(top_within(&tables, 99, keys_max), (Ok(highest(&sums(&tables), 99)), scans), "{keys_max}");
    }
}

#[test]
fn a_top_of_equal_counts_is_exact_and_an_overflow_is_refused() {
    assert_eq!(top(&[table([i64::MAX]), table([1])], 1), Err(ErrorCode::Overflow));
    assert_eq!(top(&[table([1; 10_001]), table([1; 10_001])], 2), Ok(highest(&table([2, 2]), 2)));
    assert_eq!(top(&[table([-1; 10_001])], 1), Ok(highest(&table([-1]), 1)));
}

#[test]
fn a_lost_scan_is_an_error_once_a_page_has_its_rows() {
    let shards = [(ShardId(1), KeyHash(0))];
    let lost = || Err(refused(ErrorCode::ScanLost, "lost"));
    let mut report = PageReport::new(Scope::default(), b"", None).unwrap();
    let period = Some(UnixSeconds(60));
    report.step(Ok(Answer::Counts(GetReply { period, ..GetReply::default() })), &shards).unwrap();
    assert!(report.step(lost(), &shards).unwrap().is_none());
    let mut piece = ScanReply { counts: vec![1; LIST_PAGE_BYTES / KEY_BYTES_MAX], ..ScanReply::default() };
    piece.counts.iter().for_each(|_| piece.keys.push(&[0; KEY_BYTES_MAX]));
    let cursor = report.step(Ok(Answer::Scanned(piece)), &shards).unwrap().unwrap().next.unwrap().to_string();
    let mut report = PageReport::new(Scope::default(), b"", cursor.parse().ok()).unwrap();
    assert!(
        matches!(report.request(), (scope, AnyOp::Op(Op::ScanPrefix { scan, .. })) if scope.at == period && scan.piece == 1)
    );
    assert_eq!(report.step(lost(), &shards).err(), lost().err());
    for bad in ["", "x", "1.2.3.4.5", "1.2.3.4.5.6", "1.2.3.4.5.99999999999.7"] {
        assert!(bad.parse::<Cursor>().is_err(), "{bad}");
    }
}

/// A server with two shards, and a client of a daily namespace with these counts.
fn daily(counts: &Table) -> (Server, Client) {
    let server = Server::start_cluster(1, 2);
    server.set_time(UnixSeconds(20_000 * DAY));
    let mut client = Client::connect(server.endpoints(), TIMEOUT).unwrap();
    let periods = Some(Periods { seconds: DAY as u32, kept: 1 });
    let days = client.create_namespace(Namespace { name: "days".into(), periods, ..Namespace::default() }).unwrap();
    client.select(days.scope());
    for batch in highest(counts, u32::MAX).chunks(1_000) {
        client.increment_many(batch).unwrap();
    }
    (server, client)
}

#[test]
fn a_listing_has_each_key_once_after_lost_scans_a_split_and_midnight() {
    let counts: Table = table(0..10_000).into_iter().map(|(key, count)| (key.repeat(40), count)).collect();
    let (server, mut client) = daily(&counts);
    server.refuse_next(2, ErrorCode::ScanLost);
    let mut items = client.items("").map(Result::unwrap);
    let mut listed = Vec::from_iter(items.next());
    server.set_time(UnixSeconds(20_001 * DAY));
    server.split_after(FrameKind::Scan, 1);
    listed.extend(items);
    listed.sort();
    assert!(listed.into_iter().eq(counts) && server.shards() == 4);
    assert_eq!(client.items([0; KEY_BYTES_MAX + 1]).map(|item| item.is_ok()).collect::<Vec<_>>(), [false]);
}

#[test]
fn a_cursor_of_usage_survives_its_text_form_and_no_other_text_passes_for_one() {
    for text in ["5-86400-1", "5-18446744073709551615-3-7.18446744073709551615.1.2.3.4.5"] {
        assert_eq!(text.parse::<UsageCursor>().unwrap().to_string(), text);
    }
    for text in ["", "5-86400", "5-86400-0", "5-86400-4", "5-86400-1-", "7.0.1.2.3.4.5"] {
        assert_eq!(text.parse::<UsageCursor>().unwrap_err().code(), Some(ErrorCode::Malformed), "{text}");
    }
}

#[test]
fn ranks_and_ranges_are_exact_at_any_depth() {
    let counts = table((0..12_000).map(|number| number % 5));
    let (_server, mut client) = daily(&counts);
    let sorted = highest(&counts, u32::MAX);
    for offset in [0, 100, 5_000, 11_995] {
        let (key, count) = &sorted[offset];
        assert_eq!(client.rank(key), Ok(Some(Rank { position: offset as u64 + 1, count: *count })));
        let range = client.range(offset as u64, 10).unwrap();
        assert_eq!((&range.rows[..], range.total), (&sorted[offset..(offset + 10).min(12_000)], 12_000));
        assert_eq!(range.period, Some(UnixSeconds(20_000 * DAY)));
    }
    for offset in [0, 2, 5_000, 11_998_usize] {
        let (around, first) = (client.around(&sorted[offset].0, 3).unwrap().unwrap(), offset.saturating_sub(3));
        assert_eq!(around.rows, sorted[first..(offset + 4).min(12_000)]);
        assert_eq!((around.rank.position, around.first_position), (offset as u64 + 1, first as u64 + 1));
    }
    assert_eq!(client.around("missing", 3), Ok(None));
    let key_counts = [client.count_keys(..), client.count_keys(4..), client.count_keys(1..3), client.count_keys(..=2)];
    assert_eq!(key_counts, [12_000, 2_400, 4_800, 7_200].map(Ok));
    assert_eq!(client.count_keys(..i64::MIN).unwrap_err().code(), Some(ErrorCode::Malformed));
    assert_eq!(client.around("00001", 5_000).unwrap_err().code(), Some(ErrorCode::TooLarge));

    // 300 distinct keys, and the first ten again.
    let offsets = (0..12_000).step_by(40).chain((0..400).step_by(40));
    let keys: Vec<_> = offsets.clone().map(|offset| &sorted[offset].0[..]).chain([&b"missing"[..]]).collect();
    let ranks = offsets.map(|offset| Some(Rank { position: offset as u64 + 1, count: sorted[offset].1 }));
    let before = client.round_trips();
    assert_eq!((client.ranks(&keys), client.round_trips() - before), (Ok(ranks.chain([None]).collect()), 2));
    assert_eq!(client.range(1_999, 10_000).unwrap().rows, sorted[1_999..11_999]);
    assert_eq!((client.rank("missing"), client.range(u64::MAX, 1).unwrap().rows), (Ok(None), Vec::new()));

    client.select(Scope { at: Some(UnixSeconds(19_999 * DAY)), ..client.scope() });
    assert_eq!((client.rank("00001"), client.range(5_000, 1).unwrap().total), (Ok(None), 0));
    client.select(Scope { at: Some(UnixSeconds(DAY)), ..client.scope() });
    assert_eq!(client.rank("00001").unwrap_err().code(), Some(ErrorCode::NoPeriod));
    assert_eq!(client.around("00001", 1).unwrap_err().code(), Some(ErrorCode::NoPeriod));
}

#[test]
fn a_prefix_is_scanned_only_if_it_has_many_keys() {
    let counts: Table = table(0..3_000).into_iter().map(|(key, count)| (key.repeat(40), count)).collect();
    let (server, mut client) = daily(&counts);
    server.split_after(FrameKind::Scan, 1);
    for (prefix, keys, shards) in [("001", 100, 2), ("0", 3_000, 4)] {
        let mut listed: Vec<_> = client.items(prefix).map(Result::unwrap).collect();
        listed.sort();
        assert!(listed.iter().all(|(key, count)| key.starts_with(prefix.as_bytes()) && counts[key] == *count));
        assert!(listed.is_sorted_by(|one, other| one < other));
        assert_eq!((listed.len(), server.shards()), (keys, shards));
    }
}

#[test]
fn a_series_is_one_round_trip_also_across_a_split() {
    let (server, mut client) = daily(&table([3, 4]));
    server.set_time(UnixSeconds(20_001 * DAY));
    client.increment("00001", 5).unwrap();
    let counts = |series: Series| series.periods.iter().map(|period| (period.start.0 / DAY, period.count)).collect();
    let before = client.round_trips();
    assert_eq!(client.series("00001", 2).map(counts), Ok(vec![(20_000, 4), (20_001, 5)]));
    assert_eq!(client.round_trips(), before + 1);
    server.split_after(FrameKind::Get, 1);
    for _ in 0..2 {
        assert_eq!(client.series("00000", 2).map(counts), Ok(vec![(20_000, 3), (20_001, 0)]));
    }
    let error = client.series("00001", 3).unwrap_err();
    assert!(error.to_string().contains("keeps only 2 of these 3 periods"), "{error}");
}

#[cfg(feature = "tokio")]
#[test]
fn the_tokio_client_has_the_same_reports() {
    let (server, mut blocking) = daily(&table(0..30));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let task = runtime.spawn(async move {
        let client = crate::tokio::Client::connect(server.endpoints(), TIMEOUT).await.unwrap();
        let client = client.within(blocking.scope());
        assert_eq!(client.series("00007", 2).await.unwrap(), blocking.series("00007", 2).unwrap());
        assert_eq!(client.series("00007", 3).await.unwrap_err().code(), Some(ErrorCode::NoPeriod));
        assert_eq!(client.top_of_periods(2, 2).await.unwrap(), blocking.top_of_periods(2, 2).unwrap());
        assert_eq!(client.rank("00028").await, Ok(Some(Rank { position: 2, count: 28 })));
        assert_eq!(client.ranks(&["00028", "x"]).await, Ok(vec![Some(Rank { position: 2, count: 28 }), None]));
        assert_eq!(client.around("00028", 1).await.unwrap().unwrap().rows, highest(&table(0..30), 3));
        assert_eq!(client.count_keys(27..).await, Ok(3));
        assert_eq!(client.range(1, 2).await.unwrap(), blocking.range(1, 2).unwrap());
        server.split_after(FrameKind::Scan, 1);
        for (prefix, expected) in [("0001", 10..20), ("", 0..30)] {
            let (mut items, mut counts) = (client.items(prefix), Vec::new());
            while let Some((_, count)) = items.next_item().await.unwrap() {
                counts.push(count);
            }
            counts.sort_unstable();
            assert_eq!(counts, Vec::from_iter(expected));
        }
    });
    runtime.block_on(task).unwrap();
}
