//! Carries out the plan of a restore.

use super::earlier::{self, Earlier};
use super::journal::Journal;
use super::plan::HIDDEN_EVENTS;
use super::sender::Sender;
use super::survey::Survey;
use super::tally::Tally;
use super::target::Target;
use super::{Restore, cluster, legacy, names};
use crate::commands::change::failed_after;
use crate::interrupt::{self, Interrupt};
use crate::output::backups;
use crate::{EXIT_REFUSED, report_result, warn};
use anyhow::{Context, ensure};
use dkc::client::blocking::Client;
use dkc::types::limits::SESSIONS_LISTED_MAX;
use dkc::types::plural::counted;
use dkc::wire::calls::backups::{ResetWindows, RestoreNames};
use dkc::wire::calls::restores::{BeginRestore, RestoreChange, RestoreMode, RestoreRecord, RestoreState};
use indicatif::{HumanCount, HumanDuration};
use std::time::Instant;

impl Restore<'_> {
    /// Continues the record of an unfinished run.
    pub(super) fn resume(&self, client: &mut Client, own: &Earlier, mut target: Target) -> anyhow::Result<Journal> {
        self.check_target(client, &mut target, false)?;
        Ok(Journal::new(own.record.clone(), false, target.clock()))
    }

    /// Begins a record. `None` if another restore has begun since the survey.
    pub(super) fn begin(
        &self,
        client: &mut Client,
        survey: &Survey,
        replaces: Option<&Earlier>,
        mut target: Target,
    ) -> anyhow::Result<Option<Journal>> {
        self.check_target(client, &mut target, true)?;
        let record = RestoreRecord { omits_copies: survey.contents.shortage.is_some(), ..survey.wanted.clone() };
        let mut journal = Journal::new(record, true, target.clock());
        if let Some(Earlier { record, .. }) = replaces.filter(|replaced| replaced.record.has_ids) {
            journal.may_lack_ids = record.state == RestoreState::Stranded;
            journal.record.has_doubled = record.has_doubled;
            if !journal.may_lack_ids {
                journal.record.has_doubled = self.finish_ids(client, record, target)?;
            }
        }
        let replaces = replaces.map(|replaced| replaced.record.id);
        if !client.control(BeginRestore { record: Box::new(journal.record.clone()), replaces })?.0 {
            return Ok(None);
        }

        // An older dkc takes no number. It looks for other restores after its own beginning too, so one sees the other.
        let is_older = |one: &&Earlier| one.is_legacy() && one.overlaps(&survey.wanted);
        if !self.earlier(client, &survey.wanted)?.iter().filter(is_older).eq(survey.earlier.iter().filter(is_older)) {
            journal.change(client, RestoreChange::Forget)?;
            return Ok(None);
        }
        if survey.contents.has_ids {
            warn(&format!(
                "the cluster has event ids, and a deleted key keeps its ids: {HIDDEN_EVENTS}; to count them, restore \
                 into a new cluster or a cleared namespace"
            ));
        }
        Ok(Some(journal))
    }

    fn earlier(&self, client: &mut Client, own: &RestoreRecord) -> anyhow::Result<Vec<Earlier>> {
        earlier::read(client, own, self.sources.summaries).map(|(all, _)| all)
    }

    /// Sends the event ids of the last keys that an interrupted restore of missing keys has created. These keys exist
    /// now, so only the session of that run knows them. Returns whether it has found events that were counted twice.
    fn finish_ids(&self, client: &mut Client, record: &RestoreRecord, target: Target) -> anyhow::Result<bool> {
        let journal = Journal::new(record.clone(), false, target.clock());
        let mut sender = Sender::open(client, journal, target, Tally::new(self.mode, None)?)?;
        let sent = self.sources.read("resuming", &self.part, |content| sender.send_again(client, content));
        sender.finish(client, sent)?;
        sender.close(client)?;
        Ok(sender.journal.record.has_doubled)
    }

    /// Checks that the result of a finished restore is still there, and is whole. Returns the exit code.
    pub(super) fn repeat(
        &self,
        client: &mut Client,
        survey: &Survey,
        own: &Earlier,
        mut target: Target,
        mut tally: Tally,
    ) -> anyhow::Result<u8> {
        if self.args.partial {
            self.leave_out_periods(client, &mut target, false)?;
        }
        self.check_none_gone(client, &target, own)?;
        let code = self.report_skipped(client, &target, &survey.earlier, &mut tally)?;
        let code = code.max(self.report_open_periods(&target)).max(report_doubled(&own.record));
        if code == 0 {
            let forget = &own.forget;
            warn(&format!("this restore has finished before, so nothing was added; to repeat it, first run {forget}"));
        }
        Ok(code)
    }

    /// Runs a restore that has its record, and prints its errors. Returns the exit code.
    pub(super) fn execute(&self, client: &mut Client, journal: Journal, tally: Tally) -> anyhow::Result<u8> {
        let interrupt = Interrupt::listen()?;
        interrupt.stop_calls(client);
        let result = self.apply(client, journal, tally, &interrupt);
        let result = result.map_err(|error| failed_after(true, cluster::name_reached_quotas(client, error)));
        let result =
            result.context("the restore is unfinished; run the same command again, and nothing is counted twice");
        let code = report_result(result);
        Ok(if code == 0 { 0 } else { interrupt::exit_code_after(interrupt.signal(), code) })
    }

    /// Changes the cluster. Each step can be repeated. Returns the exit code.
    fn apply(
        &self,
        client: &mut Client,
        mut journal: Journal,
        tally: Tally,
        interrupt: &Interrupt,
    ) -> anyhow::Result<u8> {
        // Events are blocked before their namespaces exist.
        let started = Instant::now();
        journal.note_progress(client)?;
        let target = self.create_target(client, &journal)?;
        let mut sender = Sender::open(client, journal, target, tally)?;
        if let Some(catalog) = self.full_catalog() {
            cluster::restore_settings(client, catalog.settings)?;
        }

        // Names come first, so that a job that starts meanwhile does not count again.
        let names = names::translate(&self.sources.selection, &self.part, &sender.target);
        for names in names.chunks(SESSIONS_LISTED_MAX) {
            client.call(RestoreNames { session: sender.named.session, names: names.to_vec() })?;
            sender.journal.note_progress(client)?;
        }

        let sent = self.sources.read("restoring", &self.part, |content| {
            ensure!(interrupt.signal().is_none(), "stopped");
            sender.journal.note_progress(client)?;
            sender.send(client, content)
        });
        sender.finish(client, sent)?;
        self.restore_history(client, &sender.target, &mut sender.journal)?;
        if self.mode == RestoreMode::Missing {
            sender.tally.save_skipped()?;
        }
        if self.part.has_whole_namespaces() && self.mode == RestoreMode::Empty {
            client.call(ResetWindows { namespaces: sender.target.namespaces.values().map(|one| one.id).collect() })?;
        }
        let closing_code = self.restore_closings(client, &sender.target)?;

        // Quotas could refuse the keys, so they follow them. Users come last, so that their applications do not count
        // before all counts and quotas are back.
        if let Some(catalog) = self.full_catalog() {
            cluster::restore_quotas(client, &catalog.quotas)?;
            cluster::restore_users(client, catalog)?;
        }
        sender.close(client)?;
        sender.journal.finish(client)?;

        let Sender { target, journal, mut tally, ids, .. } = sender;
        target.report_left_out();
        backups::warn_of_names_in_doubt(&names, &Vec::from_iter(target.namespaces.values().cloned()));
        let keys = counted(HumanCount(tally.restored), "key");
        let jobs = names.iter().filter(|saved| !saved.name.starts_with(legacy::NAME_PREFIX.as_bytes()));
        let names = counted(HumanCount(jobs.count() as u64), "session name");
        warn(&format!("{keys} and {names} restored in {}", HumanDuration(started.elapsed())));
        ids.iter().for_each(super::event_ids::IdSender::report);
        let mut code = tally.report().max(closing_code).max(report_doubled(&journal.record));
        if journal.may_lack_ids {
            warn(
                "an interrupted run could not be resumed; the last keys that it has restored may lack their event ids",
            );
            code = EXIT_REFUSED;
        }
        let earlier =
            if journal.record.skipped.is_empty() { Vec::new() } else { self.earlier(client, &journal.record)? };
        Ok(code.max(self.report_skipped(client, &target, &earlier, &mut tally)?))
    }
}

/// Returns the exit code.
fn report_doubled(record: &RestoreRecord) -> u8 {
    if record.has_doubled {
        warn(
            "events were counted twice; stop the clients, clear the namespace or use a new cluster, restore again, and \
             then replay",
        );
    }
    if record.has_doubled { EXIT_REFUSED } else { 0 }
}
