//! Whether the shards of a node fit into another number of stores.
//!
//! Each of N stores gets 1/N of the node's memory and of each quota, so the fullest store decides. Hashing makes shards
//! equally large, except for event ids: all ids of a key are in one shard, and no split divides them. So a shard counts
//! as an even part, which a split halves, and an *excess* over the median shard, which stays whole.

use std::collections::BTreeMap;

use crate::client::QuotaUse;
use crate::client::blocking::{NodeReport, QuotaReport};
use crate::cluster::FoundingMap;
use crate::cluster::planner::{FULL_PERCENT, shards_max};
use crate::types::cluster::{ClusterStatus, NodeState, NodeStatus};
use crate::types::ids::{NodeId, ShardId};
use crate::types::quota::QuotaSize;
use crate::types::status::StoreStatus;

/// Splits are advised only for a use of a quota up to this. A fuller quota could demand endless splits.
const QUOTA_PERCENT_MAX: f64 = 80.0;
/// Even shards differ by up to this share of the median, or by up to these bytes.
const NOISE_SHARE_MAX: f64 = 1.0 / 16.0;
const NOISE_BYTES_MAX: f64 = 65_536.0;

/// What the cluster has replied.
pub(super) struct Replies {
    pub(super) status: ClusterStatus,
    pub(super) nodes: Vec<NodeReport>,
    pub(super) quotas: Vec<QuotaReport>,
}

/// The stores that a node should get.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stores {
    pub(super) count: u16,
    /// The memory for counters that they share.
    pub(super) memory_bytes: u64,
    /// The same at the node's last start. The default shrinks with each store.
    pub(super) old_memory_bytes: u64,
}

/// The counting shards of a cluster, and the part of them that the successor would hold.
#[derive(Clone, Debug)]
pub(super) struct Shards {
    /// The bytes of each, descending; at least one. During a round of splits, those of the shards before it.
    sizes: Vec<f64>,
    /// The highest number that splits can give.
    count_max: usize,
    /// How many the successor would hold. Balancing may bring it any shard, so the largest count.
    held: usize,
    quotas: Vec<QuotaSample>,
}

/// The use of a quota in the cluster's fullest store.
#[derive(Clone, Debug)]
struct QuotaSample {
    usage: QuotaUse,
    /// The share of all key hashes that this store has, above 0.
    hash_share: f64,
}

impl Shards {
    /// The shards for the successor of the `old` node. The error names a shard of unknown size.
    pub(super) fn of(replies: &Replies, map: &FoundingMap, old: NodeId) -> Result<Shards, String> {
        let stores = replies.nodes.iter().flat_map(|node| &node.status).flat_map(|status| &status.stores);
        let replicas = stores.flat_map(|store| &store.shards);
        let sizes = sizes(map, replies.status.splits, replicas.clone().map(|one| (one.shard, one.memory_bytes)))?;
        let meta = replicas.filter(|replica| replica.shard == ShardId::META);
        let mut meta_members = meta.flat_map(|one| one.peers.iter().map(|peer| peer.place).chain(one.leader));
        let has_meta = meta_members.any(|member| member.node == old);

        let sample = |QuotaReport { node, usage, .. }: &QuotaReport| {
            let status = replies.nodes.iter().find(|report| report.number == *node)?.status.as_ref().ok()?;
            let hash_share = hash_share(map, status.stores.iter().find(|store| store.store == usage.store)?);
            (hash_share > 0.0).then(|| QuotaSample { usage: usage.clone(), hash_share })
        };
        Ok(Shards {
            held: held(&replies.status, old, has_meta, sizes.len()),
            sizes,
            count_max: shards_max(map),
            quotas: replies.quotas.iter().filter_map(sample).collect(),
        })
    }

    pub(super) fn bytes_held(&self) -> u64 {
        self.sizes.iter().take(self.held).sum::<f64>() as u64
    }

    /// Checks that each store gets a shard, and that the fullest has room for its shards, also in each quota.
    pub(super) fn check(&self, stores: Stores) -> Result<(), String> {
        // Shards are never merged, so a split is advised only if all checks pass after it.
        let mut after = self.clone();
        while after.needs_split(stores) && 2 * after.sizes.len() <= self.count_max {
            after = after.split();
        }

        let count = stores.count;
        if after.held < usize::from(count) {
            Err(format!("the node would hold at most {} shards, so choose fewer --stores", after.held))
        } else if !after.fits_memory(stores) {
            Err(self.memory_refusal(stores))
        } else if let Some(quota) = self.quotas.iter().find(|quota| after.exceeds(quota, stores)) {
            Err(self.quota_refusal(quota, stores))
        } else if after.sizes.len() > self.sizes.len() {
            Err(format!(
                "the shards are too large for {count} stores. The node would hold {} of them, each store gets \
                 1/{count} of the memory and of a quota, and no shard splits while a replica is missing. Split them \
                 first, while all nodes run: `dkc cluster set --min-shards {}`. Then wait until `dkc node list` no \
                 longer says `splitting`",
                self.held,
                after.sizes.len()
            ))
        } else {
            Ok(())
        }
    }

    fn needs_split(&self, stores: Stores) -> bool {
        let exceeds = |quota| self.capped_quota_percent(quota, stores) >= 100.0;
        self.held < usize::from(stores.count) || !self.fits_memory(stores) || self.quotas.iter().any(exceeds)
    }

    /// The shards after a round of splits.
    fn split(&self) -> Shards {
        let halves = |size: &f64| [size + self.excess(*size), size - self.excess(*size)].map(|twice| twice / 2.0);
        let mut sizes: Vec<f64> = self.sizes.iter().flat_map(halves).collect();
        sizes.sort_unstable_by(|one, other| other.total_cmp(one));
        Shards { sizes, held: 2 * self.held, count_max: self.count_max, quotas: self.quotas.clone() }
    }

    fn excess(&self, size: f64) -> f64 {
        let median = self.sizes[self.sizes.len() / 2];
        if size - median > NOISE_BYTES_MAX.max(median * NOISE_SHARE_MAX) { size - median } else { 0.0 }
    }

    /// The shards of the fullest store, at worst.
    fn fullest(&self, stores: Stores) -> &[f64] {
        &self.sizes[..self.held.div_ceil(stores.count.into())]
    }

    /// Whether the largest shard finds room even if it comes last. Then one store has at most its share of the other
    /// shards by number, and one store by bytes.
    fn fits_memory(&self, stores: Stores) -> bool {
        let by_number: f64 = self.fullest(stores).iter().sum();
        let by_bytes = self.sizes[0] + (self.bytes_held() as f64 - self.sizes[0]) / f64::from(stores.count);
        by_number.min(by_bytes) < stores.room_bytes()
    }

    /// Whether the fullest store would reach a quota. That it is reached already is no reason by itself.
    fn exceeds(&self, quota: &QuotaSample, stores: Stores) -> bool {
        let percent = if quota.usage.is_reached() { Shards::capped_quota_percent } else { Shards::quota_percent };
        percent(self, quota, stores) >= 100.0
    }

    /// The use of a quota in the fullest store. Nodes do not tell whose an excess is, so the worse case counts.
    fn quota_percent(&self, quota: &QuotaSample, stores: Stores) -> f64 {
        let fullest = self.fullest(stores);
        let used = quota.usage.used_bytes as f64;
        let excess = fullest.iter().map(|size| self.excess(*size)).sum::<f64>().min(used);
        let spread = |bytes: f64| bytes * fullest.len() as f64 / self.sizes.len() as f64 / quota.hash_share;
        let part = quota.usage.quota.size.store_bytes(stores.count, stores.store_bytes());
        100.0 * spread(used).max(excess + spread(used - excess)) / part as f64
    }

    /// The same, if today's use were at most [`QUOTA_PERCENT_MAX`].
    fn capped_quota_percent(&self, quota: &QuotaSample, stores: Stores) -> f64 {
        self.quota_percent(quota, stores) * QUOTA_PERCENT_MAX / QUOTA_PERCENT_MAX.max(quota.usage.percent() as f64)
    }

    fn memory_refusal(&self, stores: Stores) -> String {
        format!(
            "its shards need {}, and each of {} stores takes replicas only up to {}, which is {FULL_PERCENT} % of its \
             memory. {}Raise --memory-max, delete keys, or choose fewer --stores",
            mebibytes(self.bytes_held() as f64),
            stores.count,
            mebibytes(stores.room_bytes()),
            self.causes(stores, true)
        )
    }

    fn quota_refusal(&self, quota: &QuotaSample, stores: Stores) -> String {
        format!(
            "the use of the memory quota of {} ({}) could go from {} % to {:.0} %, and then new keys are refused. Each \
             store gets 1/{} of a quota. {}Raise the quota, or choose fewer --stores",
            quota.usage.quota.pattern,
            quota.usage.quota.size,
            quota.usage.percent(),
            self.quota_percent(quota, stores),
            stores.count,
            self.causes(stores, matches!(quota.usage.quota.size, QuotaSize::Share(_)))
        )
    }

    /// Sentences about what no split changes.
    fn causes(&self, stores: Stores, depends_on_memory: bool) -> String {
        let mut text = String::new();
        if depends_on_memory && stores.memory_bytes >> 20 < stores.old_memory_bytes >> 20 {
            text += &format!(
                "The memory for counters would shrink from {} to {} MiB. ",
                stores.old_memory_bytes >> 20,
                stores.memory_bytes >> 20
            );
        }
        let excess = self.excess(self.sizes[0]);
        if excess > 0.0 {
            text += &format!(
                "The largest shard has {} more than most, probably the event ids of one key. No split divides them, \
                 but a shorter TTL keeps fewer. ",
                mebibytes(excess)
            );
        }
        text
    }
}

impl Stores {
    fn store_bytes(self) -> u64 {
        self.memory_bytes / u64::from(self.count)
    }

    /// Up to how many bytes a store takes replicas.
    fn room_bytes(self) -> f64 {
        (self.store_bytes() / 100 * FULL_PERCENT) as f64
    }
}

fn mebibytes(bytes: f64) -> String {
    format!("{:.1} MiB", bytes / f64::from(1 << 20))
}

/// The sizes of the shards after the last complete round of `splits`, descending. The largest replica of each counts.
fn sizes(map: &FoundingMap, splits: u32, replicas: impl Iterator<Item = (ShardId, u64)>) -> Result<Vec<f64>, String> {
    let mut reported = BTreeMap::new();
    for (shard, bytes) in replicas {
        let largest = reported.entry(shard).or_insert(0);
        *largest = bytes.max(*largest);
    }

    // The shards of one round have consecutive numbers.
    let founding = map.shards.len();
    let count = (founding << (splits as usize / founding + 1).ilog2()).min(shards_max(map));
    let shards = (1..=count).map(|nth| ShardId((count - founding + nth) as u32));
    let size = |shard| size_of_shard(map, &reported, shard).ok_or(format!("no node with shard {shard} has replied"));
    let mut sizes = shards.map(size).collect::<Result<Vec<f64>, _>>()?;
    sizes.sort_unstable_by(|one, other| other.total_cmp(one));
    Ok(sizes)
}

/// The size of a shard, or else that of its children.
fn size_of_shard(map: &FoundingMap, reported: &BTreeMap<ShardId, u64>, shard: ShardId) -> Option<f64> {
    match reported.get(&shard) {
        Some(bytes) => Some(*bytes as f64),
        None => map.children_of(shard)?.into_iter().map(|child| size_of_shard(map, reported, child)).sum(),
    }
}

fn hash_share(map: &FoundingMap, store: &StoreStatus) -> f64 {
    let counting = store.shards.iter().filter(|replica| replica.shard != ShardId::META);
    counting.map(|replica| 1.0 / (1_u64 << map.depth_of(replica.shard)) as f64).sum::<f64>() / map.shards.len() as f64
}

/// How many of `count` counting shards the successor would hold: as many as the old node. If that has lost its replicas,
/// it gets an equal share. In any case it gets all that has no other node.
fn held(status: &ClusterStatus, old: NodeId, has_meta: bool, count: usize) -> usize {
    let is_old = |node: &&NodeStatus| node.description.node == old;
    let others = status.nodes.iter().filter(|node| node.state == NodeState::Active && !is_old(node)).count();
    let copies = usize::from(status.settings.copies);

    // The numbers of the status include the meta shard, and the children of an incomplete round of splits.
    let present_shards = status.shards.saturating_sub(1).max(1) as usize;
    let held = match status.nodes.iter().find(is_old).map_or(0, |node| node.replicas.saturating_sub(has_meta.into())) {
        _ if others < copies => count,
        0 => count * copies / (others + 1),
        replicas => count * replicas as usize / present_shards,
    };
    held.clamp(1, count)
}

#[cfg(test)]
mod tests;
