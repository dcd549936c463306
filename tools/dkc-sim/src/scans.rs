//! A scan in a whole cluster, while the leader changes and increments go on. Random worlds have few keys, so their scans
//! seldom take several pieces.

use dkc_engine::host::ClusterHost;
use dkc_types::clock::WallClock;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, ShardId};
use dkc_types::keys::PackedKeys;
use dkc_types::prng::Prng;
use dkc_wire::client::{Reply, ScanRequest};

/// Two of the nodes have no replica of the shard.
const NODES: usize = 5;
const SHARD: ShardId = ShardId(1);
const KEYS: usize = 1_000;
const FIRST_PIECE: ScanRequest = ScanRequest { shard: SHARD, scan: 1, piece: 0, cursor: 0 };

struct Run {
    cluster: ClusterHost,
}

impl Run {
    /// Each key has the count 1, and a client is connected to each node.
    fn start() -> Run {
        let addresses: Vec<String> = (0..NODES).map(|node| format!("node{node}:7400")).collect();
        let clock = WallClock::showing(Micros(0), 1 << 50);
        let mut run = Run { cluster: ClusterHost::found(&addresses, 1, clock, |config| config) };
        (0..NODES).for_each(|site| run.cluster.connect(site));
        run.count_all(0);
        run
    }

    /// Increments each key. That also tells the gateway who leads.
    fn count_all(&mut self, site: usize) {
        let mut keys = PackedKeys::default();
        (0..KEYS).for_each(|key| keys.push(&key.to_be_bytes()));
        let reply =
            self.cluster.ask_gateway(site, |encoder, out| encoder.increment(out, 2, &keys, &[1; KEYS], false, None));
        assert!(matches!(&reply, Reply::Increment(reply) if reply.outcomes.is_empty()), "{reply:?}");
    }

    fn read(&mut self, site: usize, request: ScanRequest) -> Reply {
        self.cluster.ask_gateway(site, |encoder, out| encoder.scan(out, 3, &request, &[]))
    }

    /// Suspends the leader until another replica leads, and returns the sites of both.
    fn suspend_leader(&mut self) -> (usize, usize) {
        self.cluster.run_until(|cluster| cluster.leader(SHARD).is_some());
        let former = self.cluster.leader(SHARD).expect("it was elected");
        self.cluster.down.insert(former);
        self.cluster.run_until(|cluster| cluster.leader(SHARD).is_some());
        (former, self.cluster.leader(SHARD).expect("it was elected"))
    }

    fn resume_all(&mut self) {
        self.cluster.down.clear();
        self.cluster.advance(1_000_000);
    }
}

#[test]
fn a_scan_shows_its_snapshot_whichever_replica_leads_and_whichever_node_is_asked() {
    for seed in 0..8 {
        let (mut run, mut prng) = (Run::start(), Prng::new(seed));
        let (mut request, mut shown) = (FIRST_PIECE, Vec::new());
        let mut site = 0;
        loop {
            let reply = run.read(site, request);
            let Reply::Scan(piece) = reply else { panic!("seed {seed}, piece {}: {reply:?}", request.piece) };
            shown.extend(piece.keys.iter().map(<[u8]>::to_vec).zip(piece.counts.iter().copied()));
            if piece.last {
                break;
            }
            request = ScanRequest { piece: request.piece + 1, cursor: piece.cursor, ..request };

            if request.piece == 1 || prng.chance(1, 3) {
                run.suspend_leader();
                run.resume_all();
            }
            site = prng.below(NODES as u64) as usize;
            run.count_all(site);
        }

        shown.sort();
        let snapshot: Vec<_> = (0..KEYS).map(|key| (key.to_be_bytes().to_vec(), 1)).collect();
        assert!(request.piece > 2 && shown == snapshot, "seed {seed}");
    }
}

#[test]
fn a_scan_is_lost_while_its_replica_is_down_and_after_a_restart() {
    let mut run = Run::start();
    let Reply::Scan(first) = run.read(0, FIRST_PIECE) else { panic!("it begins") };
    let second = ScanRequest { piece: 1, cursor: first.cursor, ..FIRST_PIECE };
    let is_lost = |reply| matches!(reply, Reply::Error { code: ErrorCode::ScanLost, .. });

    let (former, leader) = run.suspend_leader();
    assert!(is_lost(run.read(leader, second)));
    run.resume_all();
    assert!(matches!(run.read(leader, second), Reply::Scan(_)));
    run.cluster.restart(former);
    assert!(is_lost(run.read(leader, second)));
}

#[test]
fn a_missing_search_is_noticed() {
    let test = a_scan_shows_its_snapshot_whichever_replica_leads_and_whichever_node_is_asked;
    dkc_testkit::mutant::assert_caught("scans-are-not-searched", test);
}
