//! Reads keys by hash range. Unlike a scan, this is no snapshot, but servers keep no state for it: it survives restarts,
//! any load, and pauses of any length.

use dkc::backup::{Step, Walk};
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::client::core::Operation;
use dkc::types::error::ErrorCode;
use dkc::wire::calls::backups::ReadRange;
use dkc::wire::calls::event_ids::{KeysReply, ReadKeys};

/// Runs the next range read of a walk. `None` at the end.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn next(client: &mut Client, walk: &mut Walk) -> anyhow::Result<Option<Step>> {
    let Some(request) = walk.request() else { return Ok(None) };
    let reply = read(client, request)?.range;
    Ok(Some(walk.advance(reply)?))
}

/// Runs a range read. Each one tries the newer call first, because an upgrade may be finalized during a walk.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn read(client: &mut Client, request: &ReadRange) -> Result<KeysReply, ClientError> {
    match client.control(ReadKeys(request.clone())) {
        Err(error) if error.code() == Some(ErrorCode::Unsupported) => {
            // Both calls have the same reply, so ids are noticed also through a node that is behind.
            client.call(request.clone().into_op())?.into_reply::<ReadKeys>()
        }
        result => result,
    }
}
