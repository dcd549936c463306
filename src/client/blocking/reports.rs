//! The [reports](crate::report) of the blocking client.

use std::ops::RangeBounds;

use super::Client;
use crate::report::{
    AroundReport, EraseReport, KeyCountReport, Listing, RangeReport, Rank, RankReport, RanksReport, Report, Rows,
    RowsAround, Series, SeriesReport, TopOfPeriods, TopReport, Usage, UsageFilter, UsageReport,
};
use crate::{ClientError, Scope};
#[cfg(doc)]
use dkc_types::{error::ErrorCode, limits};

impl Client {
    /// Reads a key's count in each of `periods` periods. The last of them is the [selected](Client::select) period.
    /// It is one request, so all counts are from the same moment.
    ///
    /// # Errors
    /// [`ErrorCode::NoPeriod`]: a period has expired. [`ErrorCode::Malformed`]: the namespace has no periods, or
    /// `periods` is not from 1 to [`limits::NAMESPACE_PERIODS_MAX`].
    pub fn series(&mut self, key: impl AsRef<[u8]>, periods: u32) -> Result<Series, ClientError> {
        self.report(SeriesReport::new(self.scope(), key.as_ref(), periods)?)
    }

    /// Reads the `k` keys with the highest sums over the same periods as [`Client::series`]. The result is exact.
    ///
    /// # Errors
    /// As for [`Client::series`]. [`ErrorCode::TooLarge`]: the highest counts of each period do not prove a result,
    /// and the sums of all keys need over 64 MiB. [`ErrorCode::Overflow`]: a sum does not fit.
    pub fn top_of_periods(&mut self, k: u32, periods: u32) -> Result<TopOfPeriods, ClientError> {
        self.report(TopReport::new(self.scope(), k, periods)?)
    }

    /// Finds a key's position in the order of [`Client::top_k`], at any depth; `None` if the key does not exist.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn rank(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Rank>, ClientError> {
        self.report(RankReport::new(self.scope(), key.as_ref())?)
    }

    /// Finds the [`Client::rank`] of each key, in their order. Up to 256 keys take one request.
    ///
    /// # Errors
    /// The keys break the limits of a batch.
    pub fn ranks<K: AsRef<[u8]>>(&mut self, keys: &[K]) -> Result<Vec<Option<Rank>>, ClientError> {
        if keys.is_empty() { Ok(Vec::new()) } else { self.report(RanksReport::new(self.scope(), keys)?) }
    }

    /// Reads a key's [`Client::rank`], and up to `rows` rows on either side of it; `None` if the key does not exist. The
    /// key is among the rows exactly once, even while counts change.
    ///
    /// # Errors
    /// `rows` exceeds [`limits::AROUND_ROWS_MAX`].
    pub fn around(&mut self, key: impl AsRef<[u8]>, rows: u32) -> Result<Option<RowsAround>, ClientError> {
        self.report(AroundReport::new(self.scope(), key.as_ref(), rows)?)
    }

    /// Returns how many keys have a count in a range, such as `91..`. One more than the number of higher counts is a
    /// rank that equal counts share.
    ///
    /// # Errors
    /// The range is empty.
    pub fn count_keys(&mut self, counts: impl RangeBounds<i64>) -> Result<u64, ClientError> {
        self.report(KeyCountReport::new(self.scope(), counts)?)
    }

    /// Reads up to `rows` rows in the order of [`Client::top_k`], after skipping `offset`. The first has the position
    /// `offset + 1`.
    ///
    /// # Errors
    /// `rows` is not from 1 to [`limits::TOP_KEYS_MAX`].
    pub fn range(&mut self, offset: u64, rows: u32) -> Result<Rows, ClientError> {
        self.report(RangeReport::new(self.scope(), offset, rows)?)
    }

    /// Lists the keys that begin with `prefix`, with their counts, in no particular order. All are from one period, and
    /// no key comes twice. An error ends the listing; after [`ErrorCode::ScanLost`], start it again.
    pub fn items(&mut self, prefix: impl AsRef<[u8]>) -> Items<'_> {
        Items { listing: Listing::new(self.scope(), prefix.as_ref()), client: self }
    }

    /// Lists the keys of a metered namespace that pass a filter, with their counts, held amounts and limits. Those
    /// closest to their limits come first. It misses a key that has only holds, and omits default limits.
    ///
    /// # Errors
    /// The namespace is not metered, the filter has a percentage and the period has ended, or as for [`Client::items`].
    pub fn usage(&mut self, filter: UsageFilter) -> Result<Vec<Usage>, ClientError> {
        self.report(UsageReport::new(self.scope(), filter))
    }

    /// Removes a key and the keys below `KEY/` from all periods, even closed ones, with their holds, limits and top-ups.
    /// Their event ids stay. Returns how many counts, limits and top-ups it has removed. It needs the `bill` permission,
    /// and is audited.
    ///
    /// # Errors
    /// See [`ClientError`]. It is not atomic, so call it again after any error.
    pub fn erase(&mut self, key: impl AsRef<[u8]>) -> Result<u64, ClientError> {
        self.report(EraseReport::new(self.scope().namespace, key.as_ref())?)
    }

    /// Makes calls in another scope than the selected one.
    pub(super) fn in_scope<T>(&mut self, scope: Scope, calls: impl FnOnce(&mut Client) -> T) -> T {
        let selected = self.scope();
        self.select(scope);
        let result = calls(self);
        self.select(selected);
        result
    }

    pub(super) fn report<R: Report>(&mut self, mut report: R) -> Result<R::Output, ClientError> {
        loop {
            let (scope, op) = report.request();
            let result = self.in_scope(scope, |client| client.run(op));
            if let Some(output) = report.step(result, &self.shard_starts())? {
                return Ok(output);
            }
        }
    }
}

/// The iterator of [`Client::items`].
#[derive(Debug)]
#[must_use]
pub struct Items<'a> {
    client: &'a mut Client,
    listing: Listing,
}

impl Iterator for Items<'_> {
    type Item = Result<(Vec<u8>, i64), ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(report) = self.listing.report()
            && let Err(error) = self.listing.turn_page(report.and_then(|report| self.client.report(report)))
        {
            return Some(Err(error));
        }
        self.listing.next_row().map(Ok)
    }
}
