//! Lists the keys of a metered namespace with their limits. It lists the keys that have a count, a stored limit or a
//! top-up, and looks them up, so each row is from one moment.
//!
//! [`UsagePageReport`] holds one page at a time, and each of its steps is short. [`UsageReport`] sorts all pages.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;
use std::str::FromStr;
use std::{fmt, mem};

use super::items::{PORTION_KEYS, foreign_cursor};
use super::{Cursor, Page, PageReport, Report, ShardStarts, get, refused};
use crate::core::{Answer, AnyOp, Op};
use crate::{ClientError, Lookup, LookupBatch, Metering, Scope};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::metering::{is_default_limit, is_group};
use dkc_wire::client::{GetReply, NamespacesRequest};

/// Which keys [`usage`](crate::blocking::Client::usage) lists. By default, all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageFilter {
    /// Only keys that begin with these bytes.
    pub prefix: Vec<u8>,
    /// Only keys whose count and held amount together reach this percentage of their limit. It is refused in a period
    /// that has ended, because limits have no history.
    pub above_percent: Option<u32>,
    /// Only keys without a `/`.
    pub groups_only: bool,
}

impl UsageFilter {
    fn passes(&self, Lookup { count, held, limit, .. }: &Lookup) -> bool {
        let used = i128::from(*count) + i128::from(*held);
        let reaches = |percent| limit.is_some_and(|limit| used * 100 >= i128::from(limit) * i128::from(percent));
        self.above_percent.is_none_or(reaches)
    }
}

/// A key of a metered namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The key.
    pub key: Vec<u8>,
    /// Its count.
    pub count: i64,
    /// The sum of its holds.
    pub held: i64,
    /// As [`Lookup::limit`].
    pub limit: Option<i64>,
}

impl Usage {
    /// The share of the limit that is counted or held. A limit below 1 is used up.
    fn share(&self) -> Option<f64> {
        let used = self.count as f64 + self.held as f64;
        self.limit.map(|limit| if limit > 0 { used / limit as f64 } else { f64::INFINITY })
    }
}

/// Some rows of a listing of usage, by column and in no particular order. Any page can be empty.
#[derive(Debug, Default)]
pub struct UsagePage {
    /// The keys.
    pub keys: PackedKeys,
    /// Their counts.
    pub counts: Vec<i64>,
    /// The sums of their holds.
    pub held: Vec<i64>,
    /// Their limits. `i64::MAX` stands for no limit.
    pub limits: Vec<i64>,
    /// `None` on the last page.
    pub next: Option<UsageCursor>,
}

/// Where a listing of usage continues. Like [`Cursor`], it has a text form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageCursor {
    scope: Scope,
    /// Whose keys are listed: those of the metered namespace, or of a companion.
    role: Metering,
    /// `None` before their first page.
    keys: Option<Cursor>,
}

impl fmt::Display for UsageCursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.scope.at.map_or(u64::MAX, |at| at.0);
        write!(formatter, "{}-{at}-{}", self.scope.namespace.0, self.role as u8)?;
        self.keys.iter().try_for_each(|keys| write!(formatter, "-{keys}"))
    }
}

impl FromStr for UsageCursor {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<UsageCursor, ClientError> {
        let parse = || {
            let mut fields = text.splitn(4, '-');
            let namespace = NamespaceId(fields.next()?.parse().ok()?);
            let at = Some(UnixSeconds(fields.next()?.parse().ok()?)).filter(|at| at.0 != u64::MAX);
            let role = Metering::of_number(fields.next()?.parse().ok()?).filter(|role| *role != Metering::Off)?;
            let keys = fields.next().map(str::parse).transpose().ok()?;
            Some(UsageCursor { scope: Scope { namespace, at }, role, keys })
        };
        parse().ok_or_else(foreign_cursor)
    }
}

#[derive(Debug)]
enum Stage {
    /// Checks that the namespace is metered.
    Namespaces,
    /// Fixes the period.
    Period,
    /// Reads a page of keys.
    Keys(Box<PageReport>),
    /// Asks which of these keys with top-ups have a stored limit.
    StoredLimits(PackedKeys),
    Lookups(LookupBatch),
}

/// Reads a [`UsagePage`]. After it has returned one, it continues with the next.
///
/// It remembers no keys. A companion's key is left out if it exists in a namespace that was listed earlier, so a key
/// that is created or deleted there during the listing may be missed or repeated.
#[derive(Debug)]
pub struct UsagePageReport {
    scope: Scope,
    filter: UsageFilter,
    role: Metering,
    /// Whether a key has a row for each namespace that it is in.
    repeats_keys: bool,
    stage: Stage,
    listed: Page,
    /// The positions in `listed` that have not been asked about.
    unasked: Range<usize>,
    page: UsagePage,
}

impl UsagePageReport {
    /// For the period of `scope`, which a cursor replaces.
    pub fn new(scope: Scope, filter: UsageFilter, cursor: Option<UsageCursor>) -> Result<UsagePageReport, ClientError> {
        let mut report = UsagePageReport::first(scope, filter);
        cursor.map_or(Ok(()), |cursor| report.list(cursor))?;
        Ok(report)
    }

    fn first(scope: Scope, filter: UsageFilter) -> UsagePageReport {
        UsagePageReport {
            scope,
            filter,
            role: Metering::Usage,
            repeats_keys: false,
            stage: Stage::Namespaces,
            listed: Page::default(),
            unasked: 0..0,
            page: UsagePage::default(),
        }
    }

    fn scope_of(&self, role: Metering) -> Scope {
        Scope { namespace: role.id(self.scope.namespace), ..self.scope }
    }

    fn list(&mut self, UsageCursor { scope, role, keys }: UsageCursor) -> Result<(), ClientError> {
        (self.scope, self.role) = (scope, role);
        let report = PageReport::new(self.scope_of(role), &self.filter.prefix, keys)?;
        // A default limit is always that of sub-keys.
        self.stage = Stage::Keys(Box::new(match role {
            _ if self.filter.groups_only => report.only(is_group),
            Metering::Limits => report.only(|key| !is_default_limit(key)),
            _ => report,
        }));
        Ok(())
    }

    /// The reply to a lookup. Fails if the filter needs limits, and the period has ended.
    fn checked(filter: &UsageFilter, answer: Answer) -> Result<GetReply, ClientError> {
        let reply = answer.into_counts()?;
        if filter.above_percent.is_some() && reply.extra().limits.is_empty() {
            let text = "the period has ended, and limits have no history, so usage cannot be compared with them; \
                        list it without a percentage, or select the current period";
            return Err(refused(ErrorCode::Refused, text));
        }
        Ok(reply)
    }

    /// Asks about the next portion of the listed keys. After the last one, it returns the page.
    fn advance(&mut self) -> Result<Option<UsagePage>, ClientError> {
        let mut portion = PackedKeys::default();
        self.unasked.by_ref().take(PORTION_KEYS).for_each(|position| portion.push(self.listed.keys.key(position)));
        if !portion.is_empty() {
            self.stage = match self.role {
                Metering::TopUps if !self.repeats_keys => Stage::StoredLimits(portion),
                _ => Stage::Lookups(lookups(portion.iter())?),
            };
            return Ok(None);
        }

        let keys = mem::take(&mut self.listed).next;
        let role = if keys.is_some() { Some(self.role) } else { Metering::of_number(self.role as u8 + 1) };
        let next = role.map(|role| UsageCursor { scope: self.scope, role, keys });
        next.clone().map_or(Ok(()), |next| self.list(next))?;
        Ok(Some(UsagePage { next, ..mem::take(&mut self.page) }))
    }
}

fn lookups<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> Result<LookupBatch, ClientError> {
    let mut batch = LookupBatch::new();
    keys.try_for_each(|key| batch.push(key, None))?;
    Ok(batch)
}

impl Report for UsagePageReport {
    type Output = UsagePage;

    fn request(&self) -> (Scope, AnyOp) {
        let op = match &self.stage {
            Stage::Namespaces => Op::Namespaces(NamespacesRequest::List),
            Stage::Period => Op::Lookup(LookupBatch::single(b"?", None).expect("a valid key")),
            Stage::Keys(report) => return report.request(),
            Stage::StoredLimits(keys) => return (self.scope_of(Metering::Limits), get(keys).into()),
            Stage::Lookups(batch) => Op::Lookup(batch.clone()),
        };
        (self.scope, op.into())
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<UsagePage>, ClientError> {
        match &mut self.stage {
            Stage::Namespaces => {
                let wanted = (self.scope.namespace, Metering::Usage);
                if !result?.into_namespaces()?.iter().any(|one| (one.id, one.metering) == wanted) {
                    let text = "only a metered namespace has limits; create one with `dkc namespace create --metered`";
                    return Err(refused(ErrorCode::Refused, text));
                }
                self.stage = Stage::Period;
                return Ok(None);
            }
            Stage::Period => {
                let scope = Scope { at: Self::checked(&self.filter, result?)?.period, ..self.scope };
                return self.list(UsageCursor { scope, role: Metering::Usage, keys: None }).map(|()| None);
            }
            Stage::Keys(report) => {
                let Some(listed) = report.step(result, shards)? else { return Ok(None) };
                (self.unasked, self.listed) = (0..listed.keys.len(), listed);
            }
            Stage::StoredLimits(keys) => {
                let rows = keys.iter().zip(result?.into_counts()?.found);
                let batch = lookups(rows.filter(|&(key, found)| found == 0 || is_default_limit(key)).map(|row| row.0))?;
                if !batch.is_empty() {
                    self.stage = Stage::Lookups(batch);
                    return Ok(None);
                }
            }
            Stage::Lookups(batch) => {
                let reply = Self::checked(&self.filter, result?)?;
                let skips_counted = self.role != Metering::Usage && !self.repeats_keys;
                for ((key, &found), row) in batch.keys().iter().zip(&reply.found).zip(Lookup::all_of(&reply)?) {
                    if self.filter.passes(&row) && !(skips_counted && found == 1) {
                        self.page.keys.push(key);
                        self.page.counts.push(row.count);
                        self.page.held.push(row.held);
                        self.page.limits.push(row.limit.unwrap_or(i64::MAX));
                    }
                }
            }
        }
        self.advance()
    }
}

/// Reads the [`Usage`] of all keys, and sorts it.
#[derive(Debug)]
pub struct UsageReport {
    pages: UsagePageReport,
    rows: BTreeMap<Vec<u8>, (i64, i64, Option<i64>)>,
}

impl UsageReport {
    /// For the period of `scope`.
    #[must_use]
    pub fn new(scope: Scope, filter: UsageFilter) -> UsageReport {
        // The map merges repeated keys, so a key that exists throughout is never missed.
        let pages = UsagePageReport { repeats_keys: true, ..UsagePageReport::first(scope, filter) };
        UsageReport { pages, rows: BTreeMap::new() }
    }
}

impl Report for UsageReport {
    type Output = Vec<Usage>;

    fn request(&self) -> (Scope, AnyOp) {
        self.pages.request()
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<Vec<Usage>>, ClientError> {
        let Some(page) = self.pages.step(result, shards)? else { return Ok(None) };
        for (row, key) in page.keys.iter().enumerate() {
            let limit = Some(page.limits[row]).filter(|limit| *limit != i64::MAX);
            self.rows.insert(key.to_vec(), (page.counts[row], page.held[row], limit));
        }
        if page.next.is_some() {
            return Ok(None);
        }
        let rows = mem::take(&mut self.rows).into_iter();
        let mut rows = Vec::from_iter(rows.map(|(key, (count, held, limit))| Usage { key, count, held, limit }));
        rows.sort_by(|a, b| b.share().partial_cmp(&a.share()).unwrap_or(Ordering::Equal));
        Ok(Some(rows))
    }
}
