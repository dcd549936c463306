//! Memory quotas, with keys, event ids and buckets.

use std::ops::Range;
use std::sync::Arc;

use super::buckets::per_second;
use super::clocks::clock_ahead;
use super::*;
use crate::store::part::{PartBody, PartResult};
use crate::store::peer::PeerMessage;
use dkc_raft::Message;
use dkc_types::ids::{NodeId, Revision};
use dkc_types::limits::{PAGE_KEYS_MAX, QUOTA_STEP_BYTES};
use dkc_types::namespace::PartScope;
use dkc_types::quota::QuotaUse;
use dkc_types::ranking::{Anchor, RankQuery, TieOrder};
use dkc_types::user::{NamespaceFilter, Right, Rights};
use dkc_types::viewer::Viewer;
use dkc_types::warning::WarningKind;
use dkc_wire::calls::quotas::SetQuotas;

const REFUSED: Result<(), ErrorCode> = Err(ErrorCode::MemoryFull);
/// The manual promises that a team counts again within this time.
const RESUME_MICROS_MAX: u64 = 5 * SECOND;

/// Keys that hardly compress.
fn keys(numbers: Range<u64>) -> PackedKeys {
    let mut keys = PackedKeys::default();
    numbers.for_each(|number| keys.push(&dkc_types::prng::mix(number).to_le_bytes()));
    keys
}

/// The first code other than `Ok` in the reply to a write.
fn result(reply: Reply) -> Result<(), ErrorCode> {
    let reply = incremented(reply)?;
    (0..reply.len()).map(|nth| reply.outcome(nth)).find(|code| *code != ErrorCode::Ok).map_or(Ok(()), Err)
}

impl Rig {
    /// Creates a namespace, and returns it.
    pub(super) fn team(&mut self, name: &str) -> Scope {
        let request = NamespacesRequest::Create(Namespace { name: name.into(), ..Namespace::default() });
        let Reply::Namespaces(all) = self.ask(|encoder, out, id| encoder.namespaces(out, id, &request)) else {
            panic!("it is created");
        };
        self.pass_tick();
        all.iter().find(|namespace| namespace.name == name).expect("it is listed").scope()
    }

    pub(super) fn set_quota(&mut self, change: &str) {
        let leader = self.cluster.leader(ShardId::META).expect("a controller");
        let revision = self.cluster.hosts[leader].store.known_cluster().quotas().revision;
        let call = SetQuotas::new(vec![change.parse().expect("a change")], revision);
        self.cluster.ask_shard(leader, ShardId::META, PartBody::Call(Arc::new(call.into())));
        assert!(matches!(self.cluster.next_reply(), PartResult::Called(_)));
    }

    /// Gives a gateway a request, without running a turn. Returns its id.
    fn submit(&mut self, node: usize, scope: Scope, keys: &PackedKeys) -> u64 {
        let mut bytes = Vec::new();
        self.last_id += 1;
        Encoder::new().within(scope).increment(&mut bytes, self.last_id, keys, &vec![1; keys.len()], false, None);
        self.cluster.request(node, CLIENT, Frame::parse(&bytes, REPLY_BYTES_MAX).expect("valid").expect("whole"));
        self.last_id
    }

    pub(super) fn add(&mut self, scope: Scope, numbers: Range<u64>) -> Result<(), ErrorCode> {
        let id = self.submit(self.node, scope, &keys(numbers));
        self.cluster.settle();
        result(self.reply(id))
    }

    /// Counts events of one key, with these ids.
    pub(super) fn events(&mut self, scope: Scope, ids: Range<u64>, ttl_seconds: u32) -> Result<(), ErrorCode> {
        let ids = keys(ids);
        let mut keys = PackedKeys::default();
        (0..ids.len()).for_each(|_| keys.push(b"customer"));
        let deltas = vec![1; ids.len()];
        result(self.ask(|encoder, out, id| {
            encoder.within(scope).events(out, id, (&keys, &deltas), (&ids, ttl_seconds), Update::Add, None);
        }))
    }

    fn delete(&mut self, scope: Scope, numbers: Range<u64>) -> Result<(), ErrorCode> {
        let keys = keys(numbers);
        let deltas = vec![0; keys.len()];
        result(
            self.ask(|encoder, out, id| encoder.within(scope).update(out, id, (&keys, &deltas), Update::Delete, None)),
        )
    }

    /// Writes batches of 500 until one is refused. Returns the first number of that batch.
    pub(super) fn write_until_refused(
        &mut self,
        mut write: impl FnMut(&mut Rig, Range<u64>) -> Result<(), ErrorCode>,
    ) -> u64 {
        let mut firsts = (0..200_000).step_by(500);
        let refused = firsts.find_map(|first| Some((first, write(self, first..first + 500).err()?)));
        let (first, code) = refused.expect("the quota is reached");
        assert!(code == ErrorCode::MemoryFull && first > 0, "{code:?} at {first}");
        first
    }

    /// Lets time pass until a team can add a key.
    fn await_room(&mut self, scope: Scope) {
        let deadline = self.cluster.now.plus(RESUME_MICROS_MAX);
        while self.add(scope, u64::MAX - 1..u64::MAX).is_err() {
            assert!(self.cluster.now < deadline, "the team is still refused: {:?}", self.quota_use(0));
            self.pass(100 * MILLI);
        }
    }

    pub(super) fn quota_use(&self, node: usize) -> QuotaUse {
        self.cluster.hosts[node].store.quota_uses().remove(0)
    }

    /// Another team counts a new event, and 5 of 20 calls pass its new bucket.
    fn assert_serves(&mut self, scope: Scope) {
        let number = self.last_id;
        assert_eq!(self.events(scope, number..number + 1, 60), Ok(()));
        self.scope = scope;
        let key = format!("bucket {number}");
        let allowed = (0..20).filter(|_| self.throttle(&key, per_second(1, 5)).expect("decided").allowed);
        assert_eq!(allowed.count(), 5);
    }
}

fn a_team_fills_its_quota() {
    let mut rig = Rig::new(3, 2);
    let [ads, more_ads, bills] = ["ads-eu", "ads-us", "bills"].map(|name| rig.team(name));
    rig.set_quota("ads-*=256KiB");
    assert_eq!(rig.events(ads, 0..1, 60), Ok(()));
    rig.write_until_refused(|rig, numbers| rig.add(ads, numbers));

    // Nothing new is taken, in any namespace of the pattern.
    assert_eq!(rig.add(more_ads, 0..1), REFUSED);
    assert_eq!(rig.events(ads, 1..2, 60), REFUSED);
    rig.scope = ads;
    assert_eq!(rig.throttle("new", per_second(1, 5)).map(drop), REFUSED);

    // Known keys, duplicates, reads and deletes pass.
    assert_eq!(rig.add(ads, 0..500), Ok(()));
    assert_eq!(rig.events(ads, 0..1, 60), Err(ErrorCode::Duplicate));
    assert_eq!(rig.get("customer"), Ok(Some(1)));
    assert_eq!(rig.delete(ads, 0..1), Ok(()));

    rig.assert_serves(bills);
    rig.assert_serves(Scope::default());
    rig.set_quota("ads-*=1MiB");
    assert_eq!(rig.add(more_ads, 0..1), Ok(()));
}

#[test]
fn a_team_over_its_quota_adds_nothing_and_nobody_else_notices() {
    a_team_fills_its_quota();
    assert_caught("one-quota-stops-all-namespaces", a_team_fills_its_quota);
    assert_caught("quotas-refuse-known-keys", a_team_fills_its_quota);
}

#[test]
fn a_quota_follows_the_namespaces_that_come_and_go() {
    let mut rig = Rig::new(1, 2);
    rig.set_quota("ads-*=256KiB");
    for _ in 0..2 {
        let [bills, ads] = ["bills", "ads-eu"].map(|name| rig.team(name));
        rig.write_until_refused(|rig, numbers| rig.add(ads, numbers));
        let late = rig.team("ads-us");
        assert_eq!([late, bills].map(|team| rig.add(team, 0..1)), [REFUSED, Ok(())]);

        rig.ask(|encoder, out, id| encoder.namespaces(out, id, &NamespacesRequest::Drop(ads.namespace)));
        rig.await_room(late);
        assert_eq!(rig.delete(late, u64::MAX - 1..u64::MAX), Ok(()));
    }
}

#[test]
fn every_matching_quota_applies_and_the_empty_pattern_is_the_default_namespace() {
    let mut rig = Rig::new(1, 1);
    let ads = rig.team("ads");
    ["*=1GiB", "ads=128KiB"].into_iter().for_each(|change| rig.set_quota(change));
    rig.write_until_refused(|rig, ids| rig.events(ads, ids, 60));
    ["ads=1GiB", "*=64KiB"].into_iter().for_each(|change| rig.set_quota(change));
    assert_eq!((rig.add(ads, 0..1), rig.add(Scope::default(), 0..1)), (REFUSED, Ok(())));
    ["*=none", "=1B"].into_iter().for_each(|change| rig.set_quota(change));
    assert_eq!((rig.add(ads, 0..1), rig.add(Scope::default(), 1..2)), (Ok(()), REFUSED));
}

#[test]
fn a_retry_and_a_session_with_many_replies_pass_a_quota() {
    let mut rig = Rig::new(1, 1);
    let open = |encoder: &mut Encoder, out: &mut Vec<u8>, id| encoder.open_session(out, id, None);
    assert!(matches!(rig.ask(open), Reply::OpenSession(_)));
    let add = |rig: &mut Rig, sequence, numbers| {
        let keys = keys(numbers);
        let stamp = numbered(sequence).stamp;
        result(
            rig.ask(|encoder, out, id| encoder.increment(out, id, &keys, &vec![1; keys.len()], true, stamp.as_ref())),
        )
    };
    assert_eq!(add(&mut rig, 1, 0..2_001), Ok(()));
    rig.set_quota("=1B");
    assert_eq!(rig.delete(Scope::default(), 2_000..2_001), Ok(()));
    assert_eq!(add(&mut rig, 1, 0..2_001), Ok(()), "a retry, although one of its keys is gone");
    assert_eq!(add(&mut rig, 2, 0..2_001), REFUSED);

    // The client acknowledges nothing, so its window passes the size that full memory would allow.
    let mut sequences = 3..1_000;
    while rig.cluster.hosts[0].store.session_bytes() < 2 * dkc_types::limits::SESSION_WINDOW_BYTES_REDUCED as u64 {
        assert_eq!(add(&mut rig, sequences.next().expect("the window grows"), 0..2_000), Ok(()));
    }
}

/// Node 3 has little memory, so only its share is reached.
fn only_a_follower_is_over_the_quota() {
    let memory_of = |node| if node == NodeId(3) { 64 << 20 } else { 1 << 30 };
    let mut rig = Rig::with(3, 1, &|config| StoreConfig { memory_bytes_max: memory_of(config.node), ..config });
    let [ads, bills] = ["ads", "bills"].map(|name| rig.team(name));
    rig.set_quota("ads=0.25%");
    let leader = rig.leader();
    assert_ne!(leader, 2);
    let first = rig.write_until_refused(|rig, numbers| rig.add(ads, numbers));
    assert!(rig.quota_use(2).is_reached() && !rig.quota_use(leader).is_almost_reached());
    let assert_holds = |rig: &mut Rig| {
        assert_eq!((rig.add(ads, first..first + 500), rig.add(ads, 0..500)), (REFUSED, Ok(())));
        rig.assert_serves(bills);
    };
    assert_holds(&mut rig);

    rig.cluster.split_all();
    assert_holds(&mut rig);

    rig.node = 2;
    rig.cluster.kill(NodeId(leader as u64 + 1));
    rig.cluster.run_until(|cluster| cluster.map.ids().all(|shard| cluster.leader(shard).is_some()));
    assert_holds(&mut rig);
}

#[test]
fn a_follower_over_its_quota_stops_the_team_also_after_a_split_and_a_failover() {
    only_a_follower_is_over_the_quota();
    assert_caught("quotas-of-followers-ignored", only_a_follower_is_over_the_quota);
}

#[test]
fn the_quota_usage_of_a_dead_follower_stops_blocking_writes() {
    let memory_of = |node| if node == NodeId(3) { 64 << 20 } else { 1 << 30 };
    let mut rig = Rig::with(3, 1, &|config| StoreConfig { memory_bytes_max: memory_of(config.node), ..config });
    let ads = rig.team("ads");
    rig.set_quota("ads=0.25%");
    rig.write_until_refused(|rig, numbers| rig.add(ads, numbers));
    rig.cluster.kill(NodeId(3));
    rig.await_room(ads);
}

fn an_index_shares_a_quota() {
    const KEYS: u64 = 4_000;
    let mut rig = Rig::with(1, 1, &|config| StoreConfig { scans_before_index: 1, ..config });
    let [ads, bills] = ["ads", "bills"].map(|name| rig.team(name));
    rig.set_quota("ads=1MiB");
    let index_bytes = |rig: &Rig| rig.cluster.hosts[0].store.index_totals().bytes;
    let read_rank = |rig: &mut Rig, Scope { namespace, .. }| {
        let query = RankQuery { anchor: Anchor::Pair(0, Vec::new()), ties: TieOrder::Ascending, after: 0 };
        let body = PartBody::Rank(Box::new(query)).within(PartScope { namespace, ..PartScope::DEFAULT });
        rig.cluster.ask_shard(0, ShardId(1), body);
        assert!(matches!(rig.cluster.next_reply(), PartResult::Ranked(window) if window.preceding == window.total));
    };
    let [bills_bytes, _] = [(bills, 1), (ads, 2)].map(|(team, builds)| {
        assert_eq!(rig.add(team, 0..KEYS), Ok(()));
        read_rank(&mut rig, team);
        rig.cluster.run_until(|cluster| cluster.hosts[0].store.index_totals().builds == builds);
        index_bytes(&rig)
    });

    // The reads keep the index worth its changes, so only the quota can end it.
    rig.write_until_refused(|rig, numbers| {
        (0..10).for_each(|_| read_rank(rig, ads));
        let result = rig.add(ads, KEYS + numbers.start..KEYS + numbers.end);
        let (usage, ads_bytes) = (rig.quota_use(0), index_bytes(rig) - bills_bytes);
        assert!(ads_bytes == 0 || usage.used_bytes + ads_bytes <= usage.bytes_max + 2 * QUOTA_STEP_BYTES, "{usage:?}");
        result
    });
    assert!(rig.quota_use(0).is_reached(), "the keys alone have filled it");
    assert_eq!(index_bytes(&rig), bills_bytes);

    rig.cluster.split_all();
    rig.cluster.run_until(|cluster| {
        let totals = cluster.hosts[0].store.index_totals();
        totals.bytes + totals.dropped_bytes == 0
    });
}

#[test]
fn an_index_gives_way_to_the_keys_of_its_quota_and_ends_with_its_shard() {
    an_index_shares_a_quota();
    assert_caught("indexes-ignore-quotas", an_index_shares_a_quota);
}

/// Each of three gateways gets new keys at the same moment, and no time passes. The manual states the bound.
fn a_fast_load_reaches_its_quota() {
    const WAVE_KEYS: u64 = 3 * 1_000;
    const KEY_BYTES: u64 = 8;
    let mut rig = Rig::with(3, 6, &|config| StoreConfig { page_keys_max: PAGE_KEYS_MAX, ..config });
    let ads = rig.team("ads");
    rig.set_quota("ads=2MiB");
    for first in (0..300_000).step_by(WAVE_KEYS as usize) {
        let batch = |node: usize| keys(first + 1_000 * node as u64..first + 1_000 * (node as u64 + 1));
        (0..3).for_each(|node| _ = rig.submit(node, ads, &batch(node)));
        rig.cluster.settle();
    }

    rig.pass(2 * SECOND);
    for usage in (0..3).map(|node| rig.quota_use(node)) {
        let overshoot_max = 2 * QUOTA_STEP_BYTES + WAVE_KEYS * (KEY_BYTES + 64);
        assert!(usage.is_almost_reached() && usage.used_bytes <= usage.bytes_max + overshoot_max, "{usage:?}");
    }
}

#[test]
fn a_team_overshoots_its_quota_only_by_the_writes_under_way() {
    a_fast_load_reaches_its_quota();
    assert_caught("quotas-measured-only-by-the-clock", a_fast_load_reaches_its_quota);
}

#[test]
fn a_refused_team_costs_the_others_no_log_entries() {
    let mut rig = Rig::new(3, 1);
    let [ads, bills] = ["ads", "bills"].map(|name| rig.team(name));
    rig.node = rig.leader();
    assert_eq!(rig.add(ads, 0..1), Ok(()));
    rig.set_quota("ads=1B");

    let before = rig.last_index(SHARD);
    let ids: Vec<_> =
        (1..50).map(|key| [ads, bills].map(|team| rig.submit(rig.node, team, &keys(key..key + 1)))).collect();
    rig.cluster.settle();
    assert_eq!(rig.last_index(SHARD), before.next(), "one entry has all parts of the other team");
    ids.into_iter().for_each(|ids| assert_eq!(ids.map(|id| result(rig.reply(id))), [REFUSED, Ok(())]));
}

/// The followers have a key in their logs, and have not learned that it is committed. Then their leader dies.
fn a_new_leader_has_not_applied_a_known_key() {
    let mut rig = Rig::new(3, 1);
    let leader = rig.leader();
    let appended = |message: &PeerMessage| match message {
        PeerMessage::Raft(envelope) if envelope.shard == SHARD => match &envelope.message {
            Message::Append { entries, .. } => Some(entries.len()),
            _ => None,
        },
        _ => None,
    };
    rig.cluster
        .lose(move |sent| matches!(sent.message, PeerMessage::Heartbeats { .. }) || appended(&sent.message) == Some(0));
    assert_eq!(rig.increment("known"), Ok(1));
    rig.set_quota("=1B");

    rig.cluster.lose(move |sent| appended(&sent.message).is_some());
    rig.cluster.kill(NodeId(leader as u64 + 1));
    let leads = |cluster: &ClusterHost| {
        cluster
            .stores()
            .find(|(_, store)| store.group(SHARD).is_some_and(|group| group.is_leader()))
            .map(|(site, _)| site)
    };
    rig.cluster.run_until(|cluster| leads(cluster).is_some());
    let id = rig.submit(leads(&rig.cluster).expect("a leader"), Scope::default(), &packed("known"));
    rig.cluster.settle();
    rig.cluster.heal();
    assert_eq!(result(rig.reply(id)), Ok(()));
}

#[test]
fn a_new_leader_applies_its_log_before_it_refuses_a_key() {
    a_new_leader_has_not_applied_a_known_key();
    assert_caught("new-leaders-refuse-known-keys", a_new_leader_has_not_applied_a_known_key);
}

/// A team fills its quota, and then `free` frees the memory.
fn counts_again(fill: fn(&mut Rig, Scope, Range<u64>) -> Result<(), ErrorCode>, free: fn(&mut Rig, Scope, u64)) {
    let mut rig = Rig::with(3, 2, &|config| StoreConfig { page_keys_max: PAGE_KEYS_MAX, ..config });
    let ads = rig.team("ads");
    rig.scope = ads;
    rig.set_quota("ads=1MiB");
    let end = rig.write_until_refused(|rig, numbers| fill(rig, ads, numbers));
    free(&mut rig, ads, end);
    rig.await_room(ads);
    rig.pass(RESUME_MICROS_MAX);
    assert!((0..3).all(|node| rig.quota_use(node).percent() < 50), "{:?}", rig.quota_use(0));
}

#[test]
fn a_team_counts_again_after_deletes() {
    counts_again(Rig::add, |rig, team, end| {
        (0..end).step_by(500).for_each(|first| assert_eq!(rig.delete(team, first..first + 500), Ok(())));
    });
}

#[test]
fn a_team_counts_again_after_a_clear() {
    counts_again(Rig::add, |rig, team, _| {
        let clear = NamespacesRequest::Clear { id: team.namespace, after: Revision(0) };
        assert!(matches!(rig.ask(|encoder, out, id| encoder.namespaces(out, id, &clear)), Reply::Namespaces(_)));
    });
}

#[test]
fn a_team_counts_again_after_its_ids_have_expired() {
    counts_again(|rig, team, ids| rig.events(team, ids, 2), |rig, _, _| rig.pass(2 * SECOND));
}

#[test]
fn a_team_counts_again_after_its_keys_have_expired() {
    counts_again(|rig, _, numbers| rig.fill(numbers, |_| DeadlineEffect::In(2_000)), |rig, _, _| rig.pass(2 * SECOND));
}

/// Most ids of each page live for long, so the few expired ones would wait for many seconds.
#[test]
fn a_quota_hastens_the_sweep_of_its_own_ids_only() {
    let mut rig = Rig::new(1, 1);
    let teams = ["ads", "bills"].map(|name| rig.team(name));
    for team in teams {
        (0..10_000).step_by(500).for_each(|first| assert_eq!(rig.events(team, first..first + 500, 3_600), Ok(())));
        assert_eq!(rig.events(team, 10_000..10_020, 1), Ok(()));
    }
    rig.cluster.hosts[0].store.set_clock_steady_micros(SECOND);
    rig.set_quota("ads=1B");
    rig.pass(3 * SECOND);
    assert_eq!(rig.cluster.hosts[0].store.event_ids().0, 10_000 + 10_020);
}

fn the_clock_jumps_ahead_beside_a_reached_quota() {
    let mut rig = Rig::new(1, 1);
    rig.set("window", 100, 24 * HOUR_MILLIS + 1_000);
    rig.set_quota("=1B");
    rig.cluster.wall_clock = Some(clock_ahead(86_400 * SECOND));
    rig.pass(2 * SECOND);
    assert_eq!(rig.stored_keys(), 1);
}

#[test]
fn a_quota_does_not_end_the_guard_against_a_jump_of_the_clock() {
    the_clock_jumps_ahead_beside_a_reached_quota();
    assert_caught("quotas-end-the-clock-guard", the_clock_jumps_ahead_beside_a_reached_quota);
}

#[test]
fn a_replica_catches_up_beyond_a_quota_and_a_restart_keeps_the_quota() {
    let mut rig = Rig::new(3, 1);
    let ads = rig.team("ads");
    rig.cluster.kill(NodeId(3));
    (0..20_000).step_by(500).for_each(|first| assert_eq!(rig.add(ads, first..first + 500), Ok(())));
    rig.set_quota("ads=64KiB");

    rig.cluster.down.clear();
    (0..3).for_each(|node| rig.cluster.restart(node));
    let is_over = |cluster: &ClusterHost, node: usize| {
        let store = &cluster.hosts[node].store;
        let keys: u64 = store.status().shards.iter().map(|shard| shard.keys).sum();
        keys == 20_000 && store.quota_uses().first().is_some_and(QuotaUse::is_reached)
    };
    rig.cluster.run_until(|cluster| (0..3).all(|node| is_over(cluster, node)));
}

#[test]
fn a_store_warns_from_seven_eighths_on() {
    let mut rig = Rig::new(1, 1);
    let ads = rig.team("ads");
    assert_eq!(rig.add(ads, 0..1_000), Ok(()));
    rig.set_quota("ads=1GiB");
    let used_bytes = rig.quota_use(0).used_bytes;
    let mut warning_at = |percent: u64| {
        rig.set_quota(&format!("ads={}B", used_bytes * 100 / percent));
        let warnings = rig.cluster.hosts[0].store.warnings();
        warnings.into_iter().find(|warning| warning.kind == WarningKind::MemoryQuota).map(|warning| warning.text)
    };
    assert_eq!(warning_at(87), None);
    assert!(warning_at(88).is_some_and(|text| text.starts_with("the memory quota of \"ads\" is almost reached: ")));
    assert!(warning_at(100).is_some_and(|text| text.contains("refused") && text.contains("--memory-quota")));
}

#[test]
fn a_team_gets_no_warning_about_a_foreign_quota() {
    let mut rig = Rig::new(1, 1);
    let ads = rig.team("ads");
    assert_eq!(rig.add(ads, 0..1), Ok(()));
    rig.set_quota("ads=1B");
    for (name, warnings) in [("ads", 1), ("bills", 0)] {
        let namespaces = Some(NamespaceFilter { patterns: vec![name.into()], has_default: true });
        let viewer = Viewer::User(Arc::new(Rights { namespaces, ..Rights::of(Right::Manage) }));
        rig.cluster.ask_shard(0, ShardId::META, PartBody::Status(viewer));
        let PartResult::Status(status, _) = rig.cluster.next_reply() else { panic!("no status") };
        assert_eq!(status.warnings.len(), warnings, "{name}: {:?}", status.warnings);
    }
}

#[test]
fn holds_fill_a_quota_and_live_ones_can_still_be_renewed_settled_and_released() {
    use dkc_types::reservation::EventAction::{Count, Release, Reserve};

    let mut rig = Rig::new(1, 1);
    rig.scope = rig.team("ads");
    rig.set_quota("ads=128KiB");
    let reserve = Reserve { ttl_seconds: 3 };
    let next = rig.write_until_refused(|rig, ids| rig.act(reserve, ids).map(drop));
    for (action, id) in [(reserve, 0), (Count, 0), (Release, 1)] {
        assert_eq!(rig.act(action, id..id + 1).map(|reply| reply.outcome(0)), Ok(ErrorCode::Ok));
    }
    assert_eq!(rig.act(reserve, next..next + 1).map(drop), REFUSED);
    rig.pass(2 * SECOND);
    rig.await_room(rig.scope);
}
