//! Reads keys by hash range. Unlike a scan, this is no snapshot, but servers keep no state for it: it survives restarts,
//! any load, and pauses of any length.

use dkc::backup::{Step, Walk};
use dkc::client::blocking::Client;

/// Runs the next range read of a walk. `None` at the end.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn next(client: &mut Client, walk: &mut Walk) -> anyhow::Result<Option<Step>> {
    let Some(request) = walk.request() else { return Ok(None) };
    let reply = client.call(request.clone())?;
    Ok(Some(walk.advance(reply)?))
}
