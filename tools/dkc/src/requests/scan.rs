//! Drives a scan for commands that handle each piece at once, and can start a shard again.
//!
//! Keys are spread evenly. So if a shard has only a few, the next shards are read together, in one round trip. Other
//! shards are read one after another: an open scan costs its server memory.

use super::call_all;
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Op};
use dkc::client::report;
use dkc::types::error::ErrorCode;
use dkc::types::ids::ShardId;
use dkc::types::limits::{KEY_BYTES_MAX, ROUND_REPLY_BYTES_TARGET, ROUND_REQUESTS_MAX};
use dkc::types::operation::KeyState;
use dkc::types::ranking::TieOrder;
use dkc::wire::calls::rows::{ReadRows, RowList, WantedRows};
use dkc::wire::client::ScanReply;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

/// What a key is expected to take in a reply, at least. A prefix can hide how long the keys of a shard are.
const KEY_BYTES_EXPECTED: usize = 64;

/// A scan of all shards of one table.
#[derive(Clone)]
pub(crate) struct Scan {
    shards: report::Scan,
    /// How many shards to read in the next round, judging by the last one.
    round_shards: usize,
    /// The shards that a round has read before their turn. `None` if that has not returned the whole shard.
    ahead: BTreeMap<ShardId, Option<ScanReply>>,
    /// Whether a shard that has deleted the period counts as empty. Other shards may still have keys in that period.
    pub(crate) skips_deleted: bool,
}

impl Scan {
    /// Begins a scan of all shards.
    ///
    /// # Errors
    /// No server replies.
    pub(crate) fn begin(client: &mut Client) -> anyhow::Result<Scan> {
        client.call(Op::Connect)?;
        let shards = report::Scan::new(&client.shard_starts(), RandomState::new().hash_one(0))?;
        Ok(Scan { shards, round_shards: 1, ahead: BTreeMap::new(), skips_deleted: false })
    }

    /// The shard to read now; `None` at the end.
    pub(crate) fn current(&self) -> Option<ShardId> {
        self.shards.current()
    }

    pub(crate) fn shards_left(&self) -> usize {
        self.shards.shards_left()
    }

    /// Gives the keys of the current shard that begin with `prefix` to `each`, piece by piece.
    ///
    /// # Errors
    /// The cluster or `each` has failed. Call [`Scan::retry`].
    pub(crate) fn read_shard(
        &mut self,
        client: &mut Client,
        prefix: &[u8],
        mut each: impl FnMut(&mut Client, &[(&[u8], KeyState)]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut first = self.read_ahead(client, prefix);
        let mut is_first = true;
        self.round_shards = 1;
        while let Some(request) = self.shards.request(prefix) {
            let answer = self.or_empty(first.take().unwrap_or_else(|| client.call(request)))?;
            let piece = self.shards.advance(answer)?;
            each(client, &Vec::from_iter(report::Scan::rows(&piece)))?;
            if piece.last {
                self.round_shards = if is_first { shards_in_a_round(&piece) } else { 1 };
                break;
            }
            is_first = false;
        }
        Ok(())
    }

    /// Returns whether the current shard starts again after this error.
    pub(crate) fn retry(&mut self, client: &Client, error: &anyhow::Error) -> bool {
        error.downcast_ref().is_some_and(|error| self.shards.retry(error, &client.shard_starts()))
    }

    fn or_empty(&self, result: Result<Answer, ClientError>) -> Result<Answer, ClientError> {
        match result {
            Err(error) if self.skips_deleted && error.code() == Some(ErrorCode::NoPeriod) => {
                Ok(Answer::Scanned(ScanReply { last: true, ..ScanReply::default() }))
            }
            result => result,
        }
    }

    /// The first piece of the current shard, if an earlier round has read it, or a new round does.
    fn read_ahead(&mut self, client: &mut Client, prefix: &[u8]) -> Option<Result<Answer, ClientError>> {
        if !self.ahead.is_empty() {
            return self.ahead.remove(&self.current()?)?.map(|whole| Ok(Answer::Scanned(whole)));
        }
        let scope = client.scope();
        let (shards, requests): (Vec<_>, Vec<_>) = self.shards.first_requests(prefix).take(self.round_shards).unzip();
        let mut results = call_all(client, requests.into_iter().map(|request| (scope, request.into()))).into_iter();
        let first = results.next();

        // An open scan may time out before its turn. So its first piece is requested again then, and so is one that
        // failed.
        for (shard, result) in shards.into_iter().skip(1).zip(results) {
            let whole = if let Ok(Answer::Scanned(piece)) = self.or_empty(result) {
                Some(piece).filter(|it| it.last)
            } else {
                None
            };
            self.ahead.insert(shard, whole);
        }
        first
    }
}

/// All keys with a prefix, if they fit into one reply. Otherwise they have to be scanned.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn read_whole(client: &mut Client, prefix: &[u8]) -> anyhow::Result<Option<RowList>> {
    if !(1..=KEY_BYTES_MAX).contains(&prefix.len()) {
        return Ok(None);
    }
    let wanted = WantedRows::Prefix(prefix.to_vec());
    match client.control(ReadRows { scope: client.scope(), ties: TieOrder::Ascending, wanted }) {
        // A scan can skip the shards that have deleted the period.
        Err(error) if error.code() == Some(ErrorCode::NoPeriod) => Ok(None),
        result => Ok(Some(result?).filter(|rows| !rows.needs_scan)),
    }
}

/// How many shards to scan in the next round, if each is as large as the shard in this reply.
fn shards_in_a_round(whole: &ScanReply) -> usize {
    let bytes = whole.keys.size_bytes().max((whole.keys_total as usize).saturating_mul(KEY_BYTES_EXPECTED));
    (ROUND_REPLY_BYTES_TARGET / bytes.max(1)).clamp(1, ROUND_REQUESTS_MAX)
}
