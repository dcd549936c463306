//! `dkc restore`: checks backup files, and then adds what they hold to a cluster.
//!
//! A restore is an ordinary client. It runs in a named session, whose name depends only on the files and on the part that
//! is restored. So an interrupted restore resumes, a finished one adds nothing, and the cluster knows that one is unfinished.
//!
//! | file | what it does |
//! |---|---|
//! | `part` | says what the options select |
//! | `target` | checks and prepares the cluster |
//! | `names` | makes the name of the session, and translates the names in the backup |
//! | `sender` | sends blocks as numbered increments |
//! | `cluster` | restores settings and users |

mod cluster;
mod names;
mod part;
mod sender;
mod target;

use crate::args::RestoreArgs;
use crate::commands::change::failed_after;
use crate::commands::expiry::check_level_of_deadlines;
use crate::commands::session;
use crate::input::backups::{self as input, CHUNK_BYTES, Checked};
use crate::input::source::shown;
use crate::interrupt::{self, Interrupt};
use crate::output::backups::{self, counted};
use crate::output::shell;
use crate::requests::periods::in_scope;
use crate::{EXIT_REFUSED, report_result, warn};
use anyhow::{Context, ensure};
use dkc::backup::{Catalog, Item, Reader, Selection, SourceId, Summary};
use dkc::client::blocking::Client;
use dkc::client::{ClientError, Scope};
use dkc::types::error::ErrorCode;
use dkc::types::ids::SessionId;
use dkc::types::limits::SESSIONS_LISTED_MAX;
use dkc::types::session::NamedState;
use dkc::wire::calls::backups::{ResetWindows, RestoreNames};
use indicatif::HumanDuration;
use part::Part;
use sender::Sender;
use std::io::{BufReader, Seek};
use std::time::Instant;
use target::Target;

/// Restores files. Returns the exit code.
///
/// # Errors
/// The files or the cluster do not pass the checks. Later errors are printed here.
pub(crate) fn run(client: &mut Client, args: &RestoreArgs) -> anyhow::Result<u8> {
    const UNCHANGED: &str = "nothing was restored";
    let started = Instant::now();
    let (files, summaries) = input::check_all(&args.files).context(UNCHANGED)?;
    let selection = Selection::of(&summaries).context(UNCHANGED)?;
    let part = Part::new(client, args, &selection).context(UNCHANGED)?;
    let restore = Restore { args, files, summaries: &summaries, selection, part };
    restore.report_sources().context(UNCHANGED)?;
    in_scope(client, Scope::default(), |client| {
        let Some((name, target)) = restore.prepare(client).context(UNCHANGED)? else { return Ok(0) };
        let sender = Sender::open(client, &name, target)?;
        let interrupt = Interrupt::listen()?;
        interrupt.stop_calls(client);
        let result = restore.apply(client, sender, &interrupt, started).map_err(|error| failed_after(true, error));
        let result = result.context("the restore is unfinished; run the same command again, and nothing counts twice");
        let code = report_result(result);
        Ok(if code == 0 { 0 } else { interrupt::exit_code_after(interrupt.signal(), code) })
    })
}

struct Restore<'a> {
    args: &'a RestoreArgs,
    files: Vec<Checked>,
    summaries: &'a [Summary],
    selection: Selection<'a>,
    part: Part,
}

impl Restore<'_> {
    /// The catalog, if this is a full restore: only that brings back settings and users.
    fn full_catalog(&self) -> Option<&Catalog> {
        self.selection.catalog.map(|(_, catalog)| catalog).filter(|_| self.part.is_everything() && !self.args.add)
    }

    /// Prints where each range of hashes comes from, and what may be missing.
    fn report_sources(&self) -> anyhow::Result<()> {
        let (selection, path) = (&self.selection, |file: usize| shown(&self.files[file].path));
        if let ([Summary { header, catalog: Some(catalog), .. }], false) = (self.summaries, selection.has_gaps())
            && header.salvaged.is_none()
        {
            warn(&format!("{}: {}; {}", path(0), backups::origin(header), backups::completeness(&catalog.freshness)));
            return Ok(());
        }
        for span in &selection.spans {
            let source = span.source.map_or("NO SOURCE".to_owned(), |source| {
                format!("from {}, {}", path(source.file), backups::freshness(&selection.range(source).freshness))
            });
            warn(&format!("{}: {source}", backups::hashes(span.first, span.last)));
        }
        warn(&match selection.catalog {
            Some((file, catalog)) => {
                format!("names and settings: from {}, {}", path(file), backups::freshness(&catalog.freshness))
            }
            None => "names and settings: NO SOURCE; namespaces are called salvaged-N".to_owned(),
        });
        let mut sources = selection.spans.iter().filter_map(|span| span.source);
        if sources.any(|source| self.summaries[source.file].header.salvaged.is_some()) {
            warn(backups::SALVAGE_NOTE);
        }
        if selection.has_unknown_sessions() {
            warn("the counts are newer than the session names: the last jobs would count again if they were repeated");
        }
        ensure!(
            self.args.partial || !selection.has_gaps(),
            "some hashes have no source; add the files of other nodes or an older backup, or do without their keys: --partial"
        );
        Ok(())
    }

    /// Checks the cluster, and creates the namespaces. Returns the name of the session, or `None` if the restore is done.
    fn prepare(&self, client: &mut Client) -> anyhow::Result<Option<(String, Target)>> {
        // It changes nothing, but needs the right and the format level that later requests need.
        client.call(RestoreNames { session: SessionId::NONE, names: Vec::new() })?;
        if self.summaries.iter().any(|summary| !summary.deadlines.is_empty()) {
            check_level_of_deadlines(client)?;
        }
        let mut target = Target::find(client, &self.part)?;
        let name = names::of_restore(self.summaries, &self.part, &target);
        let forget = format!("`dkc session forget {}`", shell::quote(&name));
        let mut sessions = session::with_prefix(client, &name.as_bytes()[..name.len() - 1])?.into_iter();
        let state = sessions.find(|session| session.name == name.as_bytes()).map(|session| session.state);
        if state == Some(NamedState::Complete) {
            warn(&format!("this restore has finished before, so nothing was added; to repeat it, first run {forget}"));
            return Ok(None);
        }
        if state == Some(NamedState::Expired) {
            let text = format!(
                "this restore was interrupted too long ago to resume; delete what it has added, run {forget}, and begin again"
            );
            return Err(ClientError::Refused { code: ErrorCode::SessionExpired, text }.into());
        }
        if let Some(catalog) = self.full_catalog() {
            cluster::check_login(client, catalog, self.args.partial)?;
        }
        target.check_settings(&self.part)?;
        if state.is_none() && !self.args.add {
            target.check_empty(client, &self.part)?;
        }
        target.create_namespaces(client, &self.part)?;
        let tables = self.summaries.iter().enumerate().flat_map(|(file, summary)| {
            summary.tables.keys().filter(move |table| self.selection.includes(file, **table))
        });
        target.check_periods(client, tables.map(|table| table.scope), self.args.partial)?;
        Ok(Some((name, target)))
    }

    /// Changes the cluster. Each step can be repeated. Returns the exit code.
    fn apply(
        &self,
        client: &mut Client,
        mut sender: Sender,
        interrupt: &Interrupt,
        started: Instant,
    ) -> anyhow::Result<u8> {
        if let Some(catalog) = self.full_catalog() {
            cluster::restore_settings(client, catalog.settings)?;
        }
        // Names come first, so that a job that starts meanwhile does not count again.
        let catalog = self.selection.catalog.filter(|_| self.part.has_whole_namespaces());
        let names = catalog.map_or(&[][..], |(_, catalog)| &catalog.names);
        let names = names::translate(names, &self.part, &sender.target);
        for names in names.chunks(SESSIONS_LISTED_MAX) {
            client.call(RestoreNames { session: sender.session(), names: names.to_vec() })?;
        }
        let sent = self.send_blocks(client, &mut sender, interrupt);
        // After a failure, the requests in flight still have to end.
        sent.and(sender.drain(client))?;
        if self.part.has_whole_namespaces() && !self.args.add {
            client.call(ResetWindows { namespaces: sender.target.ids() })?;
        }
        // Users come last, so that their applications do not count before all counts are back.
        if let Some(catalog) = self.full_catalog() {
            cluster::restore_users(client, catalog)?;
        }
        sender.close(client, true)?;

        sender.target.report_left_out();
        backups::warn_of_names_in_doubt(&names);
        let (keys, names) = (counted(sender.keys, "key"), counted(names.len() as u64, "session name"));
        warn(&format!("{keys} and {names} restored in {}", HumanDuration(started.elapsed())));
        if self.summaries.iter().any(|summary| !summary.deadlines.is_empty()) {
            warn("keys keep their deadlines; a key whose deadline has passed is in that number, but was not added");
        }
        if sender.overflows > 0 {
            warn(&format!("{} not changed: the sum would overflow", counted(sender.overflows, "key")));
            return Ok(EXIT_REFUSED);
        }
        Ok(0)
    }

    /// Reads the files a second time, and sends the keys that are selected.
    fn send_blocks(&self, client: &mut Client, sender: &mut Sender, interrupt: &Interrupt) -> anyhow::Result<()> {
        let bytes = self.summaries.iter().map(|summary| summary.totals.bytes).sum();
        let progress = backups::progress("restoring {wide_bar} {bytes} of {total_bytes}, {eta} left", bytes);
        for (position, (Checked { path, file }, summary)) in self.files.iter().zip(self.summaries).enumerate() {
            let changed = || format!("{} has changed since it was checked", shown(path));
            let mut file = file;
            file.rewind().with_context(|| shown(path))?;
            let input = BufReader::with_capacity(CHUNK_BYTES, progress.wrap_read(file));
            let (mut reader, mut ranges) = (Reader::new(input).with_context(changed)?, 0);
            loop {
                ensure!(interrupt.signal().is_none(), "stopped");
                match reader.next_item().with_context(changed)? {
                    Item::Range(_) => {
                        ranges += 1;
                        ensure!(ranges <= summary.ranges.len(), changed());
                    }
                    Item::Block(mut block) => {
                        self.selection.filter(SourceId { file: position, range: ranges - 1 }, &mut block);
                        if let Some(prefix) = &self.part.prefix {
                            block.retain(|key| key.starts_with(prefix));
                        }
                        sender.send(client, &block)?;
                    }
                    Item::End(_, totals) => {
                        ensure!(totals == summary.totals, changed());
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}
