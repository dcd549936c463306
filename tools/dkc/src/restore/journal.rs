//! Keeps the record of a running restore up to date.
//!
//! A record covers the whole selection from its beginning, and only its end narrows it. So a restore that dies at any
//! point has recorded too many keys, and never too few.

use super::target::Target;
use anyhow::Result;
use dkc::client::blocking::Client;
use dkc::types::ids::UnixSeconds;
use dkc::types::keys::PackedKeys;
use dkc::wire::calls::restores::{ChangeRestore, EventBlock, Narrowing, RestoreChange, RestoreMode, RestoreRecord};
use std::collections::BTreeSet;
use std::time::Instant;

/// How many keys a list may have.
pub(super) const LISTED_KEYS_MAX: usize = RestoreRecord::CALL_KEYS_MAX;

pub(super) struct Journal {
    pub(super) record: RestoreRecord,
    /// Whether this run has begun the record.
    pub(super) is_new: bool,
    /// Whether keys that a replaced run has restored may lack their event ids.
    pub(super) may_lack_ids: bool,
    /// The cluster's time at an instant.
    clock: (UnixSeconds, Instant),
    renewed: UnixSeconds,
    /// What --missing has done: the namespaces in which it has restored keys, and hashes of keys. A list with more than
    /// [`LISTED_KEYS_MAX`] is not complete.
    touched: BTreeSet<String>,
    restored: Vec<u64>,
    kept: Vec<u64>,
}

impl Journal {
    pub(super) fn new(record: RestoreRecord, is_new: bool, target: &Target) -> Journal {
        let (clock, (touched, restored, kept, renewed)) = ((target.now, target.read_at), Default::default());
        Journal { record, is_new, may_lack_ids: false, clock, renewed, touched, restored, kept }
    }

    pub(super) fn change(&self, client: &mut Client, change: RestoreChange) -> Result<()> {
        Ok(client.control(ChangeRestore(self.record.id, change))?)
    }

    /// Renews the block on events, if that is due.
    pub(super) fn note_progress(&mut self, client: &mut Client) -> Result<()> {
        let now = UnixSeconds(self.clock.0.0 + self.clock.1.elapsed().as_secs());
        if self.record.fills && self.record.has_ids && now.0 >= self.renewed.0 + EventBlock::LAPSE_SECONDS / 6 {
            self.change(client, RestoreChange::Progress(now))?;
            self.renewed = now;
        }
        Ok(())
    }

    /// Notes the keys of a block that were restored, and those that existed.
    pub(super) fn note_keys(&mut self, client: &mut Client, table: (&str, u64), keys: &[PackedKeys; 2]) -> Result<()> {
        let ([restored, skipped], hash) = (keys, |key| RestoreRecord::key_hash(table.0, table.1, key));
        if self.record.mode == RestoreMode::Missing {
            self.touched.extend((!restored.is_empty()).then(|| table.0.to_owned()));
            self.restored.extend(restored.iter().map(hash).take(LISTED_KEYS_MAX + 1 - self.restored.len()));
            self.kept.extend(skipped.iter().map(hash).take(LISTED_KEYS_MAX + 1 - self.kept.len()));
        } else if !skipped.is_empty() {
            self.record.skipped.extend(skipped.iter().map(hash));
            self.change(client, RestoreChange::Skip(skipped.iter().map(hash).collect()))?;
        }
        Ok(())
    }

    /// Ends the restore. The record of --missing gets the shorter list, or is removed if no key was missing.
    pub(super) fn finish(&self, client: &mut Client) -> Result<()> {
        let mut narrowing = Narrowing::default();
        if self.record.mode == RestoreMode::Missing {
            if self.touched.is_empty() {
                return self.change(client, RestoreChange::Forget);
            }
            narrowing.untouched = &self.record.namespaces - &self.touched;
            if self.restored.len() < self.kept.len() {
                narrowing.only.extend(&self.restored);
            } else if self.kept.len() <= LISTED_KEYS_MAX {
                narrowing.kept.extend(&self.kept);
            }
        }
        self.change(client, RestoreChange::Finish(narrowing))
    }
}
