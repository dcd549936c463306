//! Reads a snapshot of a shard: all keys with a prefix, and their counts at one applied index.

use anyhow::bail;
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Op};
use dkc::types::error::ErrorCode;
use dkc::types::ids::{Index, ShardId};
use dkc::wire::client::ScanRequest;
use std::hash::{BuildHasher, RandomState};

/// The shards of the cluster. They come from the cluster map, because no single node needs to have a replica of each.
///
/// # Errors
/// No server answers.
pub(crate) fn shards(client: &mut Client) -> anyhow::Result<Vec<ShardId>> {
    client.call(Op::Connect)?;
    let shards = client.shards();
    if shards.is_empty() {
        bail!("the server reported no shards");
    }
    Ok(shards)
}

/// Gives the keys of a shard that begin with `prefix` to `each`, piece by piece, with their counts. Returns the applied
/// index of the counts.
///
/// # Errors
/// Those of the cluster and of `each`. If the scan [`is_lost`], it can begin again.
pub(crate) fn read(
    client: &mut Client,
    shard: ShardId,
    prefix: &[u8],
    mut each: impl FnMut(&mut Client, &[(&[u8], i64)]) -> anyhow::Result<()>,
) -> anyhow::Result<Index> {
    // A random id, so that concurrent scans do not read from each other.
    let scan = RandomState::new().hash_one(shard.0);
    let mut cursor = 0;
    for piece in 0.. {
        let scan = ScanRequest { shard, scan, piece, cursor };
        let op = if prefix.is_empty() { Op::Scan(scan) } else { Op::ScanPrefix { scan, prefix: prefix.to_vec() } };
        let Answer::Scanned(reply) = client.call(op)? else { bail!("unexpected answer to a scan") };
        cursor = reply.cursor;
        // An older server returns all keys.
        let all = reply.keys.iter().zip(reply.counts.iter().copied());
        let found: Vec<(&[u8], i64)> = all.filter(|(key, _)| key.starts_with(prefix)).collect();
        each(client, &found)?;
        if reply.last {
            return Ok(reply.applied_index);
        }
    }
    bail!("a scan does not end")
}

/// Whether the server no longer knows the scan: it was restarted, or too many keys have changed.
pub(crate) fn is_lost(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Refused { code: ErrorCode::ScanLost, .. }))
}
