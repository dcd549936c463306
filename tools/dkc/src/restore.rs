//! `dkc restore`: checks backup files, and then adds what they hold to a cluster.
//!
//! A restore is an ordinary client. It runs in a named session, whose name depends only on the files and on the part
//! that is restored. So an interrupted restore resumes, a finished one adds nothing, and the cluster knows that one is
//! unfinished. A restore of missing keys is idempotent by itself. So each run forgets the name first, and looks at
//! every key again.
//!
//! | file | what it does |
//! |---|---|
//! | `part` | says what the options select |
//! | `sources` | chooses among the files, and reads them |
//! | `target` | checks and prepares the cluster |
//! | `known_ids` | finds event ids in the cluster that would hide later events |
//! | `names` | makes the name of the session, and translates the names in the backup |
//! | `earlier` | finds earlier restores, and refuses to add their counts again |
//! | `sender` | sends blocks as numbered increments |
//! | `event_ids` | sends the event ids of the keys that were restored |
//! | `history` | restores the event ids of keys that are gone, and what namespaces have forgotten |
//! | `tally` | says what happens to each key, and counts the outcomes |
//! | `cluster` | restores settings, memory quotas and users |

mod cluster;
mod earlier;
mod event_ids;
mod history;
mod known_ids;
mod names;
mod part;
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
use crate::{report_result, warn};
use anyhow::{Context, ensure};
use dkc::backup::Catalog;
use dkc::client::blocking::Client;
use dkc::client::core::Op;
use dkc::client::{ClientError, Scope};
use dkc::types::error::ErrorCode;
use dkc::types::ids::SessionId;
use dkc::types::limits::SESSIONS_LISTED_MAX;
use dkc::types::plural::counted;
use dkc::types::session::NamedState;
use dkc::wire::calls::backups::{ResetWindows, RestoreNames};
use earlier::Earlier;
use event_ids::IdSender;
use indicatif::HumanCount;
use indicatif::HumanDuration;
use part::Part;
use sender::Sender;
use sources::Sources;
use std::time::Instant;
use tally::{Mode, Tally};
use target::Target;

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
    let tally = Tally::new(args).context(UNCHANGED)?;
    let restore = Restore { args, mode: Mode::of(args), sources, part };
    in_scope(client, Scope::default(), |client| {
        let Some(Prepared { name, target, ids }) = restore.prepare(client).context(UNCHANGED)? else { return Ok(0) };
        let mut sender = Sender::open(client, &name, target, tally, ids)?;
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
}

impl Restore<'_> {
    /// The catalog, if this is a full restore: only that brings back settings, quotas and users.
    fn full_catalog(&self) -> Option<&Catalog> {
        if !self.part.is_everything() || self.mode != Mode::Empty {
            return None;
        }
        self.sources.selection.catalog.map(|(_, catalog)| catalog)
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

    /// Checks the cluster, and creates the namespaces. Returns `None` if the restore has finished before.
    fn prepare(&self, client: &mut Client) -> anyhow::Result<Option<Prepared>> {
        // It changes nothing, but needs the permission that later requests need.
        client.call(RestoreNames { session: SessionId::NONE, names: Vec::new() })?;
        let ids = self.sources.has_ids(&self.part).then(|| IdSender::new(client)).transpose()?;

        // Find the name of the session, and make sure that no earlier restore conflicts with the new restore.
        let earlier = Earlier::list(client)?;
        if self.mode == Mode::Missing && ids.is_none() {
            earlier.check_none_is_adding()?;
        }
        let (mut target, is_created) = self.target(client)?;
        let name_with =
            |preference| names::of_restore(self.sources.summaries, preference, &self.part, &target, self.mode);
        let name = name_with(self.sources.preference);
        if self.mode == Mode::Missing && ids.is_some() {
            earlier.check_none_lacks_ids(&name)?;
        }
        let forget = earlier::forget_command(&name);
        let mut state = earlier.state(&name);
        if state.is_none() && self.mode != Mode::Missing {
            earlier.check_no_preference_has_run(name_with)?;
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
            warn(&format!(
                "this restore has finished before, so nothing was added; --missing restores keys that were deleted \
                 since; to repeat all of it, first run {forget}"
            ));
            return Ok(None);
        }
        if state == Some(NamedState::Expired) {
            let text = format!(
                "this restore was interrupted too long ago to resume; {}, run {forget}, and begin again",
                earlier::UNDO_ADVICE
            );
            return Err(ClientError::Refused { code: ErrorCode::SessionExpired, text }.into());
        }

        if let Some(catalog) = self.full_catalog() {
            cluster::check_login(client, catalog, self.args.partial)?;
        }
        target.check_settings(&self.part)?;
        // A restore that resumes has added keys and ids itself, so only a new one checks for those.
        if state.is_none() {
            self.check_sources(target.period)?;
            self.check_contents(client, &target, is_created)?;
        }

        target.create_namespaces(client, &self.part)?;
        let tables = self.sources.summaries.iter().enumerate().flat_map(|(file, summary)| {
            summary.tables.keys().filter(move |table| self.sources.selection.includes(file, **table))
        });
        target.check_periods(client, &self.part, tables.map(|table| table.scope), self.args)?;

        // The earlier session is forgotten only after all checks have passed.
        if begins_again {
            if let Some(ids) = &ids
                && earlier.state(&name) != Some(NamedState::Complete)
            {
                self.finish_ids(client, &name, &target, ids)?;
            }
            client.call(Op::ForgetSession { name: name.clone().into() })?;
        }
        Ok(Some(Prepared { name, target, ids }))
    }

    /// Sends the event ids of the last keys that an interrupted restore of missing keys has created. These keys exist
    /// now, so only the session of that run knows them.
    fn finish_ids(&self, client: &mut Client, name: &str, target: &Target, ids: &IdSender) -> anyhow::Result<()> {
        let opened = Sender::open(client, name, target.clone(), Tally::of_mode(self.mode), Some(ids.clone()));
        let code = opened.as_ref().err().and_then(|error| error.downcast_ref().and_then(ClientError::code));
        if matches!(code, Some(ErrorCode::SessionExpired | ErrorCode::OtherContent)) {
            warn("an interrupted run cannot be resumed; the last keys that it has restored may lack their event ids");
            return Ok(());
        }
        let mut sender = opened?;
        let sent = self.sources.read("resuming", &self.part, |content| sender.send_again(client, content));
        sender.finish(client, sent)?;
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
        sender.tally.save_skipped()?;
        if self.part.has_whole_namespaces() && self.mode == Mode::Empty {
            client.call(ResetWindows { namespaces: sender.target.ids() })?;
        }

        // Quotas could refuse the keys, so they follow them. Users come last, so that their applications do not count
        // before all counts and quotas are back.
        if let Some(catalog) = self.full_catalog() {
            cluster::restore_quotas(client, &catalog.quotas)?;
            cluster::restore_users(client, catalog)?;
        }
        sender.close(client, true)?;

        sender.target.report_left_out();
        backups::warn_of_names_in_doubt(&names);
        let keys = counted(HumanCount(sender.tally.restored), "key");
        let names = counted(HumanCount(names.len() as u64), "session name");
        warn(&format!("{keys} and {names} restored in {}", HumanDuration(started.elapsed())));
        if !sender.has_matched() && !self.part.is_everything() {
            warn(&format!("nothing matched: the backup has no key{}", self.part.describe(&self.sources.selection)));
        }
        if let Some(ids) = &sender.ids {
            ids.report();
        }
        Ok(sender.tally.report())
    }
}
