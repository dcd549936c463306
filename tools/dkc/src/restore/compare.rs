//! Compares the keys of a backup with the cluster, to find out what earlier restores have left there.

use super::Restore;
use super::earlier::{Earlier, fate};
use super::event_ids::counted_events;
use super::sender::{counts_of, read_of};
use super::sources::Content;
use super::survey::Survey;
use super::tally::Tally;
use super::target::Target;
use crate::import::refusal;
use crate::output::keys::escape;
use crate::requests::event_ids::{self, ALL_ENTRIES};
use crate::requests::{call_all, restores};
use crate::{EXIT_REFUSED, warn};
use dkc::backup::{BLOCK_KEYS_MAX, Block};
use dkc::client::Scope;
use dkc::client::blocking::Client;
use dkc::types::ids::UnixMillis;
use dkc::types::limits::ROUND_REQUESTS_MAX;
use dkc::types::namespace::PartScope;
use dkc::types::plural::counted;
use dkc::wire::calls::restores::{KeyFate, RestoreRecord};
use indicatif::HumanCount;
use std::collections::BTreeSet;

/// How many keys a message lists.
const KEYS_SHOWN_MAX: u64 = 10;

/// A key, with the name of its namespace and the number of its period.
type FullKey<'a> = (&'a str, u64, &'a [u8]);

/// Whether to list a key of the backup, by the key with its table, its saved count, and its present count.
type IsListed<'a> = dyn FnMut((&[u8], Option<&str>), i64, Option<i64>) -> anyhow::Result<bool> + 'a;

impl Restore<'_> {
    /// Describes the keys that exist, and that an earlier restore may have given their saved counts.
    pub(super) fn find_covered(
        &self,
        client: &mut Client,
        target: &Target,
        survey: &Survey,
    ) -> anyhow::Result<Option<String>> {
        let earlier: Vec<_> =
            survey.earlier.iter().filter(|one| one.concerns_files && one.overlaps(&survey.wanted)).collect();
        if earlier.is_empty() {
            return Ok(None);
        }
        let covering = |key: FullKey<'_>| fate(earlier.iter().copied(), key).filter(|(_, it)| *it == KeyFate::Covered);
        let found =
            self.compare(client, target, &|key| covering(key).map(|(by, _)| by), &mut |_, _, now| Ok(now.is_some()))?;
        Ok(found.map(|(keys, forget)| {
            format!(
                "--add would count twice, because an earlier restore has covered {keys}select other keys with --key, or \
                 use --missing; if you know that these keys lack their saved counts, first run {forget}"
            )
        }))
    }

    /// Fails if keys of a finished restore do not exist any more.
    pub(super) fn check_none_gone(&self, client: &mut Client, target: &Target, own: &Earlier) -> anyhow::Result<()> {
        let found = self.compare(client, target, &|_| Some(own), &mut |_, _, now| Ok(now.is_none()))?;
        let what = match (target.absent.first(), found) {
            (Some(id), _) => format!("namespace {} is gone; ", escape(target.namespaces[id].name.as_bytes())),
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
    pub(super) fn report_skipped(
        &self,
        client: &mut Client,
        target: &Target,
        earlier: &[Earlier],
        tally: &mut Tally,
    ) -> anyhow::Result<u8> {
        let (files, mut found) = (self.sources.hasher().digest(), None);
        if earlier.iter().any(|one| one.record.files == files && !one.record.skipped.is_empty()) {
            let by = |key: FullKey<'_>| skipping(earlier.iter(), files, key);
            found = self.compare(client, target, &by, &mut |(key, table), saved, now| {
                tally.list_skipped(key, saved, now.unwrap_or(0), table).map(|()| true)
            })?;
        }
        tally.save_skipped()?;
        let Some((keys, forget)) = found else { return Ok(0) };
        warn(&format!(
            "clients wrote before the restore did, so it has left out the saved counts of {keys}if the clients only \
             increment, add these counts with `{}`; otherwise list the keys with --skipped FILE, correct them with \
             `dkc set`, and run {forget}",
            self.command(target, " --add-skipped")
        ));
        Ok(EXIT_REFUSED)
    }

    /// The hashes of the keys of --add-skipped. They stay the same when it resumes.
    pub(super) fn find_skipped(&self, survey: &Survey, target: &Target) -> anyhow::Result<BTreeSet<u64>> {
        let (own, mut skipped) = (survey.own().map(|own| own.record.id), BTreeSet::new());
        let others = || survey.earlier.iter().filter(|one| Some(one.record.id) != own);
        self.sources.read_keys("searching", &self.part, |Block { table, keys, .. }| {
            if target.selects(table.scope) {
                let (name, period) = (&*target.namespaces[&table.scope.namespace].name, table.scope.period);
                let is_skipped = |key: &&[u8]| skipping(others(), survey.wanted.files, (name, period, key)).is_some();
                skipped.extend(keys.iter().filter(is_skipped).map(|key| RestoreRecord::key_hash(name, period, key)));
            }
        })?;
        Ok(skipped)
    }

    /// How many events of the selected keys the cluster has counted by itself.
    pub(super) fn count_replayed(&self, client: &mut Client, target: &Target) -> anyhow::Result<u64> {
        let (mut last, mut known) = (Block::default(), 0);
        self.sources.read("comparing", &self.part, |content| {
            match content {
                Content::Keys(block) => last = block,
                Content::Ids(block) if target.scope(last.table.scope).is_some() => {
                    let keys = BTreeSet::from_iter(last.keys.iter());
                    let ids = counted_events(target, last.table, &block, |key| keys.contains(key)).map(|(_, id, _)| id);
                    known += event_ids::find(client, ids.collect(), |_| ALL_ENTRIES)?.len() as u64;
                }
                Content::Ids(_) | Content::KeylessIds(_) => {}
            }
            Ok(())
        })?;
        Ok(known)
    }

    /// A command that selects the same keys, even at a later time. It ends with `mode`.
    pub(super) fn command(&self, target: &Target, mode: &str) -> String {
        let start = target.only_namespace().and_then(|one| Some(one.periods?.start(target.period?)));
        crate::commands::operator::restores::command(self.args, start) + mode
    }

    /// Reads the selected keys that a restore has dealt with, as `by` says, unless they have expired. If any is listed,
    /// returns the list, and the commands that forget their restores.
    fn compare<'a>(
        &self,
        client: &mut Client,
        target: &Target,
        by: &dyn Fn(FullKey<'_>) -> Option<&'a Earlier>,
        is_listed: &mut IsListed<'_>,
    ) -> anyhow::Result<Option<(String, String)>> {
        let (mut count, mut lines, mut forget) = (0, String::new(), BTreeSet::<&str>::new());
        let name = |table: PartScope| &*target.namespaces[&table.namespace].name;
        let mut read = |client: &mut Client, blocks: Vec<(Scope, Block)>| -> anyhow::Result<()> {
            let results = call_all(client, blocks.iter().map(|(scope, block)| read_of(*scope, block)));

            // The time is read last, so that a key that has just expired does not look deleted.
            let has_deadlines = blocks.iter().any(|(_, block)| !block.deadlines.is_empty());
            let time = if has_deadlines { restores::read_catalog(client, false)?.time } else { None };
            let now = UnixMillis(time.map_or(0, |time| (time.0 + 1) * 1_000));
            for ((_, block), result) in blocks.iter().zip(results) {
                let (table, counts) = (block.table.scope, counts_of(result)?.unwrap_or_default());
                let place = target.distinguish(table);
                for ((key, saved), current) in block.rows().zip(counts).filter(|((_, saved), _)| !saved.is_due(now)) {
                    if !is_listed((key, place.as_deref()), saved.count, current)? {
                        continue;
                    }
                    count += 1;
                    forget.extend(by((name(table), table.period, key)).map(|one| &*one.forget));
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
        self.sources.read("comparing", &self.part, |content| {
            let Content::Keys(mut block) = content else { return Ok(()) };
            let table = block.table.scope;
            let Some(scope) = target.scope(table).filter(|_| !target.is_left_out(table)) else { return Ok(()) };
            block.retain(|key| by((name(table), table.period, key)).is_some());
            round.extend((!block.keys.is_empty()).then_some((scope, block)));
            let keys: usize = round.iter().map(|(_, block)| block.keys.len()).sum();
            let is_full = keys >= 8 * BLOCK_KEYS_MAX || round.len() == ROUND_REQUESTS_MAX;
            if is_full { read(client, std::mem::take(&mut round)) } else { Ok(()) }
        })?;
        read(client, round)?;

        let more = if count > KEYS_SHOWN_MAX { "  ...\n" } else { "" };
        let keys = format!("{}:\n{lines}{more}", counted(HumanCount(count), "key"));
        Ok((count > 0).then(|| (keys, Vec::from_iter(forget).join(" and "))))
    }
}

/// The restore of these files that has skipped a key, unless a later one has covered it.
fn skipping<'a>(
    earlier: impl DoubleEndedIterator<Item = &'a Earlier>,
    files: u64,
    key: FullKey<'_>,
) -> Option<&'a Earlier> {
    fate(earlier, key).filter(|(by, it)| *it == KeyFate::Skipped && by.record.files == files).map(|(by, _)| by)
}
