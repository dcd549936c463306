//! The calls of the tokio client for holds.

use super::Client;
#[cfg(doc)]
use crate::client::blocking;
use crate::client::core::Op;
use crate::client::{
    ClientError, EventOptions, EventOutcome, Lookup, LookupBatch, ReleaseBatch, ReserveBatch, ReserveOptions, Reserved,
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
        key: impl AsRef<[u8]>,
        amount: i64,
        id: impl AsRef<[u8]>,
        options: ReserveOptions,
    ) -> Result<Reserved, ClientError> {
        let batch = options.single(key.as_ref(), amount, id.as_ref())?;
        options.outcome(&self.update(batch).await?, 0)
    }

    /// Ends the hold with this id, and counts the true amount exactly once, whatever the bounds are. The amount counts
    /// even if the hold has expired. For many, use [`Client::increment_events`] with [`EventOptions::settling`].
    ///
    /// # Errors
    /// As for [`blocking::Client::settle`].
    pub async fn settle(
        &self,
        key: impl AsRef<[u8]>,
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
    pub async fn release(&self, key: impl AsRef<[u8]>, id: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        ReleaseBatch::outcome(&self.update(ReleaseBatch::single(key.as_ref(), id.as_ref())?).await?, 0)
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
        Ok(batch.options().outcomes(&self.update(batch.into()).await?))
    }

    /// Sends many releases in one request. Each has its own result, in the order of the batch.
    ///
    /// # Errors
    /// As for [`blocking::Client::release_many`].
    pub async fn release_many(&self, batch: ReleaseBatch) -> Result<Vec<Result<bool, ClientError>>, ClientError> {
        Ok(ReleaseBatch::outcomes(&self.update(batch.into()).await?))
    }

    /// Sends many lookups in one request. The results are in the order of the batch.
    ///
    /// # Errors
    /// As for [`blocking::Client::lookup_many`].
    pub async fn lookup_many(&self, batch: LookupBatch) -> Result<Vec<Lookup>, ClientError> {
        Lookup::all_of(&self.call(Op::Lookup(batch)).await?.into_counts()?)
    }
}
