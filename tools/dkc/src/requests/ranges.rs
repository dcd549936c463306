//! Reads keys by hash range. Unlike a scan, this is no snapshot, but servers keep no state for it: it survives
//! restarts, any load, and pauses of any length.

use super::call_all;
use dkc::backup::{Piece, Read, ReadAhead, Reply};
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::wire::calls::event_ids::{ReadEventIds, ReadKeys};

/// The next result of a walk. `None` at the end. No request is in flight between two calls.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn next(client: &mut Client, walk: &mut ReadAhead) -> anyhow::Result<Option<Piece>> {
    loop {
        if let Some(piece) = walk.pop() {
            return Ok(Some(piece));
        }
        let reads = walk.begin_round();
        if reads.is_empty() {
            return Ok(None);
        }
        walk.end_round(read_all(client, &reads)?)?;
    }
}

/// Runs a round of reads.
fn read_all(client: &mut Client, reads: &[Read]) -> Result<Vec<Reply>, ClientError> {
    let scope = client.scope();
    let request = |read: &Read| match read {
        Read::Keys(read) => (scope, ReadKeys(read.clone()).into()),
        Read::Ids(read) => (scope, (*read).into()),
    };
    let results = call_all(client, reads.iter().map(request));

    let replies = reads.iter().zip(results).map(|(read, result)| match read {
        Read::Keys(_) => result?.into_reply::<ReadKeys>().map(Reply::Keys),
        Read::Ids(_) => result?.into_reply::<ReadEventIds>().map(Reply::Ids),
    });
    replies.collect()
}
