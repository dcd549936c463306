//! Tests of the encoding of calls.

use std::fmt::Debug;

use super::admission::{Admitted, GrantedSecrets};
use super::backups::{CatalogReply, RangePosition, RangeReply};
use super::event_ids::{CALL_IDS_MAX, EventIdsReply, IdsRestored};
use super::users::{UserList, UsersChanged};
use super::*;
use dkc_types::calendar::{Calendar, CalendarUnit, Calendars, NamespaceInfo, UtcOffsets};
use dkc_types::closing::{Closing, PendingClosing};
use dkc_types::cluster::NodeDescription;
use dkc_types::event::{EventDigest, EventRecord, EventVerdict};
use dkc_types::ids::{
    FormatLevel, Index, KeyHash, NamespaceId, NodeNumber, Revision, Sequence, SessionId, UnixSeconds,
};
use dkc_types::keys::PackedKeys;
use dkc_types::load::{Load, UserLoad};
use dkc_types::namespace::Namespace;
use dkc_types::operator::{Invitation, InvitationPurpose, JoinProof, PlannedNode};
use dkc_types::session::{ClosedSession, InputProgress, SavedName};
use dkc_types::user::{NamespaceFilter, Right, Rights, TokenHash, User};

fn user() -> User {
    let namespaces = Some(NamespaceFilter { patterns: vec!["views".into(), "t:*".into()], has_default: true });
    let rights = Rights { may: vec![Right::Monitor, Right::Count], namespaces };
    User { name: "web".into(), hash: TokenHash([7; 32]), rights, revision: Revision(3), chosen_home: None }
}

/// Checks that a payload is decoded as it was encoded, and that no damage makes the decoder panic.
fn check<P: Payload + PartialEq + Debug>(payload: &P) {
    let bytes = payload.encode();
    assert_eq!(P::decode(&bytes).as_ref(), Ok(payload));
    for bit in 0..bytes.len() * 8 {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        for decoded in [P::decode(&damaged), P::decode(&bytes[..bit / 8])].into_iter().flatten() {
            assert_eq!(P::decode(&decoded.encode()), Ok(decoded), "a follower reads what the leader has accepted");
        }
    }
}

#[test]
fn calls_round_trip_and_survive_damage() {
    let joining = vec![PlannedNode { stores: 2, memory_bytes_max: 1 << 33 }];
    check(&AnyControl::from(PlanCluster { leaving: vec![NodeNumber(2)], joining }));
    check(&AnyControl::from(ListUsers { with_hashes: true }));
    check(&AnyControl::from(CreateUser { user: user(), last_drop: Revision(2) }));
    let incrementer = User { rights: Rights::of(Right::Increment), ..user() };
    check(&AnyControl::from(SetUser { user: incrementer, revision: Revision(4) }));
    check(&AnyControl::from(DropUser { name: "web".into(), revision: Revision(3) }));
    check(&AnyControl::from(RestoreUsers {
        users: vec![User { rights: Rights::of(Right::Admin), chosen_home: Some("views".into()), ..user() }],
        last_drop: Revision(1),
    }));
    check(&AnyControl::from(ConfirmUsers(Revision(4))));
    check(&AnyControl::from(LocateShards));
    check(&AnyControl::from(ReadUserLoad));
    let users = vec![UserLoad::new("web".into(), Load::of_counts([1, 2, 3, 4, 5, 6, 7, 8, 9]))];
    check(&user_load::UserLoadList { window_micros: 9, users, omitted: 1 });
    check(&AnyControl::from(SampleKeys::begin(5)));
    let hot =
        hot_keys::HotKey { namespace: Some("usage".into()), key: b"k".to_vec(), requests: 7, ..Default::default() };
    check(&hot_keys::HotKeyList { window_micros: 9, keys: vec![hot] });
    check(&AnyControl::from(ReadLocalState::Nodes));
    check(&AnyControl::from(ReadLocalState::Namespace("usage".into())));
    check(&local_state::LocalState {
        nodes: vec![Default::default(); 2],
        namespace: Some(Namespace::default().into()),
    });
    check(&ShardLocations { replicas: vec![Default::default(), (dkc_types::ids::ShardId(7), Default::default())] });
    let [revision, last_drop, operator_revision] = [5, 4, 2].map(Revision);
    check(&UserList { users: vec![user()], revision, last_drop, operator_revision });
    check(&UsersChanged { revision, names: vec!["web".into()], unconfirmed: vec![NodeNumber(3)] });
}

#[test]
fn reads_of_rows_round_trip_and_survive_damage() {
    use dkc_types::ids::{UnixMillis, UnixSeconds};
    use dkc_types::{namespace::Scope, ranking::TieOrder};
    use rows::{RowList, WantedRows};

    let scope = Scope { namespace: NamespaceId(3), at: Some(UnixSeconds(60)) };
    let read = |wanted| ReadRows { scope, ties: TieOrder::Descending, wanted };
    let range = |rows| WantedRows::Range { start: i64::MIN, rows };
    for wanted in [WantedRows::Key(b"k".to_vec()), WantedRows::Prefix(Vec::new()), range(1), range(10_000)] {
        check(&AnyControl::from(read(wanted)));
    }
    for wanted in [WantedRows::Key(Vec::new()), WantedRows::Prefix(vec![0; 1_025]), range(0), range(10_001)] {
        assert!(ReadRows::decode(&read(wanted).encode()).is_err());
    }

    let mut list = RowList { preceding: 7, total: 9, period: Some(UnixSeconds(0)), ..RowList::default() };
    list.keys.push(b"k");
    check(&RowList { counts: vec![-1], deadlines: vec![Some(UnixMillis(5))], ..list });
    check(&RowList { needs_scan: true, ..RowList::default() });
}

#[test]
fn the_calls_of_backups_round_trip_and_survive_damage() {
    let (table, from) = ((NamespaceId(2), 9), RangePosition { hash: KeyHash(5), key: b"k".to_vec() });
    check(&AnyControl::from(ReadRange { table, from: from.clone(), prefix: b"p".to_vec(), omits_held_back: true }));
    let keys = PackedKeys { bytes: b"ab".to_vec(), ends: vec![1, 2] };
    check(&RangeReply {
        has_ids: true,
        keys,
        counts: vec![-1, 7],
        next: Some(from),
        next_table: Some(table),
        metering: dkc_types::metering::Metering::TopUps,
        ..RangeReply::default()
    });
    let input = Some(InputProgress { digest: 8, is_complete: true });
    let saved = |closed| SavedName { name: b"job".to_vec(), session: SessionId(3), closed };
    let names = vec![saved(None), saved(Some(ClosedSession { progress: Sequence(4), input }))];
    check(&AnyControl::from(ReadFullCatalog { after: b"a".to_vec(), level: FormatLevel(7) }));
    let closing = Closing::new(Some(UnixSeconds(0)), None, Revision(3), Revision(2));
    check(&closings::ClosingList { revision: Revision(4), closings: [(NamespaceId(1), closing)].into() });
    check(&AnyControl::from(closings::CountHolds { namespace: NamespaceId(1), through: UnixSeconds(60) }));
    check(&closings::RemainingHolds { revision: Revision(4), holds: 5, until: UnixSeconds(6) });
    let closing = closing.with_pending(Some(PendingClosing::new(UnixSeconds(60), true)));
    check(&NamespaceInfo::from(Namespace { closing, ..Namespace::default() }));
    check(&CatalogReply { namespaces: vec![Namespace::default()], names: names.clone(), ..CatalogReply::default() });
    check(&AnyControl::from(RestoreNames { session: SessionId(1), names }));
    check(&AnyControl::from(ResetWindows { namespaces: vec![NamespaceId(0), NamespaceId(2)] }));
}

#[test]
fn the_records_of_restores_round_trip_and_survive_damage() {
    use restores::{EventBlock, Narrowing, RestoreBegun, RestoreChange, RestoreList, RestoreMode, RestoreRecord};
    let namespaces = std::collections::BTreeSet::from([String::new(), "shop".to_owned()]);
    let record = RestoreRecord {
        id: 9,
        mode: RestoreMode::Missing,
        command: "dkc restore b".into(),
        namespaces: namespaces.clone(),
        period: Some(0),
        only: [1].into(),
        kept: [2].into(),
        skipped: [3].into(),
        ..RestoreRecord::default()
    };
    check(&RestoreList { records: vec![record.clone()], last: 4 });
    check(&BeginRestore { record: Box::new(record), replaces: Some(0) });
    check(&RestoreBegun(true));
    let finish = RestoreChange::Finish(Narrowing { untouched: namespaces.clone(), only: [1].into(), kept: [2].into() });
    for change in [RestoreChange::Progress(UnixSeconds(5)), RestoreChange::Skip([7].into()), finish] {
        check(&AnyControl::from(ChangeRestore(9, change)));
    }
    let event_blocks = vec![EventBlock { restore: 1, namespaces, period: Some(3), renewed: UnixSeconds(8) }];
    check(&extension::ClusterExtension { event_blocks, ..Default::default() });
}

#[test]
fn calendars_round_trip_and_survive_damage() {
    let calendar = Calendar::new(CalendarUnit::Week, 3, "Etc/GMT+1", UtcOffsets::new([(0, -4), (9, 8)]).unwrap());
    check(&AnyControl::from(CreateCalendar::restoring("a", (..=7).into(), &calendar)));
    check(&AnyControl::from(SetZone { nonce: 1, ..SetZone::new(NamespaceId(2), "UTC") }));
    check(&AnyControl::from(DescribeNamespace(NamespaceId(2))));
    check(&NamespaceInfo::new(Namespace::default(), Some(calendar.clone())));
    check(&Calendars::from([(NamespaceId(2), calendar)]));
}

#[test]
fn the_name_of_a_zone_cannot_leave_the_tz_database() {
    for zone in ["", "/UTC", "../UTC", "Europe/../../UTC", "localtime", "right/UTC", "UTC\n"] {
        let bytes = CreateCalendar::new("a", CalendarUnit::Day, zone).encode();
        assert_eq!(CreateCalendar::decode(&bytes).map_err(|error| error.code), Err(ErrorCode::Refused), "{zone}");
    }
}

#[test]
fn the_calls_about_event_ids_round_trip_and_survive_damage() {
    let (table, from) = ((NamespaceId(2), 9), (KeyHash(5), EventDigest::of(b"k", b"id")));
    let id = |hash| (KeyHash(hash), EventRecord::new(from.1, -3, EventVerdict::Counted, UnixSeconds(77)));
    check(&AnyControl::from(ReadEventIds { table, from, last_hash: KeyHash(8), up_to: Index(4) }));
    check(&EventIdsReply { ids: vec![id(1), id(2)], next: Some(from) });
    check(&AnyControl::from(RestoreEventIds { table, cleared: Revision(3), ids: vec![id(1), id(2)] }));
    check(&IdsRestored { last_hash: KeyHash(6) });
    let encoded = |ids| EventIdsReply { ids, next: Some(from) }.encode();
    assert!(encoded(vec![id(1); CALL_IDS_MAX]).len() <= EventIdsReply::BYTES_MAX);
    for (ids, code) in
        [(vec![id(2), id(1)], ErrorCode::Malformed), (vec![id(1); CALL_IDS_MAX + 1], ErrorCode::TooLarge)]
    {
        assert_eq!(EventIdsReply::decode(&encoded(ids)).map_err(|error| error.code), Err(code));
    }
}

#[test]
fn an_admission_round_trips_and_survives_damage() {
    let invitation = Invitation { number: 5, replaces: Some(NodeNumber(3)), mac: u128::MAX - 1 };
    let description = NodeDescription { stores: 2, clients: "db4:7400".into(), ..NodeDescription::default() };
    for purpose in [InvitationPurpose::Join { expires: UnixSeconds(9) }, InvitationPurpose::Rebuild] {
        check(&AnyControl::from(Admit { invitation, purpose, proof: JoinProof(7), description: description.clone() }));
    }
    for secrets in [None, Some(GrantedSecrets { session: [1; 16], signing: [2; 16] })] {
        check(&Admitted { number: NodeNumber(4), state: vec![1, 2], secrets });
    }
    check(&extension::ClusterExtension { further_invitations: vec![(5, NodeNumber(4))], ..Default::default() });
}

#[test]
fn a_call_of_a_newer_version_is_unsupported() {
    assert_eq!(AnyControl::of_body(u16::MAX, &[]).map_err(|error| error.code), Err(ErrorCode::Unsupported));
}

#[test]
fn an_impossible_user_is_malformed() {
    let limited = |right| Rights { may: vec![right], ..user().rights };
    for user in [
        User { name: "a b".into(), ..user() },
        User { rights: Rights::default(), ..user() },
        User { chosen_home: Some("not covered".into()), ..user() },
        User { rights: Rights::of(Right::Read), chosen_home: Some(String::new()), ..user() },
        User { rights: limited(Right::Admin), ..user() },
        User { rights: limited(Right::Monitor), ..user() },
        User { rights: Rights { namespaces: Some(NamespaceFilter::default()), ..user().rights }, ..user() },
    ] {
        let bytes = CreateUser { user: user.clone(), last_drop: Revision(0) }.encode();
        assert_eq!(CreateUser::decode(&bytes).map_err(|error| error.code), Err(ErrorCode::Malformed), "{user:?}");
    }
}

#[test]
fn reads_of_rankings_round_trip_and_survive_damage() {
    use dkc_types::ids::UnixSeconds;
    use dkc_types::keys::PackedKeys;
    use dkc_types::ranking::{Around, Place, Positions, Ranking, TieOrder, Wanted};
    use dkc_types::{namespace::Scope, update::Bounds};
    use rankings::RankingList;

    let scope = Scope { namespace: NamespaceId(3), at: Some(UnixSeconds(60)) };
    let read = |all: Vec<Wanted>| ReadRankings {
        ties: TieOrder::Descending,
        queries: all.into_iter().map(|one| (scope, one)).collect(),
    };
    let keys = PackedKeys { bytes: b"k".to_vec(), ends: vec![1] };
    let range = |rows| Wanted::Range { start: i64::MIN, rows };
    let positions = |places| Wanted::Positions(Positions { keys: keys.clone(), places }.into());
    let around = |key: &[u8], count| {
        Wanted::Around(Around { key: key.to_vec(), count, before: 1, after: 2, counts: Bounds::from(-1..) }.into())
    };
    let places = vec![Place::Count(0), Place::Row(-1, 0), Place::Key(0)];
    check(&AnyControl::from(read(vec![range(1), positions(places), around(b"k", None), around(b"", Some(0))])));
    assert!(ReadRankings::decode(&read(vec![range(10_001)]).encode()).is_ok());
    for queries in [
        vec![],
        vec![range(0)],
        vec![range(10_002)],
        vec![range(1); 16],
        vec![positions(vec![Place::Key(1)])],
        vec![positions(vec![Place::Count(0); 513])],
        vec![positions(Vec::new()); 513],
        vec![around(b"", None)],
        vec![around(&[1; 1_024], None); 33],
    ] {
        assert!(ReadRankings::decode(&read(queries).encode()).is_err());
    }

    let (key_counts, period) = (vec![None, Some(0)], Some(UnixSeconds(0)));
    let ranking = Ranking { total: 9, keys, counts: vec![-1], positions: vec![7, 0], key_counts, period };
    check(&RankingList(vec![Ok(ranking), Err(ErrorCode::NoPeriod), Ok(Ranking::default())]));
}

#[test]
fn a_catalog_request_without_a_level_has_that_of_its_flag() {
    let level = |knows_metering| {
        let mut builder = flatbuffers::FlatBufferBuilder::new();
        let args = fb::ReadCatalogArgs { knows_metering, ..Default::default() };
        let table = fb::ReadCatalog::create(&mut builder, &args);
        builder.finish(table, None);
        ReadFullCatalog::decode(builder.finished_data()).expect("valid").level
    };
    assert_eq!([true, false].map(level), [FormatLevel(13), FormatLevel::FIRST]);
}
