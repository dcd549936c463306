//! The calls of the blocking client for keys that expire.

use std::time::Duration;

use super::Client;
use crate::core::Op;
use crate::expiry::{self, ExpiringCount, TimeToLive};
use crate::{CallBounds, ClientError, Decision, pack};
use dkc_types::consistency::ReadConsistency;
use dkc_types::operation::{Case, Outcome};
use dkc_types::throttle::Throttle;

impl Client {
    /// Adds to the count of a key, exactly once, if the new count is within the bounds. If the key has no deadline, it
    /// then expires after `ttl`. With [`Bounds::NONE`](dkc_types::update::Bounds::NONE), the bounds of the namespace
    /// apply.
    ///
    /// ```
    /// # use dkc::client::{BoundedCount, blocking::Client};
    /// # use std::time::Duration;
    /// # let server = dkc::host::Server::start();
    /// # let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(10))?;
    /// // Two logins an hour.
    /// let mut attempt = || client.increment_expiring("login:7", 1, ..=2, Duration::from_secs(3_600));
    /// assert_eq!(attempt()?.count, BoundedCount::Applied(1));
    /// assert_eq!(attempt()?.count, BoundedCount::Applied(2));
    /// let refused = attempt()?;
    /// assert_eq!(refused.count, BoundedCount::OutOfBounds(2));
    /// println!("try again in {:?}", refused.time_left.expect("the first attempt has set it"));
    /// # Ok::<(), dkc::client::ClientError>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Client::increment`]. Namespaces with periods refuse a TTL.
    pub fn increment_expiring(
        &mut self,
        key: impl AsRef<[u8]>,
        delta: i64,
        bounds: impl Into<CallBounds>,
        ttl: Duration,
    ) -> Result<ExpiringCount, ClientError> {
        Ok(self.increment_with(key, delta, bounds.into().with_ttl(ttl))?.expiring())
    }

    /// Takes tokens from the bucket of a key, exactly once, if it has them by the cluster's clock. A refusal is not an
    /// error.
    ///
    /// ```
    /// # use dkc::client::{Throttle, blocking::Client};
    /// # use std::time::Duration;
    /// # let server = dkc::host::Server::start();
    /// # let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(10))?;
    /// // Ten tokens per day, in bursts of up to five. A new rate needs a new key, so the key names it.
    /// let throttle = Throttle::new(10, Duration::from_secs(86_400), 5)?;
    /// assert_eq!(client.throttle("api:7:10/1d", throttle)?.remaining, 4);
    /// let refused = client.throttle("api:7:10/1d", throttle.cost(5))?;
    /// assert!(!refused.allowed);
    /// println!("try again in {:?}", refused.retry_after.expect("the cost is within the burst"));
    /// # Ok::<(), dkc::client::ClientError>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Client::increment`], but full memory or a full disk ends the call immediately. A key without a deadline
    /// is refused, and so is a namespace with periods.
    pub fn throttle(&mut self, key: impl AsRef<[u8]>, throttle: Throttle) -> Result<Decision, ClientError> {
        let batch = crate::throttle::batch(key.as_ref(), throttle)?;
        crate::throttle::decision(throttle, &self.update(batch)?)
    }

    /// Sets the count of a key, exactly once. The key expires after `ttl`, or never. Returns the count before.
    ///
    /// # Errors
    /// As for [`Client::increment`]. The count must be within the bounds of the namespace.
    pub fn set(
        &mut self,
        key: impl AsRef<[u8]>,
        count: i64,
        ttl: Option<Duration>,
    ) -> Result<Option<i64>, ClientError> {
        expiry::count_before(&self.update(expiry::single_operation(key.as_ref(), &[expiry::set_case(count, ttl)])?)?)
    }

    /// Makes a key expire after `ttl`, or never. Returns its count; `None` if it does not exist.
    ///
    /// # Errors
    /// As for [`Client::increment`].
    pub fn expire(&mut self, key: impl AsRef<[u8]>, ttl: Option<Duration>) -> Result<Option<i64>, ClientError> {
        expiry::count_before(&self.update(expiry::single_operation(key.as_ref(), &[expiry::expire_case(ttl)])?)?)
    }

    /// Reads the count of a key and the time until it expires. `None` if it does not exist.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn ttl(&mut self, key: impl AsRef<[u8]>) -> Result<Option<TimeToLive>, ClientError> {
        let read = Op::Get { keys: pack(&[key])?, reading: ReadConsistency::Linearizable };
        Ok(expiry::time_to_live(&self.call(read)?.into_counts()?))
    }

    /// Applies the first case whose guard holds, exactly once. For many operations in one request, see
    /// [`Batch::push_operation`](crate::batch::Batch::push_operation).
    ///
    /// ```
    /// # use dkc::client::blocking::Client;
    /// use dkc::types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, Verdict};
    /// # let server = dkc::host::Server::start();
    /// # let mut client = Client::connect(&[server.endpoint()], std::time::Duration::from_secs(10))?;
    /// client.set("version", 7, None)?;
    /// // Compare and set.
    /// let is_seven = Guard::Exists((7..=7).into(), DeadlineGuard::Any);
    /// let cases = [Case::new(is_seven, CountEffect::Set(8), DeadlineEffect::Keep)];
    /// assert_eq!(client.operate("version", &cases)?.verdict, Verdict::Applied(0));
    /// assert_eq!(client.operate("version", &cases)?.verdict, Verdict::NoCase);
    /// # Ok::<(), dkc::client::ClientError>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Client::increment`]. A count that is not allowed is not an error: see [`Outcome::verdict`].
    pub fn operate(&mut self, key: impl AsRef<[u8]>, cases: &[Case]) -> Result<Outcome, ClientError> {
        expiry::single_outcome(&self.update(expiry::single_operation(key.as_ref(), cases)?)?)
    }
}
