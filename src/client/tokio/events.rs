//! The calls of the tokio client for increments with ids. They need a cluster of format level 7.

use super::Client;
#[cfg(doc)]
use crate::client::blocking;
use crate::client::{ClientError, EventBatch, EventOptions, EventOutcome};

impl Client {
    /// Adds to the count of a key, unless the key has had an event with this id. In a namespace with periods, give the
    /// time of the event to [`Client::within`].
    ///
    /// # Errors
    /// As for [`blocking::Client::increment_once`].
    pub async fn increment_once(
        &self,
        key: impl AsRef<[u8]>,
        delta: i64,
        id: impl AsRef<[u8]>,
        options: EventOptions,
    ) -> Result<EventOutcome, ClientError> {
        let batch = options.single(key.as_ref(), delta, id.as_ref())?;
        options.outcome(&self.update(batch).await?, 0)
    }

    /// Sends many events in one request. Each has its own result, in the order of the batch.
    ///
    /// # Errors
    /// As for [`blocking::Client::increment_events`].
    pub async fn increment_events(
        &self,
        events: EventBatch,
    ) -> Result<Vec<Result<EventOutcome, ClientError>>, ClientError> {
        Ok(events.options().outcomes(&self.update(events.into()).await?))
    }
}
