//! Checks that a cluster has room for the event ids of deleted keys.
//!
//! Such an id has only the hash of its key. A namespace that hashes differently does not know its shard, so every shard
//! keeps a copy. Until they expire, the copies could leave no memory for new keys.

use super::Restore;
use super::sources::Content;
use crate::STATUS_TIMEOUT;
use anyhow::Result;
use dkc::backup::Block;
use dkc::client::blocking::{Client, Surveyor};
use dkc::types::ids::{NamespaceId, ShardId};
use dkc::types::quota::{QuotaPattern, QuotaUse};
use indicatif::HumanBytes;
use std::collections::BTreeMap;

/// About the memory of an event id, and of a key without its bytes.
const ID_BYTES: usize = 32;
const KEY_BYTES: usize = 24;

impl Restore<'_> {
    /// Says where the copies would take more than half of what the rest of the restore leaves free, if anywhere.
    pub(super) fn find_shortage(&self, client: &mut Client) -> Result<Option<String>> {
        if !self.sources.part.has_all_keys() || !self.sources.has_keyless_ids() {
            return Ok(None);
        }

        // For each namespace: the bytes that every shard gets, and those that the shards share.
        let mut needs = BTreeMap::<NamespaceId, (u64, u64)>::new();
        self.sources.read("measuring", |content| {
            let (table, copied, shared) = match content {
                Content::Keys(Block { table, keys, .. }) => (*table, 0, keys.bytes.len() + KEY_BYTES * keys.len()),
                Content::Ids(block, _) if block.keys.is_empty() => return Ok(()),
                Content::Ids(block, ids) => (block.table, 0, ID_BYTES * ids.id_count() as usize),
                Content::KeylessIds(block) => {
                    let (table, (hashed, copied)) = (block.table, self.divide_keyless(block));
                    (table, ID_BYTES * copied.len(), ID_BYTES * hashed.len())
                }
            };
            if self.target.selects(table.scope) {
                let need = needs.entry(table.scope.namespace).or_default();
                *need = (need.0 + copied as u64, need.1 + shared as u64);
            }
            Ok(())
        })?;
        if needs.values().all(|(copied, _)| *copied == 0) {
            return Ok(None);
        }

        let mut surveyor = Surveyor::new(client.options().clone().timeout(STATUS_TIMEOUT));
        let cluster = surveyor.survey()?;
        let shards = cluster.shards.iter().filter(|shard| **shard != ShardId::META).count().max(1) as u64;
        for (stores, store) in
            cluster.statuses().flat_map(|node| node.stores.iter().map(|one| (node.stores.len(), one)))
        {
            let replicas = store.shards.iter().filter(|replica| replica.shard != ShardId::META).count() as u64;
            let present = surveyor.quotas().iter().map(|report| &report.usage);
            let present = present.map(|QuotaUse { quota, used_bytes, bytes_max, .. }| (quota, *used_bytes, *bytes_max));
            let saved = self.full_catalog().into_iter().flat_map(|catalog| &catalog.quotas);
            let saved = saved.map(|quota| (quota, 0, quota.size.store_bytes(stores as u16, store.memory_bytes_max)));
            let quotas = present.chain(saved).map(|(quota, used, limit)| (Some(&quota.pattern), used, limit));

            for (pattern, used, limit) in [(None, store.memory_bytes, store.memory_bytes_max)].into_iter().chain(quotas)
            {
                let name =
                    |id: &NamespaceId| Some(self.target.namespaces[id].owner_name()).filter(|name| !name.is_empty());
                let own = needs.iter().filter(|(id, _)| pattern.is_none_or(|all: &QuotaPattern| all.matches(name(id))));
                let (copied, shared) = own.fold((0, 0), |sum, (_, need)| (sum.0 + need.0, sum.1 + need.1));
                // The size of the rest is an estimate, so it alone refuses no restore.
                let free = limit.saturating_sub(used);
                let left = free.saturating_sub(shared * replicas / shards).max(free / 8);
                if copied * replicas > left / 2 {
                    let of =
                        pattern.map_or("its memory".to_owned(), |pattern| format!("the memory quota of {pattern}"));
                    return Ok(Some(format!(
                        "every shard needs a copy of the event ids of deleted keys, which would take {} in one store: \
                         over half of the {} that are left of {of}",
                        HumanBytes(copied * replicas),
                        HumanBytes(left)
                    )));
                }
            }
        }
        Ok(None)
    }
}
