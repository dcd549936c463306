//! Which shard and store own a key, for connections that only send keys of their own store.

use dkc::types::ids::{KeyHash, NamespaceId};
use dkc::wire::client::Welcome;
use std::time::{Duration, Instant};

/// The pause between two looks at the leaders of a cluster.
const LEADERS_PAUSE: Duration = Duration::from_millis(100);

/// Maps keys to stores. A store is identified by its position in the server's list of addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owners {
    routing_seed: u64,
    /// Start of each range of hashes, and the position of its store; sorted.
    ranges: Vec<(KeyHash, usize)>,
}

impl Owners {
    /// # Errors
    /// The server sent no address for a store, or a store leads no shard.
    pub(crate) fn of(welcome: &Welcome) -> anyhow::Result<Owners> {
        let mut ranges = Vec::with_capacity(welcome.shards.len());
        for range in &welcome.shards {
            let is_its_store = |position: &usize| {
                let store = &welcome.stores[*position];
                (store.node, store.store) == (range.node, range.store)
            };
            let position = (0..welcome.stores.len()).find(is_its_store);
            ranges.push((
                range.start,
                position.ok_or_else(|| anyhow::anyhow!("the server sent no address for a store in its map"))?,
            ));
        }
        let idle = (0..welcome.stores.len()).find(|position| ranges.iter().all(|(_, owner)| owner != position));
        anyhow::ensure!(
            idle.is_none() && !ranges.is_empty(),
            "--route: a store of the cluster leads no shard, so a connection to it would have no keys to send"
        );
        Ok(Owners { routing_seed: welcome.routing_seed, ranges })
    }

    /// Asks for a new welcome until each store leads a shard. A new cluster needs some seconds to spread its leaders.
    ///
    /// # Errors
    /// Those of `ask`, and after the timeout those of [`Owners::of`].
    pub(crate) fn await_leaders(
        timeout: Duration,
        mut ask: impl FnMut() -> anyhow::Result<Welcome>,
    ) -> anyhow::Result<Owners> {
        let since = Instant::now();
        loop {
            match Owners::of(&ask()?) {
                Err(_) if since.elapsed() < timeout => std::thread::sleep(LEADERS_PAUSE),
                result => return result,
            }
        }
    }

    /// The owners of a namespace's keys. Each namespace hashes them with a seed of its own.
    pub(crate) fn within(self, namespace: NamespaceId) -> Owners {
        Owners { routing_seed: namespace.routing_seed(self.routing_seed), ..self }
    }

    /// Number of stores. Each of them owns some keys.
    pub(crate) fn stores(&self) -> usize {
        self.ranges.iter().map(|(_, position)| position + 1).max().unwrap_or(1)
    }

    /// The positions of the shard and of the store that own a key.
    #[inline]
    pub(crate) fn of_key(&self, key: &[u8]) -> (usize, usize) {
        let hash = KeyHash::of(self.routing_seed, key);
        let shard = self.ranges.partition_point(|(start, _)| *start <= hash).saturating_sub(1);
        (shard, self.ranges[shard].1)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use dkc::types::ids::{NodeId, ShardId, StoreId};
    use dkc::wire::client::{ShardRange, StoreAddress};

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
    fn a_store_that_leads_no_shard_is_awaited_until_the_timeout() {
        let wait = |timeout| {
            let mut welcomes = [welcome(&[0, 0], 2), welcome(&[0, 1], 2)].into_iter();
            Owners::await_leaders(timeout, || Ok(welcomes.next().expect("the second one fits")))
        };
        assert_eq!(wait(Duration::MAX).expect("a leader has moved").stores(), 2);
        assert!(wait(Duration::ZERO).is_err_and(|error| error.to_string().contains("leads no shard")));
    }
}
