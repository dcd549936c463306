//! What a client knows of the cluster's shards. It is only a hint, and changes when shards are split.

use super::Client;
use dkc_types::ids::{KeyHash, ShardId};

impl Client {
    /// The cluster's shards. Empty until the client has connected to a server.
    #[must_use]
    pub fn shards(&self) -> Vec<ShardId> {
        self.core.shards()
    }

    /// The position in [`Client::shards`] of the shard that owns a key; 0 until the client has connected to a server. A
    /// request whose keys belong to one shard goes directly to the store that leads it.
    #[inline]
    #[must_use]
    pub fn shard_of(&self, key: &[u8]) -> usize {
        self.core.shard_of(key)
    }

    /// The shards in the order of their ranges, each with its first hash. A shard that was split is replaced by those
    /// that begin within its range. After `ScanLost` the client fetches the map again.
    #[must_use]
    pub fn shard_starts(&self) -> Vec<(ShardId, KeyHash)> {
        self.core.shard_starts()
    }
}
