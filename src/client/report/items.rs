//! Lists keys in *pages*.
//!
//! A few keys with a prefix take one request, and are the only page. Otherwise the shards are scanned.
//!
//! A server ends a scan whose client pauses, and so do a split and a restart. So a page has a whole shard, unless
//! that is too large. Then no scan is open while the caller works, and a lost scan can start again. If an earlier page
//! has rows of the lost scan, the listing fails: it never returns a key twice.

use super::{Report, Scan, ShardStarts, get, read_rows, refused};
use crate::core::{Answer, AnyOp};
use crate::{ClientError, Scope, pack, process};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{KEY_BYTES_MAX, LIST_PAGE_BYTES};
use dkc_wire::calls::rows::{ReadRows, RowList, WantedRows};
use std::fmt;
use std::str::FromStr;

/// Some keys of a listing. Only the last page can be empty.
#[derive(Debug, Default)]
pub struct Page {
    /// The keys, in no particular order.
    pub keys: PackedKeys,
    /// Their counts.
    pub counts: Vec<i64>,
    /// `None` on the last page.
    pub next: Option<Cursor>,
}

/// Where a listing continues. It has a text form, so that libdkc keeps no state between pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    scope: Scope,
    scan: Scan,
}

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.scope.namespace.0, self.scope.at.map_or(u64::MAX, |at| at.0))?;
        self.scan.numbers().try_for_each(|number| write!(formatter, ".{number}"))
    }
}

impl FromStr for Cursor {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<Cursor, ClientError> {
        let parse = || {
            let (namespace, rest) = text.split_once('.')?;
            let numbers: Vec<u64> = rest.split('.').map(|number| number.parse().ok()).collect::<Option<_>>()?;
            let (&at, scan) = numbers.split_first()?;
            let namespace = NamespaceId(namespace.parse().ok()?);
            let at = (at != u64::MAX).then_some(UnixSeconds(at));
            Some(Cursor { scope: Scope { namespace, at }, scan: Scan::of_numbers(scan)? })
        };
        parse().ok_or_else(foreign_cursor)
    }
}

pub(super) fn foreign_cursor() -> ClientError {
    refused(ErrorCode::Malformed, "the cursor is not from this kind of listing")
}

/// The keys about which a report asks in one request. They fit at any length.
pub(super) const PORTION_KEYS: usize = 512;

/// Reads a [`Page`].
#[derive(Debug)]
pub struct PageReport {
    scope: Scope,
    prefix: Vec<u8>,
    is_wanted: fn(&[u8]) -> bool,
    seed: u64,
    /// Whether the first read asks for all keys with the prefix.
    reads_whole: bool,
    /// `None` until a first read has fixed the period and fetched the shard map.
    scan: Option<Scan>,
    /// Whether an earlier page has rows of the current shard.
    continues_shard: bool,
    page: Page,
}

impl PageReport {
    /// A cursor replaces `scope`. Fails if the prefix is longer than any key.
    pub fn new(scope: Scope, prefix: &[u8], cursor: Option<Cursor>) -> Result<PageReport, ClientError> {
        if prefix.len() > KEY_BYTES_MAX {
            return Err(refused(ErrorCode::TooLarge, format!("a prefix has at most {KEY_BYTES_MAX} bytes")));
        }
        let (scope, scan) = cursor.map_or((scope, None), |cursor| (cursor.scope, Some(cursor.scan)));
        let continues_shard = scan.as_ref().is_some_and(Scan::is_within_shard);
        Ok(PageReport {
            scope,
            prefix: prefix.to_vec(),
            is_wanted: |_| true,
            seed: process::seed(),
            reads_whole: scan.is_none() && !prefix.is_empty(),
            scan,
            continues_shard,
            page: Page::default(),
        })
    }

    /// Leaves out the other keys. Filtering each piece on arrival keeps every step short, however large the page is.
    #[must_use]
    pub fn only(self, is_wanted: fn(&[u8]) -> bool) -> PageReport {
        PageReport { is_wanted, ..self }
    }

    fn add_rows<'a>(&mut self, rows: impl Iterator<Item = (&'a [u8], i64)>) {
        for (key, count) in rows.filter(|(key, _)| (self.is_wanted)(key)) {
            self.page.keys.push(key);
            self.page.counts.push(count);
        }
    }
}

impl Report for PageReport {
    type Output = Page;

    fn request(&self) -> (Scope, AnyOp) {
        if self.reads_whole {
            return (self.scope, read_rows(self.scope, WantedRows::Prefix(self.prefix.clone())));
        }
        let piece = self.scan.as_ref().and_then(|scan| scan.request(&self.prefix));
        (self.scope, piece.unwrap_or_else(|| get(&pack(&["?"]).expect("a valid key"))).into())
    }

    fn step(&mut self, result: Result<Answer, ClientError>, shards: &ShardStarts) -> Result<Option<Page>, ClientError> {
        if std::mem::take(&mut self.reads_whole) {
            let RowList { keys, counts, period, needs_scan, .. } = result?.into_reply::<ReadRows>()?;
            if !needs_scan {
                self.add_rows(keys.iter().zip(counts));
                return Ok(Some(std::mem::take(&mut self.page)));
            }
            self.scope.at = period;
            self.scan = Some(Scan::new(shards, self.seed)?);
            return Ok(None);
        }

        let Some(scan) = &mut self.scan else {
            self.scope.at = result?.into_counts()?.period;
            self.scan = Some(Scan::new(shards, self.seed)?);
            return Ok(None);
        };

        // A lost scan can start again only if no earlier page has rows of its shard.
        if !self.continues_shard && result.as_ref().is_err_and(|error| scan.retry(error, shards)) {
            self.page = Page::default();
            return Ok(None);
        }

        let piece = scan.advance(result?)?;
        let next = scan.current().map(|_| Cursor { scope: self.scope, scan: scan.clone() });
        self.continues_shard &= !piece.last;
        self.add_rows(piece.keys.iter().zip(piece.counts.iter().copied()));

        // A page ends after the last shard, when it is full, or at the end of a shard unless it is still empty.
        let page = &mut self.page;
        let is_full = page.keys.size_bytes() + size_of_val(page.counts.as_slice()) >= LIST_PAGE_BYTES;
        let ends = next.is_none() || is_full || (piece.last && !page.keys.is_empty());
        Ok(ends.then(|| Page { next, ..std::mem::take(page) }))
    }
}

/// The keys with a prefix, for a report that sends requests of its own about them. They come in portions that fit a
/// request.
#[derive(Debug)]
pub(super) struct KeyWalk {
    listing: Listing,
    /// Reads the next page.
    report: Option<PageReport>,
}

impl KeyWalk {
    pub(super) fn new(scope: Scope, prefix: &[u8]) -> Result<Box<KeyWalk>, ClientError> {
        let listing = Listing::new(scope, prefix);
        Ok(Box::new(KeyWalk { report: listing.report().transpose()?, listing }))
    }

    /// The request that has to be sent before [`KeyWalk::next_portion`], if any.
    pub(super) fn request(&self) -> Option<(Scope, AnyOp)> {
        self.report.as_ref().map(Report::request)
    }

    /// Takes the result of that request.
    pub(super) fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<(), ClientError> {
        let Some(report) = &mut self.report else { return Ok(()) };
        if let Some(page) = report.step(result, shards)? {
            self.report = None;
            self.listing.turn_page(Ok(page))?;
        }
        Ok(())
    }

    /// Returns the next keys that pass the filter. An empty result means that the listing is complete, or that
    /// [`KeyWalk::request`] has to fetch the next page first.
    pub(super) fn next_portion(&mut self, is_wanted: impl Fn(&[u8]) -> bool) -> Result<Vec<Vec<u8>>, ClientError> {
        let keys = std::iter::from_fn(|| self.listing.next_row()).map(|(key, _)| key);
        let portion: Vec<_> = keys.filter(|key| is_wanted(key)).take(PORTION_KEYS).collect();
        if portion.is_empty() && self.report.is_none() {
            self.report = self.listing.report().transpose()?;
        }
        Ok(portion)
    }
}

/// Returns the rows of all pages, one by one.
#[derive(Debug)]
pub(crate) struct Listing {
    scope: Scope,
    prefix: Vec<u8>,
    /// `None` before the first page.
    page: Option<Page>,
    /// How many of its rows were returned.
    returned: usize,
}

impl Listing {
    pub(crate) fn new(scope: Scope, prefix: &[u8]) -> Listing {
        Listing { scope, prefix: prefix.to_vec(), page: None, returned: 0 }
    }

    /// The report that has to run before the next row, if any.
    pub(crate) fn report(&self) -> Option<Result<PageReport, ClientError>> {
        let cursor = match &self.page {
            Some(page) if self.returned < page.counts.len() => return None,
            Some(page) => Some(page.next.clone()?),
            None => None,
        };
        Some(PageReport::new(self.scope, &self.prefix, cursor))
    }

    /// Takes the result of that report. An error ends the listing.
    pub(crate) fn turn_page(&mut self, result: Result<Page, ClientError>) -> Result<(), ClientError> {
        self.page = Some(Page::default());
        self.returned = 0;
        result.map(|page| self.page = Some(page))
    }

    pub(crate) fn next_row(&mut self) -> Option<(Vec<u8>, i64)> {
        let page = self.page.as_ref()?;
        let position = self.returned;
        let count = *page.counts.get(position)?;
        self.returned += 1;
        Some((page.keys.key(position).to_vec(), count))
    }
}
