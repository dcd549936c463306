//! Describes backups for people: their sources, their tables, and what may be missing.

use crate::commands::session;
use crate::output::keys::escape;
use crate::output::periods;
use crate::output::recent::utc;
use crate::warn;
use dkc::backup::{Freshness, Header};
use dkc::client::{Calendar, Namespace};
use dkc::types::ids::KeyHash;
use dkc::types::namespace::PartScope;
use dkc::types::session::SavedName;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::io::{self, IsTerminal};

/// How many session names a message lists.
const NAMES_SHOWN_MAX: usize = 20;

/// What a reader of salvaged counts has to know.
pub(crate) const SALVAGE_NOTE: &str =
    "salvaged counts may include requests that never got a reply; if a lost entry was a delete, its keys are back";

/// A progress bar on standard error, if that is a terminal.
pub(crate) fn progress(template: &str, length: u64) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template(template).expect("a valid template");
    ProgressBar::new(length).with_style(style).with_finish(ProgressFinish::AndClear)
}

/// Where a file comes from.
pub(crate) fn origin(header: &Header) -> String {
    match header.salvaged {
        Some(node) => format!("salvaged from the node with id {node}, of cluster {:032x}", header.cluster.0),
        None => format!("backup of cluster {:032x}", header.cluster.0),
    }
}

pub(crate) fn hashes(first: KeyHash, last: KeyHash) -> String {
    format!("hashes {:016x} to {:016x}", first.0, last.0)
}

/// Up to when a source is complete, and what it has lost.
pub(crate) fn freshness(freshness: &Freshness) -> String {
    let Freshness { last, entries_lost, may_lack_more, .. } = *freshness;
    let more = if may_lack_more { " or more" } else { "" };
    format!("term {}, index {}, entries lost: {entries_lost}{more}; {}", last.term, last.index, completeness(freshness))
}

pub(crate) fn completeness(freshness: &Freshness) -> String {
    match freshness.complete_before {
        Some(time) => format!("has all that was acknowledged before {}", utc(time)),
        None => "it is unknown up to when it is complete".to_owned(),
    }
}

/// A namespace by its name, and a period.
pub(crate) fn table(name: Option<&str>, scope: PartScope, calendar: Option<&Calendar>) -> String {
    let namespace =
        name.map_or("the default namespace".into(), |name| format!("namespace {}", escape(name.as_bytes())));
    match scope.period_start() {
        Some(start) => format!("{namespace}, period since {}", periods::start(start, calendar)),
        None => namespace,
    }
}

/// Prints the names that are in doubt. Returns their number.
pub(crate) fn warn_of_names_in_doubt(names: &[SavedName], namespaces: &[Namespace]) -> usize {
    let in_doubt = || names.iter().filter(|saved| saved.closed.is_none());
    for saved in in_doubt().take(NAMES_SHOWN_MAX) {
        warn(&format!("session in doubt: {}", session::describe(&saved.name, namespaces)));
    }
    let count = in_doubt().count();
    if count > NAMES_SHOWN_MAX {
        warn(&format!("and {} more; `dkc -o json inspect backup FILE` lists all", count - NAMES_SHOWN_MAX));
    }
    if count > 0 {
        warn("the backup may have any part of the counts of these jobs, so a restored cluster refuses them as expired");
    }
    count
}
