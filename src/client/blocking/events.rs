//! The calls of the blocking client for increments with ids.

use super::Client;
use crate::batch::Batch;
use crate::{CallKeys, ClientError, EventBatch, EventOptions, EventOutcome};

#[expect(clippy::needless_pass_by_value, reason = "keys are passed as in all other calls")]
impl Client {
    /// Adds to the count of a key, unless the key has had an event with this id. In a namespace with periods,
    /// [`select`](Client::select) the time of the event first.
    ///
    /// ```
    /// use dkc::client::{BoundedCount, EventOptions, blocking::Client};
    /// # let server = dkc::host::Server::start();
    /// # let mut client = Client::connect(&[server.endpoint()], std::time::Duration::from_secs(10))?;
    /// let quota = EventOptions::default().maximum(700);
    /// assert!(client.increment_once("acme", 5, "evt-81", quota)?.is_new);
    /// let again = client.increment_once("acme", 5, "evt-81", quota)?;
    /// assert_eq!((again.count, again.is_new), (BoundedCount::Applied(5), false));
    /// # Ok::<(), dkc::client::ClientError>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Client::increment`] and [`EventOptions::outcome`]. After any error, it is safe to send the event again.
    pub fn increment_once(
        &mut self,
        key: impl CallKeys,
        delta: i64,
        id: impl AsRef<[u8]>,
        options: EventOptions,
    ) -> Result<EventOutcome, ClientError> {
        options.only_outcome(&self.update(options.single(&key, delta, id.as_ref())?)?)
    }

    /// Sends many events in one request. Each has its own result, in the order of the batch.
    ///
    /// # Errors
    /// As for [`Client::increment`], for all of them together.
    pub fn increment_events(
        &mut self,
        events: EventBatch,
    ) -> Result<Vec<Result<EventOutcome, ClientError>>, ClientError> {
        let (options, batch) = (events.options(), Batch::from(events));
        Ok(options.outcomes(&batch.calls(), &self.update(batch)?))
    }

    /// Adds any amount to a count, once per id, whatever its bounds and limits are, and even in a closed period. The
    /// keys may be [`Linked`](crate::Linked). It needs the `bill` permission, and is audited.
    ///
    /// # Errors
    /// As for [`Client::increment_once`].
    pub fn correct(
        &mut self,
        key: impl CallKeys,
        amount: i64,
        id: impl AsRef<[u8]>,
    ) -> Result<EventOutcome, ClientError> {
        let batch = Batch::correction(&key, amount, id.as_ref())?;
        EventOptions::default().only_outcome(&self.update(batch)?)
    }
}
