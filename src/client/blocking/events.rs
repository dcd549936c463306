//! The calls of the blocking client for increments with ids. They need a cluster of format level 7.

use super::Client;
use crate::client::{ClientError, EventBatch, EventOptions, EventOutcome};

impl Client {
    /// Adds to the count of a key, unless the key has had an event with this id. In a namespace with periods,
    /// [`select`](Client::select) the time of the event first.
    ///
    /// ```
    /// use dkc::client::{BoundedCount, EventOptions, blocking::Client};
    /// # let server = dkc::sim::host::Server::start();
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
        key: impl AsRef<[u8]>,
        delta: i64,
        id: impl AsRef<[u8]>,
        options: EventOptions,
    ) -> Result<EventOutcome, ClientError> {
        options.outcome(&self.update(options.single(key.as_ref(), delta, id.as_ref())?)?, 0)
    }

    /// Sends many events in one request. Each has its own result, in the order of the batch.
    ///
    /// # Errors
    /// As for [`Client::increment`], for all of them together.
    pub fn increment_events(
        &mut self,
        events: EventBatch,
    ) -> Result<Vec<Result<EventOutcome, ClientError>>, ClientError> {
        Ok(events.options().outcomes(&self.update(events.into())?))
    }
}
