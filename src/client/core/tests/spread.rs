//! Clients spread their requests and their connections over the stores.

use super::*;
use dkc_types::limits::CLIENT_LINKS_MAX;
use dkc_wire::client::{GetReply, TopKReply};

/// A client, and servers that answer at once. Stores are numbered through all nodes, and each leads two shards.
struct Served {
    script: Script,
    map: Welcome,
    /// Dials of other endpoints than the first one fail.
    is_tunnelled: bool,
    /// Dials of this node fail.
    down: Option<NodeId>,
}

impl Served {
    fn new(seed: u64, nodes: u16, stores: u16) -> Served {
        let mut map = welcome(2 * nodes * stores);
        let node = |store: StoreId| NodeId(u64::from(1 + store.0 / stores));
        map.stores.truncate(usize::from(nodes * stores));
        map.stores.iter_mut().for_each(|store| store.node = node(store.store));
        for shard in &mut map.shards {
            shard.store.0 /= 2;
            shard.node = node(shard.store);
        }
        let client = Client::new(Config::new(&["s0".to_owned()]), seed);
        Served { script: Script { client, ..Script::new(&[]) }, map, is_tunnelled: false, down: None }
    }

    fn store_of(&self, link: LinkId) -> usize {
        self.script.addresses[&link][1..].parse().expect("a number")
    }

    fn linked_stores(&self) -> Vec<usize> {
        self.script.client.links().map(|link| self.store_of(link)).collect()
    }

    /// Submits an operation, and returns the link and the id of its request.
    fn send(&mut self, op: Op) -> (LinkId, u64) {
        self.script.client.submit(self.script.now, op, self.script.now.plus(LONG)).expect("room");
        self.script.drain();
        while let Some(&(link, _)) = self.script.dials.last() {
            let store = self.store_of(link);
            if (self.is_tunnelled && store > 0) || self.down == Some(self.map.stores[store].node) {
                self.script.dials.pop();
                self.script.step(Event::Disconnected(link, "refused".to_owned()));
            } else {
                self.script.connect(&Welcome { node: self.map.stores[store].node, ..self.map.clone() });
            }
        }
        let link = self.script.client.links().find(|link| !self.script.client.unsent(*link).is_empty());
        let link = link.expect("the request is sent");
        (link, self.script.read(link)[0].0)
    }

    fn reply_counts(&mut self, (link, id): (LinkId, u64), keys: usize) {
        let parts = vec![Part { keys: keys as u32, ..Part::default() }];
        let reply = GetReply { parts, counts: vec![0; keys], found: vec![0; keys], ..GetReply::default() };
        self.script.write(link, |encoder, out| encoder.get_reply(out, id, &reply));
        assert!(matches!(self.script.done.pop(), Some((_, Ok(Answer::Counts(_))))));
    }

    /// Reads keys, and returns the store that got the request.
    fn get(&mut self, keys: &[String], reading: ReadConsistency) -> usize {
        let request = self.send(get(keys, reading));
        self.reply_counts(request, keys.len());
        self.store_of(request.0)
    }

    fn get_one(&mut self, key: u32) -> usize {
        self.get(&[key.to_string()], ReadConsistency::Linearizable)
    }

    /// Reads the top ten, and returns the store that got the request.
    fn top(&mut self) -> usize {
        let (link, id) = self.send(Op::TopK { k: 10, reading: ReadConsistency::Linearizable });
        self.script.write(link, |encoder, out| encoder.top_k_reply(out, id, &TopKReply::default()));
        assert!(matches!(self.script.done.pop(), Some((_, Ok(Answer::Top(_))))));
        self.store_of(link)
    }

    fn owner(&self, key: u32) -> usize {
        self.script.client.shard_of(key.to_string().as_bytes()) / 2
    }

    /// A key of a store. The client must have the map.
    fn key_of(&self, store: usize) -> u32 {
        (0..).find(|key| self.owner(*key) == store).expect("every store has keys")
    }
}

fn get(keys: &[String], reading: ReadConsistency) -> Op {
    let mut packed = PackedKeys::default();
    keys.iter().for_each(|key| packed.push(key.as_bytes()));
    Op::Get { keys: packed, reading }
}

/// How often the most frequent store occurs.
fn busiest(stores: impl IntoIterator<Item = usize>) -> usize {
    let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
    stores.into_iter().for_each(|store| *counts.entry(store).or_default() += 1);
    counts.into_values().max().expect("some store")
}

#[test]
fn none_of_128_stores_gets_more_than_5_percent_of_random_reads() {
    fn check() {
        for (nodes, stores) in [(1, 128), (4, 32)] {
            let mut served = Served::new(1, nodes, stores);
            let most = busiest((0..2_500).map(|key| served.get_one(key)));
            assert!(most <= 125, "{nodes} nodes: {most} of 2,500");
            assert!(served.linked_stores().len() <= CLIENT_LINKS_MAX);
        }
    }
    check();
    mutant::assert_caught("oldest-link-wins-ties", check);
}

#[test]
fn a_store_without_a_link_gets_its_requests_through_its_own_node() {
    let mut served = Served::new(1, 4, 32);
    (0..200).for_each(|key| _ = served.get_one(key));
    for key in 200..400 {
        assert_eq!(served.get_one(key) / 32, served.owner(key) / 32);
    }
}

/// A producer flushes its batches in the order of the shards.
#[test]
fn a_client_that_goes_through_the_shards_in_order_links_to_stores_of_all_nodes() {
    let mut served = Served::new(1, 4, 64);
    served.get_one(0);
    let keys: BTreeMap<usize, u32> =
        (0..5_000).map(|key| (served.script.client.shard_of(key.to_string().as_bytes()), key)).collect();
    for _ in 0..2 {
        keys.values().for_each(|key| _ = served.get_one(*key));
    }
    let linked = served.linked_stores();
    assert!(linked.len() >= CLIENT_LINKS_MAX - 1, "{linked:?}");
    assert!(busiest(linked.iter().map(|store| store / 64)) <= CLIENT_LINKS_MAX / 2, "{linked:?}");
}

#[test]
fn a_batch_goes_to_the_owner_of_most_keys_and_otherwise_of_the_first_key() {
    let mut served = Served::new(1, 1, 4);
    (0..200).for_each(|key| _ = served.get_one(key));
    for (owners, gateway) in [(&[0, 3][..], 0), (&[3, 0], 3), (&[2, 1, 3], 2), (&[0, 1, 3, 3, 1], 1), (&[3, 2, 2], 2)] {
        let keys: Vec<String> = owners.iter().map(|store| served.key_of(*store).to_string()).collect();
        assert_eq!(served.get(&keys, ReadConsistency::Linearizable), gateway, "{owners:?}");
    }
}

#[test]
fn clients_of_one_endpoint_spread_their_connections_over_its_node() {
    fn check() {
        for reading in [ReadConsistency::Linearizable, ReadConsistency::Local] {
            let mut on_first_node = Vec::new();
            for seed in 0..64 {
                let mut served = Served::new(seed, 2, 8);
                served.get_one(0);
                let key = [served.key_of(12).to_string()];
                (0..20).for_each(|_| _ = served.get(&key, reading));
                assert_eq!(served.script.client.outage(), None, "the move is no failure");
                on_first_node.extend(served.linked_stores().into_iter().filter(|store| *store < 8));
            }
            assert_eq!(on_first_node.len(), 64, "each client keeps one connection to the node");
            assert!(busiest(on_first_node.clone()) <= 16, "{on_first_node:?}");
        }
    }
    check();
    mutant::assert_caught("first-link-kept", check);
}

#[test]
fn the_first_link_is_closed_only_after_its_last_reply() {
    let mut served = Served::new(1, 1, 128);
    let slow = served.send(get(&["slow".to_owned()], ReadConsistency::Linearizable));
    (0..20).for_each(|key| _ = served.get_one(key));
    assert_ne!(served.get_one(served.key_of(0)), 0, "the first link gets no more requests");
    assert!(served.linked_stores().contains(&0));
    served.reply_counts(slow, 1);
    assert!(!served.linked_stores().contains(&0));
}

#[test]
fn a_client_with_few_requests_or_no_other_way_keeps_its_first_link() {
    let mut brief = Served::new(1, 1, 128);
    assert!((0..15).all(|key| brief.get_one(key) == 0));
    assert_eq!(brief.linked_stores(), [0]);

    let mut tunnelled = Served { is_tunnelled: true, ..Served::new(1, 1, 128) };
    assert!((0..100).all(|key| tunnelled.get_one(key) == 0));
    assert_eq!(tunnelled.script.client.links().collect::<Vec<_>>(), [LinkId(1)]);
}

#[test]
fn top_requests_spread_over_the_stores_of_the_first_node() {
    let mut stores = Vec::new();
    for seed in 0..16 {
        let mut dashboard = Served::new(seed, 4, 32);
        (0..20).for_each(|_| _ = dashboard.top());
        stores.push(dashboard.top());
    }
    assert!(stores.iter().all(|store| *store < 32) && busiest(stores.clone()) <= 4, "{stores:?}");

    // This client has left the first store, and has as many links as it may have.
    let mut busy = Served::new(1, 4, 32);
    (0..600).for_each(|key| _ = busy.get_one(key));
    assert!(busy.linked_stores().len() >= CLIENT_LINKS_MAX - 1);
    assert!(busy.top() < 32);
}

/// Reads many keys. Returns the links to each of three nodes with 48 stores.
fn links_by_node(served: &mut Served) -> [usize; 3] {
    (0..1_500).for_each(|key| _ = served.get_one(key));
    [0, 1, 2].map(|node| served.linked_stores().iter().filter(|store| **store / 48 == node).count())
}

#[test]
fn a_node_that_returns_or_joins_gets_its_share_of_the_links() {
    fn check(mut served: Served) {
        assert_eq!(links_by_node(&mut served)[2], 0);
        served.script.now = served.script.now.plus(AGE);
        served.down = None;
        served.map = Served::new(1, 3, 48).map;
        let link = served.script.client.links().next().expect("a link");
        let welcome = Welcome { node: served.map.stores[served.store_of(link)].node, ..served.map.clone() };
        served.script.client.links.welcomed(served.script.now, link, welcome).expect("the same cluster");

        let links = links_by_node(&mut served);
        assert!(links.iter().all(|links| (21..=22).contains(links)), "{links:?}");
        let dials = served.script.addresses.len();
        assert_eq!((links_by_node(&mut served), served.script.addresses.len()), (links, dials), "they stay");
    }
    let cases: [fn(); 2] =
        [|| check(Served { down: Some(NodeId(3)), ..Served::new(1, 3, 48) }), || check(Served::new(1, 2, 48))];
    for case in cases {
        case();
        mutant::assert_caught("links-not-shared-by-node", case);
    }
}
