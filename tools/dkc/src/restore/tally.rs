//! What a restore does to each key, and the report of what has become of the keys.

use super::{amount, refuse_if};
use crate::input::sink::push_row;
use crate::output::keys::escape;
use crate::warn;
use anyhow::{Context, Result, anyhow};
use dkc::backup::Block;
use dkc::client::Metering;
use dkc::client::batch::{Batch, BatchError};
use dkc::output_file::{Existing, OutputFile};
use dkc::types::error::ErrorCode;
use dkc::types::keys::PackedKeys;
use dkc::types::operation::{Case, CountEffect, DeadlineEffect, Guard, Outcome, Verdict};
use dkc::types::update::{Bounds, Update};
use dkc::wire::calls::restores::RestoreMode;
use dkc::wire::client::IncrementReply;
use std::io::{self, BufWriter, Write};
use std::path::Path;

/// How many recreated limits are printed.
const LIMITS_SHOWN_MAX: u64 = 100;

/// The request that restores a block: it either creates the keys that do not exist, or adds to all. It never adds to a
/// limit or a top-up.
pub(super) fn batch(block: &Block, creates: bool) -> Result<Batch, BatchError> {
    // A count may be outside the bounds of its namespace or above its limit, as it was in the old cluster.
    let metering = block.table.scope.metering;
    let mut batch =
        Batch::of(if block.table.scope.is_default() { Update::Add } else { Update::AddWithin(Bounds::NONE) });
    for (key, state) in block.rows() {
        if creates || metering.is_companion() {
            let deadline = state.deadline.map_or(DeadlineEffect::Keep, DeadlineEffect::At);
            let create = Case::new(Guard::Missing, CountEffect::Add(state.count), deadline);
            batch.push_operation(key, &[Case { until: state.deadline, ..create }])?;
        } else {
            push_row(&mut batch, key, state)?;
        }
    }
    Ok(batch.ignoring_limits(metering != Metering::Off))
}

/// Numbers of keys by their outcome.
pub(super) struct Tally {
    pub(super) mode: RestoreMode,
    /// Keys that this run or earlier ones have restored.
    pub(super) restored: u64,
    /// Keys that existed before this run came to them.
    pub(super) existed: u64,
    /// Skipped keys with a lower count than in the backup.
    lower: u64,
    /// Limits and top-ups that exist with another value than the saved one.
    differing: u64,
    /// Limits that this run has created.
    limits: u64,
    /// Whether these are printed. Any of them may have been deleted on purpose, unless the cluster was empty.
    pub(super) names_limits: bool,
    expired: u64,
    overflows: u64,
    /// The file of --skipped.
    skipped: Option<BufWriter<OutputFile>>,
}

impl Tally {
    pub(super) fn new(mode: RestoreMode, skipped: Option<&Path>) -> Result<Tally> {
        // A forgotten value would make a backup the target.
        let create = |path: &Path| {
            OutputFile::create(path, Existing::Refuse).with_context(|| format!("cannot create {}", path.display()))
        };
        let skipped = skipped.map(create).transpose()?.map(BufWriter::new);
        Ok(Tally {
            mode,
            restored: 0,
            existed: 0,
            lower: 0,
            differing: 0,
            limits: 0,
            names_limits: true,
            expired: 0,
            overflows: 0,
            skipped,
        })
    }

    /// Notes the reply to a block. Its only refusals are overflows. `table` describes a table that the options do not
    /// name. Returns the keys that got their saved counts, and those that were skipped.
    pub(super) fn note(
        &mut self,
        block: &Block,
        reply: &IncrementReply,
        table: Option<&str>,
    ) -> Result<[PackedKeys; 2]> {
        let (mut restored, mut skipped) = (PackedKeys::default(), PackedKeys::default());
        let is_companion = block.table.scope.metering.is_companion();
        for (position, (key, saved)) in block.rows().enumerate() {
            let unchanged = reply.operation(position).filter(|outcome| outcome.verdict == Verdict::NoCase);
            let present = unchanged.and_then(|outcome| outcome.before);
            self.differing += u64::from(is_companion && present.is_some_and(|present| present.count != saved.count));
            match unchanged {
                // They are not recorded as skipped, because --add-skipped must not add to them.
                Some(_) if is_companion && self.mode != RestoreMode::Missing => {}
                Some(Outcome { before: Some(present), time, .. }) if !saved.is_due(time) => {
                    skipped.push(key);
                    // A plain restore lists its keys at the end, with those of its earlier runs.
                    if self.mode == RestoreMode::Missing {
                        self.existed += 1;
                        self.lower += u64::from(present.count < saved.count && !is_companion);
                        self.list_skipped((key, table), saved.count, present.count)?;
                    }
                }
                Some(_) => self.expired += 1,
                None if reply.outcome(position) == ErrorCode::Ok => {
                    restored.push(key);
                    if block.table.scope.metering == Metering::Limits {
                        self.note_limit((key, table), saved.count);
                    }
                }
                None => self.overflows += 1,
            }
        }
        self.restored += restored.len() as u64;
        Ok([restored, skipped])
    }

    /// Prints a recreated limit immediately, because a run that resumes would not find it missing.
    fn note_limit(&mut self, (key, table): (&[u8], Option<&str>), limit: i64) {
        self.limits += 1;
        if self.names_limits && self.limits <= LIMITS_SHOWN_MAX {
            let place = table.map(|table| format!(" ({table})")).unwrap_or_default();
            warn(&format!("recreated the limit of {}{place}: {limit}", escape(key)));
        }
    }

    /// Adds a line to the file of --skipped.
    pub(super) fn list_skipped(&mut self, (key, table): (&[u8], Option<&str>), saved: i64, current: i64) -> Result<()> {
        let Some(file) = &mut self.skipped else { return Ok(()) };
        let tab = if table.is_some() { "\t" } else { "" };
        written(writeln!(file, "{}\t{saved}\t{current}{tab}{}", escape(key), table.unwrap_or_default()))
    }

    /// Completes the file of --skipped.
    pub(super) fn save_skipped(&mut self) -> Result<()> {
        written(self.skipped.take().map_or(Ok(()), |file| file.into_inner()?.finish()))
    }

    /// Prints all numbers but that of the restored keys. Returns the exit code.
    pub(super) fn report(&self) -> u8 {
        let [existed, lower, expired, overflows] =
            [self.existed, self.lower, self.expired, self.overflows].map(|keys| amount(keys, "key"));
        match self.mode {
            RestoreMode::Empty => {}
            RestoreMode::Add => warn(&format!("{existed} existed before this run added the saved counts")),
            RestoreMode::Missing => warn(&format!("{existed} existed: skipped")),
        }
        if self.lower > 0 {
            warn(&format!(
                "the backup has a higher count for {lower}, which --skipped FILE shows; if a key was deleted and has \
                 counted again since, use --add --key KEY"
            ));
        }
        if self.limits > 0 && self.names_limits {
            warn(&format!("{} recreated; delete those that were removed on purpose", amount(self.limits, "limit")));
        }
        if self.differing > 0 {
            warn(&format!(
                "limits and top-ups that exist keep their values, and the backup has other values for {}; to list them, \
                 restore NAME:limits and NAME:topups with --missing --skipped FILE",
                amount(self.differing, "key")
            ));
        }
        if self.expired > 0 {
            warn(&format!("{expired} left out: the deadline has passed"));
        }
        refuse_if(self.overflows > 0, &format!("{overflows} not changed: the sum would overflow"))
    }
}

/// Drops the type of the error, so that a closed pipe is a failure like any other.
fn written(result: io::Result<()>) -> Result<()> {
    result.map_err(|error| anyhow!("cannot write the skipped keys: {error}"))
}
