//! Reads keys by hash range. Unlike a scan, this is no snapshot, but servers keep no state for it: it survives
//! restarts, any load, and pauses of any length.

use super::call_all;
use dkc::backup::{Block, Piece, Read, ReadAhead, Reply, Walk, Wanted};
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::types::namespace::TableKey;
use dkc::wire::calls::backups::ReadRange;
use dkc::wire::calls::event_ids::ReadEventIds;
use std::ops::RangeInclusive;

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

/// Calls `each` for the blocks of the keys with a prefix, as long as it returns true. Returns whether it always did.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn for_each_block(
    client: &mut Client,
    tables: RangeInclusive<TableKey>,
    prefix: Vec<u8>,
    mut each: impl FnMut(&Block) -> bool,
) -> anyhow::Result<bool> {
    let mut walk = ReadAhead::new(Walk::new(tables, prefix), Wanted::Keys);
    while let Some(piece) = next(client, &mut walk)? {
        if matches!(piece, Piece::Keys(step) if !step.block.keys.is_empty() && !each(&step.block)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Runs a round of reads.
fn read_all(client: &mut Client, reads: &[Read]) -> Result<Vec<Reply>, ClientError> {
    let scope = client.scope();
    let request = |read: &Read| match read {
        Read::Keys(read) => (scope, read.clone().into()),
        Read::Ids(read) => (scope, (*read).into()),
    };
    let results = call_all(client, reads.iter().map(request));

    let replies = reads.iter().zip(results).map(|(read, result)| match read {
        Read::Keys(_) => result?.into_reply::<ReadRange>().map(Reply::Keys),
        Read::Ids(_) => result?.into_reply::<ReadEventIds>().map(Reply::Ids),
    });
    replies.collect()
}
