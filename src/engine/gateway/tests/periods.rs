//! Namespaces with periods, with a real store behind the gateway.

use crate::gateway::tests::*;
use dkc_types::limits::MAINTENANCE_MICROS;

/// The beginning of a minute.
const START: u64 = 1_700_000_040;
const PRESENT: Scope = Scope { namespace: NamespaceId(1), at: None };

fn at(seconds: u64) -> Scope {
    Scope { at: Some(UnixSeconds(seconds)), ..PRESENT }
}

fn packed(keys: &[String]) -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys.iter().for_each(|key| packed.push(key.as_bytes()));
    packed
}

/// Four shards. Namespaces 1 to 8 reset each minute, and keep one finished minute.
struct Node {
    subject: Subject,
    cluster: ClusterHost,
}

fn map() -> FoundingMap {
    FoundingMap::even(9, NodeId(1), 1, 4)
}

impl Node {
    fn new() -> Node {
        let mut nodes = ClusterState::default();
        nodes.raise_level(FormatLevel::OLDEST);
        for name in keys(8) {
            let namespace = Namespace { name, periods: Some(Periods { seconds: 60, kept: 1 }), ..Namespace::default() };
            nodes.apply(&ClusterCommand::Change(ClusterChange::CreateNamespace(namespace))).expect("created");
        }
        let list = nodes.namespaces().list();
        let mut subject = Subject::of(map(), 0);
        subject.gateway.cluster_changed(&Arc::new(nodes));
        let mut cluster = ClusterHost::of_stores(map(), 1, FormatLevel::NEWEST, |config| config);
        cluster.has_background_work = false;
        let mut node = Node { subject: subject.greet(), cluster };
        node.set_clocks(START, START);
        node.cluster.settle();
        for shard in (1..=4).map(ShardId) {
            node.cluster.ask_shard(0, shard, PartBody::LearnNamespaces(list.clone()));
            node.cluster.settle();
            assert_eq!(node.cluster.next_reply(), PartResult::NamespacesLearned);
        }
        node
    }

    /// Lets time pass without a jump of the leader's clock, until this many seconds after `START`.
    fn pass_until(&mut self, seconds: u64) {
        self.cluster.hosts[0].store.set_clock_steady_micros(0);
        while self.cluster.now < Micros(seconds * 1_000_000) {
            self.cluster.step_by(1_000_000);
        }
        self.cluster.step_by(2 * MAINTENANCE_MICROS);
        self.set_clocks(START + seconds, START);
    }

    fn set_clocks(&mut self, gateway: u64, leader: u64) {
        let clock = |seconds| WallClock::showing(Micros(0), seconds * 1_000_000);
        self.subject.gateway.set_clock(Some(clock(gateway)));
        self.cluster.wall_clock = Some(clock(leader));
    }

    /// Runs until the gateway has a reply.
    fn reply(&mut self) -> Reply {
        self.subject.exchange(&mut self.cluster, |_| true).expect("the request is answered")
    }

    fn ask(&mut self, scope: Scope, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Reply {
        self.subject.encoder.within(scope);
        self.subject.send(encode);
        self.reply()
    }

    fn increment(&mut self, scope: Scope, keys: &[String], stamp: Option<SessionStamp>) -> Reply {
        self.ask(scope, |encoder, out| {
            encoder.increment(out, 1, &packed(keys), &vec![1; keys.len()], true, stamp.as_ref());
        })
    }

    /// The count of the first key, and the period that was read.
    fn count(&mut self, scope: Scope) -> (i64, Option<u64>) {
        match self.ask(scope, |encoder, out| encoder.get(out, 1, &packed(&keys(1)), ReadConsistency::Linearizable)) {
            Reply::Get(reply) => (reply.counts[0], reply.period.map(|start| start.0)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_read_names_its_period_and_sees_what_was_just_counted() {
    let mut node = Node::new();
    node.set_clocks(START + 59, START + 60);
    node.increment(PRESENT, &keys(1), None);
    assert_eq!(node.count(PRESENT), (1, Some(START)), "the leader's clock is ahead");
    node.set_clocks(START + 60, START + 60);
    assert_eq!(node.count(PRESENT), (0, Some(START + 60)));
    assert_eq!(node.count(at(START + 7)), (1, Some(START)));
    assert_eq!(node.count(Scope::default()), (0, None));
}

#[test]
fn a_read_has_the_time_of_the_cluster() {
    let mut node = Node::new();
    node.set_clocks(START + 15, START + 15);
    let keys = packed(&["key".to_owned()]);
    let reply = node.ask(at(START - 1), |encoder, out| encoder.get(out, 1, &keys, ReadConsistency::Local));
    let Reply::Get(reply) = reply else { panic!("{reply:?}") };
    assert_eq!((reply.period, reply.time), (Some(UnixSeconds(START - 60)), Some(UnixSeconds(START + 15))));
}

#[test]
fn a_top_k_is_about_one_period_even_if_that_ends_meanwhile() {
    let mut node = Node::new();
    // One shard has all keys, so it is asked a second time.
    let seed = PRESENT.namespace.routing_seed(9);
    let is_first = |key: &String| map().position_of(KeyHash::of(seed, key.as_bytes())) == 0;
    node.increment(PRESENT, &keys(100).into_iter().filter(is_first).collect::<Vec<_>>(), None);
    node.subject.encoder.within(PRESENT);
    node.subject.send(|encoder, out| encoder.top_k(out, 1, 8, ReadConsistency::Linearizable));
    node.set_clocks(START + 60, START + 60);
    let Reply::TopK(top) = node.reply() else { panic!("a TopK") };
    assert_eq!((top.counts, top.period), (vec![1; 8], Some(UnixSeconds(START))));
}

#[test]
fn equal_keys_of_different_namespaces_are_spread_over_shards() {
    let mut subject = Node::new().subject;
    for namespace in (1..=8).map(NamespaceId) {
        subject.encoder.within(Scope { namespace, at: None });
        subject.increment(1, &keys(1));
    }
    let shards: BTreeSet<ShardId> = subject.output().1.iter().map(|part| part.shard).collect();
    assert!(shards.len() > 1);
}

#[test]
fn wrong_periods_and_seeds_are_noticed() {
    mutant::assert_caught("every-period-is-the-present", a_read_names_its_period_and_sees_what_was_just_counted);
    mutant::assert_caught("periods-by-the-leaders-clock", a_read_names_its_period_and_sees_what_was_just_counted);
    mutant::assert_caught("periods-mixed-in-a-top", a_top_k_is_about_one_period_even_if_that_ends_meanwhile);
    mutant::assert_caught("namespaces-share-a-seed", equal_keys_of_different_namespaces_are_spread_over_shards);
}

/// A request of the first session.
fn numbered(sequence: u64) -> SessionStamp {
    let (session, epoch) = (SessionId(1), SessionEpoch(1));
    let credentials = Credentials { session, epoch, token: SECRET.token(session, epoch) };
    SessionStamp { credentials, sequence: Sequence(sequence), acked_up_to: Sequence(0) }
}

#[track_caller]
fn assert_refused(reply: &Reply, expected: ErrorCode) {
    assert!(matches!(reply, Reply::Error { code, .. } if *code == expected), "{reply:?}");
}

#[test]
fn a_retry_has_the_same_namespace_and_time() {
    let mut node = Node::new();
    node.increment(at(START), &keys(40), Some(numbered(1)));
    for other in [at(START - 60), Scope { namespace: NamespaceId(2), ..at(START) }] {
        assert_refused(&node.increment(other, &keys(40), Some(numbered(1))), ErrorCode::OtherContent);
    }
}

#[test]
fn a_digest_without_the_scope_is_noticed() {
    mutant::assert_caught("namespace-not-in-the-digest", a_retry_has_the_same_namespace_and_time);
    mutant::assert_caught("time-not-in-the-digest", a_retry_has_the_same_namespace_and_time);
}

#[test]
fn a_retry_gets_the_first_answer_when_its_period_is_not_kept_any_more() {
    for scope in [PRESENT, at(START)] {
        let mut node = Node::new();
        let first = node.increment(scope, &keys(9), Some(numbered(1)));
        assert!(matches!(first, Reply::Increment(_)));
        // The last one is a gateway whose clock is behind.
        for now in [START + 120, START + 3_600, START - 1] {
            node.set_clocks(now, now);
            assert_eq!(node.increment(scope, &keys(9), Some(numbered(1))), first);
        }
        assert_eq!(node.count(PRESENT).0, 0);
    }
}

#[test]
fn a_retry_in_a_later_period_needs_no_memory() {
    let mut node = Node::new();
    let first = node.increment(PRESENT, &keys(9), Some(numbered(1)));
    node.cluster.hosts[0].config.memory_bytes_max = 1;
    node.cluster.restart(0);
    node.set_clocks(START + 120, START + 120);
    assert_refused(&node.increment(PRESENT, &keys(9), Some(numbered(2))), ErrorCode::MemoryFull);
    assert_refused(&node.increment(at(START), &keys(9), Some(numbered(3))), ErrorCode::NoPeriod);
    assert_eq!(node.increment(PRESENT, &keys(9), Some(numbered(1))), first);
}

#[test]
fn a_first_attempt_is_applied_only_in_a_readable_period() {
    let mut node = Node::new();
    // Shards would accept both periods, because clocks differ.
    for time in [START - 120, START + 60] {
        assert_refused(&node.increment(at(time), &keys(9), Some(numbered(1))), ErrorCode::NoPeriod);
    }
    // A leader without a clock cannot refuse a period in its log.
    node.cluster.wall_clock = None;
    node.cluster.restart(0);
    node.subject.send(|encoder, out| {
        encoder.within(at(START + 60)).increment(out, 1, &packed(&keys(9)), &[1; 9], true, Some(&numbered(1)));
    });
    let reply = node.subject.exchange(&mut node.cluster, |_| true);
    assert!(matches!(reply, None | Some(Reply::Error { .. })), "it waits or is refused: {reply:?}");
    assert!(node.cluster.hosts[0].store.status().shards.iter().all(|shard| shard.keys == 0));
}

#[test]
fn a_request_in_a_namespace_is_resolved_where_its_keys_are() {
    let mut node = Node::new();
    let was_applied = |node: &mut Node, stamp, keys: &[String]| match node
        .ask(Scope::default(), |encoder, out| encoder.resolve(out, 1, &stamp, Some(&packed(keys))))
    {
        Reply::Resolve(reply) => reply.parts.iter().any(|part| part.resolution == Resolution::Applied),
        other => panic!("{other:?}"),
    };
    for (number, key) in (1..).zip(keys(8).chunks(1)) {
        let (counted, early) = (numbered(2 * number), numbered(2 * number + 1));
        node.set_clocks(START, START);
        node.increment(PRESENT, key, Some(counted));
        assert!(was_applied(&mut node, counted, key));
        assert_refused(&node.increment(at(START + 60), key, Some(early)), ErrorCode::NoPeriod);
        assert!(!was_applied(&mut node, early, key));
        node.set_clocks(START + 60, START + 60);
        assert_refused(&node.increment(at(START + 60), key, Some(early)), ErrorCode::Fenced);
    }
}

#[test]
fn a_large_period_is_freed_in_the_background() {
    let mut node = Node::new();
    let seed = PRESENT.namespace.routing_seed(9);
    let is_first = |key: &String| map().position_of(KeyHash::of(seed, key.as_bytes())) == 0;
    let keys: Vec<String> = (0..16_000).map(|number| format!("{number:0150}")).filter(is_first).collect();
    keys.chunks(20).for_each(|keys| _ = node.increment(PRESENT, keys, None));
    let bytes = |cluster: &ClusterHost| cluster.hosts[0].store.status().shards[1].memory_bytes;
    let full = bytes(&node.cluster);
    for seconds in [60, 120, 180] {
        node.pass_until(seconds);
        node.increment(PRESENT, &keys[..1], None);
    }
    assert!(bytes(&node.cluster) > full / 2, "it counts until it is freed");
    let assert_freed = |cluster: &mut ClusterHost| {
        cluster.has_background_work = true;
        while cluster.turn(0) || cluster.hosts[0].has_background_work() {}
        assert!(bytes(cluster) < full / 10);
    };
    let dir = node.cluster.hosts[0].dir.clone();
    assert_freed(&mut node.cluster);
    node.cluster.wall_clock = None;
    node.cluster.restart_from(0, dir).expect("the log is whole");
    assert_freed(&mut node.cluster);
}

#[test]
fn a_period_goes_within_a_minute_even_if_nobody_counts() {
    let mut node = Node::new();
    node.increment(PRESENT, &keys(9), None);
    let mut keys_at = |seconds| {
        node.pass_until(seconds);
        node.cluster.hosts[0].store.status().shards.iter().map(|shard| shard.keys).sum::<u64>()
    };
    assert_eq!([keys_at(115), keys_at(120), keys_at(170)], [9, 9, 0]);
}

/// A replica finds a scan only in its own namespace and period.
#[test]
fn a_scan_is_cancelled_in_its_period() {
    let mut subject = Node::new().subject;
    let shard = ShardId(1);
    let request = ScanRequest { shard, scan: 1, piece: 0, cursor: 0 };
    subject.send(|encoder, out| encoder.within(at(START)).scan(out, 1, &request, &[]));
    let part = subject.output().1.remove(0);
    let body = PartResult::Scanned(ScanReply { shard, ..ScanReply::default() });
    subject.gateway.on_reply(PartReply { ticket: part.ticket, shard, body });

    subject.gateway.disconnect(CLIENT);
    assert_eq!(subject.output().1.remove(0).body.scope_and_read().0, part.body.scope_and_read().0);
}
