//! The calls of the blocking client for holds.

use super::Client;
use crate::batch::Batch;
use crate::core::Op;
use crate::report::HoldsReport;
use crate::{
    CallKeys, ClientError, EventOptions, EventOutcome, Hold, HoldHandle, Linked, ListedHold, Lookup, LookupBatch,
    ReleaseBatch, ReserveBatch, ReserveOptions, Reserved,
};

#[expect(clippy::needless_pass_by_value, reason = "keys are passed as in all other calls")]
impl Client {
    /// Holds an amount of a key, if the count, the other holds and the amount together stay within the maximum. To
    /// repeat the call renews the hold. In a namespace with periods, first [`select`](Client::select) a time, and keep
    /// it for the settle or the release.
    ///
    /// ```
    /// use dkc::client::{EventOptions, IdState, ReserveOptions, blocking::Client};
    /// use std::time::Duration;
    /// # let server = dkc::host::Server::start();
    /// # let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(10))?;
    /// let quota = ReserveOptions::new(Duration::from_secs(300)).maximum(700);
    /// assert_eq!(client.reserve("acme", 600, "r1", quota)?.state, IdState::Held);
    /// assert_eq!(client.reserve("acme", 200, "r2", quota)?.state, IdState::Refused);
    /// client.settle("acme", 412, "r1", EventOptions::default())?;
    /// assert_eq!(client.reserve("acme", 200, "r2", quota)?.state, IdState::Held);
    /// # Ok::<(), dkc::client::ClientError>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Client::increment`] and [`ReserveOptions::outcome`]. After any error, it is safe to reserve again.
    pub fn reserve(
        &mut self,
        key: impl CallKeys,
        amount: i64,
        id: impl AsRef<[u8]>,
        options: ReserveOptions,
    ) -> Result<Reserved, ClientError> {
        options.only_outcome(&self.update(options.single(&key, amount, id.as_ref())?)?)
    }

    /// Ends the hold with this id, and counts the true amount exactly once, whatever the bounds are. The amount counts
    /// even if the hold has expired. For many, use [`Client::increment_events`] with [`EventOptions::settling`].
    ///
    /// # Errors
    /// As for [`Client::increment_once`].
    pub fn settle(
        &mut self,
        key: impl CallKeys,
        amount: i64,
        id: impl AsRef<[u8]>,
        options: EventOptions,
    ) -> Result<EventOutcome, ClientError> {
        self.increment_once(key, amount, id, options.settling())
    }

    /// Ends the hold with this id without counting anything. Returns whether there was a hold.
    ///
    /// # Errors
    /// As for [`Client::increment`]. After any error, it is safe to release again.
    pub fn release(&mut self, key: impl CallKeys, id: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        ReleaseBatch::only_outcome(&self.update(ReleaseBatch::single(&key, id.as_ref())?)?)
    }

    /// Like [`Client::reserve`], but the result remembers the keys, the id and the time. Do the work only if it
    /// [`is_held`](Hold::is_held).
    ///
    /// # Errors
    /// As for [`Client::reserve`].
    pub fn hold(
        &mut self,
        key: impl CallKeys,
        amount: i64,
        id: impl AsRef<[u8]>,
        options: ReserveOptions,
    ) -> Result<Hold, ClientError> {
        let (keys, id) = (Linked::of(&key), id.as_ref());
        let reserved = self.reserve(&keys, amount, id, options)?;
        Ok(Hold::new(reserved, keys, id, self.scope(), options))
    }

    /// Settles a hold in the namespace and the period of its reservation.
    ///
    /// # Errors
    /// As for [`Client::settle`].
    pub fn settle_hold(&mut self, hold: &Hold, amount: i64) -> Result<EventOutcome, ClientError> {
        self.in_scope(hold.scope, |client| client.settle(&hold.keys, amount, &hold.id, hold.options))
    }

    /// Releases a hold in the namespace and the period of its reservation. Returns whether it was still there.
    ///
    /// # Errors
    /// As for [`Client::release`].
    pub fn release_hold(&mut self, hold: &Hold) -> Result<bool, ClientError> {
        self.in_scope(hold.scope, |client| client.release(&hold.keys, &hold.id))
    }

    /// Lists the live holds of a key, in the order of their handles.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn holds(&mut self, key: impl AsRef<[u8]>) -> Result<Vec<ListedHold>, ClientError> {
        self.report(HoldsReport::new(self.scope(), key.as_ref())?)
    }

    /// Ends a hold from [`Client::holds`], and all that are linked with it. Returns whether it was still there. It needs
    /// the `count` permission.
    ///
    /// # Errors
    /// As for [`Client::release`].
    pub fn release_handle(&mut self, key: impl AsRef<[u8]>, handle: HoldHandle) -> Result<bool, ClientError> {
        ReleaseBatch::only_outcome(&self.update(ReleaseBatch::of_handle(key.as_ref(), handle)?)?)
    }

    /// Reads a key's count and held amount, and what has become of one of its event ids. It is linearizable.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn lookup(&mut self, key: impl AsRef<[u8]>, id: Option<&[u8]>) -> Result<Lookup, ClientError> {
        Lookup::of(&self.call(Op::Lookup(LookupBatch::single(key.as_ref(), id)?))?.into_counts()?, 0)
    }

    /// Sends many reservations in one request. Each has its own result, in the order of the batch.
    ///
    /// # Errors
    /// As for [`Client::increment`], for all of them together.
    pub fn reserve_many(&mut self, batch: ReserveBatch) -> Result<Vec<Result<Reserved, ClientError>>, ClientError> {
        let (options, batch) = (batch.options(), Batch::from(batch));
        Ok(options.outcomes(&batch.calls(), &self.update(batch)?))
    }

    /// Sends many releases in one request. Each has its own result, in the order of the batch.
    ///
    /// # Errors
    /// As for [`Client::increment`], for all of them together.
    pub fn release_many(&mut self, batch: ReleaseBatch) -> Result<Vec<Result<bool, ClientError>>, ClientError> {
        let batch = Batch::from(batch);
        Ok(ReleaseBatch::outcomes(&batch.calls(), &self.update(batch)?))
    }

    /// Sends many lookups in one request. The results are in the order of the batch.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn lookup_many(&mut self, batch: LookupBatch) -> Result<Vec<Lookup>, ClientError> {
        Lookup::all_of(&self.call(Op::Lookup(batch))?.into_counts()?)
    }
}
