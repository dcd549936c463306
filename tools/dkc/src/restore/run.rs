//! Carries out the plan of a restore.

use super::earlier::{self, Earlier};
use super::journal::Journal;
use super::plan::HIDDEN_EVENTS;
use super::sender::{Sender, close_session};
use super::survey::Survey;
use super::tally::Tally;
use super::{Restore, amount, cluster, legacy, names, refuse_if};
use crate::commands::change::failed_after;
use crate::interrupt::{self, Interrupt};
use crate::output::backups;
use crate::{report_result, warn};
use anyhow::{Context, Result};
use dkc::client::blocking::Client;
use dkc::types::limits::SESSIONS_LISTED_MAX;
use dkc::wire::calls::backups::{ResetWindows, RestoreNames};
use dkc::wire::calls::restores::{BeginRestore, RestoreMode, RestoreRecord, RestoreState};
use indicatif::HumanDuration;
use std::time::Instant;

const DOUBLED: &str = "events were counted twice; stop the clients, clear the namespace or use a new cluster, restore \
                       again, and then replay";

impl Restore<'_> {
    /// Continues the record of an unfinished run.
    pub(super) fn resume(&mut self, client: &mut Client, own: &Earlier) -> Result<Journal> {
        self.check_target(client, false)?;
        Ok(Journal::new(own.record.clone(), false, &self.target))
    }

    /// Begins a record. `None` if another restore has begun since the survey.
    pub(super) fn begin(
        &mut self,
        client: &mut Client,
        survey: &Survey,
        replaces: Option<&Earlier>,
    ) -> Result<Option<Journal>> {
        self.check_target(client, true)?;
        let record = RestoreRecord { omits_copies: survey.contents.shortage.is_some(), ..survey.wanted.clone() };
        let mut journal = Journal::new(record, true, &self.target);

        // The last keys that an interrupted restore of missing keys has created exist now. Only the session of that run
        // knows them, so it sends their event ids.
        if let Some(Earlier { record, .. }) = replaces.filter(|replaced| replaced.record.has_ids) {
            let mut replaced = Journal::new(record.clone(), false, &self.target);
            journal.may_lack_ids = record.state == RestoreState::Stranded;
            if !journal.may_lack_ids {
                let mut sender = Sender::open(client, &mut replaced, &mut self.target, Tally::new(self.mode, None)?)?;
                sender.send(client, &self.sources, None)?;
                close_session(client)?;
            }
            journal.record.has_doubled = replaced.record.has_doubled;
        }
        let replaces = replaces.map(|replaced| replaced.record.id);
        if !client.control(BeginRestore { record: Box::new(journal.record.clone()), replaces })?.0 {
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

    /// Checks that the result of a finished restore is still there, and is whole. Returns the exit code.
    pub(super) fn repeat(
        mut self,
        client: &mut Client,
        all: &[Earlier],
        own: &Earlier,
        mut tally: Tally,
    ) -> Result<u8> {
        if self.args.partial {
            self.leave_out_periods(client, false)?;
        }
        self.check_none_gone(client, own)?;
        let code = self.report_skipped(client, all, &mut tally)?;
        let code = code.max(self.report_open_periods()).max(self.report_findings(client, &own.record)?);
        if code == 0 {
            let forget = &own.forget;
            warn(&format!("this restore has finished before, so nothing was added; to repeat it, first run {forget}"));
        }
        Ok(code)
    }

    /// Prints what any run of a restore has found. Returns the exit code.
    fn report_findings(&self, client: &mut Client, record: &RestoreRecord) -> Result<u8> {
        Ok(refuse_if(record.has_doubled, DOUBLED).max(self.report_missing_payments(client)?))
    }

    /// Runs a restore that has its record, and prints its errors. Returns the exit code.
    pub(super) fn execute(self, client: &mut Client, journal: Journal, tally: Tally) -> Result<u8> {
        let interrupt = Interrupt::listen()?;
        interrupt.stop_calls(client);
        let result = self.apply(client, journal, tally, &interrupt);
        let result = result.map_err(|error| failed_after(true, cluster::name_reached_quotas(client, error)));
        let advice = "the restore is unfinished; run the same command again, and nothing is counted twice";
        let code = report_result(result.context(advice));
        Ok(if code == 0 { 0 } else { interrupt::exit_code_after(interrupt.signal(), code) })
    }

    /// Changes the cluster. Each step can be repeated. Returns the exit code.
    fn apply(
        mut self,
        client: &mut Client,
        mut journal: Journal,
        mut tally: Tally,
        interrupt: &Interrupt,
    ) -> Result<u8> {
        // Events are blocked before their namespaces exist.
        let (started, full_catalog) = (Instant::now(), self.full_catalog());
        self.sources.filled_at = journal.record.fills.then_some(journal.record.began);
        journal.note_progress(client)?;
        self.create_target(client, &journal)?;
        tally.names_limits = full_catalog.is_none();
        let names = names::translate(&self.sources, &self.target);
        let mut sender = Sender::open(client, &mut journal, &mut self.target, tally)?;
        if let Some(catalog) = full_catalog {
            cluster::restore_settings(client, catalog.settings)?;
        }

        // Names come first, so that a job that starts meanwhile does not count again.
        for names in names.chunks(SESSIONS_LISTED_MAX) {
            client.call(RestoreNames { session: sender.named.session, names: names.to_vec() })?;
            sender.journal.note_progress(client)?;
        }
        sender.send(client, &self.sources, Some(interrupt))?;
        let Sender { mut tally, ids, .. } = sender;
        self.restore_history(client, &mut journal)?;
        if self.mode == RestoreMode::Missing {
            tally.save_skipped()?;
        }
        if self.sources.part.has_whole_namespaces() && self.mode == RestoreMode::Empty {
            client.call(ResetWindows { namespaces: self.target.namespaces.values().map(|one| one.id).collect() })?;
        }
        let code = self.restore_closings(client)?;

        // Quotas could refuse the keys, so they follow them. Users come last, so that their applications do not count
        // before all counts and quotas are back.
        if let Some(catalog) = full_catalog {
            cluster::restore_quotas(client, &catalog.quotas)?;
            cluster::restore_users(client, catalog)?;
        }
        close_session(client)?;
        journal.finish(client)?;

        self.target.report_left_out();
        backups::warn_of_names_in_doubt(&names, &Vec::from_iter(self.target.namespaces.values().cloned()));
        let jobs = names.iter().filter(|saved| !saved.name.starts_with(legacy::NAME_PREFIX.as_bytes()));
        let (keys, names) = (amount(tally.restored, "key"), amount(jobs.count() as u64, "session name"));
        warn(&format!("{keys} and {names} restored in {}", HumanDuration(started.elapsed())));
        let Journal { record, may_lack_ids, .. } = journal;
        if record.has_ids {
            ids.report();
        }
        let lacking =
            "an interrupted run could not be resumed; the last keys that it has restored may lack their event ids";
        let code = code.max(tally.report()).max(refuse_if(may_lack_ids, lacking));
        let code = code.max(self.report_findings(client, &record)?);
        let earlier = if record.skipped.is_empty() {
            Vec::new()
        } else {
            earlier::read(client, &record, self.sources.summaries)?.0
        };
        Ok(code.max(self.report_skipped(client, &earlier, &mut tally)?))
    }
}
