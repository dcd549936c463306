//! `dkc restore`: checks backup files, and then adds what they hold to a cluster.
//!
//! A restore is an ordinary client. It runs in a named session, whose name depends only on the files and on the part
//! that is restored. So an interrupted restore resumes, a finished one adds nothing, and the cluster knows that one is
//! unfinished. A restore of missing keys is idempotent by itself. So each run forgets the name first, and looks at
//! every key again.
//!
//! Other files or another part make another name. So each restore also leaves a record of the keys that it covers, and
//! `--add` refuses these.
//!
//! | file | what it does |
//! |---|---|
//! | `part` | says what the options select |
//! | `sources` | chooses among the files, and reads them |
//! | `target` | checks and prepares the cluster |
//! | `known_ids` | finds event ids in the cluster that would hide later events |
//! | `names` | makes the name of the session, and translates the names in the backup |
//! | `earlier` | finds the sessions of other restores, and refuses to run beside them |
//! | `records`, `recorder` | read and write the records of the keys that restores have covered |
//! | `compare` | finds the keys that an earlier restore has applied or skipped, or that are gone again |
//! | `sender` | sends blocks as numbered increments |
//! | `event_ids` | sends the event ids of the keys that were restored |
//! | `history` | restores the event ids of keys that are gone, and what namespaces have forgotten |
//! | `closings` | closes the periods that were closed |
//! | `tally` | says what happens to each key, and counts the outcomes |
//! | `cluster` | restores settings, memory quotas and users |

mod closings;
mod cluster;
mod compare;
mod earlier;
mod event_ids;
mod history;
mod known_ids;
mod names;
mod part;
mod recorder;
mod records;
mod sender;
mod sources;
mod tally;
mod target;

use crate::args::RestoreArgs;
use crate::commands::change::failed_after;
use crate::input::backups as input;
use crate::interrupt::{self, Interrupt};
use crate::output::backups;
use crate::requests::periods::in_scope;
use crate::{EXIT_REFUSED, report_result, warn};
use anyhow::{Context, ensure};
use dkc::backup::Catalog;
use dkc::client::blocking::Client;
use dkc::client::core::Op;
use dkc::client::{ClientError, Scope};
use dkc::types::error::ErrorCode;
use dkc::types::ids::SessionId;
use dkc::types::limits::SESSIONS_LISTED_MAX;
use dkc::types::namespace::PartScope;
use dkc::types::plural::counted;
use dkc::types::session::NamedState;
use dkc::wire::calls::backups::{ResetWindows, RestoreNames};
use earlier::Earlier;
use event_ids::IdSender;
use indicatif::HumanCount;
use indicatif::HumanDuration;
use part::Part;
use recorder::Recorder;
use records::{ALL_PERIODS, Head, Records};
use sender::Sender;
use sources::Sources;
use std::collections::BTreeSet;
use std::time::Instant;
use tally::{Mode, Tally};
use target::Target;
use xxhash_rust::xxh3::xxh3_64;

/// Restores files. Returns the exit code.
///
/// # Errors
/// The files or the cluster do not pass the checks. Later errors are printed here.
pub(crate) fn run(client: &mut Client, args: &RestoreArgs) -> anyhow::Result<u8> {
    const UNCHANGED: &str = "nothing was restored";
    let started = Instant::now();
    let (files, summaries) = input::check_all(&args.files).context(UNCHANGED)?;
    let sources = Sources::choose(&files, &summaries, args.prefer).context(UNCHANGED)?;
    let part = Part::new(args, &sources.selection).context(UNCHANGED)?;
    sources.report(args.partial).context(UNCHANGED)?;
    let mut tally = Tally::new(args).context(UNCHANGED)?;
    let mut restore = Restore { args, mode: Mode::of(args), sources, part };
    in_scope(client, Scope::default(), |client| {
        let Prepared { name, target, ids, earlier, state } = restore.prepare(client).context(UNCHANGED)?;
        if state == Some(NamedState::Complete) {
            return restore.report_finished(client, &name, target, &earlier, &mut tally).context(UNCHANGED);
        }
        let mut sender = Sender::open(client, &name, target, tally, ids)?;
        if state.is_none() && sender.is_first_run() {
            earlier.check_none_came_between(client, &name, restore.mode).context(UNCHANGED)?;
        }
        sender.recorder = Some(restore.recorder(&name, &sender, &restore.records(&earlier)));
        let interrupt = Interrupt::listen()?;
        interrupt.stop_calls(client);
        let result = restore.apply(client, &mut sender, &interrupt, started);
        sender.tally.warn_of_sums();
        let result = result.map_err(|error| failed_after(true, cluster::name_reached_quotas(client, error)));
        let result =
            result.context("the restore is unfinished; run the same command again, and nothing is counted twice");
        let code = report_result(result);
        Ok(if code == 0 { 0 } else { interrupt::exit_code_after(interrupt.signal(), code) })
    })
}

struct Restore<'a> {
    args: &'a RestoreArgs,
    mode: Mode,
    sources: Sources<'a>,
    part: Part,
}

/// What a restore needs to open its session.
struct Prepared {
    /// The name of the session.
    name: String,
    target: Target,
    /// `None` if no event ids are restored.
    ids: Option<IdSender>,
    earlier: Earlier,
    /// The state of the session. `None` if the restore is new, or begins again.
    state: Option<NamedState>,
}

impl Restore<'_> {
    /// The catalog, if this is a full restore: only that brings back settings, quotas and users.
    fn full_catalog(&self) -> Option<&Catalog> {
        if !self.part.is_everything() || self.mode != Mode::Empty {
            return None;
        }
        self.sources.selection.catalog.map(|(_, catalog)| catalog)
    }

    /// The tables in the files that are not outdated.
    fn tables(&self) -> impl Iterator<Item = PartScope> {
        self.sources.summaries.iter().enumerate().flat_map(move |(file, summary)| {
            let tables = summary.tables.keys().filter(move |table| self.sources.selection.includes(file, **table));
            tables.map(|table| table.scope)
        })
    }

    fn files_hash(&self) -> u64 {
        names::hash_files(self.sources.summaries, self.sources.preference).digest()
    }

    fn records(&self, earlier: &Earlier) -> Records {
        Records::concerning(earlier.record_names(), self.sources.summaries)
    }

    /// Continues the record of an interrupted restore, or prepares a new one.
    fn recorder(&self, name: &str, sender: &Sender, records: &Records) -> Recorder {
        let prefix = self.part.prefix.as_deref().unwrap_or_default();
        let head = Head {
            cluster: self.sources.summaries.first().map_or(0, |file| records::cluster_hash(file.header.cluster)),
            files: self.files_hash(),
            job: names::job(name),
            prefix_bytes: prefix.len() as u64,
            prefix_hash: xxh3_64(prefix),
            period: sender.target.period.unwrap_or(ALL_PERIODS),
        };
        let run = records.run_of(head.job).filter(|_| sender.continues()).unwrap_or_else(|| records.next_run());
        let keys = self.part.keys.iter().map(|key| records::key_hash(ALL_PERIODS, key)).collect();
        let namespaces = self.tables().filter_map(|table| Some(sender.target.scope(table)?.namespace));
        let mut recorder = Recorder::new(run, head, keys, namespaces);
        recorder.skipped = records.with_skipped_keys().filter(|(id, ..)| id.run == run).map(|(.., keys)| keys).sum();
        recorder
    }

    /// Checks what a new restore would take from the files. One that has begun has to keep its options.
    fn check_sources(&self, period: Option<u64>) -> anyhow::Result<()> {
        if self.args.prefer.is_none() {
            self.sources.check_complete(&self.part)?;
        }
        self.sources.check_keys(&self.part, period)
    }

    /// Looks up the namespaces. A single namespace is created, because the name of the session has its number.
    /// Also returns whether this run has created it.
    fn target(&self, client: &mut Client) -> anyhow::Result<(Target, bool)> {
        let mut target = Target::find(client, &self.part)?;
        if !target.namespaces.is_empty() {
            return Ok((target, false));
        }
        self.check_sources(None)?;
        target.create_namespaces(client, &self.part)?;
        Ok((Target::find(client, &self.part)?, true))
    }

    /// Checks the keys and the event ids that the cluster has before a new restore.
    fn check_contents(&self, client: &mut Client, target: &Target, is_created: bool) -> anyhow::Result<()> {
        if self.mode == Mode::Empty && !is_created {
            target.check_empty(client, &self.part)?;
        }
        if self.args.add_skipped {
            return Ok(());
        }
        if self.mode != Mode::Empty || !is_created {
            return known_ids::check(client, &self.part, target, self.mode);
        }

        // Clients count as soon as the namespace exists. Their events may be in the backup too, so they stop the restore
        // while that is still possible. The replies to the blocks show all other writes.
        if self.part.prefix.as_ref().is_none_or(Vec::is_empty) || target.has_keys(client, &self.part)? {
            known_ids::check_new_namespace(client, &self.part, target)?;
        }
        Ok(())
    }

    /// Checks the cluster, and creates the namespaces.
    fn prepare(&mut self, client: &mut Client) -> anyhow::Result<Prepared> {
        // It changes nothing, but needs the permission that later requests need.
        client.call(RestoreNames { session: SessionId::NONE, names: Vec::new() })?;
        let mut ids = self.sources.has_ids(&self.part).then(|| IdSender::new(client)).transpose()?;

        // Find the name of the session, and make sure that no earlier restore conflicts with the new restore.
        let earlier = Earlier::list(client)?;
        if self.mode == Mode::Missing && ids.is_none() {
            earlier.check_none_is_adding()?;
        }
        let (mut target, is_created) = self.target(client)?;
        let records = self.records(&earlier);
        let skipping_runs = self.skipping_runs(&target, &records);
        let name_with = |restore: &Restore<'_>, preference| {
            let files = names::hash_files(restore.sources.summaries, preference);
            names::of_restore(files, &restore.part, &target, restore.mode, skipping_runs.as_ref())
        };
        let name = name_with(self, self.sources.preference);
        if self.mode == Mode::Missing && ids.is_some() {
            earlier.check_none_lacks_ids(&name)?;
        }
        let mut state = earlier.state(&name);
        if state.is_none() && self.mode != Mode::Missing {
            earlier.check_no_preference_has_run(|preference| name_with(self, preference))?;
        }
        if self.args.add_skipped {
            let others = self.records(&earlier).without_job(names::job(&name));
            self.part.skipped = Some(self.find_skipped(&target, &others)?);
        }

        // Decide whether this run begins again, resumes, or has nothing to do. Without a `state`, it is a new restore.
        let begins_again = match self.mode {
            Mode::Missing => state.is_some(),
            // The part was deleted again. A full restore is not repeated, because it would bring back dropped users.
            Mode::Empty => {
                state == Some(NamedState::Complete)
                    && !self.part.is_everything()
                    && !target.has_keys(client, &self.part)?
            }
            Mode::Add => false,
        };
        if begins_again {
            state = None;
        }
        if state == Some(NamedState::Complete) {
            return Ok(Prepared { name, target, ids, earlier, state });
        }
        if state == Some(NamedState::Expired) {
            let text = format!(
                "this restore was interrupted too long ago to resume; {}, run {}, and begin again",
                earlier::UNDO_ADVICE,
                earlier::forget_command(&name)
            );
            return Err(ClientError::Refused { code: ErrorCode::SessionExpired, text }.into());
        }

        if let Some(catalog) = self.full_catalog() {
            cluster::check_login(client, catalog, self.args.partial)?;
        }
        target.check_settings(&self.part)?;
        // A restore that resumes has added keys and ids itself, so only a new one checks for those.
        if state.is_none() {
            earlier.check_none_overlaps(&name, self.mode)?;
            self.check_sources(target.period)?;
            self.check_contents(client, &target, is_created)?;
            self.check_additions(client, &target, &earlier, ids.as_ref())?;
        }

        target.create_namespaces(client, &self.part)?;
        target.check_periods(client, &self.part, self.tables(), self.args)?;
        target.check_closed(client, (&self.sources, &self.part), self.tables(), self.args, state.is_none())?;

        // The earlier session is forgotten only after all checks have passed.
        if begins_again {
            if let Some(ids) = &mut ids
                && earlier.state(&name) != Some(NamedState::Complete)
            {
                self.finish_ids(client, &name, &target, ids)?;
            }
            client.call(Op::ForgetSession { name: name.clone().into() })?;
        }
        recorder::forget(client, records.orphans)?;
        Ok(Prepared { name, target, ids, earlier, state })
    }

    /// With --add-skipped, the runs that have skipped keys of these files. After another such run, it is a new restore.
    fn skipping_runs(&self, target: &Target, records: &Records) -> Option<BTreeSet<u64>> {
        let (files, namespaces) = (self.files_hash(), target.ids());
        let all = records.with_skipped_keys();
        let own = all.filter(|(id, head, _)| head.files == files && namespaces.contains(&id.namespace));
        self.args.add_skipped.then(|| own.map(|(id, ..)| id.run).collect())
    }

    /// Refuses a new restore that would add a count twice.
    fn check_additions(
        &self,
        client: &mut Client,
        target: &Target,
        earlier: &Earlier,
        ids: Option<&IdSender>,
    ) -> anyhow::Result<()> {
        match ids {
            _ if self.args.add => self.check_none_applied(client, target, earlier),
            Some(ids) if self.args.add_skipped => self.check_no_event_replayed(client, target, ids),
            _ => Ok(()),
        }
    }

    /// Checks that the result of a finished restore is still there, and is whole. Returns the exit code.
    fn report_finished(
        &self,
        client: &mut Client,
        name: &str,
        mut target: Target,
        earlier: &Earlier,
        tally: &mut Tally,
    ) -> anyhow::Result<u8> {
        if self.args.partial {
            target.check_periods(client, &self.part, self.tables(), self.args)?;
            target.check_closed(client, (&self.sources, &self.part), self.tables(), self.args, false)?;
        }
        let (records, job) = (self.records(earlier), names::job(name));
        let heads = records.heads().filter(|(_, head)| head.job == job).map(|(id, head)| id.head_name(head));
        let names: Vec<_> = [name.to_owned()].into_iter().chain(heads).collect();
        let forget = earlier::forget_commands(names.iter().map(String::as_str));
        self.check_none_gone(client, &target, &forget)?;
        let code = self.report_skipped(client, &target, &records, job, tally)?;
        if code == 0 {
            warn(&format!("this restore has finished before, so nothing was added; to repeat it, first run {forget}"));
        }
        Ok(code)
    }

    /// Sends the event ids of the last keys that an interrupted restore of missing keys has created. These keys exist
    /// now, so only the session of that run knows them.
    fn finish_ids(&self, client: &mut Client, name: &str, target: &Target, ids: &mut IdSender) -> anyhow::Result<()> {
        let opened = Sender::open(client, name, target.clone(), Tally::of_mode(self.mode), Some(ids.clone()));
        let code = opened.as_ref().err().and_then(|error| error.downcast_ref().and_then(ClientError::code));
        if matches!(code, Some(ErrorCode::SessionExpired | ErrorCode::OtherContent)) {
            warn("an interrupted run cannot be resumed; the last keys that it has restored may lack their event ids");
            return Ok(());
        }
        let mut sender = opened?;
        let sent = self.sources.read("resuming", &self.part, |content| sender.send_again(client, content));
        sender.finish(client, sent)?;
        ids.doubled = sender.ids.as_ref().map_or(0, |ids| ids.doubled);
        sender.close(client, false)
    }

    /// Changes the cluster. Each step can be repeated. Returns the exit code.
    fn apply(
        &self,
        client: &mut Client,
        sender: &mut Sender,
        interrupt: &Interrupt,
        started: Instant,
    ) -> anyhow::Result<u8> {
        if let Some(catalog) = self.full_catalog() {
            cluster::restore_settings(client, catalog.settings)?;
        }

        sender.begin_record(client)?;

        // Names come first, so that a job that starts meanwhile does not count again.
        let names = if self.part.has_whole_namespaces() {
            names::translate(self.sources.selection.names(), &self.part, &sender.target)
        } else {
            Vec::new()
        };
        for names in names.chunks(SESSIONS_LISTED_MAX) {
            client.call(RestoreNames { session: sender.session(), names: names.to_vec() })?;
        }

        let sent = self.sources.read("restoring", &self.part, |content| {
            ensure!(interrupt.signal().is_none(), "stopped");
            sender.send(client, content)
        });
        sender.finish(client, sent)?;
        history::restore(client, &self.sources, &self.part, &sender.target, self.args.partial)?;
        sender.target.check_not_cleared(client)?;
        if self.mode == Mode::Missing {
            sender.narrow_record(client)?;
            sender.tally.save_skipped()?;
        }
        if self.part.has_whole_namespaces() && self.mode == Mode::Empty {
            client.call(ResetWindows { namespaces: sender.target.ids() })?;
        }
        let is_exact = self.part.has_whole_namespaces() && self.mode == Mode::Empty && sender.tally.is_exact();
        let tables = Vec::from_iter(self.tables());
        let closing_code = closings::restore(client, &self.sources, (&self.part, &sender.target), &tables, is_exact)?;

        // Quotas could refuse the keys, so they follow them. Users come last, so that their applications do not count
        // before all counts and quotas are back.
        if let Some(catalog) = self.full_catalog() {
            cluster::restore_quotas(client, &catalog.quotas)?;
            cluster::restore_users(client, catalog)?;
        }
        sender.close(client, true)?;
        // A restore without a record would be taken to have covered any key.
        if self.mode == Mode::Missing && sender.recorder.as_ref().is_some_and(Recorder::has_restored_nothing) {
            recorder::forget(client, [sender.name.clone()])?;
        }

        sender.target.report_left_out();
        backups::warn_of_names_in_doubt(&names);
        let keys = counted(HumanCount(sender.tally.restored), "key");
        let jobs = names.iter().filter(|saved| !saved.name.starts_with(records::NAME_PREFIX.as_bytes()));
        let names = counted(HumanCount(jobs.count() as u64), "session name");
        warn(&format!("{keys} and {names} restored in {}", HumanDuration(started.elapsed())));
        if let Some(ids) = &sender.ids {
            ids.report();
        }
        let has_doubled = sender.ids.as_ref().is_some_and(|ids| ids.doubled > 0);
        let code = sender.tally.report().max(closing_code).max(if has_doubled { EXIT_REFUSED } else { 0 });
        if self.mode == Mode::Missing {
            return Ok(code);
        }
        let has_skipped = sender.recorder.as_ref().is_some_and(|recorder| recorder.skipped > 0);
        let records = if has_skipped { self.records(&Earlier::list(client)?) } else { Records::default() };
        let job = names::job(&sender.name);
        Ok(code.max(self.report_skipped(client, &sender.target, &records, job, &mut sender.tally)?))
    }
}
