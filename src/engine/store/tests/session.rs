//! Tests of sessions from format level 1 on: closed ones end, and the oldest are evicted to make room.

use super::store::{Subject, config, refusals, stamp, updates};
use crate::host::MemoryDir;
use crate::sessions::registry::Registered;
use crate::store::input::Input;
use crate::store::part::{PartBody, PartResult};
use crate::store::peer::PeerMessage;
use crate::store::{SessionLimits, StoreConfig};
use dkc_testkit::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, NameVersion, NodeId, OpeningId, Sequence, SessionEpoch, SessionId};
use dkc_types::limits::{MAINTENANCE_MICROS, SESSION_EXPIRY_MICROS};
use dkc_types::session::{InputProgress, NamedState};
use dkc_types::update::Update;

const ROOM: SessionLimits = SessionLimits {
    open_max: 6,
    spare: 2,
    evictable_micros: 5_000_000,
    shard_max: 9,
    reserve_bytes: 1_000,
    idle_bytes_max: 500,
};

/// A cluster that was created at the newest level, whose sessions do not expire by age.
fn newest() -> StoreConfig {
    StoreConfig { level: FormatLevel::NEWEST, session_age_micros: u64::MAX, session_limits: ROOM, ..config() }
}

/// Long enough for all shards to be told which sessions have ended.
fn wait_until_told(subject: &mut Subject) {
    (0..=2 * SESSION_EXPIRY_MICROS / MAINTENANCE_MICROS).for_each(|_| subject.pass(MAINTENANCE_MICROS));
}

fn close(subject: &mut Subject, (session, epoch): (SessionId, SessionEpoch), progress: u64) {
    let body = PartBody::CloseSession { session, epoch, progress: Sequence(progress), input: None };
    assert_eq!(subject.meta(body), PartResult::Registered(Registered::Closed));
}

/// Sessions that the counting shard remembers, and open sessions.
fn kept(subject: &Subject) -> (u64, u64) {
    let shards = subject.store.status().shards;
    (shards[1].sessions, shards[0].sessions)
}

/// N1: an ended session is never taken for a new one, however late a request comes.
#[test]
fn a_closed_session_frees_its_slot_and_its_late_requests_are_refused() {
    let mut subject = Subject::open(MemoryDir::default(), newest());
    let (first, second, third) = (subject.session(b""), subject.session(b""), subject.session(b""));
    for session in [first, second, third] {
        assert!(matches!(subject.stamped(stamp(session, 1, 0), &[("a", 1)]), PartResult::Incremented { .. }));
    }
    close(&mut subject, second, 1);
    assert_eq!(kept(&subject), (3, 2));
    wait_until_told(&mut subject);
    assert_eq!(kept(&subject), (2, 2));
    for _ in 0..2 {
        assert_eq!(subject.refused(stamp(second, 1, 0), &[("a", 1)]), ErrorCode::SessionExpired);
        assert_eq!(subject.refused(stamp(second, 2, 0), &[("a", 1)]), ErrorCode::SessionExpired);
        subject = Subject::open_at(subject.now, subject.dir, newest());
    }
    assert!(matches!(subject.stamped(stamp(first, 1, 0), &[("a", 1)]), PartResult::Incremented { .. }));
    assert_eq!(subject.count("a"), Some(3));
}

/// Otherwise one entry would drop half a million, and all clients of the store would wait for it.
#[test]
fn many_sessions_are_dropped_in_steps() {
    // With these limits an entry drops one session.
    for (is_first_closed, age_micros) in [(true, u64::MAX), (false, u64::MAX), (false, SESSION_EXPIRY_MICROS)] {
        let config = StoreConfig { session_age_micros: age_micros, ..newest() };
        let mut subject = Subject::open(MemoryDir::default(), config);
        let sessions = [(); 4].map(|()| subject.session(b""));
        for session in sessions {
            subject.stamped(stamp(session, 1, 0), &[("a", 1)]);
        }
        let applied = |subject: &Subject| subject.store.status().shards[1].applied_index.0;
        let before = applied(&subject);
        let closed = if age_micros == u64::MAX { &sessions[usize::from(!is_first_closed)..] } else { &[] };
        closed.iter().for_each(|session| close(&mut subject, *session, 1));
        wait_until_told(&mut subject);
        let left = u64::from(!is_first_closed && age_micros == u64::MAX);
        assert_eq!(kept(&subject), (left, left));
        assert!(applied(&subject) - before >= 4 - left, "an entry for each session");
    }
}

/// N2: what was announced once and lost is announced again.
#[test]
fn ended_sessions_are_announced_repeatedly() {
    let mut subject = Subject::open(MemoryDir::default(), newest());
    let (stays, leaves) = (subject.session(b""), subject.session(b""));
    close(&mut subject, leaves, 0);
    wait_until_told(&mut subject);
    // This copy comes late: the shard now remembers a session that it did not know at the last announcement.
    subject.stamped(stamp(stays, 1, 0), &[("a", 1)]);
    subject.stamped(stamp(leaves, 1, 0), &[("a", 1)]);
    wait_until_told(&mut subject);
    assert_eq!(kept(&subject), (1, 1));
}

#[test]
fn the_oldest_sessions_make_room_and_names_stay() {
    let mut subject = Subject::open(MemoryDir::default(), newest());
    let named = subject.session(b"job");
    let first = subject.session(b"");
    subject.stamped(stamp(first, 1, 0), &[("a", 1)]);
    for _ in 0..4 {
        subject.session(b"");
    }
    let open = || PartBody::OpenSession { name: Vec::new(), opening: OpeningId(0), tracks_input: false };
    assert_eq!(subject.meta(open()), PartResult::Refused { code: ErrorCode::Overloaded }, "nobody is old enough");
    subject.pass(ROOM.evictable_micros);
    assert_eq!(kept(&subject).1, 4, "places are free before anybody asks");
    assert!(matches!(subject.meta(open()), PartResult::Registered(_)));
    wait_until_told(&mut subject);
    assert_eq!(subject.refused(stamp(first, 1, 0), &[("a", 1)]), ErrorCode::SessionExpired);
    assert!(matches!(subject.stamped(stamp(named, 1, 0), &[("a", 1)]), PartResult::Incremented { .. }));
}

/// Shards may move there. They would remember every session for ever.
#[test]
fn nodes_that_the_cluster_map_does_not_name_learn_which_sessions_have_ended() {
    let config = StoreConfig { session_age_micros: 1_000_000, ..newest() };
    let others: Vec<NodeId> =
        config.stores.iter().map(|store| store.node).filter(|node| *node != config.node).collect();
    assert!(!others.is_empty() && config.founding_map.stores().iter().all(|store| store.node == config.node));
    let mut subject = Subject::open(MemoryDir::default(), config);
    let (first, second) = (subject.session(b""), subject.session(b""));
    subject.pass(2_000_000);
    let (_stays, leaves, _last) = (subject.session(b""), subject.session(b""), subject.session(b""));
    close(&mut subject, leaves, 0);
    assert!(first < second);
    subject.said.clear();
    subject.pass(SESSION_EXPIRY_MICROS);
    for node in others {
        let said = |fits: fn(&PeerMessage) -> bool| subject.said.iter().any(|(to, said)| to.node == node && fits(said));
        assert!(said(|said| matches!(said, PeerMessage::SessionsExpired(_))), "node {node}");
        assert!(said(|said| matches!(said, PeerMessage::SessionsEnded(_))), "node {node}");
    }
}

/// How many have to go is known only when the evictions before are applied.
#[test]
fn no_more_sessions_are_evicted_than_necessary() {
    let mut subject = Subject::open(MemoryDir::default(), newest());
    for _ in 0..ROOM.open_max {
        subject.session(b"");
    }
    subject.now = subject.now.plus(ROOM.evictable_micros);
    subject.store.step(subject.now, Input::Tick);
    // The disk is slow: the store writes nothing until several iterations later.
    let ops: Vec<_> = (0..3).flat_map(|_| subject.store.take_output().disk).collect();
    subject.perform(ops);
    subject.settle();
    assert_eq!(kept(&subject).1, (ROOM.open_max - ROOM.spare) as u64);
}

#[test]
fn names_are_listed_and_forgotten() {
    let mut subject = Subject::open(MemoryDir::default(), newest());
    let open = || PartBody::OpenSession { name: b"job".to_vec(), opening: OpeningId(0), tracks_input: true };
    let opened = subject.meta(open());
    let PartResult::Registered(Registered::Opened { session, epoch, input: Some(_), .. }) = opened else {
        panic!("{opened:?}")
    };
    let input = Some(InputProgress { digest: 7, is_complete: true });
    subject.meta(PartBody::CloseSession { session, epoch, progress: Sequence(3), input });
    let complete = Registered::Complete { progress: Sequence(3), digest: 7 };
    assert_eq!(subject.meta(open()), PartResult::Registered(complete));
    let listed = subject.meta(PartBody::ListSessions { after: Vec::new(), limit: 9 });
    let PartResult::Sessions(list) = listed else { panic!("{listed:?}") };
    assert_eq!((list.names.len(), list.names[0].state, list.open, list.last), (1, NamedState::Complete, 0, true));
    let forget = |version| PartBody::ForgetSession { name: b"job".to_vec(), version };
    let answer = subject.meta(forget(NameVersion(0)));
    let PartResult::Registered(Registered::NameVersion(version)) = answer else { panic!("{answer:?}") };
    assert_eq!(subject.meta(forget(version)), PartResult::Registered(Registered::Forgotten { was_known: true }));
    assert_eq!(subject.meta(forget(version)), PartResult::Registered(Registered::Forgotten { was_known: false }));
    assert!(matches!(subject.meta(open()), PartResult::Registered(Registered::Opened { .. })));
}

/// Taking over a session makes a deduplication window, as an increment does.
#[test]
fn a_shard_that_remembers_too_many_sessions_accepts_no_other() {
    let session_limits = SessionLimits { shard_max: 2, ..ROOM };
    let mut subject = Subject::open(MemoryDir::default(), StoreConfig { session_limits, ..newest() });
    let sessions = [(); 3].map(|()| subject.session(b""));
    let mut attach = |(session, epoch)| {
        subject.ask(PartBody::Attach { session, epoch });
        subject.settle().pop().expect("an answer").body
    };
    for session in [sessions[0], sessions[1], sessions[0]] {
        assert!(matches!(attach(session), PartResult::Attached { .. }));
    }
    assert_eq!(attach(sessions[2]), PartResult::Refused { code: ErrorCode::Overloaded });
    assert_eq!(subject.refused(stamp(sessions[2], 1, 0), &[("a", 1)]), ErrorCode::Overloaded);
}

fn full_memory_accepts_sessions_up_to_a_limit() {
    let mut subject = Subject::open(MemoryDir::default(), newest());
    subject.increment(&[("a", 1)]);
    subject.settle();
    let full = StoreConfig { memory_bytes_max: 1, session_limits: SessionLimits { open_max: 90, ..ROOM }, ..newest() };
    let mut subject = Subject::open(subject.dir, full);
    let first = subject.session(b"");
    assert_eq!(subject.refused(stamp(first, 1, 0), &[("new", 1)]), ErrorCode::MemoryFull);
    assert!(matches!(subject.stamped(stamp(first, 1, 0), &[("a", 1)]), PartResult::Incremented { .. }));
    let mut sessions = vec![first];
    let refused = loop {
        let session = subject.session(b"");
        match subject.stamped(stamp(session, 1, 0), &[("a", 1)]) {
            PartResult::Incremented { .. } => sessions.push(session),
            PartResult::Refused { code: ErrorCode::MemoryFull } => break session,
            other => panic!("{other:?}"),
        }
    };
    assert!((2..6).contains(&sessions.len()), "{} fit", sessions.len());
    subject.ask(PartBody::Attach { session: refused.0, epoch: refused.1 });
    assert_eq!(refusals(&subject.settle()), [ErrorCode::MemoryFull]);
    for &session in &sessions {
        assert!(matches!(subject.stamped(stamp(session, 2, 1), &[("a", 1)]), PartResult::Incremented { .. }));
    }
    sessions[1..].iter().for_each(|&session| close(&mut subject, session, 2));
    wait_until_told(&mut subject);
    assert!(matches!(subject.stamped(stamp(refused, 1, 0), &[("a", 1)]), PartResult::Incremented { .. }));
    assert_eq!(subject.count("a"), Some(2 + 2 * sessions.len() as i64));
}

/// Clients open a new session every minute. If a full shard refused them, nobody could count there after a minute.
#[test]
fn full_memory_accepts_new_sessions_until_they_use_up_their_reserve() {
    full_memory_accepts_sessions_up_to_a_limit();
    dkc_testkit::mutant::assert_caught("session-reserve-unlimited", full_memory_accepts_sessions_up_to_a_limit);
}

fn keys_can_be_deleted_when_memory_is_full() {
    let mut subject = Subject::open(MemoryDir::default(), newest());
    subject.increment(&[("a", 5), ("b", 6)]);
    subject.settle();
    let full = StoreConfig { memory_bytes_max: 1, ..newest() };
    let mut subject = Subject::open(subject.dir, full);
    // Also by a session that the shard does not know.
    let stamp = stamp(subject.session(b""), 1, 0);
    for _ in 0..2 {
        subject.ask(updates(Update::Delete, &[("a", 0), ("c", 0)], Some(stamp)));
        match subject.settle().pop().expect("an answer").body {
            PartResult::Incremented { refused, values, .. } => {
                assert_eq!((refused, values), (vec![1], vec![5, 0]));
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!((subject.count("a"), subject.count("b")), (None, Some(6)));
}

#[test]
fn full_memory_can_be_freed() {
    keys_can_be_deleted_when_memory_is_full();
    mutant::assert_caught("deletes-refused-when-memory-is-full", keys_can_be_deleted_when_memory_is_full);
}
