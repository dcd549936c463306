//! Splits any number of keys into requests, and sends requests together. A request has a limit of keys and of bytes.

pub(crate) mod event_ids;
pub(crate) mod periods;
pub(crate) mod quotas;
pub(crate) mod ranges;
pub(crate) mod restores;
#[cfg(test)]
mod round_trip_tests;
pub(crate) mod scan;
pub(crate) mod users;

use dkc::client::batch::{Batch, BatchError};
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, AnyOp};
use dkc::client::{ClientError, Scope};
use periods::{in_one_period, in_scope};

/// Runs a round: sends requests together, each in its scope, and waits for all. Returns their results in the same
/// order.
pub(crate) fn call_all(
    client: &mut Client,
    requests: impl Iterator<Item = (Scope, AnyOp)>,
) -> Vec<Result<Answer, ClientError>> {
    let sent: Vec<_> = requests.map(|(scope, op)| in_scope(client, scope, |client| client.submit_any(op))).collect();
    sent.into_iter().map(|id| client.wait_for(id?)).collect()
}

/// The keys of each request, in order. An invalid key stays among them, so that the client reports it.
pub(crate) fn split<K: AsRef<[u8]>>(mut keys: &[K]) -> impl Iterator<Item = &[K]> {
    let mut batch = Batch::new();
    std::iter::from_fn(move || {
        batch.clear();
        let full_at = keys.iter().position(|key| batch.push(key.as_ref(), 0) == Err(BatchError::Full));
        keys.split_off(..full_at.unwrap_or(keys.len())).filter(|request| !request.is_empty())
    })
}

/// Runs a command about `keys`. If they need several requests, all of these go to the same period.
pub(crate) fn in_same_period<T>(
    client: &mut Client,
    keys: &[Vec<u8>],
    command: impl FnOnce(&mut Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    if split(keys).count() > 1 { in_one_period(client, command) } else { command(client) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::limits::{BATCH_KEYS_MAX, KEY_BYTES_MAX};

    #[test]
    fn requests_end_at_either_limit() {
        let lengths = |keys: &[Vec<u8>]| split(keys).map(<[_]>::len).collect::<Vec<_>>();
        assert!(lengths(&[]).is_empty());
        assert_eq!(lengths(&vec![vec![b'k']; BATCH_KEYS_MAX + 1]), [BATCH_KEYS_MAX, 1]);
        let long = lengths(&vec![vec![b'k'; KEY_BYTES_MAX]; 2_500]);
        assert_eq!((long.len(), long.iter().sum()), (3, 2_500));
    }
}
