//! Which shard and store own a key, for connections that only send keys of their own store.

use crate::load::key_list::KeyList;
use crate::load::mix::Operation;
use crate::load::stream::{KeyColumn, first_number};
use crate::plan::Plan;
use dkc::types::hasher::KeyHasher;
use dkc::types::ids::{KeyHash, NodeId};
use dkc::types::namespace::Namespace;
use dkc::wire::client::{StoreAddress, Welcome};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The pause between two looks at the leaders of a cluster.
const LEADERS_PAUSE: Duration = Duration::from_millis(250);
/// A list of this many keys takes 64 MiB. Counters and token buckets have separate lists.
pub(crate) const LISTED_KEYS_MAX: u64 = 1 << 24;

/// The stores in the order in which they get connections: the first store of each node, then the second, and so on.
pub(crate) fn in_turn(stores: &[StoreAddress]) -> Vec<&StoreAddress> {
    let mut earlier: BTreeMap<NodeId, usize> = BTreeMap::new();
    let mut turns = Vec::with_capacity(stores.len());
    for store in stores {
        let turn = earlier.entry(store.node).or_default();
        turns.push((*turn, store));
        *turn += 1;
    }
    turns.sort_by_key(|&(turn, _)| turn);
    turns.into_iter().map(|(_, store)| store).collect()
}

/// The map without the stores that lead no shard, such as those of a drained node. A connection to one of them would
/// have no keys.
pub(crate) fn leaders_of(welcome: &Welcome) -> Welcome {
    let leaders: BTreeSet<_> = welcome.shards.iter().map(|range| (range.node, range.store)).collect();
    let mut map = welcome.clone();
    map.stores.retain(|store| leaders.contains(&(store.node, store.store)));
    map
}

/// Asks for a new welcome until each store leads a shard, or each shard has a store of its own. A new cluster needs some
/// seconds to spread its leaders. After the timeout, returns the last welcome.
///
/// # Errors
/// Those of `ask`.
pub(crate) fn await_leaders(
    timeout: Duration,
    mut ask: impl FnMut() -> anyhow::Result<Welcome>,
) -> anyhow::Result<Welcome> {
    let since = Instant::now();
    loop {
        let welcome = ask()?;
        let leaders = leaders_of(&welcome);
        let is_spread = leaders.stores.len() >= welcome.stores.len().min(welcome.shards.len());
        if (is_spread && Owners::of(&leaders).is_ok()) || since.elapsed() >= timeout {
            return Ok(welcome);
        }
        std::thread::sleep(LEADERS_PAUSE);
    }
}

/// Maps keys to stores. A store is identified by its position in [`in_turn`].
#[derive(Clone, Debug)]
pub(crate) struct Owners {
    routing_seed: u64,
    hasher: KeyHasher,
    /// Start of each range of hashes, and the position of its store; sorted.
    ranges: Vec<(KeyHash, usize)>,
    /// The counters of each store. Empty if they are not listed.
    counters: Vec<KeyList>,
    /// The same for token buckets.
    buckets: Vec<KeyList>,
}

impl Owners {
    /// # Errors
    /// The server sent no address for a store, or a store leads no shard.
    pub(crate) fn of(welcome: &Welcome) -> anyhow::Result<Owners> {
        let stores = in_turn(&welcome.stores);
        let mut ranges = Vec::with_capacity(welcome.shards.len());
        for range in &welcome.shards {
            let position = stores.iter().position(|store| (store.node, store.store) == (range.node, range.store));
            ranges.push((
                range.start,
                position.ok_or_else(|| anyhow::anyhow!("the server sent no address for a store in its map"))?,
            ));
        }
        let idle = (0..stores.len()).find(|position| ranges.iter().all(|(_, owner)| owner != position));
        anyhow::ensure!(
            idle.is_none() && !ranges.is_empty(),
            "a store of the cluster leads no shard, so a routed connection to it would have no keys to send"
        );
        let routing_seed = welcome.routing_seed;
        Ok(Owners { routing_seed, hasher: routing_seed.into(), ranges, counters: Vec::new(), buckets: Vec::new() })
    }

    /// The owners of a namespace's keys. Each namespace hashes them with a seed of its own.
    pub(crate) fn within(self, namespace: &Namespace) -> Owners {
        Owners { hasher: namespace.hasher(self.routing_seed), ..self }
    }

    /// Number of stores. Each of them owns some keys.
    pub(crate) fn stores(&self) -> usize {
        self.ranges.iter().map(|(_, position)| position + 1).max().unwrap_or(1)
    }

    /// Number of shards that the first `stores` stores lead.
    pub(crate) fn shards_of_first(&self, stores: usize) -> usize {
        self.ranges.iter().filter(|(_, position)| *position < stores).count()
    }

    /// Lists the keys of each store, unless they are too many. Without the lists, a connection draws keys until its
    /// store owns one, so the generator's work for a key grows with the number of stores.
    pub(crate) fn with_listed_keys(mut self, plan: &Plan) -> Owners {
        if !plan.distribution.has_weights() || plan.keys > LISTED_KEYS_MAX || self.stores() == 1 {
            return self;
        }
        if plan.mix.counts() || plan.mix.has(Operation::Get) {
            self.counters = self.list_keys(plan, Operation::Increment);
        }
        if plan.mix.has(Operation::Throttle) {
            self.buckets = self.list_keys(plan, Operation::Throttle);
        }
        self
    }

    fn list_keys(&self, plan: &Plan, operation: Operation) -> Vec<KeyList> {
        let mut lists = vec![Vec::new(); self.stores()];
        let mut column = KeyColumn::new(plan);
        for number in 0..plan.keys {
            column.clear();
            column.push(first_number(operation) + number);
            lists[self.of_key(&column.keys().bytes).1].push(number as u32);
        }
        lists.into_iter().map(|numbers| KeyList::new(numbers, plan.distribution, plan.keys)).collect()
    }

    /// A store's keys for an operation, if they are listed. Their numbers are relative to [`first_number`].
    #[inline]
    pub(crate) fn listed_keys(&self, store: usize, operation: Operation) -> Option<&KeyList> {
        if operation == Operation::Throttle { self.buckets.get(store) } else { self.counters.get(store) }
    }

    /// The positions of the shard and of the store that own a key.
    #[inline]
    pub(crate) fn of_key(&self, key: &[u8]) -> (usize, usize) {
        let hash = self.hasher.hash(key);
        let shard = self.ranges.partition_point(|(start, _)| *start <= hash).saturating_sub(1);
        (shard, self.ranges[shard].1)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use dkc::types::ids::{ShardId, StoreId};
    use dkc::wire::client::ShardRange;

    pub(crate) fn welcome(owners: &[u16], stores: u16) -> Welcome {
        let width = (u64::MAX / owners.len() as u64).wrapping_add(1);
        let range = |(position, &store): (usize, &u16)| ShardRange {
            start: KeyHash(width.wrapping_mul(position as u64)),
            shard: ShardId(position as u32 + 1),
            node: NodeId(1),
            store: StoreId(store),
        };
        let address = |store| StoreAddress { node: NodeId(1), store: StoreId(store), address: format!("host:{store}") };
        Welcome {
            shards: owners.iter().enumerate().map(range).collect(),
            stores: (0..stores).map(address).collect(),
            ..Welcome::default()
        }
    }

    /// Two stores, each with half of the hashes.
    pub(crate) fn halves() -> Owners {
        Owners::of(&welcome(&[0, 1], 2)).expect("a map")
    }

    #[test]
    fn every_key_has_the_owner_of_its_range() {
        let owners = Owners::of(&welcome(&[1, 0, 1, 0], 2)).expect("a map");
        let mut keys = [0; 2];
        for number in 0..1_000_u32 {
            let key = number.to_le_bytes();
            let quarter = KeyHash::of(0, &key).0 >> 62;
            let (shard, position) = owners.of_key(&key);
            assert_eq!((shard as u64, position), (quarter, usize::from(quarter.is_multiple_of(2))));
            keys[position] += 1;
        }
        assert!(keys.iter().all(|&count| count > 400), "{keys:?}");
        assert!(Owners::of(&welcome(&[0, 0], 2)).is_err(), "nothing could be asked of store 1");
        assert!(Owners::of(&welcome(&[2], 1)).is_err());
        assert!(Owners::of(&welcome(&[0], 0)).is_err());
    }

    #[test]
    fn stores_take_the_nodes_in_turn_and_keep_their_keys() {
        // Node 9 has three stores, node 4 has one, and node 6 has two. Each store leads one shard.
        let mut map = welcome(&[0, 1, 2, 3, 4, 5], 6);
        for (position, node) in [9, 9, 9, 4, 6, 6].into_iter().enumerate() {
            (map.stores[position].node, map.shards[position].node) = (NodeId(node), NodeId(node));
        }
        let stores = in_turn(&map.stores);
        assert_eq!(stores.iter().map(|store| store.store.0).collect::<Vec<_>>(), [0, 3, 4, 1, 5, 2]);
        let owners = Owners::of(&map).expect("a map");
        for number in 0..100_u32 {
            let (shard, position) = owners.of_key(&number.to_le_bytes());
            assert_eq!(stores[position].store, map.shards[shard].store);
        }
    }

    #[test]
    fn leaders_are_awaited_until_they_are_spread_or_the_timeout() {
        let leaders = |timeout, stores| {
            let mut welcomes = [welcome(&[0, 0], stores), welcome(&[0, 1], stores)].into_iter();
            let last = await_leaders(timeout, || Ok(welcomes.next().expect("the second one fits"))).expect("asked");
            leaders_of(&last).stores.len()
        };
        assert_eq!([leaders(Duration::MAX, 2), leaders(Duration::MAX, 3), leaders(Duration::ZERO, 2)], [2, 2, 1]);
    }
}
