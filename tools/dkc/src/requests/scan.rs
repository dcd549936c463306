//! Drives a scan for commands that handle each piece at once, and can start a shard again.

use dkc::client::blocking::Client;
use dkc::client::core::Op;
pub(crate) use dkc::client::report::Scan;
use dkc::types::operation::KeyState;
use std::hash::{BuildHasher, RandomState};

/// Begins a scan of all shards.
///
/// # Errors
/// No server replies.
pub(crate) fn begin(client: &mut Client) -> anyhow::Result<Scan> {
    client.call(Op::Connect)?;
    Ok(Scan::new(&client.shard_starts(), RandomState::new().hash_one(0))?)
}

/// Gives the keys of the current shard that begin with `prefix` to `each`, piece by piece.
///
/// # Errors
/// The cluster or `each` has failed. Call [`retry`].
pub(crate) fn read_shard(
    client: &mut Client,
    scan: &mut Scan,
    prefix: &[u8],
    mut each: impl FnMut(&mut Client, &[(&[u8], KeyState)]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    while let Some(request) = scan.request(prefix) {
        let piece = scan.advance(client.call(request)?)?;
        each(client, &Scan::rows(&piece, prefix).collect::<Vec<_>>())?;
        if piece.last {
            break;
        }
    }
    Ok(())
}

/// Returns whether the current shard starts again after this error.
pub(crate) fn retry(client: &Client, scan: &mut Scan, error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(|error| scan.retry(error, &client.shard_starts()))
}
