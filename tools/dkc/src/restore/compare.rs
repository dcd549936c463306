//! Compares the keys of a backup with the cluster, to find out what earlier restores have left there.

use super::earlier::{Earlier, FullKey, last_if};
use super::event_ids::counted_events;
use super::sender::read_counts;
use super::sources::Content;
use super::survey::Survey;
use super::tally::Tally;
use super::{Restore, amount};
use crate::import::refusal;
use crate::output::keys::escape;
use crate::requests::event_ids::{self, ALL_ENTRIES};
use crate::requests::restores;
use crate::{EXIT_REFUSED, warn};
use anyhow::Result;
use dkc::backup::{BLOCK_KEYS_MAX, Block};
use dkc::client::Scope;
use dkc::client::blocking::Client;
use dkc::types::ids::UnixMillis;
use dkc::types::limits::ROUND_REQUESTS_MAX;
use dkc::types::namespace::PartScope;
use dkc::wire::calls::restores::{KeyFate, RestoreRecord};
use std::collections::BTreeSet;

/// How many keys a message lists.
pub(super) const KEYS_SHOWN_MAX: u64 = 10;

/// A list of keys for a message, and the commands that forget the restores which have dealt with them.
pub(super) type Listed = (String, String);

/// Finds the restore that has dealt with a key.
type Finder<'a, 'b> = dyn Fn(FullKey<'_>) -> Option<&'a Earlier> + 'b;

/// Whether to list a key of the backup, by the key with its table, its saved count, and its present count.
type IsListed<'a> = dyn FnMut((&[u8], Option<&str>), i64, Option<i64>) -> Result<bool> + 'a;

impl Restore<'_> {
    /// The keys that exist, and that an earlier restore may have given their saved counts.
    pub(super) fn find_covered(&self, client: &mut Client, survey: &Survey) -> Result<Option<Listed>> {
        let all = Vec::from_iter(survey.earlier.iter().filter(|it| it.concerns_files && it.overlaps(&survey.wanted)));
        if all.is_empty() {
            return Ok(None);
        }
        // Nothing is added to limits and top-ups.
        let companions = self.target.namespaces.values().filter(|one| one.metering.is_companion());
        let companions = BTreeSet::from_iter(companions.map(|one| one.name.as_str()));
        let by = |key: FullKey<'_>| last_if(KeyFate::Covered, &all, key).filter(|_| !companions.contains(key.0));
        self.compare(client, &by, &mut |_, _, now| Ok(now.is_some()))
    }

    /// Fails if keys of a finished restore do not exist any more.
    pub(super) fn check_none_gone(&self, client: &mut Client, own: &Earlier) -> Result<()> {
        let found = self.compare(client, &|_| Some(own), &mut |_, _, now| Ok(now.is_none()))?;
        let what = match (self.target.absent.first(), found) {
            (Some(id), _) => format!("namespace {} is gone; ", escape(self.target.namespaces[id].name.as_bytes())),
            (None, Some((keys, _))) => format!("the cluster lacks {keys}"),
            (None, None) => return Ok(()),
        };
        Err(refusal(format!(
            "this restore has finished before, but {what}--missing restores what was deleted since; to repeat all of it, \
             first run {}",
            own.forget
        )))
    }

    /// Reports the keys that a restore of these files has skipped, and that still lack their saved counts. Returns the
    /// exit code.
    pub(super) fn report_skipped(&self, client: &mut Client, all: &[Earlier], tally: &mut Tally) -> Result<u8> {
        let (files, all, mut found) = (self.sources.hasher().digest(), Vec::from_iter(all), None);
        if all.iter().any(|one| one.record.files == files && !one.record.skipped.is_empty()) {
            found = self.compare(client, &|key| skipping(&all, files, key), &mut |key, saved, now| {
                tally.list_skipped(key, saved, now.unwrap_or(0)).map(|()| true)
            })?;
        }
        tally.save_skipped()?;
        let Some((keys, forget)) = found else { return Ok(0) };
        warn(&format!(
            "clients wrote before the restore did, so it has left out the saved counts of {keys}if the clients only \
             increment, add these counts with `{}`; otherwise list the keys with --skipped FILE, correct them with \
             `dkc set`, and run {forget}",
            self.command(" --add-skipped")
        ));
        Ok(EXIT_REFUSED)
    }

    /// The hashes of the keys of --add-skipped. They stay the same when it resumes.
    pub(super) fn find_skipped(&self, survey: &Survey) -> Result<BTreeSet<u64>> {
        let (own, mut skipped) = (survey.own().map(|own| own.record.id), BTreeSet::new());
        let others = Vec::from_iter(survey.earlier.iter().filter(|one| Some(one.record.id) != own));
        self.sources.read_keys("searching", |Block { table, keys, .. }| {
            if self.target.selects(table.scope) {
                let (name, period) = (self.target.name(table.scope), table.scope.period);
                let is_skipped = |key: &&[u8]| skipping(&others, survey.wanted.files, (name, period, key)).is_some();
                skipped.extend(keys.iter().filter(is_skipped).map(|key| RestoreRecord::key_hash(name, period, key)));
            }
        })?;
        Ok(skipped)
    }

    /// How many events of the selected keys the cluster has counted by itself.
    pub(super) fn count_replayed(&self, client: &mut Client) -> Result<u64> {
        let mut known = 0;
        self.sources.read("comparing", |content| {
            if let Content::Ids(block, ids) = content
                && self.target.scope(block.table.scope).is_some()
            {
                let keys = BTreeSet::from_iter(block.keys.iter());
                let ids = counted_events(&self.target, block, ids.rows().filter(|(key, _)| keys.contains(key)));
                known += event_ids::find(client, ids.map(|(_, id, _)| id).collect(), |_| ALL_ENTRIES)?.len() as u64;
            }
            Ok(())
        })?;
        Ok(known)
    }

    /// A command that selects the same keys, even at a later time. It ends with `mode`.
    pub(super) fn command(&self, mode: &str) -> String {
        let start = self.target.only_namespace().and_then(|one| Some(one.periods?.start(self.target.period?)));
        crate::commands::operator::restores::command(self.args, start) + mode
    }

    /// Reads the selected keys that a restore has dealt with, as `by` says, unless they have expired. `None` if none of
    /// them is listed.
    fn compare(&self, client: &mut Client, by: &Finder, is_listed: &mut IsListed) -> Result<Option<Listed>> {
        let (mut count, mut lines, mut forget) = (0, String::new(), BTreeSet::<&str>::new());
        let by = |table: PartScope, key: &[u8]| by((self.target.name(table), table.period, key));
        let mut read = |blocks: Vec<(Scope, Block)>| -> Result<()> {
            let counts = read_counts(client, blocks.iter().map(|(scope, block)| (*scope, block)))?;

            // The time is read last, so that a key that has just expired does not look deleted.
            let has_deadlines = blocks.iter().any(|(_, block)| !block.deadlines.is_empty());
            let time = if has_deadlines { restores::read_catalog(client, false)?.time } else { None };
            let now = UnixMillis(time.map_or(0, |time| (time.0 + 1) * 1_000));
            for ((_, block), counts) in blocks.iter().zip(counts) {
                let place = self.target.distinguish(block.table.scope);
                for ((key, saved), current) in block.rows().zip(counts).filter(|((_, saved), _)| !saved.is_due(now)) {
                    if !is_listed((key, place.as_deref()), saved.count, current)? {
                        continue;
                    }
                    count += 1;
                    forget.extend(by(block.table.scope, key).map(|one| &*one.forget));
                    if count <= KEYS_SHOWN_MAX {
                        let place = place.as_ref().map(|place| format!(" ({place})")).unwrap_or_default();
                        let current = current.map(|current| format!(", now {current}")).unwrap_or_default();
                        lines += &format!("  {}{place}: saved {}{current}\n", escape(key), saved.count);
                    }
                }
            }
            Ok(())
        };

        let mut round: Vec<(Scope, Block)> = Vec::new();
        self.sources.read("comparing", |content| {
            let Content::Keys(block) = content else { return Ok(()) };
            let (table, mut block) = (block.table.scope, block.clone());
            let Some(scope) = self.target.scope(table).filter(|_| !self.target.is_left_out(table)) else {
                return Ok(());
            };
            block.retain(|key| by(table, key).is_some());
            round.extend((!block.keys.is_empty()).then_some((scope, block)));
            let keys: usize = round.iter().map(|(_, block)| block.keys.len()).sum();
            let is_full = keys >= 8 * BLOCK_KEYS_MAX || round.len() == ROUND_REQUESTS_MAX;
            if is_full { read(std::mem::take(&mut round)) } else { Ok(()) }
        })?;
        read(round)?;

        let more = if count > KEYS_SHOWN_MAX { "  ...\n" } else { "" };
        let keys = format!("{}:\n{lines}{more}", amount(count, "key"));
        Ok((count > 0).then(|| (keys, Vec::from_iter(forget).join(" and "))))
    }
}

/// The restore of these files that has skipped a key, unless a later one has covered it.
fn skipping<'a>(earlier: &[&'a Earlier], files: u64, key: FullKey<'_>) -> Option<&'a Earlier> {
    last_if(KeyFate::Skipped, earlier, key).filter(|by| by.record.files == files)
}
