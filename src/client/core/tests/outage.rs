//! Many clients while two of three nodes are down for a minute.

use super::*;
use dkc_types::limits::LEADER_WAIT_MICROS_MAX;

const SECOND: u64 = 1_000_000;
const STEP: u64 = SECOND / 20;
const CLIENTS: u64 = 60;
const SURVIVOR: NodeId = NodeId(1);
const NODE_SEEDS: &[&str] = &["s0", "s1", "s2"];
/// It leads to the survivor, and hides the nodes' own addresses.
const BALANCER: &[&str] = &["balancer"];

/// What has happened to the other two nodes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Killed,
    /// Their kernels still accept connections.
    Hanging,
}

/// One client that counts once a second, and the cluster as it sees it.
struct Caller {
    script: Script,
    map: Welcome,
    timeout: u64,
    fault: Option<Fault>,
    nodes: BTreeMap<LinkId, NodeId>,
    /// Requests without a reply, and when they arrived.
    requests: Vec<(Micros, LinkId, u64, Said)>,
    next_call: Micros,
    counted: u64,
    dials_to_survivor: u64,
}

impl Caller {
    fn warm(seeds: &[&str], stores: u16, timeout: u64, number: u64) -> Caller {
        let mut map = welcome(3 * stores);
        for (store, shard) in map.stores.iter_mut().zip(&mut map.shards) {
            store.node = NodeId(1 + u64::from(store.store.0) % 3);
            shard.node = store.node;
        }
        let mut script = Script::new(seeds);
        script.client = Client::with_options(script.client.options().clone(), number);
        let mut caller = Caller {
            script,
            map,
            timeout,
            fault: None,
            nodes: BTreeMap::new(),
            requests: Vec::new(),
            next_call: Micros(0),
            counted: 0,
            dials_to_survivor: 0,
        };

        // With enough keys, it connects to all stores that it can reach.
        for key in 0..30 * stores {
            caller.script.submit(&format!("key {key}"), LONG).expect("room");
            caller.step();
        }
        caller.run(2);
        assert!(caller.counted > 0);
        caller
    }

    fn begin(&mut self, fault: Fault) {
        self.fault = Some(fault);
        for (link, _) in self.nodes.iter().filter(|(_, node)| fault == Fault::Killed && **node != SURVIVOR) {
            self.script.step(Event::Disconnected(*link, "reset".into()));
        }
    }

    /// Returns how many connections the survivor has got meanwhile.
    fn run(&mut self, seconds: u64) -> u64 {
        let before = self.dials_to_survivor;
        for _ in 0..seconds * SECOND / STEP {
            if self.script.client.in_flight() == 0 && self.next_call <= self.script.now {
                self.next_call = self.script.now.plus(SECOND);
                self.script.submit(&format!("key {}", self.script.now.0), self.timeout).expect("room");
            }
            self.step();
        }
        self.dials_to_survivor - before
    }

    fn step(&mut self) {
        for (link, address) in std::mem::take(&mut self.script.dials) {
            self.dial(link, &address);
        }

        let (client, now) = (&self.script.client, self.script.now);
        for link in client.links().filter(|link| !client.unsent(*link).is_empty()).collect::<Vec<_>>() {
            self.requests.extend(self.script.read(link).into_iter().map(|(id, said)| (now, link, id, said)));
        }

        // The survivor waits for a leader before it refuses a request.
        let is_due = |&mut (since, link, _, ref said): &mut (Micros, LinkId, u64, Said)| {
            let has_waited = *said == Said::Hello || since.plus(LEADER_WAIT_MICROS_MAX) <= now;
            self.fault.is_none() || (self.nodes[&link] == SURVIVOR && has_waited)
        };
        for (_, link, id, said) in self.requests.extract_if(.., is_due).collect::<Vec<_>>() {
            if self.script.client.links.get(link).is_some() {
                self.reply(link, id, &said);
            }
        }

        self.script.now = now.plus(STEP);
        if self.script.client.take_output().deadline.is_some_and(|at| at <= self.script.now) {
            self.script.step(Event::Tick);
        }
        self.counted += self.script.done.drain(..).filter(|(_, result)| result.is_ok()).count() as u64;
    }

    fn dial(&mut self, link: LinkId, address: &str) {
        let node = match self.map.stores.iter().find(|store| store.address == address) {
            Some(_) if self.script.client.endpoints() == BALANCER => return,
            Some(store) => store.node,
            None => SURVIVOR,
        };
        if node != SURVIVOR && self.fault == Some(Fault::Killed) {
            return self.script.step(Event::Disconnected(link, "refused".into()));
        }
        self.dials_to_survivor += u64::from(node == SURVIVOR);
        self.nodes.insert(link, node);
        self.script.step(Event::Connected(link));
    }

    fn reply(&mut self, link: LinkId, id: u64, said: &Said) {
        match said {
            Said::Hello => {
                let welcome = Welcome { node: self.nodes[&link], ..self.map.clone() };
                self.script.write(link, |encoder, out| encoder.welcome(out, id, &welcome));
            }
            Said::Open if self.fault.is_none() => self.script.open(link, id),
            Said::Increment(..) if self.fault.is_none() => self.script.acknowledge(link, id),
            _ => self.script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::Unavailable, "")),
        }
    }
}

/// The connections that the survivor gets in the last 20 s. The clients differ in their timeouts and their clusters' stores.
fn late_connections(seeds: &[&str], fault: Fault) -> u64 {
    let of_client = |number: u64| {
        let timeout = [SECOND / 10, SECOND, 10 * SECOND][number as usize % 3];
        let mut caller = Caller::warm(seeds, [1, 4][number as usize % 2], timeout, number);
        caller.begin(fault);
        caller.run(40);
        let late = caller.run(20);

        (caller.fault, caller.counted) = (None, 0);
        caller.run(5);
        assert!(caller.counted > 0, "client {number} counts within 5 s after {fault:?}");
        late
    };
    (0..CLIENTS).map(of_client).sum()
}

#[test]
fn a_node_that_answers_at_its_own_address_is_not_dialled_again() {
    assert_eq!([Fault::Killed, Fault::Hanging].map(|fault| late_connections(NODE_SEEDS, fault)), [0, 0]);
}

#[test]
fn clients_behind_a_balancer_back_off() {
    fn back_off() {
        let connections = late_connections(BALANCER, Fault::Killed);
        assert!((CLIENTS / 2..=6 * 20).contains(&connections), "{connections} connections in 20 s");
    }
    back_off();
    mutant::assert_caught("redials-never-back-off", back_off);
}

#[test]
fn redials_are_fast_again_in_the_next_outage() {
    let mut caller = Caller::warm(BALANCER, 1, SECOND, 0);
    for _ in 0..2 {
        caller.begin(Fault::Killed);
        assert!(caller.run(10) >= 4);
        caller.run(50);
        caller.fault = None;
        caller.run(5);
    }
}

#[test]
fn after_an_outage_all_nodes_get_requests_again() {
    for fault in [Fault::Killed, Fault::Hanging] {
        let mut caller = Caller::warm(NODE_SEEDS, 4, SECOND, 0);
        caller.begin(fault);
        caller.run(60);
        caller.fault = None;
        caller.run(120);

        // Only a tick closes a link that was replaced.
        caller.script.step(Event::Tick);
        let client = &caller.script.client;
        assert!(client.links().all(|link| !client.links.is_stalled(link)), "{fault:?}");
        assert_eq!(client.links().map(|link| caller.nodes[&link]).collect::<BTreeSet<_>>().len(), 3, "{fault:?}");
    }
}
