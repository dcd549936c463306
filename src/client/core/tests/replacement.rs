//! Connections that are lost, cut off or only slow, as a client sees them that runs only during its calls.

use super::*;
use crate::core::flow::CLIENT_ATTEMPTS_MAX;
use dkc_types::ids::NamespaceId;
use dkc_types::limits::{CLIENT_LINKS_MAX, LEADER_WAIT_MICROS_MAX};

const MILLI: u64 = 1_000;
const SECOND: u64 = 1_000_000;
const STEP: u64 = 5 * MILLI;
const TIMEOUTS: [u64; 4] = [20 * MILLI, 100 * MILLI, SECOND, 15 * SECOND];

/// What a connection does with requests.
#[derive(Clone, Copy, PartialEq)]
enum Path {
    ServesAfter(u64),
    RefusesAfter(u64, ErrorCode),
    Lost,
}

const FAST: Path = Path::ServesAfter(0);
/// An increment of this key takes [`SLOW_KEY_MICROS`] on every connection.
const SLOW_KEY: &str = "slow";
const SLOW_KEY_MICROS: u64 = 3 * SECOND;
/// A large batch increments this key [`LARGE_KEYS`] times.
const LARGE_KEY: [u8; 1_000] = [7; 1_000];
const LARGE_KEYS: u32 = 120;

/// Three nodes. Behind the seed `balancer`, their own addresses are unreachable.
struct Site {
    script: Script,
    map: Welcome,
    paths: BTreeMap<LinkId, Path>,
    new_path: Path,
    replies: Vec<(Micros, LinkId, u64, Said)>,
    calls: u64,
    /// Whether a firewall drops new connections to an address.
    is_dropped: fn(&str) -> bool,
    /// How many copies of increments were sent. The first `lost_copies` of them get no reply on any path.
    copies: usize,
    lost_copies: usize,
}

impl Site {
    fn warm(seed: &str, stores: u16) -> Site {
        Site::warm_with_seeds(&[seed], stores)
    }

    fn warm_with_seeds(seeds: &[&str], stores: u16) -> Site {
        let mut map = welcome(stores);
        for (store, shard) in map.stores.iter_mut().zip(&mut map.shards) {
            store.node = NodeId(1 + u64::from(store.store.0) % 3);
            shard.node = store.node;
        }
        let mut site = Site {
            script: Script::new(seeds),
            map,
            paths: BTreeMap::new(),
            new_path: FAST,
            replies: Vec::new(),
            calls: 0,
            is_dropped: |_| false,
            copies: 0,
            lost_copies: 0,
        };
        assert!((0..8 * stores).all(|_| site.call(SECOND)));
        site
    }

    fn set_paths(&mut self, path: Path) {
        self.paths.values_mut().for_each(|old| *old = path);
        self.new_path = path;
    }

    /// A firewall begins to drop these addresses, also for open connections.
    fn drop_ports(&mut self, is_dropped: fn(&str) -> bool) {
        self.is_dropped = is_dropped;
        for (_, path) in self.paths.iter_mut().filter(|(link, _)| is_dropped(&self.script.addresses[*link])) {
            *path = Path::Lost;
        }
    }

    fn step(&mut self) {
        for (link, address) in std::mem::take(&mut self.script.dials) {
            let is_hidden = self.script.client.endpoints() == ["balancer"] && &*address != "balancer";
            if !is_hidden && !(self.is_dropped)(&address) {
                self.paths.insert(link, self.new_path);
                self.script.step(Event::Connected(link));
            }
        }

        let client = &self.script.client;
        for link in client.links().filter(|link| !client.unsent(*link).is_empty()).collect::<Vec<_>>() {
            for (id, said) in self.script.read(link) {
                if matches!(said, Said::Increment(..)) {
                    self.copies += 1;
                    if self.copies <= self.lost_copies {
                        continue;
                    }
                }
                if let Path::ServesAfter(micros) | Path::RefusesAfter(micros, _) = self.paths[&link] {
                    let at = self.script.now.plus(match &said {
                        Said::Hello => 0,
                        Said::Increment(_, key) if key == SLOW_KEY.as_bytes() => SLOW_KEY_MICROS,
                        _ => micros,
                    });
                    self.replies.push((at, link, id, said));
                }
            }
        }

        let now = self.script.now;
        for (_, link, id, said) in self.replies.extract_if(.., |reply| reply.0 <= now).collect::<Vec<_>>() {
            self.reply(link, id, said);
        }

        // It gets a tick only if it has asked for one.
        self.script.now = now.plus(STEP);
        if self.script.client.take_output().deadline.is_some_and(|at| at <= self.script.now) {
            self.script.step(Event::Tick);
        }
    }

    fn reply(&mut self, link: LinkId, id: u64, said: Said) {
        let Some(open) = self.script.client.links.get(link) else { return };
        match (said, self.paths[&link]) {
            (Said::Hello, _) => {
                let store = self.map.stores.iter().find(|store| store.address == *open.endpoint);
                let welcome = Welcome { node: store.map_or(NodeId(1), |store| store.node), ..self.map.clone() };
                self.script.write(link, |encoder, out| encoder.welcome(out, id, &welcome));
            }
            (_, Path::RefusesAfter(_, code)) => {
                self.script.write(link, |encoder, out| encoder.error(out, id, code, ""));
            }
            (Said::Open, _) => self.script.open(link, id),
            (Said::Increment(_, key), _) if key == LARGE_KEY => {
                let parts = vec![Part { keys: LARGE_KEYS, ..Part::default() }];
                let reply = IncrementReply { parts, ..IncrementReply::default() };
                self.script.write(link, |encoder, out| encoder.increment_reply(out, id, &reply));
            }
            (Said::Increment(..), _) => self.script.acknowledge(link, id),
            _ => {}
        }
    }

    /// Returns whether the call has counted.
    fn call(&mut self, timeout: u64) -> bool {
        self.calls += 1;
        self.script.submit(&format!("key {}", self.calls), timeout).expect("room");
        self.finish()
    }

    /// Makes a call that has to count, although its first copies are lost. Returns how long it took.
    fn timed_call(&mut self, lost_copies: usize) -> u64 {
        (self.copies, self.lost_copies) = (0, lost_copies);
        let began = self.script.now;
        assert!(self.call(15 * SECOND), "call {}", self.calls);
        assert!(self.copies <= CLIENT_ATTEMPTS_MAX, "call {} has {} copies", self.calls, self.copies);
        self.script.now.0 - began.0
    }

    /// Sends a large batch after a pause. Returns how long it took, if it has counted.
    fn call_large(&mut self, timeout: u64) -> Option<u64> {
        let mut batch = Batch::new();
        (0..LARGE_KEYS).for_each(|_| batch.push(&LARGE_KEY, 1).expect("fits"));
        let op = Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce };
        let began = self.script.now.plus(SECOND);
        self.script.now = began;
        self.script.client.submit(began, op, began.plus(timeout)).expect("room");
        self.script.drain();
        self.finish().then(|| self.script.now.0 - began.0)
    }

    fn finish(&mut self) -> bool {
        while self.script.done.is_empty() {
            self.step();
            assert!(self.links() <= CLIENT_LINKS_MAX);
        }
        self.script.done.remove(0).1.is_ok()
    }

    /// The last call may still be in flight afterwards.
    fn call_for(&mut self, micros: u64, timeout: u64) {
        let until = self.script.now.plus(micros);
        while self.script.now < until {
            if self.script.client.in_flight() == 0 {
                self.script.now = self.script.now.plus(50 * MILLI);
                self.calls += 1;
                self.script.submit(&format!("key {}", self.calls), timeout).expect("room");
            }
            self.step();
        }
        self.script.done.clear();
    }

    fn assert_recovers(&mut self, timeout: u64) {
        self.new_path = FAST;
        self.call_for(3 * SECOND, timeout);
        self.step();
        assert_eq!(self.script.client.in_flight(), 0, "timeout {timeout}");
        self.script.done.clear();
        assert!((0..50).all(|_| self.call(TIMEOUTS[0])), "timeout {timeout}");
    }

    fn links(&self) -> usize {
        self.script.client.links().count()
    }
}

#[test]
fn lost_connections_are_replaced_whatever_the_timeout() {
    fn recovers(stores: u16, timeout: u64) {
        let mut site = Site::warm("s0", stores);
        site.set_paths(Path::Lost);
        site.assert_recovers(timeout);
    }
    for timeout in TIMEOUTS {
        [1, 12].into_iter().for_each(|stores| recovers(stores, timeout));
    }
    recovers(CLIENT_LINKS_MAX as u16 + 2, TIMEOUTS[1]);
    mutant::assert_caught("silent-connections-kept", || recovers(1, TIMEOUTS[1]));
    mutant::assert_caught("lost-connections-found-one-by-one", || recovers(24, TIMEOUTS[1]));
}

#[test]
fn a_request_finds_the_port_that_a_firewall_leaves_open() {
    fn finds(seed: &str, stores: u16, calls: usize) {
        // Each round has other keys.
        for round in 1..=8 {
            let mut site = Site::warm(seed, stores);
            site.calls = round * 1_000;
            site.drop_ports(|address| !["name", "s0", "s1", "s2"].contains(&address));
            let waits: Vec<u64> = (0..calls).map(|_| site.timed_call(0)).collect();
            assert!(waits.iter().all(|wait| *wait < SECOND), "{seed}, {stores} stores: {waits:?}");
        }
    }
    finds("s0", 12, 30);
    // The client has left its first link, and no shard leads it back to this seed.
    finds("name", 12, 30);
    finds("name", CLIENT_LINKS_MAX as u16 + 32, 1);
    mutant::assert_caught("seeds-not-probed", || finds("s0", 12, 30));
}

#[test]
fn a_request_finds_the_only_seed_that_still_works() {
    fn finds(seeds: &[&str]) {
        for round in 1..=8 {
            let mut site = Site::warm_with_seeds(seeds, 12);
            site.calls = round * 1_000;
            site.drop_ports(|address| address != "open");
            assert!(site.timed_call(0) < SECOND, "{seeds:?}, round {round}");
        }
    }
    // The other seeds have a link, or would be dialled first.
    finds(&["s5", "open"]);
    finds(&["db1", "db2", "open"]);
    mutant::assert_caught("one-seed-probed", || finds(&["s5", "open"]));
}

#[test]
fn a_probe_connects_to_only_three_of_many_seeds() {
    let mut site = Site::warm_with_seeds(&["db1", "db2", "db3", "db4", "db5", "db6"], 12);
    site.drop_ports(|address| address.starts_with("db"));
    let seed_dials = |site: &Site| site.script.addresses.values().filter(|address| address.starts_with("db")).count();
    let before = seed_dials(&site);
    site.timed_call(CLIENT_ATTEMPTS_MAX - 1);
    assert_eq!(seed_dials(&site) - before, 3);
}

#[test]
fn the_last_copy_does_not_go_to_a_seed_that_is_silent() {
    fn avoids() {
        for round in 1..=8 {
            let mut site = Site::warm("s0", 12);
            site.calls = round * 1_000;
            site.drop_ports(|address| address == "s0");
            assert!(site.timed_call(CLIENT_ATTEMPTS_MAX - 1) < SECOND, "round {round}");
        }
    }
    avoids();
    mutant::assert_caught("silent-seeds-preferred", avoids);
}

#[test]
fn one_late_copy_makes_no_client_connect_to_a_seed() {
    for (lost_copies, dials) in [(1, 0), (2, 1)] {
        let mut site = Site::warm("name", 12);
        let seed_dials = |site: &Site| site.script.addresses.values().filter(|address| &***address == "name").count();
        let before = seed_dials(&site);
        site.timed_call(lost_copies);
        assert_eq!(seed_dials(&site) - before, dials, "{lost_copies} lost copies");
    }
}

#[test]
fn a_slow_request_ends_while_fast_ones_replace_its_connections() {
    fn ends(may_count_as_waiting: bool) {
        let mut site = Site::warm("s0", 1);
        let slow = site.script.submit(SLOW_KEY, 10 * SECOND).expect("room");
        if !may_count_as_waiting {
            // As in a named session. Then each of its attempts stalls a link.
            site.script.client.operations.get_mut(&slow).expect("in flight").lane_kind = None;
        }
        while site.script.done.iter().all(|(id, _)| *id != slow) {
            (0..800 * MILLI / STEP).for_each(|_| site.step());
            site.script.submit("fast", SECOND).expect("room");
        }
        assert!(site.script.done.iter().all(|(_, result)| result.is_ok()));
    }
    [true, false].into_iter().for_each(ends);
    mutant::assert_caught("slow-requests-moved-again", || ends(false));
}

#[test]
fn a_balancer_is_dialled_until_it_leads_to_a_node_that_serves() {
    let cut_off = |micros| Path::RefusesAfter(micros, ErrorCode::Unavailable);
    for path in [cut_off(0), cut_off(LEADER_WAIT_MICROS_MAX), Path::Lost] {
        for (timeout, seconds) in TIMEOUTS.into_iter().flat_map(|timeout| [0, 4, 14].map(|at| (timeout, at))) {
            let mut site = Site::warm("balancer", 12);
            site.set_paths(path);
            site.call_for(seconds * SECOND, timeout);
            assert!(site.paths.len() as u64 <= 2 + seconds, "at most a dial a second");
            site.assert_recovers(timeout);
        }
    }
}

#[test]
fn a_connection_that_is_lost_during_an_outage_is_replaced() {
    for timeout in TIMEOUTS {
        let mut site = Site::warm("s0", 1);
        site.set_paths(Path::RefusesAfter(LEADER_WAIT_MICROS_MAX, ErrorCode::Unavailable));
        site.call_for(30 * SECOND, timeout);
        assert!(site.paths.len() <= 3, "{} connections, timeout {timeout}", site.paths.len());

        site.set_paths(Path::Lost);
        site.replies.clear();
        site.new_path = FAST;
        site.call_for(3 * SECOND, timeout);
        site.assert_recovers(timeout);
    }
}

#[test]
fn large_batches_stay_away_from_a_sick_node_that_leads_nothing() {
    fn stay_away(path: Path) {
        for timeout in [SECOND, 2 * SECOND, 15 * SECOND] {
            // The batch's leader becomes sick. Only its links are replaced, so all new connections lead to it.
            let mut site = Site::warm("s0", 3);
            let links = &site.script.client.links;
            let shard = links.shard_of(NamespaceId::default(), &LARGE_KEY).expect("a map");
            let leader = Some(site.map.shards[shard].node);
            let sick = links.ids().find(|id| links.get(*id).is_some_and(|link| link.node == leader)).expect("a link");
            site.paths.insert(sick, path);
            site.new_path = path;
            site.call_large(timeout);

            // Another node takes over, and the client learns that.
            let ShardRange { node, store, .. } = site.map.shards[(shard + 1) % 3];
            site.map.shards[shard] = ShardRange { node, store, ..site.map.shards[shard] };
            site.script.client.links.ask_for_map(sick);
            site.call_large(timeout);

            let waits: Vec<_> = (0..40).map(|_| site.call_large(timeout)).collect();
            assert_eq!(waits, [Some(STEP); 40], "timeout {timeout}");
        }
    }
    stay_away(Path::RefusesAfter(3_200 * MILLI, ErrorCode::Unknown));
    stay_away(Path::ServesAfter(60 * SECOND));
    mutant::assert_caught("sick-nodes-tried-again", || stay_away(Path::ServesAfter(60 * SECOND)));
}

#[test]
fn large_batches_recover_from_lost_connections() {
    for (seed, stores) in [("s0", 1), ("s0", 3), ("s0", 12), ("balancer", 12)] {
        let mut site = Site::warm(seed, stores);
        site.set_paths(Path::Lost);
        site.new_path = FAST;
        assert!(site.call_large(2 * SECOND).is_some(), "{seed}, {stores} stores");
        assert!((0..9).all(|_| site.call_large(2 * SECOND) == Some(STEP)), "{seed}, {stores} stores");
    }
}

#[test]
fn a_dead_connection_fails_only_one_call_of_an_infrequent_caller() {
    let mut site = Site::warm("s0", 1);
    site.set_paths(Path::Lost);
    site.new_path = FAST;
    assert!(!site.call(TIMEOUTS[1]));
    site.script.now = site.script.now.plus(5 * SECOND);
    assert!(site.call(TIMEOUTS[1]));
}

#[test]
fn a_reply_that_has_waited_for_the_caller_is_no_stall() {
    let mut site = Site::warm("s0", 1);
    site.set_paths(Path::ServesAfter(200 * MILLI));
    for _ in 0..5 {
        assert!(!site.call(TIMEOUTS[1]));
        site.script.now = site.script.now.plus(5 * SECOND);
    }
    assert_eq!(site.paths.len(), 1);
}

#[test]
fn a_slow_or_overloaded_server_keeps_its_connection_and_gets_few_others() {
    let overloaded = Path::RefusesAfter(300 * MILLI, ErrorCode::Overloaded);
    for (path, dials_max) in [(overloaded, 0), (Path::ServesAfter(400 * MILLI), 0), (Path::ServesAfter(2 * SECOND), 5)]
    {
        for timeout in TIMEOUTS {
            let mut site = Site::warm("s0", 1);
            site.set_paths(path);
            site.call_for(30 * SECOND, timeout);
            assert!(site.paths.len() <= 1 + dials_max, "{} connections, timeout {timeout}", site.paths.len());
            assert_eq!(site.script.client.links().collect::<Vec<_>>(), [LinkId(1)], "timeout {timeout}");
        }
    }
}

#[test]
fn a_replaced_connection_stays_for_a_request_that_cannot_be_repeated() {
    let mut site = Site::warm("s0", 1);
    site.set_paths(Path::ServesAfter(5 * SECOND));
    site.new_path = FAST;
    let op = Op::Increment { batch: one(), want_values: false, delivery: Delivery::AtMostOnce };
    site.script.client.submit(site.script.now, op, site.script.now.plus(LONG)).expect("room");
    assert!(site.call(SECOND));
    assert!(site.finish());

    site.script.wait(0);
    assert_eq!(site.links(), 1);
}

#[test]
fn requests_that_any_node_can_serve_switch_nodes_only_if_theirs_is_much_slower() {
    for (micros, is_left) in [(80 * MILLI, true), (STEP, false)] {
        let mut site = Site::warm("s0", 3);
        site.paths.insert(LinkId(1), Path::ServesAfter(micros));
        assert!((0..20).all(|_| site.call(SECOND)));

        let op = Op::TopK { k: 1, reading: ReadConsistency::default() };
        site.script.client.submit(site.script.now, op, site.script.now.plus(SECOND)).expect("room");
        assert_eq!(site.script.read(LinkId(1)).is_empty(), is_left);
    }
}
