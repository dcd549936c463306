//! The calls of the tokio client for increments with ids.

use super::Client;
use crate::batch::Batch;
#[cfg(doc)]
use crate::blocking;
use crate::{CallKeys, ClientError, EventBatch, EventOptions, EventOutcome};

impl Client {
    /// Adds to the count of a key, unless the key has had an event with this id. In a namespace with periods, give the
    /// time of the event to [`Client::within`].
    ///
    /// # Errors
    /// As for [`blocking::Client::increment_once`].
    pub async fn increment_once(
        &self,
        key: impl CallKeys,
        delta: i64,
        id: impl AsRef<[u8]>,
        options: EventOptions,
    ) -> Result<EventOutcome, ClientError> {
        let batch = options.single(&key, delta, id.as_ref())?;
        options.only_outcome(&self.update(batch).await?)
    }

    /// Sends many events in one request. Each has its own result, in the order of the batch.
    ///
    /// # Errors
    /// As for [`blocking::Client::increment_events`].
    pub async fn increment_events(
        &self,
        events: EventBatch,
    ) -> Result<Vec<Result<EventOutcome, ClientError>>, ClientError> {
        let (options, batch) = (events.options(), Batch::from(events));
        Ok(options.outcomes(&batch.calls(), &self.update(batch).await?))
    }

    /// Adds any amount to a count, once per id, whatever its bounds and limits are, and even in a closed period. The
    /// keys may be [`Linked`](crate::Linked). It needs the `bill` permission, and is audited.
    ///
    /// # Errors
    /// As for [`Client::increment_once`].
    pub async fn correct(
        &self,
        key: impl CallKeys,
        amount: i64,
        id: impl AsRef<[u8]>,
    ) -> Result<EventOutcome, ClientError> {
        let batch = Batch::correction(&key, amount, id.as_ref())?;
        EventOptions::default().only_outcome(&self.update(batch).await?)
    }
}
