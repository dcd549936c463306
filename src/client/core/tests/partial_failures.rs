//! A busy client while some shards or keys have a fault.

use super::*;
use crate::types::limits::{CLIENT_REQUESTS_DEFAULT, CLIENT_SESSIONS_MAX, LEADER_WAIT_MICROS_MAX};

const SECOND: u64 = 1_000_000;
const STEP: u64 = SECOND / 50;
const SHARDS: u16 = 4;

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
const FULL: Fault = Fault { code: Some(ErrorCode::MemoryFull), after_micros: 0 };

/// A client with many callers, and four nodes that lead one shard each. Each key is written once.
struct Service {
    script: Script,
    map: Welcome,
    fault: Fault,
    has_meta_shard: bool,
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
            has_meta_shard: true,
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
                let Ok(id) = self.script.submit(&key, LONG) else {
                    rejected += 1;
                    continue;
                };
                self.calls += 1;
                if self.script.client.shard_of(key.as_bytes()) > 0 {
                    self.healthy.insert(id, self.script.now);
                }
            }
            self.serve();
            self.script.wait(STEP);

            for (id, result) in self.script.done.drain(..) {
                assert!(result.is_ok(), "{result:?}");
                self.healthy.remove(&id);
            }
            let oldest = self.healthy.values().next().map_or(0, |since| self.script.now.0 - since.0);
            self.longest_healthy_micros = self.longest_healthy_micros.max(oldest);
            self.most_sessions = self.most_sessions.max(self.script.client.sessions.len());
        }
        rejected
    }

    fn is_faulty(&self, said: &Said) -> bool {
        matches!(said, Said::Increment(_, key) if self.script.client.shard_of(key) == 0)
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
                self.script.acknowledge(link, id);
            }
            (_, code) => {
                let code = code.unwrap_or(ErrorCode::Unavailable);
                self.script.write(link, |encoder, out| encoder.error(out, id, code, ""));
            }
        }
    }

    /// Ends the fault. All calls must then count soon, and the old sessions must be closed.
    fn recover(&mut self) {
        self.fault = HEALTHY;
        self.run(4, 0);
        let client = &self.script.client;
        assert_eq!((self.applied.len(), client.in_flight()), (self.calls, 0));
        assert_eq!((client.waiting(), client.sessions.len()), (Taken::default(), 1));
    }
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
        let mut service = Service { has_meta_shard: false, ..Service::new(LOST) };
        assert_eq!(service.run(4, 2_000), 0);
        service.recover();
        assert_eq!(service.script.sessions, 1);
    }
    check();
    mutant::assert_caught("full-sessions-retired-first", check);
}

#[test]
fn sessions_are_limited_and_refused_writes_do_not_use_them_up() {
    for (fault, is_in_doubt) in [(FULL, false), (Fault { code: Some(ErrorCode::Unknown), after_micros: 0 }, true)] {
        let mut service = Service::new(fault);
        let client = &mut service.script.client;
        client.session_sizes.span_max = 32;
        client.sessions.values_mut().for_each(|numbers| numbers.span_max = 32);
        service.run(15, 200);
        assert!((CLIENT_SESSIONS_MAX / 2..=CLIENT_SESSIONS_MAX).contains(&service.most_sessions), "{fault:?}");
        assert_eq!(service.longest_healthy_micros > SECOND, is_in_doubt, "{}", service.longest_healthy_micros);
        service.recover();
    }
}

#[test]
fn a_write_keeps_its_number_while_any_attempt_may_be_applied() {
    fn check() {
        for (first_answer, is_kept) in [(ErrorCode::Unknown, true), (ErrorCode::Overloaded, false)] {
            let (mut script, link) = Script::warm();
            script.client.session_sizes.sessions_max = 2;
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
        let scope = Scope { namespace: crate::types::ids::NamespaceId(namespace), ..Scope::default() };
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
