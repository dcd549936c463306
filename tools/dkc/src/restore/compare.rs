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
const KEYS_SHOWN_MAX: usize = 10;

/// A key, with the name of its namespace and the number of its period.
type FullKey<'a> = (&'a str, u64, &'a [u8]);

/// A key of the backup that has not expired.
struct Compared<'a> {
    table: PartScope,
    key: FullKey<'a>,
    saved: i64,
    /// Its count in the cluster.
    current: Option<i64>,
}

/// Keys for a message, and the commands that forget the restores which have dealt with them.
#[derive(Default)]
struct Found<'a> {
    count: u64,
    lines: String,
    forget: BTreeSet<&'a str>,
}

impl<'a> Found<'a> {
    fn push(
        &mut self,
        target: &Target,
        Compared { table, key, saved, current }: &Compared<'_>,
        by: Option<&'a Earlier>,
    ) {
        self.count += 1;
        self.forget.extend(by.map(|one| &*one.forget));
        if self.count <= KEYS_SHOWN_MAX as u64 {
            let table = target.distinguish(*table).map(|table| format!(" ({table})")).unwrap_or_default();
            let current = current.map(|current| format!(", now {current}")).unwrap_or_default();
            self.lines += &format!("  {}{table}: saved {saved}{current}\n", escape(key.2));
        }
    }

    /// The keys and the commands, if there are any keys.
    fn describe(self) -> Option<(String, String)> {
        let more = if self.count > KEYS_SHOWN_MAX as u64 { "  ...\n" } else { "" };
        let keys = format!("{}:\n{}{more}", counted(HumanCount(self.count), "key"), self.lines);
        (self.count > 0).then(|| (keys, Vec::from_iter(self.forget).join(" and ")))
    }
}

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
        let mut found = Found::default();
        self.compare(client, target, &|key| covering(key).is_some(), &mut |one| {
            if one.current.is_some() {
                found.push(target, &one, covering(one.key).map(|(by, _)| by));
            }
            Ok(())
        })?;
        Ok(found.describe().map(|(keys, forget)| {
            format!(
                "--add would count twice, because an earlier restore has covered {keys}select other keys with --key, or \
                 use --missing; if you know that these keys lack their saved counts, first run {forget}"
            )
        }))
    }

    /// Fails if keys of a finished restore do not exist any more. `forget` is the command that allows repeating it.
    pub(super) fn check_none_gone(&self, client: &mut Client, target: &Target, forget: &str) -> anyhow::Result<()> {
        let mut found = Found::default();
        self.compare(client, target, &|_| true, &mut |one| {
            if one.current.is_none() {
                found.push(target, &one, None);
            }
            Ok(())
        })?;
        let what = match (target.absent.first(), found.describe()) {
            (Some(id), _) => format!("namespace {} is gone; ", escape(target.namespaces[id].name.as_bytes())),
            (None, Some((keys, _))) => format!("the cluster lacks {keys}"),
            (None, None) => return Ok(()),
        };
        Err(refusal(format!(
            "this restore has finished before, but {what}--missing restores what was deleted since; to repeat all of it, \
             first run {forget}"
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
        let (files, mut found) = (self.sources.hasher().digest(), Found::default());
        if earlier.iter().any(|one| one.record.files == files && !one.record.skipped.is_empty()) {
            self.compare(client, target, &|key| skipping(earlier.iter(), files, key).is_some(), &mut |one| {
                found.push(target, &one, skipping(earlier.iter(), files, one.key));
                let table = target.distinguish(one.table);
                tally.list_skipped(one.key.2, one.saved, one.current.unwrap_or(0), table.as_deref())
            })?;
        }
        tally.save_skipped()?;
        let Some((keys, forget)) = found.describe() else { return Ok(0) };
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
        self.sources.read("searching", &self.part, |content| {
            if let Content::Keys(Block { table, keys, .. }) = content
                && target.selects(table.scope)
            {
                let (name, period) = (&*target.namespaces[&table.scope.namespace].name, table.scope.period);
                let keys =
                    keys.iter().filter(|key| skipping(others(), survey.wanted.files, (name, period, key)).is_some());
                skipped.extend(keys.map(|key| RestoreRecord::key_hash(name, period, key)));
            }
            Ok(())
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

    /// Reads the selected keys that are wanted. Leaves out the keys and the periods that have expired.
    fn compare(
        &self,
        client: &mut Client,
        target: &Target,
        is_wanted: &dyn Fn(FullKey<'_>) -> bool,
        each: &mut dyn FnMut(Compared<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let name = |table: PartScope| &*target.namespaces[&table.namespace].name;
        let mut read = |client: &mut Client, blocks: Vec<(Scope, Block)>| {
            let results = call_all(client, blocks.iter().map(|(scope, block)| read_of(*scope, block)));

            // The time is read last, so that a key that has just expired does not look deleted.
            let has_deadlines = blocks.iter().any(|(_, block)| !block.deadlines.is_empty());
            let time = if has_deadlines { restores::read_catalog(client, false)?.time } else { None };
            let now = UnixMillis(time.map_or(0, |time| (time.0 + 1) * 1_000));
            for ((_, block), result) in blocks.iter().zip(results) {
                let (table, counts) = (block.table.scope, counts_of(result)?.unwrap_or_default());
                for ((key, saved), current) in block.rows().zip(counts).filter(|((_, saved), _)| !saved.is_due(now)) {
                    each(Compared { table, key: (name(table), table.period, key), saved: saved.count, current })?;
                }
            }
            Ok(())
        };

        let mut round: Vec<(Scope, Block)> = Vec::new();
        self.sources.read("comparing", &self.part, |content| {
            let Content::Keys(mut block) = content else { return Ok(()) };
            let table = block.table.scope;
            let Some(scope) = target.scope(table).filter(|_| !target.is_left_out(table)) else { return Ok(()) };
            block.retain(|key| is_wanted((name(table), table.period, key)));
            round.extend((!block.keys.is_empty()).then_some((scope, block)));
            let keys: usize = round.iter().map(|(_, block)| block.keys.len()).sum();
            let is_full = keys >= 8 * BLOCK_KEYS_MAX || round.len() == ROUND_REQUESTS_MAX;
            if is_full { read(client, std::mem::take(&mut round)) } else { Ok(()) }
        })?;
        read(client, round)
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
