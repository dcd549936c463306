//! The calls of the tokio client for holds.

use super::Client;
use crate::batch::Batch;
#[cfg(doc)]
use crate::blocking;
use crate::core::Op;
use crate::report::HoldsReport;
use crate::{
    CallKeys, ClientError, EventOptions, EventOutcome, Hold, HoldHandle, Linked, ListedHold, Lookup, LookupBatch,
    ReleaseBatch, ReserveBatch, ReserveOptions, Reserved,
};

impl Client {
    /// Holds an amount of a key, if the count, the other holds and the amount together stay within the maximum. To
    /// repeat the call renews the hold. In a namespace with periods, give a time to [`Client::within`], and
    /// keep it for the settle or the release.
    ///
    /// # Errors
    /// As for [`blocking::Client::reserve`].
    pub async fn reserve(
        &self,
        key: impl CallKeys,
        amount: i64,
        id: impl AsRef<[u8]>,
        options: ReserveOptions,
    ) -> Result<Reserved, ClientError> {
        let batch = options.single(&key, amount, id.as_ref())?;
        options.only_outcome(&self.update(batch).await?)
    }

    /// Ends the hold with this id, and counts the true amount exactly once, whatever the bounds are. The amount counts
    /// even if the hold has expired. For many, use [`Client::increment_events`] with [`EventOptions::settling`].
    ///
    /// # Errors
    /// As for [`blocking::Client::settle`].
    pub async fn settle(
        &self,
        key: impl CallKeys,
        amount: i64,
        id: impl AsRef<[u8]>,
        options: EventOptions,
    ) -> Result<EventOutcome, ClientError> {
        self.increment_once(key, amount, id, options.settling()).await
    }

    /// Ends the hold with this id without counting anything. Returns whether there was a hold.
    ///
    /// # Errors
    /// As for [`blocking::Client::release`].
    pub async fn release(&self, key: impl CallKeys, id: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        ReleaseBatch::only_outcome(&self.update(ReleaseBatch::single(&key, id.as_ref())?).await?)
    }

    /// Like [`Client::reserve`], but the result remembers the keys, the id and the time. Do the work only if it
    /// [`is_held`](Hold::is_held).
    ///
    /// # Errors
    /// As for [`Client::reserve`].
    pub async fn hold(
        &self,
        key: impl CallKeys,
        amount: i64,
        id: impl AsRef<[u8]>,
        options: ReserveOptions,
    ) -> Result<Hold, ClientError> {
        let (keys, id) = (Linked::of(&key), id.as_ref());
        let reserved = self.reserve(&keys, amount, id, options).await?;
        Ok(Hold::new(reserved, keys, id, self.scope, options))
    }

    /// Settles a hold in the namespace and the period of its reservation.
    ///
    /// # Errors
    /// As for [`Client::settle`].
    pub async fn settle_hold(&self, hold: &Hold, amount: i64) -> Result<EventOutcome, ClientError> {
        self.within(hold.scope).settle(&hold.keys, amount, &hold.id, hold.options).await
    }

    /// Releases a hold in the namespace and the period of its reservation. Returns whether it was still there.
    ///
    /// # Errors
    /// As for [`Client::release`].
    pub async fn release_hold(&self, hold: &Hold) -> Result<bool, ClientError> {
        self.within(hold.scope).release(&hold.keys, &hold.id).await
    }

    /// Lists the live holds of a key, in the order of their handles.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn holds(&self, key: impl AsRef<[u8]>) -> Result<Vec<ListedHold>, ClientError> {
        self.report(HoldsReport::new(self.scope, key.as_ref())?).await
    }

    /// Ends a hold from [`Client::holds`], and all that are linked with it. Returns whether it was still there. It needs
    /// the `count` permission.
    ///
    /// # Errors
    /// As for [`Client::release`].
    pub async fn release_handle(&self, key: impl AsRef<[u8]>, handle: HoldHandle) -> Result<bool, ClientError> {
        ReleaseBatch::only_outcome(&self.update(ReleaseBatch::of_handle(key.as_ref(), handle)?).await?)
    }

    /// Reads a key's count and held amount, and what has become of one of its event ids. It is linearizable.
    ///
    /// # Errors
    /// As for [`blocking::Client::lookup`].
    pub async fn lookup(&self, key: impl AsRef<[u8]>, id: Option<&[u8]>) -> Result<Lookup, ClientError> {
        Lookup::of(&self.call(Op::Lookup(LookupBatch::single(key.as_ref(), id)?)).await?.into_counts()?, 0)
    }

    /// Sends many reservations in one request. Each has its own result, in the order of the batch.
    ///
    /// # Errors
    /// As for [`blocking::Client::reserve_many`].
    pub async fn reserve_many(&self, batch: ReserveBatch) -> Result<Vec<Result<Reserved, ClientError>>, ClientError> {
        let (options, batch) = (batch.options(), Batch::from(batch));
        Ok(options.outcomes(&batch.calls(), &self.update(batch).await?))
    }

    /// Sends many releases in one request. Each has its own result, in the order of the batch.
    ///
    /// # Errors
    /// As for [`blocking::Client::release_many`].
    pub async fn release_many(&self, batch: ReleaseBatch) -> Result<Vec<Result<bool, ClientError>>, ClientError> {
        let batch = Batch::from(batch);
        Ok(ReleaseBatch::outcomes(&batch.calls(), &self.update(batch).await?))
    }

    /// Sends many lookups in one request. The results are in the order of the batch.
    ///
    /// # Errors
    /// As for [`blocking::Client::lookup_many`].
    pub async fn lookup_many(&self, batch: LookupBatch) -> Result<Vec<Lookup>, ClientError> {
        Lookup::all_of(&self.call(Op::Lookup(batch)).await?.into_counts()?)
    }
}
