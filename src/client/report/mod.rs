//! Reports: reads that may take several requests.
//!
//! | method of the clients | result | file |
//! |---|---|---|
//! | `series` | a key's count in each of several periods | `series` |
//! | `top_of_periods` | the keys with the highest sums over several periods | `top`, `sums` |
//! | `rank`, `ranks` | the positions of keys in the ranking | `rank` |
//! | `around` | a key's position, and the rows on either side | `around` |
//! | `count_keys` | how many keys have a count within bounds | `key_count` |
//! | `range` | consecutive rows of the ranking | `range` |
//! | `items` | all keys with a prefix | `items`, `scan` |
//! | `holds` | the holds of a key | `holds` |
//! | `usage` | the keys of a metered namespace, with their limits | `usage` |
//! | `erase` | how many counts were removed; the only report that writes counts | `erase` |
//! | `describe_namespaces` | all namespaces with their calendars | `namespaces` |
//! | `namespace_local` | a namespace as one node knows it | `namespaces` |
//! | `create_namespace`, `ensure_namespace`, `create_calendar` | a new or an existing namespace | `creation` |
//! | `close_periods`, `reopen_period` | the namespace after a change | `settings` |
//!
//! Each report is a state machine without I/O, so all clients share it. It sends one request at a time. Each read of
//! counts is linearizable and has the client's whole timeout, but a report is not a snapshot: counts can change between
//! its requests.

mod around;
mod creation;
mod erase;
mod holds;
mod items;
mod key_count;
mod namespaces;
mod periods;
mod range;
mod rank;
mod scan;
mod series;
mod settings;
mod sums;
mod top;
mod usage;

#[cfg(test)]
mod tests;

pub use around::RowsAround;
pub(super) use items::Listing;
#[doc(hidden)]
pub use items::{Cursor, Page, PageReport};
pub(super) use namespaces::LocalNamespaceReport;
#[doc(hidden)]
pub use namespaces::found_locally;
pub use range::Rows;
pub use rank::Rank;
pub use series::{PeriodCount, Series};
#[doc(hidden)]
pub use settings::ClosingReport;
pub use top::TopOfPeriods;
pub use usage::{Usage, UsageFilter};
#[doc(hidden)]
pub use usage::{UsageCursor, UsagePage, UsagePageReport};
#[doc(hidden)]
pub use {
    around::AroundReport, creation::CreationReport, erase::EraseReport, holds::HoldsReport, key_count::KeyCountReport,
    namespaces::NamespacesReport, range::RangeReport, rank::RankReport, rank::RanksReport, scan::Scan,
    series::SeriesReport, top::TopReport, usage::UsageReport,
};

use super::core::{Answer, AnyOp, Op};
use super::{ClientError, Scope, unexpected_reply};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{KeyHash, ShardId};
use dkc_types::keys::PackedKeys;
use dkc_types::ranking::{Ranking, TieOrder, Wanted};
use dkc_wire::calls::rankings::ReadRankings;
use dkc_wire::calls::rows::{ReadRows, WantedRows};

/// The shards in the order of their ranges, each with its first hash.
#[doc(hidden)]
pub type ShardStarts = [(ShardId, KeyHash)];

/// A report in progress. Its driver alternates the two methods until `step` returns the output or an error.
#[doc(hidden)]
pub trait Report {
    type Output;

    /// The request to send now.
    fn request(&self) -> (Scope, AnyOp);

    /// Takes the result of that request, and the client's shard map after it.
    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<Self::Output>, ClientError>;
}

fn get(keys: &PackedKeys) -> Op {
    Op::Get { keys: keys.clone(), reading: ReadConsistency::Linearizable }
}

fn read_rows(scope: Scope, wanted: WantedRows) -> AnyOp {
    ReadRows { scope, ties: TieOrder::Ascending, wanted }.into()
}

fn read_rankings(queries: Vec<(Scope, Wanted)>) -> AnyOp {
    ReadRankings { ties: TieOrder::Ascending, queries }.into()
}

/// The answers to [`read_rankings`].
fn into_rankings(answer: Answer) -> Result<impl Iterator<Item = Result<Ranking, ClientError>>, ClientError> {
    let answers = Some(answer.into_reply::<ReadRankings>()?.0).filter(|answers| !answers.is_empty());
    Ok(answers.ok_or_else(unexpected_reply)?.into_iter().map(|one| one.map_err(|code| refused(code, code.advice()))))
}

/// The answer to a single query.
fn into_ranking(answer: Answer) -> Result<Ranking, ClientError> {
    into_rankings(answer)?.next().ok_or_else(unexpected_reply)?
}

fn refused(code: ErrorCode, text: impl Into<String>) -> ClientError {
    ClientError::Refused { code, text: text.into() }
}
