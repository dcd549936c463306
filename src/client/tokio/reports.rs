//! The [reports](crate::report) of the tokio client.

use std::ops::RangeBounds;

use super::Client;
use crate::ClientError;
#[cfg(doc)]
use crate::blocking;
use crate::report::{
    AroundReport, EraseReport, KeyCountReport, Listing, RangeReport, Rank, RankReport, RanksReport, Report, Rows,
    RowsAround, Series, SeriesReport, TopOfPeriods, TopReport, Usage, UsageFilter, UsageReport,
};
use ::tokio::sync::oneshot;

impl Client {
    /// Reads a key's count in each of `periods` periods. The last of them is the period of this handle.
    ///
    /// # Errors
    /// As for [`blocking::Client::series`].
    pub async fn series(&self, key: impl AsRef<[u8]>, periods: u32) -> Result<Series, ClientError> {
        self.report(SeriesReport::new(self.scope, key.as_ref(), periods)?).await
    }

    /// Reads the `k` keys with the highest sums over the same periods as [`Client::series`]. The result is exact.
    ///
    /// # Errors
    /// As for [`blocking::Client::top_of_periods`].
    pub async fn top_of_periods(&self, k: u32, periods: u32) -> Result<TopOfPeriods, ClientError> {
        self.report(TopReport::new(self.scope, k, periods)?).await
    }

    /// Finds a key's position in the order of [`Client::top_k`], at any depth; `None` if the key does not exist.
    ///
    /// # Errors
    /// As for [`blocking::Client::rank`].
    pub async fn rank(&self, key: impl AsRef<[u8]>) -> Result<Option<Rank>, ClientError> {
        self.report(RankReport::new(self.scope, key.as_ref())?).await
    }

    /// Finds the [`Client::rank`] of each key, in their order.
    ///
    /// # Errors
    /// As for [`blocking::Client::ranks`].
    pub async fn ranks<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Rank>>, ClientError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let report = RanksReport::new(self.scope, keys)?;
        self.report(report).await
    }

    /// Reads a key's [`Client::rank`], and up to `rows` rows on either side of it; `None` if the key does not exist.
    ///
    /// # Errors
    /// As for [`blocking::Client::around`].
    pub async fn around(&self, key: impl AsRef<[u8]>, rows: u32) -> Result<Option<RowsAround>, ClientError> {
        self.report(AroundReport::new(self.scope, key.as_ref(), rows)?).await
    }

    /// Returns how many keys have a count in a range, such as `91..`.
    ///
    /// # Errors
    /// As for [`blocking::Client::count_keys`].
    pub async fn count_keys(&self, counts: impl RangeBounds<i64>) -> Result<u64, ClientError> {
        let report = KeyCountReport::new(self.scope, counts)?;
        self.report(report).await
    }

    /// Reads up to `rows` rows in the order of [`Client::top_k`], after skipping `offset`.
    ///
    /// # Errors
    /// As for [`blocking::Client::range`].
    pub async fn range(&self, offset: u64, rows: u32) -> Result<Rows, ClientError> {
        self.report(RangeReport::new(self.scope, offset, rows)?).await
    }

    /// Lists the keys that begin with `prefix`, as [`blocking::Client::items`] does.
    pub fn items(&self, prefix: impl AsRef<[u8]>) -> Items {
        Items { client: self.clone(), listing: Listing::new(self.scope, prefix.as_ref()) }
    }

    /// Lists the keys of a metered namespace that pass a filter, with their counts, held amounts and limits. Those
    /// closest to their limits come first. It misses a key that has only holds, and omits default limits.
    ///
    /// # Errors
    /// The namespace is not metered, the filter has a percentage and the period has ended, or as for [`Client::items`].
    pub async fn usage(&self, filter: UsageFilter) -> Result<Vec<Usage>, ClientError> {
        self.report(UsageReport::new(self.scope, filter)).await
    }

    /// Removes a key and the keys below `KEY/` from all periods, even closed ones, with their holds, limits and top-ups.
    /// Their event ids stay. Returns how many counts, limits and top-ups it has removed. It needs the `bill` permission,
    /// and is audited.
    ///
    /// # Errors
    /// See [`ClientError`]. It is not atomic, so call it again after any error.
    pub async fn erase(&self, key: impl AsRef<[u8]>) -> Result<u64, ClientError> {
        self.report(EraseReport::new(self.scope.namespace, key.as_ref())?).await
    }

    pub(super) async fn report<R: Report>(&self, mut report: R) -> Result<R::Output, ClientError> {
        loop {
            let (scope, op) = report.request();
            let (sender, shards) = oneshot::channel();
            let result = self.within(scope).run(op, Some(sender)).await;
            let shards = shards.await.unwrap_or_default();
            if let Some(output) = report.step(result, &shards)? {
                return Ok(output);
            }
        }
    }
}

/// The listing of [`Client::items`].
#[derive(Debug)]
#[must_use]
pub struct Items {
    client: Client,
    listing: Listing,
}

impl Items {
    /// The next key and its count; `None` at the end.
    ///
    /// Not cancel safe: after the future is dropped, the next call may fail with `ScanLost`. It never skips a key.
    ///
    /// # Errors
    /// See [`ClientError`]. An error ends the listing.
    pub async fn next_item(&mut self) -> Result<Option<(Vec<u8>, i64)>, ClientError> {
        if let Some(report) = self.listing.report() {
            let page = async { self.client.report(report?).await }.await;
            self.listing.turn_page(page)?;
        }
        Ok(self.listing.next_row())
    }
}
