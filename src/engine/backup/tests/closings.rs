//! Which periods a restore closes.

use super::*;
use dkc_types::closing::Closing;
use dkc_types::namespace::NamespaceSettings;
use dkc_types::update::Bounds;

const ID: NamespaceId = NamespaceId(1);
const MINUTES: Option<Periods> = Some(Periods { seconds: 60, kept: 9 });

fn closed(minute: u64, revision: u64, opened: u64) -> Closing {
    let through = Some(UnixSeconds(minute * 60));
    Closing::new(through, None, Revision(revision), Revision(opened))
}

/// The salvage of a node with one replica, whose last entry has brought this closing.
#[allow(clippy::needless_pass_by_value, reason = "callers build the range in place")]
fn salvaged(hashes: Range, closing: Closing, is_committed: bool) -> Vec<u8> {
    let settings = NamespaceSettings {
        id: ID,
        periods: MINUTES,
        bounds: Bounds::NONE,
        first_kept: None,
        closing,
        metering: Default::default(),
        is_one_shard: false,
    };
    let existing = vec![(ID, Revision(0))];
    let namespaces = NamespaceList { revision: closing.revision, last: ID, existing, settings: Some(vec![settings]) };
    let committed_list = Revision(closing.revision.0 - u64::from(!is_committed));
    file(&[(Range { namespaces, committed_list, ..hashes }, Counts::new())], None)
}

fn backup(closing: Closing) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, &Header { salvaged: None, ..HEADER }).unwrap();
    writer.begin_range(&range(0, u64::MAX, freshness(1, 1))).unwrap();
    let namespaces = vec![Namespace { periods: MINUTES, closing, ..namespace(1, "a", 0) }];
    writer.finish(Some(&Catalog { last_namespace: ID, namespaces, ..Catalog::default() })).unwrap();
    bytes
}

fn last_closed_minute(files: &[&[u8]]) -> Option<u64> {
    Selection::of(&summaries(files)).unwrap().closing(ID).through.map(|start| start.0 / 60)
}

#[test]
fn a_period_is_closed_only_if_every_source_has_its_final_counts() {
    let test = || {
        let (lower, upper) = (range(0, HALF - 1, freshness(2, 9)), range(HALF, u64::MAX, freshness(2, 9)));
        let closing = closed(5, 8, 0);
        let first = salvaged(lower, closing, true);
        assert_eq!(last_closed_minute(&[&first, &salvaged(upper.clone(), closing, true)]), Some(5));

        let with = |freshness| Range { freshness, ..upper.clone() };
        for second in [
            salvaged(upper.clone(), closed(4, 7, 0), true),
            salvaged(upper.clone(), closing, false),
            salvaged(with(Freshness { entries_lost: 1, ..upper.freshness }), closing, true),
            salvaged(with(Freshness { may_lack_more: true, ..upper.freshness }), closing, true),
        ] {
            assert_eq!(last_closed_minute(&[&first, &second]), None);
        }
        assert_eq!(last_closed_minute(&[&first]), None, "half of the hashes have no source");
    };
    test();
    assert_caught("closings-restored-over-any-counts", test);
}

/// The salvage of one of three voters. Its last entry closes minute 5, and it knows only that of minute 4 as committed.
fn voter(node: u64, freshness: Freshness) -> Vec<u8> {
    let closing = closed(5, 8, 0);
    let settings = NamespaceSettings {
        id: ID,
        periods: MINUTES,
        bounds: Bounds::NONE,
        first_kept: None,
        closing,
        metering: Default::default(),
        is_one_shard: false,
    };
    let existing = vec![(ID, Revision(0))];
    let namespaces = NamespaceList { revision: closing.revision, last: ID, existing, settings: Some(vec![settings]) };
    let committed_closings = [(ID, closed(4, 7, 0))].into();
    let whole = range(0, u64::MAX, freshness);
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, &Header { salvaged: Some(NodeId(node)), ..HEADER }).unwrap();
    writer
        .begin_range(&Range { namespaces, committed_list: Revision(7), committed_closings, quorum: 2, ..whole })
        .unwrap();
    writer.finish(None).unwrap();
    bytes
}

#[test]
fn a_closing_in_doubt_needs_a_majority_of_the_voters_and_leaves_the_one_before() {
    let first = voter(1, freshness(2, 9));
    assert_eq!(last_closed_minute(&[&first, &voter(2, freshness(2, 8))]), Some(5));
    assert_eq!(last_closed_minute(&[&first]), Some(4));
    assert_eq!(last_closed_minute(&[&first, &first]), Some(4), "one node is not a majority");
    assert_eq!(last_closed_minute(&[&first, &voter(2, freshness(1, 9))]), Some(4), "the logs may differ");
}

#[test]
fn the_closing_of_a_backup_holds_until_a_newer_file_knows_of_a_reopening() {
    let night = backup(closed(4, 7, 0));
    assert_eq!(last_closed_minute(&[&night]), Some(4));
    let later = |closing| salvaged(range(0, HALF - 1, freshness(2, 9)), closing, true);
    assert_eq!(last_closed_minute(&[&night, &later(closed(5, 8, 0))]), Some(4));
    assert_eq!(last_closed_minute(&[&night, &later(closed(5, 9, 8))]), None);
}

#[test]
fn a_backup_keeps_the_periods_that_were_closed_all_the_time() {
    let before = closed(4, 7, 3);
    assert_eq!(before.held_since(before), before);
    assert_eq!(closed(5, 8, 3).held_since(before), closed(4, 8, 3));
    assert_eq!(closed(4, 9, 8).held_since(before).through, None, "it was reopened, and closed again");
    assert_eq!(closed(4, 7, 0).held_since(Closing::default()).through, None, "a shard has not heard of it");
}
