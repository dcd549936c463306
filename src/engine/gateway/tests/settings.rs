//! Changes of namespaces at format level 4: a real store with its controller, and two gateways.

mod bounds;
mod calendars;
mod closing;
mod id_ttls;
mod metering;
mod series;

use crate::gateway::tests::*;
use crate::store::StoreConfig;
use dkc_types::namespace::{Limit, NamespaceChange};
use dkc_wire::client::{IncrementReply, NamespacesRequest};

/// The beginning of a day.
const START: u64 = 1_700_006_400;
const DAY: u64 = 86_400;
const ID: NamespaceId = NamespaceId(1);
/// The gateway that changes the namespace.
const OPERATOR: usize = 0;
/// A gateway that has only heard of its creation.
const STALE: usize = 1;

struct Server {
    gateways: [Subject; 2],
    cluster: ClusterHost,
    /// A shard whose parts are lost.
    lost: Option<ShardId>,
    /// The time in the period that requests are about.
    at: Option<u64>,
}

fn map() -> FoundingMap {
    FoundingMap::even(9, NodeId(1), 1, 4)
}

fn gateways() -> [Subject; 2] {
    [OPERATOR, STALE].map(|_| Subject::of(map(), 0).greet())
}

fn packed(keys: &[String]) -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys.iter().for_each(|key| packed.push(key.as_bytes()));
    packed
}

fn numbered(sequence: u64) -> SessionStamp {
    let (session, epoch) = (SessionId(1), SessionEpoch(1));
    let credentials = Credentials { session, epoch, token: SECRET.token(session, epoch) };
    SessionStamp { credentials, sequence: Sequence(sequence), acked_up_to: Sequence(0) }
}

fn code_of(reply: &Reply) -> ErrorCode {
    match reply {
        Reply::Error { code, .. } => *code,
        Reply::Increment(reply) => reply.outcome(0),
        _ => ErrorCode::Ok,
    }
}

impl Server {
    fn start() -> Server {
        Server::start_at(FormatLevel::NEWEST)
    }

    fn start_at(level: FormatLevel) -> Server {
        let description = NodeDescription { node: NodeId(1), stores: 1, ..NodeDescription::default() };
        let mut cluster = ClusterHost::of_stores(map(), 1, level, |config| StoreConfig {
            founders: Arc::new([description.clone()]),
            description: description.clone(),
            ..config
        });
        cluster.wall_clock = Some(WallClock::showing(Micros(0), START * 1_000_000));
        cluster.settle();
        // It waits for the controller's first entry.
        assert!(cluster.run_until(|cluster| cluster.hosts[0].store.is_ready()) <= 1_000_000);
        Server { gateways: gateways(), cluster, lost: None, at: None }
    }

    /// Creates the namespace as soon as the store is ready.
    fn with(periods: Option<Periods>, bounds: impl Into<Bounds>) -> Server {
        let mut server = Server::start();
        let namespace = Namespace { name: "a".into(), periods, bounds: bounds.into(), ..Namespace::default() };
        assert_eq!(code_of(&server.change(&NamespacesRequest::Create(namespace))), ErrorCode::Ok);
        server.list(STALE);
        server
    }

    fn reboot(&mut self, memory_bytes_max: u64, unix_seconds: u64) {
        self.cluster.hosts[0].config.memory_bytes_max = memory_bytes_max;
        self.cluster.now = Micros(0);
        self.cluster.wall_clock = Some(WallClock::showing(Micros(0), unix_seconds * 1_000_000));
        self.cluster.restart(0);
        self.cluster.settle();
        self.gateways = gateways();
        self.list(OPERATOR);
    }

    fn pass(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.cluster.step_by(1_000_000));
    }

    /// Sends a request, and runs until its reply.
    fn ask(&mut self, gateway: usize, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Reply {
        let (subject, cluster) = (&mut self.gateways[gateway], &mut self.cluster);
        subject.now = cluster.now;
        subject.gateway.set_clock(cluster.hosts[0].store.clock());
        subject.encoder.within(Scope { namespace: ID, at: self.at.map(UnixSeconds) });
        subject.send(encode);
        for _ in 0..2_000 {
            if let Some(reply) = subject.exchange(cluster, |shard| Some(shard) != self.lost) {
                return reply;
            }
            cluster.step();
            subject.gateway.tick(cluster.now);
        }
        panic!("the request is answered");
    }

    fn change(&mut self, request: &NamespacesRequest) -> Reply {
        self.ask(OPERATOR, |encoder, out| encoder.namespaces(out, 1, request))
    }

    fn list(&mut self, gateway: usize) -> Vec<Namespace> {
        match self.ask(gateway, |encoder, out| encoder.namespaces(out, 1, &NamespacesRequest::List)) {
            Reply::Namespaces(all) => all,
            other => panic!("{other:?}"),
        }
    }

    fn set(&mut self, nonce: u64, maximum: Option<i64>, kept: Option<u32>) {
        let change = NamespaceChange { maximum, kept, ..NamespaceChange::default() };
        assert_eq!(code_of(&self.change(&NamespacesRequest::Set { id: ID, change, nonce })), ErrorCode::Ok);
    }

    fn add(&mut self, gateway: usize, delta: i64, stamp: Option<SessionStamp>) -> Reply {
        self.ask(gateway, |encoder, out| encoder.increment(out, 1, &packed(&keys(1)), &[delta], true, stamp.as_ref()))
    }

    fn update(&mut self, update: Update, delta: i64, stamp: Option<SessionStamp>) -> Reply {
        self.ask(OPERATOR, |encoder, out| encoder.update(out, 1, (&packed(&keys(1)), &[delta]), update, stamp.as_ref()))
    }

    fn count(&mut self, gateway: usize) -> Result<i64, ErrorCode> {
        match self.ask(gateway, |encoder, out| encoder.get(out, 1, &packed(&keys(1)), ReadConsistency::Linearizable)) {
            Reply::Get(reply) => Ok(reply.counts[0]),
            other => Err(code_of(&other)),
        }
    }

    fn keys(&self) -> u64 {
        self.cluster.hosts[0].store.status().shards.iter().map(|shard| shard.keys).sum()
    }
}

#[test]
fn new_bounds_hold_on_a_node_that_has_not_heard_of_them() {
    let mut server = Server::with(Some(Periods { seconds: 60, kept: 1 }), Bounds::NONE);
    server.add(STALE, 5, None);
    server.set(1, Some(5), None);
    let Reply::Increment(IncrementReply { values, limit, .. }) = server.add(STALE, 1, None) else { panic!("no count") };
    let expected = Limit { bounds: (..=5).into(), resets_at: Some(UnixSeconds(START + 60)) };
    assert_eq!((values, limit), (vec![5], Some(expected)));
    server.set(2, Some(i64::MAX), None);
    server.add(STALE, 1, None);
    assert_eq!(server.count(STALE), Ok(6));
}

#[test]
fn a_request_inherits_the_bound_that_its_shard_had_at_the_first_attempt() {
    let mut server = Server::with(None, 0..=100);
    server.set(1, Some(5), None);
    let own = dkc_types::update::OwnBound::Minimum(-3);
    let (add, cap) = (Update::AddInheriting(own), Update::SaturateInheriting(own));
    let stale = server.ask(STALE, |encoder, out| encoder.update(out, 1, (&packed(&keys(1)), &[6]), add, None));
    assert_eq!(code_of(&stale), ErrorCode::OutOfBounds);
    assert_eq!(code_of(&server.update(add, -3, None)), ErrorCode::Ok);
    let capped = server.update(cap, 50, Some(numbered(1)));
    let Reply::Increment(IncrementReply { values, limit, .. }) = &capped else { panic!("{capped:?}") };
    assert_eq!((values[0], limit.map(|limit| limit.bounds)), (8, Some((-3..=5).into())));
    server.set(2, Some(100), None);
    server.reboot(u64::MAX, START);
    assert_eq!((server.update(cap, 50, Some(numbered(1))), server.count(OPERATOR)), (capped, Ok(5)));
}

fn caps_keep_usage() {
    use dkc_types::update::OwnBound::{Maximum, Minimum, Neither};
    // The namespace allows 0 to 100.
    for (before, own, delta, after) in [
        (600, Neither, 5, 600),
        (600, Neither, -5, 595),
        (600, Neither, 0, 600),
        (600, Neither, -700, 0),
        (600, Minimum(598), -5, 598),
        (600, Minimum(700), 0, 600),
        (600, Maximum(200), -5, 200),
        (-7, Neither, -5, -7),
        (-7, Maximum(50), 2, -5),
        (98, Neither, 5, 100),
        (3, Maximum(50), -5, 0),
        (3, Minimum(70), 0, 70),
    ] {
        let mut server = Server::with(None, 0..=100);
        server.update(Update::AddWithin(Bounds::NONE), before, None);
        let cap = Update::SaturateInheriting(own);
        let first = server.update(cap, delta, Some(numbered(1)));
        assert_eq!(server.count(OPERATOR), Ok(after), "{before} {own:?} {delta}");

        let Reply::Increment(reply) = &first else { panic!("{first:?}") };
        if after - before != delta {
            assert_eq!((&reply.values[..], &reply.capped_counts[..]), (&[after - before][..], &[after][..]));
        } else {
            assert_eq!((reply.outcome(0), reply.values[0]), (ErrorCode::Ok, after));
        }

        server.reboot(u64::MAX, START);
        assert_eq!((server.update(cap, delta, Some(numbered(1))), server.count(OPERATOR)), (first, Ok(after)));
    }
}

#[test]
fn an_inherited_cap_never_pulls_back_a_count_that_is_beyond_it() {
    caps_keep_usage();
    mutant::assert_caught("caps-erase-usage", caps_keep_usage);
}

#[test]
fn a_capped_batch_reports_each_count() {
    let mut server = Server::start();
    let namespace = Namespace { name: "a".into(), bounds: (0..=100).into(), ..Namespace::default() };
    server.change(&NamespacesRequest::Create(namespace));
    server.update(Update::AddWithin(Bounds::NONE), 600, None);
    let cap = Update::SaturateInheriting(dkc_types::update::OwnBound::Neither);
    let deltas = [5, 500, 7, -3];
    let reply = server.ask(OPERATOR, |encoder, out| encoder.update(out, 1, (&packed(&keys(4)), &deltas), cap, None));
    let Reply::Increment(reply) = reply else { panic!("{reply:?}") };
    assert_eq!((reply.values, reply.capped_counts), (vec![0, 100, 7, 0], vec![600, 100, 0, 0]));
}

#[test]
fn a_retry_across_a_change_of_bounds_gets_its_first_answer() {
    let mut server = Server::with(None, ..=5);
    let (counted, refused) = (server.add(OPERATOR, 5, Some(numbered(1))), server.add(OPERATOR, 1, Some(numbered(2))));
    assert_eq!([code_of(&counted), code_of(&refused)], [ErrorCode::Ok, ErrorCode::OutOfBounds]);
    for (nonce, maximum) in [(1, 1), (2, i64::MAX)] {
        server.set(nonce, Some(maximum), None);
        assert_eq!(server.add(OPERATOR, 5, Some(numbered(1))), counted);
        assert_eq!(server.add(OPERATOR, 1, Some(numbered(2))), refused);
    }
    let overflow = server.add(OPERATOR, i64::MAX, Some(numbered(3)));
    server.set(3, Some(9), None);
    assert_eq!(
        (code_of(&overflow), server.add(OPERATOR, i64::MAX, Some(numbered(3)))),
        (ErrorCode::Overflow, overflow)
    );
    assert_eq!(server.count(OPERATOR), Ok(5));
}

#[test]
fn only_the_bounds_of_a_namespace_allow_steps_towards_them() {
    let mut server = Server::with(None, 0..=10);
    server.add(OPERATOR, 9, None);
    server.set(1, Some(2), None);
    for (delta, code) in [(1, ErrorCode::OutOfBounds), (-10, ErrorCode::OutOfBounds), (-1, ErrorCode::Ok)] {
        assert_eq!(code_of(&server.add(STALE, delta, None)), code, "{delta}");
    }
    assert_eq!(code_of(&server.update(Update::AddWithin((0..=2).into()), -1, None)), ErrorCode::OutOfBounds);
    assert_eq!(server.count(STALE), Ok(8));
}

#[test]
fn a_saturating_increment_that_cannot_reach_its_bounds_overflows() {
    let mut server = Server::with(None, Bounds::NONE);
    server.add(OPERATOR, -i64::MAX, None);
    for _attempt in 0..2 {
        let reply = server.update(Update::Saturate((5..=9).into()), 1, Some(numbered(1)));
        assert_eq!((code_of(&reply), server.count(OPERATOR)), (ErrorCode::Overflow, Ok(-i64::MAX)));
    }
    let at_bound = server.update(Update::Saturate((..=-i64::MAX).into()), 1, None);
    assert_eq!(code_of(&at_bound), ErrorCode::OutOfBounds);
}

#[test]
fn a_new_retention_holds_on_a_node_that_has_not_heard_of_it() {
    let mut server = Server::with(Some(Periods { seconds: 10, kept: 1 }), ..=5);
    server.add(STALE, 5, None);
    server.pass(30);
    server.add(STALE, 3, None);
    server.pass(12);
    server.set(1, None, Some(9));
    server.pass(30);
    for gateway in [STALE, OPERATOR] {
        server.at = Some(START + 30);
        assert_eq!(server.count(gateway), Ok(3));
        server.at = Some(START);
        assert_eq!(server.count(gateway), Err(ErrorCode::NoPeriod), "it was deleted before");
        assert_eq!(code_of(&server.add(gateway, 1, None)), ErrorCode::NoPeriod);
    }
    server.list(STALE);
    server.set(2, None, Some(0));
    server.at = Some(START + 30);
    assert_eq!(server.count(STALE), Err(ErrorCode::NoPeriod));
    server.pass(1);
    assert_eq!(server.keys(), 0);
}

#[test]
fn short_periods_go_after_a_long_stop_at_full_memory_without_any_request() {
    let mut server = Server::with(Some(Periods { seconds: 10, kept: 1 }), ..=5);
    server.add(OPERATOR, 1, None);
    server.reboot(1, START + DAY);
    assert_eq!((code_of(&server.add(OPERATOR, 1, None)), server.keys()), (ErrorCode::MemoryFull, 1));
    server.pass(22);
    assert_eq!(server.keys(), 0);
}

#[test]
fn periods_expire_while_other_namespaces_keep_changing() {
    let mut server = Server::with(Some(Periods { seconds: 10, kept: 1 }), Bounds::NONE);
    server.add(OPERATOR, 1, None);
    for name in keys(45) {
        let create = NamespacesRequest::Create(Namespace { name, ..Namespace::default() });
        assert_eq!(code_of(&server.change(&create)), ErrorCode::Ok);
        server.pass(1);
    }
    assert_eq!(server.keys(), 0);
}

#[test]
fn a_higher_retention_saves_a_period_before_its_shard_has_learned_it() {
    let mut server = Server::with(Some(Periods { seconds: 10, kept: 1 }), Bounds::NONE);
    server.add(OPERATOR, 1, None);
    server.pass(39);
    let change = NamespaceChange { kept: Some(9), ..NamespaceChange::default() };
    interrupt(&mut server, &NamespacesRequest::Set { id: ID, change, nonce: 1 }, |shard| shard == ShardId::META);
    server.pass(5);
    assert_eq!(server.keys(), 1);
}

#[test]
fn a_boot_with_a_wrong_clock_changes_no_period() {
    for wrong in [START + 5 * 365 * DAY, START + 2 * DAY + 100, START - 365 * DAY] {
        let mut server = Server::with(Some(Periods { seconds: DAY as u32, kept: 1 }), ..=5);
        for day in [START - DAY, START] {
            server.at = Some(day);
            server.add(OPERATOR, 3, None);
        }
        server.reboot(u64::MAX, wrong);
        for day in [wrong - DAY, wrong] {
            server.at = Some(day);
            assert_eq!(code_of(&server.add(OPERATOR, 1, None)), ErrorCode::Ok);
        }
        server.pass(5);
        server.reboot(u64::MAX, START + 60);
        for day in [START - DAY, START] {
            server.at = Some(day);
            server.add(OPERATOR, 1, None);
            assert_eq!(server.count(OPERATOR), Ok(4), "{wrong}");
        }
    }
}

#[test]
fn a_future_period_left_by_a_wrong_clock_expires_after_the_normal_retention_time() {
    let mut server = Server::with(Some(Periods { seconds: 10, kept: 1 }), Bounds::NONE);
    server.add(OPERATOR, 1, None);
    server.reboot(u64::MAX, START - DAY);
    server.pass(19);
    assert_eq!(server.keys(), 1);
    server.pass(4);
    assert_eq!(server.keys(), 0);
}

/// Sends a clear or a drop whose gateway tells all shards but one, and then dies.
fn half_done(server: &mut Server, request: &NamespacesRequest) {
    let own = map().shards[map().position_of(KeyHash::of(ID.routing_seed(9), keys(1)[0].as_bytes()))].shard;
    let other = map().shards.iter().map(|home| home.shard).find(|shard| *shard != own);
    interrupt(server, request, |shard| Some(shard) != other);
}

/// Sends a change whose gateway reaches only some shards, and then dies.
fn interrupt(server: &mut Server, request: &NamespacesRequest, reaches: impl Fn(ShardId) -> bool) {
    let subject = &mut server.gateways[OPERATOR];
    subject.send(|encoder, out| encoder.namespaces(out, 1, request));
    subject.exchange(&mut server.cluster, reaches);
    server.gateways[OPERATOR] = Subject::of(map(), 0).greet();
}

#[test]
fn a_clear_is_not_seen_until_the_stores_have_finished_it() {
    for is_read in [true, false] {
        let mut server = Server::with(None, Bounds::NONE);
        server.add(STALE, 7, None);
        half_done(&mut server, &NamespacesRequest::Clear { id: ID, after: Revision(0) });
        let is_settled =
            |server: &Server| server.cluster.hosts[0].store.known_cluster().namespaces().unsettled().is_none();
        assert_eq!((server.keys(), is_settled(&server)), (0, false));
        let code = if is_read { server.count(STALE).err() } else { Some(code_of(&server.add(STALE, 0, None))) };
        assert!(code == Some(ErrorCode::Unavailable) || is_settled(&server), "{code:?}");
        server.pass(5);
        assert_eq!(server.count(STALE), Ok(0));
    }
}

#[test]
fn a_drop_keeps_the_name_until_the_stores_have_finished_it() {
    let mut server = Server::with(None, Bounds::NONE);
    server.add(STALE, 7, None);
    half_done(&mut server, &NamespacesRequest::DropPlain(ID));
    let again = NamespacesRequest::Create(Namespace { name: "a".into(), ..Namespace::default() });
    assert_eq!(code_of(&server.change(&again.clone())), ErrorCode::Refused);
    server.pass(5);
    assert_eq!((server.list(OPERATOR), server.count(STALE)), (Vec::new(), Err(ErrorCode::NoNamespace)));
    assert_eq!(code_of(&server.change(&again)), ErrorCode::Ok);
}

#[test]
fn a_drop_frees_the_name_although_a_clear_came_in_between() {
    let mut server = Server::with(None, Bounds::NONE);
    let Server { gateways: [operator, other], cluster, .. } = &mut server;
    operator.send(|encoder, out| encoder.namespaces(out, 1, &NamespacesRequest::Drop(ID)));
    operator.output().1.into_iter().for_each(|part| cluster.submit(0, part));
    cluster.settle();
    cluster.replies.drain(..).for_each(|reply| operator.gateway.on_reply(reply));

    // Another client has listed the namespace meanwhile. Its clear is decided before the drop is settled.
    let unsettled = |cluster: &ClusterHost| cluster.hosts[0].store.known_cluster().namespaces().unsettled();
    let after = unsettled(cluster).expect("the drop is decided");
    other.send(|encoder, out| encoder.namespaces(out, 1, &NamespacesRequest::Clear { id: ID, after }));
    other.exchange(cluster, |shard| shard == ShardId::META);
    assert!(unsettled(cluster) > Some(after));

    assert_eq!(operator.exchange(cluster, |_| true), Some(Reply::Namespaces(Vec::new())));
}

#[test]
fn a_change_that_a_shard_has_not_confirmed_is_unknown() {
    let mut server = Server::with(None, Bounds::NONE);
    server.lost = Some(map().shards[0].shard);
    let change = NamespaceChange { maximum: Some(1), ..NamespaceChange::default() };
    assert_eq!(code_of(&server.change(&NamespacesRequest::Set { id: ID, change, nonce: 1 })), ErrorCode::Unknown);
}

#[test]
fn wrong_changes_of_namespaces_are_noticed() {
    mutant::assert_caught("bounds-by-the-gateway", new_bounds_hold_on_a_node_that_has_not_heard_of_them);
    mutant::assert_caught("bounds-not-inherited", a_request_inherits_the_bound_that_its_shard_had_at_the_first_attempt);
    mutant::assert_caught("limits-not-recorded", a_retry_across_a_change_of_bounds_gets_its_first_answer);
    mutant::assert_caught("steps-towards-bounds-refused", only_the_bounds_of_a_namespace_allow_steps_towards_them);
    mutant::assert_caught("clears-seen-before-they-are-settled", a_clear_is_not_seen_until_the_stores_have_finished_it);
    mutant::assert_caught("list-before-the-expiry", periods_expire_while_other_namespaces_keep_changing);
    mutant::assert_caught("only-gateways-settle", a_drop_keeps_the_name_until_the_stores_have_finished_it);
}
