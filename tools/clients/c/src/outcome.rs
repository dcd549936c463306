//! Turns a reply or an error of the Rust client into a `dkc_result`.

mod holds;

use crate::abi::{DkcResult, Fate, Status};
use dkc::client::core::Answer;
use dkc::client::expiry::ExpiringIncrement;
use dkc::client::report::{Page, Rank, Rows, RowsAround, Series, TopOfPeriods};
use dkc::client::request_id::RequestId;
use dkc::client::{
    BoundedCount, Calendar, Calls, ClientError, EventOptions, IncrementOptions, Limit, NamespaceInfo, Periods,
    ReserveOptions, Throttle, ThrottleError, resolved,
};
use dkc::types::error::ErrorCode;
use dkc::types::keys::PackedKeys;
use dkc::types::limits::BATCH_KEYS_MAX;
use dkc::types::limits::EVENT_TTL_SECONDS_DEFAULT;
use dkc::types::metering::is_group;
use dkc::types::operation::{Outcome as OperationOutcome, Verdict};
use dkc::types::update::{Bounds, Update};
use dkc::wire::client::{GetReply, IncrementReply, TopKReply};
use holds::{Quotas, cause_of_call};
use std::borrow::Cow;
use std::ffi::CString;
use std::ptr::null;

const OK: u8 = ErrorCode::Ok as u8;
const NO_KEY: u8 = ErrorCode::NoKey as u8;
const NO_LIMIT: Limit = Limit { bounds: Bounds::NONE, resets_at: None };

/// Follows the refusal of an increment with a TTL, if its key would stay at the limit forever.
const MISSING_TTL: &str = "; the key has no TTL, and a refused increment sets none; set one with an expire call";

/// The codes of a reply without a refusal. This saves an allocation for most results.
static ALL_OK: [u8; BATCH_KEYS_MAX] = [OK; BATCH_KEYS_MAX];
/// The same for the column `duplicates` of events that are all new.
static NO_DUPLICATES: [u8; BATCH_KEYS_MAX] = [0; BATCH_KEYS_MAX];

/// What is needed of a request to read its reply.
#[derive(Debug)]
pub(crate) enum Kind {
    /// Increments or deletions.
    Plain { options: IncrementOptions },
    /// Increments that are capped.
    Saturating { options: IncrementOptions, deltas: Vec<i64> },
    /// Increments with a TTL.
    Expiring { options: IncrementOptions, deltas: Vec<i64> },
    /// Operations that replace counts or TTLs.
    Replacing,
    /// Increments with ids.
    Events { options: EventOptions, calls: Calls },
    /// Reservations.
    Reserving { options: ReserveOptions, calls: Calls },
    /// Releases of holds.
    Releasing { calls: Calls },
    /// Throttles that differ only in their costs.
    Throttles { throttle: Throttle, costs: Vec<i64> },
    /// The creation of a namespace.
    Creating { name: String },
    /// Another change of a namespace, or an erasure.
    Changing,
    /// A read of holds and event ids.
    Lookup,
    /// Another request that changes no count.
    Read,
}

impl Kind {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self, Kind::Lookup | Kind::Read)
    }
}

/// Why a call or a request has failed.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) status: Status,
    code: ErrorCode,
    text: String,
    id: Option<RequestId>,
}

impl Failure {
    pub(crate) fn new(status: Status, text: impl Into<String>) -> Failure {
        Failure { status, code: ErrorCode::Ok, text: text.into(), id: None }
    }

    pub(crate) fn usage(text: impl Into<String>) -> Failure {
        Failure::new(Status::Usage, text)
    }

    /// The Rust client has refused the arguments.
    pub(crate) fn invalid(error: ClientError) -> Failure {
        Failure::usage(Failure::from(error).text)
    }

    /// An error that may be due to the caller's arguments.
    pub(crate) fn of_arguments(error: ClientError) -> Failure {
        if error.code() == Some(ErrorCode::Malformed) { Failure::invalid(error) } else { error.into() }
    }

    pub(crate) fn refused(code: ErrorCode, text: String) -> Failure {
        Failure { code, ..Failure::new(Status::Refused, text) }
    }

    pub(crate) fn too_large(text: String) -> Failure {
        Failure::refused(ErrorCode::TooLarge, text)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let code = error.code().unwrap_or(ErrorCode::Ok);
        let (status, id) = match error {
            ClientError::Refused { text, .. } => return Failure::refused(code, text),
            ClientError::Unreachable { .. } | ClientError::Unavailable { .. } | ClientError::Tls { .. } => {
                (Status::Unreachable, None)
            }
            ClientError::Unknown { id, .. } => (Status::Unknown, id),
            _ if error.may_be_done() => (Status::Unknown, None),
            _ => (Status::Failed, None),
        };
        Failure { status, code, text: error.to_string(), id }
    }
}

/// Owns what a `dkc_result` points to. An empty column is NULL there.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) status: Status,
    pub(crate) code: u8,
    count: usize,
    pub(crate) counts: Vec<i64>,
    /// Empty if all are `Ok`.
    codes: Vec<u8>,
    ttls_ms: Vec<u64>,
    added: Vec<i64>,
    age_us: u64,
    since: u64,
    limit: Option<Limit>,
    fate: Option<Fate>,
    refused: usize,
    text: Option<CString>,
    request_id: Option<CString>,
    rank: u64,
    duplicates: Cow<'static, [u8]>,
    waits_ms: Vec<u64>,
    quotas: Option<Box<Quotas>>,
    listing: Option<Box<Listing>>,
}

/// The columns that only lists of keys, periods, holds or namespaces have. They are boxed, because every outcome is
/// moved several times.
#[derive(Debug, Default)]
struct Listing {
    keys: PackedKeys,
    errors: Vec<u64>,
    cursor: Option<CString>,
    starts: Vec<u64>,
    period_seconds: Vec<u32>,
    periods_kept: Vec<u32>,
    minimums: Vec<i64>,
    maximums: Vec<i64>,
    units: Vec<u8>,
    zones: PackedKeys,
    utc_offsets: Vec<i32>,
    closed_through: Vec<u64>,
    reopened: Vec<u64>,
    id_ttl_seconds: Vec<u32>,
    ranks: Vec<u64>,
    roles: Vec<u8>,
    one_shard: Vec<u8>,
    /// Each ends with a zero byte.
    handles: Vec<u8>,
    deadlines: Vec<u64>,
}

impl Listing {
    /// Adds its columns to the struct for C.
    fn show(&self, view: &mut DkcResult) {
        view.keys = column(&self.keys.bytes);
        view.ends = column(&self.keys.ends);
        view.errors = column(&self.errors);
        view.cursor = self.cursor.as_ref().map_or(null(), |cursor| cursor.as_ptr());
        view.starts = column(&self.starts);
        view.period_seconds = column(&self.period_seconds);
        view.periods_kept = column(&self.periods_kept);
        view.minimums = column(&self.minimums);
        view.maximums = column(&self.maximums);
        view.units = column(&self.units);
        view.zones = column(&self.zones.bytes);
        view.zone_ends = column(&self.zones.ends);
        view.utc_offsets = column(&self.utc_offsets);
        view.closed_through = column(&self.closed_through);
        view.reopened = column(&self.reopened);
        view.id_ttl_seconds = column(&self.id_ttl_seconds);
        view.ranks = column(&self.ranks);
        view.roles = column(&self.roles);
        view.one_shard = column(&self.one_shard);
        view.handles = column(&self.handles).cast();
        view.deadlines = column(&self.deadlines);
    }
}

impl From<Failure> for Outcome {
    fn from(Failure { status, code, text, id }: Failure) -> Outcome {
        let request_id = id.and_then(|id| c_string(&id.to_string()));
        Outcome { status, code: code as u8, text: c_string(&text), request_id, ..Outcome::default() }
    }
}

impl From<Failure> for Box<Outcome> {
    fn from(failure: Failure) -> Box<Outcome> {
        Box::new(failure.into())
    }
}

impl From<Vec<NamespaceInfo>> for Outcome {
    fn from(all: Vec<NamespaceInfo>) -> Outcome {
        let mut listing = Listing::default();
        for NamespaceInfo { namespace, calendar, .. } in &all {
            let ((seconds, kept), unit, zone) = match calendar {
                Some(calendar) => ((0, calendar.kept), calendar.unit as u8, calendar.zone.as_str()),
                None => (Periods::numbers(namespace.periods), 0, ""),
            };
            listing.keys.push(namespace.name.as_bytes());
            listing.period_seconds.push(seconds);
            listing.periods_kept.push(kept);
            listing.minimums.push(namespace.bounds.minimum);
            listing.maximums.push(namespace.bounds.maximum);
            listing.units.push(unit);
            listing.roles.push(namespace.metering as u8);
            listing.one_shard.push(namespace.is_one_shard.into());
            let is_default = namespace.id_ttl_seconds == EVENT_TTL_SECONDS_DEFAULT;
            listing.id_ttl_seconds.push(if is_default { 0 } else { namespace.id_ttl_seconds });
            listing.zones.push(zone.as_bytes());
            listing.closed_through.push(namespace.closing.through.unwrap_or_default().0);
            listing.reopened.push(namespace.closing.reopened.unwrap_or_default().0);
        }
        Outcome::of_listing(vec![0; all.len()], listing)
    }
}

impl From<TopOfPeriods> for Outcome {
    fn from(top: TopOfPeriods) -> Outcome {
        Outcome { since: top.since.0, ..Outcome::of_ranked(&top.rows) }
    }
}

impl From<Rows> for Outcome {
    fn from(range: Rows) -> Outcome {
        Outcome { since: range.period.unwrap_or_default().0, ..Outcome::of_ranked(&range.rows) }
    }
}

impl From<Option<Rank>> for Outcome {
    fn from(rank: Option<Rank>) -> Outcome {
        match rank {
            Some(rank) => Outcome { rank: rank.position, ..Outcome::of_rows(vec![rank.count]) },
            None => Outcome { codes: vec![NO_KEY], ..Outcome::of_rows(vec![0]) },
        }
    }
}

impl From<Vec<Option<Rank>>> for Outcome {
    fn from(all: Vec<Option<Rank>>) -> Outcome {
        let (ranks, counts) = all.iter().map(|rank| rank.map_or((0, 0), |rank| (rank.position, rank.count))).unzip();
        let codes = all.iter().map(|rank| if rank.is_some() { OK } else { NO_KEY }).collect();
        Outcome { codes, ..Outcome::of_listing(counts, Listing { ranks, ..Listing::default() }) }
    }
}

impl From<Option<RowsAround>> for Outcome {
    fn from(found: Option<RowsAround>) -> Outcome {
        let Some(RowsAround { rank, first_position, rows, period, .. }) = found else { return Outcome::default() };
        let mut outcome =
            Outcome { rank: rank.position, since: period.unwrap_or_default().0, ..Outcome::of_ranked(&rows) };
        outcome.listing.get_or_insert_default().ranks = (first_position..).take(rows.len()).collect();
        outcome
    }
}

impl Outcome {
    pub(crate) fn new(kind: &Kind, result: Result<Answer, ClientError>) -> Outcome {
        let outcome = match result {
            Ok(Answer::Incremented(reply)) if let Kind::Events { options, calls } = kind => {
                Outcome::of_events(*options, calls, reply)
            }
            Ok(Answer::Incremented(reply)) if let Kind::Throttles { throttle, costs } = kind => {
                Outcome::of_throttles(*throttle, costs, &reply)
            }
            Ok(Answer::Incremented(reply)) if let Kind::Reserving { options, calls } = kind => {
                Outcome::of_reserves(*options, calls, &reply).unwrap_or_else(Outcome::from)
            }
            Ok(Answer::Incremented(reply)) if let Kind::Releasing { calls } = kind => {
                Outcome::of_releases(calls, &reply).unwrap_or_else(Outcome::from)
            }
            Ok(Answer::Incremented(reply)) => Outcome::of_write(kind, reply),
            Ok(Answer::Counts(reply)) if let Kind::Lookup = kind => {
                Outcome::of_lookups(reply).unwrap_or_else(Outcome::from)
            }
            Ok(Answer::Counts(reply)) => Outcome::of_counts(reply),
            Ok(Answer::Top(reply)) => Outcome::of_top(reply),
            Ok(Answer::Resolved(resolved)) => Outcome::of_fate(resolved.fate),
            Ok(_) => Outcome::default(),
            Err(error) => Failure::from(error).into(),
        };

        if outcome.is_consistent() {
            return outcome;
        }
        let status = if kind.is_read() { Status::Failed } else { Status::Unknown };
        Failure::new(status, "the server does not follow the protocol: the columns of its reply differ").into()
    }

    /// The struct for C. Its pointers stay valid if the outcome is moved.
    pub(crate) fn view(&self, tag: u64) -> DkcResult {
        let Limit { bounds, resets_at } = self.limit.unwrap_or(NO_LIMIT);
        let mut view = DkcResult {
            status: self.status,
            tag,
            code: self.code.into(),
            count: self.count as u32,
            counts: column(&self.counts),
            codes: column(if self.codes.is_empty() { &ALL_OK[..self.count] } else { &self.codes }),
            ttls_ms: column(&self.ttls_ms),
            added: column(&self.added),
            age_us: self.age_us,
            since: self.since,
            resets_at: resets_at.unwrap_or_default().0,
            fate: self.fate.map_or(0, |fate| fate as u32),
            refused: self.refused as u32,
            text: self.text.as_deref().unwrap_or(c"").as_ptr(),
            request_id: self.request_id.as_ref().map_or(null(), |id| id.as_ptr()),
            minimum: bounds.minimum,
            maximum: bounds.maximum,
            rank: self.rank,
            duplicates: column(&self.duplicates),
            waits_ms: column(&self.waits_ms),
            ..DkcResult::EMPTY
        };
        if let Some(quotas) = &self.quotas {
            quotas.show(&mut view);
        }
        if let Some(listing) = &self.listing {
            listing.show(&mut view);
        }
        view
    }

    /// Whether C can read `count` values of each column. The replies of a faulty server must not break that.
    fn is_consistent(&self) -> bool {
        let (keys, errors) = self.listing.as_ref().map_or((0, 0), |listing| (listing.keys.len(), listing.errors.len()));
        let (held, limits) = self.quotas.as_ref().map_or((0, 0), |quotas| (quotas.held.len(), quotas.limits.len()));
        let lengths =
            [self.counts.len(), self.codes.len(), self.ttls_ms.len(), self.added.len(), keys, errors, held, limits];
        self.count <= BATCH_KEYS_MAX && lengths.iter().all(|length| [0, self.count].contains(length))
    }

    /// An outcome with a row for each count. It has codes of its own, because it can have more rows than `ALL_OK`.
    pub(crate) fn of_rows(counts: Vec<i64>) -> Outcome {
        Outcome { count: counts.len(), codes: vec![OK; counts.len()], counts, ..Outcome::default() }
    }

    fn of_listing(counts: Vec<i64>, listing: Listing) -> Outcome {
        Outcome { listing: Some(Box::new(listing)), ..Outcome::of_rows(counts) }
    }

    fn of_ranked(rows: &[(Vec<u8>, i64)]) -> Outcome {
        let mut keys = PackedKeys::default();
        rows.iter().for_each(|(key, _)| keys.push(key));
        Outcome::of_listing(rows.iter().map(|(_, count)| *count).collect(), Listing { keys, ..Listing::default() })
    }

    pub(crate) fn of_page(Page { mut keys, mut counts, next }: Page, groups_only: bool) -> Outcome {
        if groups_only {
            let (all_keys, all_counts) = (std::mem::take(&mut keys), std::mem::take(&mut counts));
            for (key, count) in all_keys.iter().zip(all_counts).filter(|(key, _)| is_group(key)) {
                keys.push(key);
                counts.push(count);
            }
        }
        let cursor = next.and_then(|cursor| c_string(&cursor.to_string()));
        Outcome::of_listing(counts, Listing { keys, cursor, ..Listing::default() })
    }

    pub(crate) fn of_series(series: &Series, calendar: Option<&Calendar>) -> Outcome {
        let (starts, counts): (Vec<_>, _) = series.periods.iter().map(|period| (period.start.0, period.count)).unzip();
        let utc_offsets =
            series.periods.iter().filter_map(|period| Some(calendar?.offsets.seconds_at(period.start))).collect();
        let since = starts.first().copied().unwrap_or(0);
        Outcome { since, ..Outcome::of_listing(counts, Listing { starts, utc_offsets, ..Listing::default() }) }
    }

    fn of_counts(reply: GetReply) -> Outcome {
        let code = |found: &u8| if *found == 1 { OK } else { NO_KEY };
        Outcome {
            count: reply.counts.len(),
            counts: reply.counts,
            codes: reply.found.iter().map(code).collect(),
            ttls_ms: reply.millis_left,
            age_us: reply.age_micros,
            since: reply.period.unwrap_or_default().0,
            ..Outcome::default()
        }
    }

    fn of_top(reply: TopKReply) -> Outcome {
        let since = reply.window.as_ref().map(|window| window.since).or(reply.period).unwrap_or_default().0;
        let errors = reply.window.map(|window| window.errors).unwrap_or_default();
        Outcome {
            count: reply.counts.len(),
            counts: reply.counts,
            age_us: reply.age_micros,
            since,
            listing: Some(Box::new(Listing { keys: reply.keys, errors, ..Listing::default() })),
            ..Outcome::default()
        }
    }

    fn of_fate(fate: resolved::Fate) -> Outcome {
        let (fate, refused) = match fate {
            resolved::Fate::Applied { overflowed } => (Fate::Applied, overflowed),
            resolved::Fate::NotApplied => (Fate::NotApplied, 0),
            resolved::Fate::Partly { overflowed, .. } => (Fate::PartlyApplied, overflowed),
            resolved::Fate::Forgotten => (Fate::Forgotten, 0),
        };
        Outcome { fate: Some(fate), refused: refused as usize, ..Outcome::default() }
    }

    fn of_write(kind: &Kind, reply: IncrementReply) -> Outcome {
        let count = reply.len();
        let update = match kind {
            Kind::Plain { options } | Kind::Saturating { options, .. } | Kind::Expiring { options, .. } => {
                options.update()
            }
            _ => Update::Add,
        };
        // An increment with a TTL checks its own bounds in its cases, so its refusal may have no verdict.
        let refusal = (0..reply.outcomes.len()).find_map(|key| reply.verdict(&(key..key + 1), update).limit);
        let limit = refusal.unwrap_or_else(|| Limit::of(update, reply.limit));
        let IncrementReply { values: counts, outcomes: codes, operations, capped_counts, held, key_limits, .. } = reply;
        let mut outcome = Outcome { count, counts, codes, ..Outcome::default() };

        match kind {
            Kind::Plain { .. } => {}
            Kind::Saturating { deltas, .. } => outcome.read_saturated(deltas, &capped_counts),
            Kind::Expiring { options, deltas } => {
                outcome.ttls_ms = vec![0; count];
                outcome.read_operations(&operations, |position, operation| {
                    read_expiring(&options.expiring(deltas[position]).expect("this kind has a TTL"), operation)
                });
            }
            _ => outcome.read_operations(&operations, |_, operation| read_replaced(operation)),
        }

        let limits = key_limits.map(|limits| limits.maxima).unwrap_or_default();
        outcome.explain_refusals(Quotas { held, limits, ..Quotas::default() });
        outcome.summarize(limit, |_, code| code);
        outcome
    }

    fn of_events(options: EventOptions, calls: &Calls, reply: IncrementReply) -> Outcome {
        // If all events were new and counted, the reply's column is the result.
        let count = reply.len();
        if reply.outcomes.is_empty() && reply.values.len() == count && count <= BATCH_KEYS_MAX && !calls.has_links() {
            let duplicates = Cow::Borrowed(&NO_DUPLICATES[..count]);
            return Outcome { count, counts: reply.values, duplicates, ..Outcome::default() };
        }

        let (mut outcome, mut quotas, mut limit) = (Outcome::default(), Quotas::default(), None);
        for call in calls.iter() {
            let event = options.call_outcome(&reply, call);
            let (code, count) = match event.as_ref().map(|event| event.count) {
                Ok(BoundedCount::Applied(count)) => (ErrorCode::Ok, count),
                Ok(BoundedCount::OutOfBounds(count)) => (ErrorCode::OutOfBounds, count),
                Err(error) => match row_code(error) {
                    Ok(code) => (code, 0),
                    Err(failure) => return failure.into(),
                },
            };
            outcome.push_row(code, count);
            outcome.duplicates.to_mut().push(event.as_ref().is_ok_and(|event| !event.is_new).into());
            let (held, own, key_index) = event.map_or((0, None, 0), |event| (event.held, event.limit, event.key_index));
            quotas.push_call(calls, &reply, held, own, key_index);
            limit = limit.or(own);
        }
        if reply.held.is_empty() {
            quotas.held.clear();
        }
        outcome.explain_refusals(quotas);
        outcome.summarize(limit.unwrap_or(NO_LIMIT), |row, code| cause_of_call(calls, &reply, row).unwrap_or(code));
        outcome
    }

    fn push_row(&mut self, code: ErrorCode, count: i64) {
        self.count += 1;
        self.codes.push(code as u8);
        self.counts.push(count);
    }

    /// A key with an error gets an endless wait. So a caller that reads only the waits allows no request by mistake.
    fn of_throttles(throttle: Throttle, costs: &[i64], reply: &IncrementReply) -> Outcome {
        let mut outcome = Outcome { count: costs.len(), ..Outcome::default() };
        for (position, cost) in costs.iter().enumerate() {
            let (code, decision) = match reply.operation(position).map(|found| throttle.cost(*cost).decision(found)) {
                Some(Ok(decision)) => (ErrorCode::Ok, Some(decision)),
                Some(Err(_)) => (ErrorCode::Refused, None),
                None => (reply.outcome(position), None),
            };
            let wait = decision.and_then(|decision| decision.retry_after);
            outcome.codes.push(code as u8);
            outcome.counts.push(decision.map_or(0, |decision| decision.remaining.cast_signed()));
            outcome.ttls_ms.push(decision.map_or(0, |decision| decision.reset_after.as_millis() as u64));
            outcome.waits_ms.push(wait.map_or(u64::MAX, |wait| wait.as_millis() as u64));
        }
        outcome.summarize(NO_LIMIT, |_, code| code);
        outcome
    }

    /// For a capped increment, servers return `OutOfBounds` and what was added instead of the new count.
    fn read_saturated(&mut self, deltas: &[i64], capped_counts: &[i64]) {
        self.added = deltas.to_vec();
        let rows = self.codes.iter_mut().zip(&mut self.counts).zip(&mut self.added);
        for (position, ((code, count), added)) in rows.enumerate() {
            if *code == ErrorCode::OutOfBounds as u8 {
                *code = OK;
                *added = *count;
                *count = capped_counts.get(position).copied().unwrap_or(0);
            } else if *code != OK {
                *added = 0;
            }
        }
    }

    /// Fills the columns from conditional operations. One without an outcome keeps the code of its shard's refusal.
    fn read_operations(
        &mut self,
        operations: &[Option<OperationOutcome>],
        read: impl Fn(usize, OperationOutcome) -> KeyResult,
    ) {
        self.counts = vec![0; self.count];
        self.codes.resize(self.count, OK);
        for (position, operation) in operations.iter().enumerate().take(self.count) {
            let Some(operation) = operation else { continue };
            let KeyResult { code, count, ttl_ms } = read(position, *operation);
            self.codes[position] = code as u8;
            self.counts[position] = count;
            if let Some(column) = self.ttls_ms.get_mut(position) {
                *column = ttl_ms;
            }
        }
    }

    /// Sets the status from the codes, and describes the first key that met an outage, or else the first refusal. So
    /// a refusal never hides an outage. `cause` may know a more exact code for that key.
    fn summarize(&mut self, limit: Limit, cause: impl Fn(usize, ErrorCode) -> ErrorCode) {
        let is_refusal = |code: &u8| ![OK, NO_KEY].contains(code);
        let Some(refusal) = self.codes.iter().position(is_refusal) else { return };
        let outage = self.codes.iter().position(|code| ErrorCode::from_u8(*code).is_some_and(ErrorCode::is_outage));
        let first = outage.unwrap_or(refusal);
        self.refused = self.codes.iter().filter(|code| is_refusal(code)).count();
        self.status = match outage {
            _ if self.refused < self.count => Status::Partial,
            Some(_) => Status::Unreachable,
            None => Status::Refused,
        };
        self.code = self.codes[first];
        if self.codes.contains(&(ErrorCode::OutOfBounds as u8)) {
            self.limit = Some(limit).filter(|limit| limit.bounds != Bounds::NONE);
        }

        let reason = match (cause(first, ErrorCode::from_u8(self.code).unwrap_or(ErrorCode::Refused)), self.limit) {
            (ErrorCode::OutOfBounds, Some(limit)) if let Some(&count) = self.counts.get(first) => {
                // Only an increment with a TTL has this column.
                let is_stuck = count != 0 && self.ttls_ms.get(first) == Some(&0);
                self.explain_limit(limit, count, first) + if is_stuck { MISSING_TTL } else { "" }
            }
            (ErrorCode::Refused, _) if !self.waits_ms.is_empty() => ThrottleError::NotABucket.to_string(),
            (code, _) => code.advice().to_owned(),
        };
        self.text = c_string(&match self.count {
            1 => reason,
            count => format!("{} of {count} keys were not applied; at position {first}: {reason}", self.refused),
        });
    }
}

/// One row of a result.
struct KeyResult {
    code: ErrorCode,
    count: i64,
    ttl_ms: u64,
}

/// The code of a key that has an error of its own. Any other error leaves the whole request in doubt.
fn row_code(error: &ClientError) -> Result<ErrorCode, Failure> {
    match error {
        ClientError::Refused { code, .. } | ClientError::Unavailable { code, .. } => Ok(*code),
        _ => Err(Failure::new(Status::Unknown, error.to_string())),
    }
}

fn read_expiring(increment: &ExpiringIncrement, operation: OperationOutcome) -> KeyResult {
    let Ok(result) = increment.count(operation) else {
        return KeyResult { code: ErrorCode::Overflow, count: 0, ttl_ms: 0 };
    };
    let ttl_ms = result.time_left.map_or(0, |left| left.as_millis() as u64);
    match result.count {
        BoundedCount::Applied(count) => KeyResult { code: ErrorCode::Ok, count, ttl_ms },
        BoundedCount::OutOfBounds(count) => KeyResult { code: ErrorCode::OutOfBounds, count, ttl_ms },
    }
}

fn read_replaced(operation: OperationOutcome) -> KeyResult {
    let code = match operation.verdict {
        Verdict::OutOfBounds => ErrorCode::OutOfBounds,
        Verdict::Overflow => ErrorCode::Overflow,
        Verdict::Applied(_) | Verdict::NoCase if operation.before.is_none() => ErrorCode::NoKey,
        Verdict::Applied(_) | Verdict::NoCase => ErrorCode::Ok,
    };
    KeyResult { code, count: operation.before.map_or(0, |state| state.count), ttl_ms: 0 }
}

fn column<T>(values: &[T]) -> *const T {
    if values.is_empty() { null() } else { values.as_ptr() }
}

/// A server's message may contain zero bytes.
fn c_string(text: &str) -> Option<CString> {
    CString::new(text.replace('\0', " ")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::ids::{Index, ShardId};
    use dkc::wire::client::Part;

    #[test]
    fn an_outage_is_never_reported_as_a_refusal() {
        use ErrorCode::{OutOfBounds, Unavailable};
        for (codes, status, code) in [
            ([OutOfBounds, OutOfBounds], Status::Refused, OutOfBounds),
            ([OutOfBounds, Unavailable], Status::Unreachable, Unavailable),
            ([ErrorCode::Ok, Unavailable], Status::Partial, Unavailable),
        ] {
            let outcomes = codes.map(|code| code as u8).to_vec();
            let parts = vec![Part { shard: ShardId(1), keys: 2, applied_index: Index(1), first_position: 0 }];
            let reply = IncrementReply { parts, outcomes, values: vec![0; 2], ..IncrementReply::default() };
            let kind = Kind::Plain { options: IncrementOptions::default() };
            let outcome = Outcome::new(&kind, Ok(Answer::Incremented(reply)));
            assert_eq!((outcome.status, outcome.code), (status, code as u8));
        }

        let whole = Outcome::new(&Kind::Read, Err(ClientError::from_code(Unavailable, String::new(), 0)));
        assert_eq!((whole.status, whole.code), (Status::Unreachable, Unavailable as u8));
    }
}
