//! Replies that nobody fetches are evicted when a store needs their memory.

use super::store::{SHARD, increments, stamp};
use crate::host::ClusterHost;
use crate::sessions::registry::Registered;
use crate::store::part::{PartBody, PartResult};
use crate::store::{SessionLimits, StoreConfig};
use dkc_types::clock::WallClock;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Micros, NodeId, OpeningId, SessionEpoch, SessionId, ShardId};
use dkc_types::limits::SESSION_EXPIRY_MICROS;

const IDLE_MICROS: u64 = 16_000_000;
/// The keys of a large batch. Its reply takes 32 KB.
const LARGE: usize = 4_000;

type Session = (SessionId, SessionEpoch);

/// Only node 3 is short of memory, and it is not the controller.
fn cluster(level: FormatLevel) -> ClusterHost {
    let addresses = ["a:1", "b:1", "c:1"].map(String::from);
    let cluster = ClusterHost::found(&addresses, 1, WallClock::showing(Micros(0), 1 << 50), |config| {
        let mut config = StoreConfig { level, adopted_level: level, ..config };
        config.session_limits =
            SessionLimits { evictable_micros: IDLE_MICROS, reserve_bytes: 200_000, ..config.session_limits };
        if config.node == NodeId(3) {
            config.memory_bytes_max = 500_000;
            config.session_limits.idle_bytes_max = 100_000;
        }
        config
    });
    assert_ne!(cluster.leader(ShardId::META), Some(2));
    cluster
}

fn ask(cluster: &mut ClusterHost, shard: ShardId, body: PartBody) -> PartResult {
    cluster.ask_shard(cluster.leader(shard).expect("a leader"), shard, body);
    cluster.next_reply()
}

fn open(cluster: &mut ClusterHost, name: &str) -> Session {
    let body = PartBody::OpenSession { name: name.into(), opening: OpeningId(0), tracks_input: false };
    match ask(cluster, ShardId::META, body) {
        PartResult::Registered(Registered::Opened { session, epoch, .. }) => (session, epoch),
        other => panic!("{other:?}"),
    }
}

/// Adds 1 to a key `times` times in one batch, and returns the count.
fn add(cluster: &mut ClusterHost, session: Session, sequence: u64, times: usize) -> Result<i64, ErrorCode> {
    match ask(cluster, SHARD, increments(&vec![("a", 1); times], Some(stamp(session, sequence, sequence - 1)))) {
        PartResult::Incremented { values, .. } => Ok(values[times - 1]),
        PartResult::Refused { code } => Err(code),
        other => panic!("{other:?}"),
    }
}

/// Runs jobs that never close their sessions, until the memory is full. Returns the first job.
fn fill_memory(cluster: &mut ClusterHost) -> Session {
    let jobs: Vec<_> = (0..40).map(|_| open(cluster, "")).collect();
    assert_eq!(jobs.iter().find_map(|job| add(cluster, *job, 1, LARGE).err()), Some(ErrorCode::MemoryFull));
    jobs[0]
}

#[test]
fn only_large_idle_sessions_without_a_name_are_evicted_and_their_retries_are_refused() {
    let cluster = &mut cluster(FormatLevel::OLDEST);
    let [small, named, active] = ["", "nightly", ""].map(|name| open(cluster, name));
    assert_eq!(add(cluster, small, 1, 1), Ok(1));
    assert_eq!(add(cluster, named, 1, LARGE), Ok(4_001));
    cluster.advance(IDLE_MICROS);
    assert_eq!(add(cluster, active, 1, LARGE), Ok(8_001));
    let job = fill_memory(cluster);
    assert!(cluster.hosts[2].store.warnings()[0].text.contains("Sessions use"));

    cluster.advance(IDLE_MICROS - 2_000_000);
    assert_eq!(add(cluster, job, 1, LARGE), Ok(12_001), "it is not idle yet");
    let count = add(cluster, active, 2, LARGE).unwrap();
    cluster.advance(SESSION_EXPIRY_MICROS + 5_000_000);

    assert_eq!(add(cluster, job, 1, LARGE), Err(ErrorCode::SessionExpired));
    assert_eq!(add(cluster, small, 1, 1), Ok(1));
    assert_eq!(add(cluster, named, 1, LARGE), Ok(4_001));
    assert_eq!(add(cluster, active, 2, LARGE), Ok(count));
    let next = open(cluster, "");
    assert_eq!(add(cluster, next, 1, 1), Ok(count + 1));
    assert_eq!(cluster.hosts[2].store.warnings(), []);
}
