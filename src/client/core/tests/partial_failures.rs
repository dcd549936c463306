//! A busy client while some shards or keys have a fault.

use super::*;
use dkc_engine::sessions::window::{Decision, DedupTable};
use dkc_types::ids::Index;
use dkc_types::limits::{CLIENT_REQUESTS_DEFAULT, LEADER_WAIT_MICROS_MAX};
use dkc_types::session::RequestSeq;

const SECOND: u64 = 1_000_000;
const STEP: u64 = SECOND / 50;
const SHARDS: u16 = 4;
const DEFAULT_TIMEOUT: u64 = 15 * SECOND;
/// Servers do not evict smaller sessions, unless counts need the memory.
const SPARED_BYTES: u64 = 32 << 10;

/// How the servers answer the writes of shard 1, which is the first in the map.
#[derive(Clone, Copy, Debug)]
struct Fault {
    /// `None`: they are applied.
    code: Option<ErrorCode>,
    after_micros: u64,
}

const HEALTHY: Fault = Fault { code: None, after_micros: 0 };
const LOST: Fault = Fault { code: Some(ErrorCode::Unavailable), after_micros: 0 };
/// Older servers wait for a leader each time.
const LOST_AND_AWAITED: Fault = Fault { after_micros: LEADER_WAIT_MICROS_MAX, ..LOST };
const IN_DOUBT: Fault = Fault { code: Some(ErrorCode::Unknown), after_micros: 0 };
const FULL: Fault = Fault { code: Some(ErrorCode::MemoryFull), after_micros: 0 };

/// A client with many callers, and four nodes that lead one shard each. Each key is written once.
struct Service {
    script: Script,
    map: Welcome,
    fault: Fault,
    /// Whether the fault hits a tenth of the keys of all shards instead, as a quota hits the new keys.
    hits_new_keys: bool,
    has_meta_shard: bool,
    timeout: u64,
    /// What a store with replicas of all shards keeps of the sessions.
    outcomes: DedupTable,
    most_outcome_bytes: u64,
    /// The sessions of the calls that have ended unknown.
    unknown: Vec<SessionId>,
    refused: usize,
    /// Requests without a reply: when they have arrived, their link and their id.
    requests: Vec<(Micros, LinkId, u64, Said)>,
    /// The number under which each key was applied.
    applied: BTreeMap<Vec<u8>, (SessionId, Sequence)>,
    calls: usize,
    /// Calls for the other shards that have no result yet, and since when.
    healthy: BTreeMap<OpId, Micros>,
    longest_healthy_micros: u64,
    faulty_attempts: usize,
    /// Attempts for the other shards that went to another node than their leader.
    detours: usize,
    most_sessions: usize,
}

impl Service {
    fn new(fault: Fault) -> Service {
        let mut map = welcome(SHARDS);
        for (store, shard) in map.stores.iter_mut().zip(&mut map.shards) {
            store.node = NodeId(1 + u64::from(store.store.0));
            shard.node = store.node;
        }
        let mut service = Service {
            script: Script::new(&["s0"]),
            map,
            fault: HEALTHY,
            hits_new_keys: false,
            has_meta_shard: true,
            timeout: LONG,
            outcomes: DedupTable::default(),
            most_outcome_bytes: 0,
            unknown: Vec::new(),
            refused: 0,
            requests: Vec::new(),
            applied: BTreeMap::new(),
            calls: 0,
            healthy: BTreeMap::new(),
            longest_healthy_micros: 0,
            faulty_attempts: 0,
            detours: 0,
            most_sessions: 0,
        };
        service.script.client.has_extra_places = true;
        service.run(1, 100);
        Service { fault, longest_healthy_micros: 0, ..service }
    }

    fn store_of(&self, link: LinkId) -> usize {
        self.script.addresses[&link][1..].parse().expect("a number")
    }

    /// Offers this many calls a second. Returns how many have found no place.
    fn run(&mut self, seconds: u64, rate: u64) -> usize {
        let mut rejected = 0;
        for _ in 0..seconds * SECOND / STEP {
            for _ in 0..rate * STEP / SECOND {
                let key = self.calls.to_string();
                let Ok(id) = self.script.submit(&key, self.timeout) else {
                    rejected += 1;
                    continue;
                };
                self.calls += 1;
                if !self.is_hit(key.as_bytes()) {
                    self.healthy.insert(id, self.script.now);
                }
            }
            self.serve();
            self.script.wait(STEP);

            for (id, result) in self.script.done.drain(..) {
                match (result, self.healthy.remove(&id)) {
                    (Ok(_), _) => {}
                    (Err(ClientError::Unknown { id: Some(id), .. }), None) => self.unknown.push(id.credentials.session),
                    (Err(ClientError::Refused { .. } | ClientError::Unavailable { .. }), None) => self.refused += 1,
                    (Err(error), _) => panic!("{error:?}"),
                }
            }
            let oldest = self.healthy.values().next().map_or(0, |since| self.script.now.0 - since.0);
            self.longest_healthy_micros = self.longest_healthy_micros.max(oldest);
            self.most_sessions = self.most_sessions.max(self.script.client.sessions.len());
        }
        rejected
    }

    fn is_hit(&self, key: &[u8]) -> bool {
        if self.hits_new_keys { key.ends_with(b"0") } else { self.script.client.shard_of(key) == 0 }
    }

    fn is_faulty(&self, said: &Said) -> bool {
        matches!(said, Said::Increment(_, key) if self.is_hit(key))
    }

    fn serve(&mut self) {
        for (link, _) in std::mem::take(&mut self.script.dials) {
            self.script.step(Event::Connected(link));
        }
        let now = self.script.now;
        for link in self.script.client.links().collect::<Vec<_>>() {
            self.requests.extend(self.script.read(link).into_iter().map(|(id, said)| (now, link, id, said)));
        }
        for (since, link, id, said) in std::mem::take(&mut self.requests) {
            if self.is_faulty(&said) && now < since.plus(self.fault.after_micros) {
                self.requests.push((since, link, id, said));
            } else if self.script.client.links.get(link).is_some() {
                self.reply(link, id, said);
            }
        }
    }

    fn reply(&mut self, link: LinkId, id: u64, said: Said) {
        let is_faulty = self.is_faulty(&said);
        self.faulty_attempts += usize::from(is_faulty);
        match (said, self.fault.code.filter(|_| is_faulty)) {
            (Said::Hello, _) => {
                let welcome = Welcome { node: self.map.stores[self.store_of(link)].node, ..self.map.clone() };
                self.script.write(link, |encoder, out| encoder.welcome(out, id, &welcome));
            }
            (Said::Open, _) if self.has_meta_shard => self.script.open(link, id),
            (Said::Increment(Some(stamp), key), None) => {
                self.detours += usize::from(!is_faulty && self.script.client.shard_of(&key) != self.store_of(link));
                let number = (stamp.credentials.session, stamp.sequence);
                assert_eq!(*self.applied.entry(key).or_insert(number), number, "a write counts twice");
                self.keep_outcome(stamp);
                self.script.acknowledge(link, id);
            }
            (Said::Close(session, _), _) if self.has_meta_shard => {
                assert!(!self.unknown.contains(&session), "a write can no longer be resolved");
                self.outcomes.end(&[(session, session)]);
                self.script.write(link, |encoder, out| encoder.close_session_reply(out, id));
            }
            (_, code) => {
                let code = code.unwrap_or(ErrorCode::Unavailable);
                self.script.write(link, |encoder, out| encoder.error(out, id, code, ""));
            }
        }
    }

    fn keep_outcome(&mut self, SessionStamp { credentials, sequence, acked_up_to }: SessionStamp) {
        let stamp = RequestSeq { session: credentials.session, epoch: credentials.epoch, sequence, acked_up_to };
        if self.outcomes.decide(&stamp, 0, Index(1), 0, 1) == Decision::Apply {
            self.most_outcome_bytes = self.most_outcome_bytes.max(self.outcomes.memory_bytes());
        }
    }

    /// Ends the fault. All calls in flight must then count soon, and only the main session may remain.
    fn recover(&mut self) {
        self.fault = HEALTHY;
        self.run(4, 0);
        assert_eq!(self.applied.len() + self.refused + self.unknown.len(), self.calls);
        assert_eq!(self.script.client.in_flight(), 0);
        self.script.wait(CLIENT_SESSION_MICROS_MAX);
        let client = &self.script.client;
        assert_eq!((client.waiting(), client.sessions.len()), (Taken::default(), 1));
    }
}

/// Loses a shard for a while. The writes that end unknown must be in sessions that servers do not evict.
fn check_outage(fault: Fault, seconds: u64) {
    // The requests that are in flight when the nodes die stay in doubt.
    let mut service = Service { timeout: DEFAULT_TIMEOUT, ..Service::new(IN_DOUBT) };
    service.run(1, 100);
    service.fault = fault;
    assert_eq!(service.run(seconds, 100), 0);

    assert!(service.unknown.len() > 20, "{fault:?}: {}", service.unknown.len());
    assert!(service.most_outcome_bytes < SPARED_BYTES, "{fault:?}: {}", service.most_outcome_bytes);
    assert!(service.longest_healthy_micros <= 3 * STEP, "{fault:?}: {}", service.longest_healthy_micros);
    assert!(service.script.sessions <= 4 + seconds / 20, "{fault:?}: {}", service.script.sessions);
}

#[test]
fn the_unknown_writes_of_a_long_outage_stay_in_small_sessions() {
    check_outage(Fault { after_micros: 2 * STEP, ..LOST }, 210);
    let check = || check_outage(LOST_AND_AWAITED, 20);
    check();
    mutant::assert_caught("waiting-writes-share-the-session", check);
    mutant::assert_caught("held-up-sessions-filled", check);
}

#[test]
fn new_keys_at_a_quota_are_refused_definitely_and_keep_no_outcomes_of_known_keys() {
    fn check() {
        let fault = Fault { after_micros: 2 * STEP, ..FULL };
        let mut service = Service { hits_new_keys: true, timeout: 5 * SECOND, ..Service::new(fault) };
        assert_eq!(service.run(15, 400), 0);
        assert!(service.refused >= 400 && service.unknown.is_empty(), "{} {:?}", service.refused, service.unknown);
        assert!(service.most_outcome_bytes < SPARED_BYTES, "{}", service.most_outcome_bytes);
        assert!(service.longest_healthy_micros <= 3 * STEP, "{}", service.longest_healthy_micros);
        assert_eq!(service.script.sessions, 2);
        service.recover();
    }
    check();
    mutant::assert_caught("refused-writes-keep-their-numbers", check);
    mutant::assert_caught("full-stores-tried-to-the-end", check);
}

#[test]
fn a_trickle_of_unknown_writes_in_all_shards_opens_few_sessions() {
    let mut service = Service { hits_new_keys: true, timeout: SECOND / 5, ..Service::new(IN_DOUBT) };
    service.run(12, 400);
    assert!((3..=5).contains(&service.script.sessions), "{}", service.script.sessions);
}

#[test]
fn early_replacements_leave_half_of_the_sessions_unused() {
    let mut service = Service { hits_new_keys: true, ..Service::new(IN_DOUBT) };
    service.script.client.session_sizes.sessions_max = 6;
    // Writes that were in doubt keep their numbers when they meet the quota.
    for fault in [IN_DOUBT, FULL].repeat(12) {
        service.fault = fault;
        service.run(1, 100);
    }
    assert_eq!(service.most_sessions, 3);
}

#[test]
fn a_client_that_leaves_closes_its_side_session_too() {
    let mut service = Service::new(FULL);
    service.run(2, 100);
    service.fault = HEALTHY;
    service.run(3, 0);
    assert_eq!(service.outcomes.len(), 2);
    service.script.client.leave(service.script.now);
    service.serve();
    assert!(service.outcomes.is_empty());
}

#[test]
fn without_the_meta_shard_refused_writes_hold_up_no_others() {
    let mut service = Service { has_meta_shard: false, ..Service::new(LOST) };
    assert_eq!(service.run(3, 2_000), 0);
    assert!(service.longest_healthy_micros <= 3 * STEP, "{}", service.longest_healthy_micros);
    service.recover();
}

#[test]
fn without_the_meta_shard_retries_leave_the_window_to_healthy_writes() {
    fn check() {
        let mut service = Service { has_meta_shard: false, timeout: DEFAULT_TIMEOUT, ..Service::new(IN_DOUBT) };
        service.run(1, 100);
        service.fault = LOST;
        service.run(34, 100);
        assert!(service.longest_healthy_micros <= 3 * STEP, "{}", service.longest_healthy_micros);
    }
    check();
    mutant::assert_caught("retries-use-up-the-last-window", check);
}

#[test]
fn the_calls_of_one_shard_hold_up_no_others() {
    fn check() {
        for fault in [LOST, LOST_AND_AWAITED, FULL] {
            let mut service = Service::new(fault);
            assert_eq!(service.run(6, 2_000), 0, "{fault:?}");
            assert!(service.script.client.waiting().requests > 2 * CLIENT_REQUESTS_DEFAULT, "{fault:?}");
            assert!(service.longest_healthy_micros <= 3 * STEP, "{fault:?}: {}", service.longest_healthy_micros);
            service.recover();
        }
    }
    check();
    mutant::assert_caught("waiting-writes-fill-the-window", check);
}

#[test]
fn many_waiting_calls_cause_few_retries_and_no_detours_or_dials() {
    fn check() {
        let mut service = Service::new(LOST);
        service.run(8, 500);
        let dials = service.script.addresses.len();
        (service.faulty_attempts, service.detours) = (0, 0);
        service.run(4, 500);
        assert!((500..=1_000).contains(&service.faulty_attempts), "{} for 500 calls", service.faulty_attempts);
        assert_eq!((service.detours, service.script.addresses.len()), (0, dials));
    }
    check();
    mutant::assert_caught("waiting-retries-unlimited", check);
    mutant::assert_caught("nodes-blamed-for-lost-shards", check);
}

#[test]
fn without_the_meta_shard_a_full_window_is_kept() {
    fn check() {
        let mut service = Service { has_meta_shard: false, ..Service::new(IN_DOUBT) };
        service.run(1, 100);
        service.fault = LOST;
        assert_eq!(service.run(4, 2_000), 0);
        service.recover();
        assert_eq!(service.script.sessions, 1);
    }
    check();
    mutant::assert_caught("full-sessions-retired-first", check);
}

#[test]
fn sessions_are_limited_and_refused_writes_do_not_use_them_up() {
    for (fault, is_in_doubt) in [(FULL, false), (IN_DOUBT, true)] {
        let mut service = Service::new(fault);
        let client = &mut service.script.client;
        client.session_sizes = SessionSizes { span_max: 32, sessions_max: 16 };
        client.sessions.values_mut().for_each(|numbers| numbers.span_max = 32);
        service.run(15, 200);
        assert_eq!(service.most_sessions, if is_in_doubt { 16 } else { 2 }, "{fault:?}");
        assert_eq!(service.longest_healthy_micros > SECOND, is_in_doubt, "{}", service.longest_healthy_micros);
        service.recover();
    }
}

#[test]
fn a_write_keeps_its_number_while_any_attempt_may_be_applied() {
    fn check() {
        for (first_answer, is_kept) in [(ErrorCode::Unknown, true), (ErrorCode::Overloaded, false)] {
            let (mut script, link) = Script::warm();
            // Without a side session, the retry is the only request.
            script.client.session_sizes.sessions_max = 1;
            script.submit("a", LONG).expect("room");
            for code in [first_answer, ErrorCode::Unavailable] {
                let (id, stamp) = script.increment(link);
                assert_eq!(stamp.sequence, Sequence(2));
                script.write(link, |encoder, out| encoder.error(out, id, code, ""));
                script.wait(2 * STEP);
            }
            assert_eq!(script.increment(link).1.sequence == Sequence(2), is_kept);
        }
    }
    check();
    mutant::assert_caught("writes-in-doubt-renumbered", check);
}

#[test]
fn a_write_with_two_attempts_in_flight_gives_up_its_number_at_the_second_refusal() {
    let (mut script, link) = Script::warm();
    let write = script.submit("a", LONG).expect("room");
    let (first, _) = script.increment(link);
    script.wait(CLIENT_RETRY_MICROS_MAX);
    let (second, _) = script.increment(link);
    for (id, is_kept) in [(second, true), (first, false)] {
        script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::MemoryFull, ""));
        assert_eq!(script.client.operations[&write].number.is_some(), is_kept);
    }
}

#[test]
fn an_overloaded_shard_gets_backpressure_and_no_further_session() {
    let refusing = Fault { code: Some(ErrorCode::Overloaded), after_micros: 0 };
    for fault in [refusing, Fault { code: None, after_micros: SECOND / 2 }] {
        let mut service = Service::new(fault);
        assert!(service.run(3, 20_000) > 0, "{fault:?}");
        service.recover();
        assert_eq!(service.script.sessions, 1, "{fault:?}");
    }
}

#[test]
fn a_single_caller_still_gets_backpressure() {
    let mut service = Service::new(LOST);
    service.script.client.has_extra_places = false;
    service.run(3, 2_000);
    assert_eq!(service.script.client.in_flight(), CLIENT_REQUESTS_DEFAULT);
}

#[test]
fn only_writes_of_the_same_namespace_and_shard_would_wait() {
    let mut service = Service::new(FULL);
    service.run(1, 100);
    let would_wait = |service: &Service, namespace, shard, is_write| {
        let client = &service.script.client;
        let scope = Scope { namespace: dkc_types::ids::NamespaceId(namespace), ..Scope::default() };
        let key = (0..=u8::MAX).find(|key| client.shard_in(scope, &[*key]) == shard).expect("each shard has keys");
        let mut batch = Batch::new();
        batch.push(&[key], 1).expect("fits");
        let op = match is_write {
            true => Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce },
            false => Op::Get { keys: batch.into_keys(), reading: ReadConsistency::Linearizable },
        };
        client.would_wait(service.script.now, scope, &op.into())
    };
    assert!(would_wait(&service, 0, 0, true));
    assert!(
        !would_wait(&service, 0, 0, false) && !would_wait(&service, 0, 1, true) && !would_wait(&service, 1, 0, true)
    );
    service.recover();
    assert!(!would_wait(&service, 0, 0, true));
}

#[test]
fn a_new_client_dials_the_next_address_after_a_quarter_of_a_short_timeout() {
    for (timeout, stagger) in [(200_000, 50_000), (LONG, CLIENT_DIAL_STAGGER_MICROS)] {
        // A host name with several addresses is dialled again. One with a single address is not.
        for (seeds, addresses, dials) in [(&["s0", "s1"][..], 1, 2), (&["all"], 3, 2), (&["one"], 1, 1)] {
            let mut script = Script::new(seeds);
            script.submit("a", timeout).expect("room");
            script.client.note_addresses(script.now, script.dials[0].0, addresses);
            script.wait(stagger - 1);
            assert_eq!(script.dials.len(), 1);
            script.wait(1);
            assert_eq!(script.dials.len(), dials, "{seeds:?}");
            let link = script.connect(&welcome(1));
            assert_eq!(script.read(link)[0].1, Said::Open);
        }
    }
}
