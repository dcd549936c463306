//! Exports of all namespaces: `dkc export --all` writes each namespace and period to a file in a folder, and then a
//! [`manifest`]. `dkc import --all` reads such a folder.

mod closings;
mod import_all;
mod manifest;

pub(crate) use import_all::import_all;

use crate::args::{ExportArgs, Format};
use crate::import::Content;
use crate::output::keys::escape;
use crate::requests::event_ids;
use crate::requests::periods::{Retention, in_scope, unless_expired};
use crate::{export, warn};
use anyhow::{Context, bail};
use dkc::backup::Walk;
use dkc::client::blocking::Client;
use dkc::client::{ClientError, Namespace, Scope};
use dkc::output_file::{AtomicFile, sync_name};
use dkc::types::error::ErrorCode;
use dkc::types::namespace::TableKey;
use manifest::{Summary, Table};
use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::Path;

/// Writes all namespaces to a folder. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of the folder. Then the folder has no manifest.
pub(crate) fn export_all(client: &mut Client, args: &ExportArgs) -> anyhow::Result<u8> {
    let folder = args.file.as_deref().filter(|path| *path != Path::new("-"));
    let folder = folder.context("--all needs a directory to write to")?;
    note_unused_scope(client);
    // Scripts rely on the names and formats of the files.
    if args.output.is_some() {
        warn("--all writes CSV, or JSON lines if keys expire; --output has no effect");
    }

    create_durably(folder).with_context(|| folder.display().to_string())?;
    let _lock = lock(folder)?;
    let list = folder.join(manifest::FILE);
    // Release 2b067a5 left an empty manifest if the disk was full.
    if fs::metadata(&list).is_ok_and(|existing| existing.len() > 0) {
        bail!("{} already contains an export; choose a new directory", folder.display());
    }

    let namespaces = client.namespaces()?;
    let closings = closings::read(client, &namespaces)?;
    let mut all = FolderExport { folder, args, files: Vec::new() };
    in_scope(client, Scope::default(), |client| all.add(client, Table::default()))?;
    for namespace in &namespaces {
        let files_before = all.files.len();
        match all.add_namespace(client, namespace) {
            Err(error) if error.downcast_ref().and_then(ClientError::code) == Some(ErrorCode::NoNamespace) => {
                warn(&format!(
                    "namespace {} was dropped meanwhile, and is left out",
                    escape(namespace.name.as_bytes())
                ));
                all.files.truncate(files_before);
            }
            result => result?,
        }
    }

    closings::keep_lasting(client, all.files.iter_mut().map(|(table, _)| table), &closings)?;
    let omits_event_ids = warn_of_event_ids(client, all.files.iter().map(|(table, _)| table));

    // The manifest comes last, so a folder that has one is complete.
    let written = write_atomically(&list, &manifest::encode(&all.files, omits_event_ids));
    written.with_context(|| format!("the export is incomplete: {} was not written", list.display()))?;
    Ok(0)
}

/// Returns whether the tables may have event ids.
fn warn_of_event_ids<'a>(client: &mut Client, tables: impl Iterator<Item = &'a Table>) -> bool {
    const HARM: &str = "so copies of their events would be counted again after an import; `dkc backup` keeps them";
    let key = |table: &Table| {
        let namespace = table.namespace.clone().unwrap_or_default();
        let period = namespace.periods.zip(table.period).map_or(0, |(periods, start)| periods.number(start));
        TableKey { namespace: namespace.id, period }
    };
    let exported: BTreeSet<_> = tables.map(key).collect();
    match event_ids::exist(client, Walk::everything(), |table| exported.contains(&table)) {
        Ok(false) => return false,
        Ok(true) => warn(&format!("event ids are left out, {HARM}")),
        // The export is complete, also if the user may not read ids.
        Err(error) => warn(&format!("cannot look for event ids ({error}); any ids are left out, {HARM}")),
    }
    true
}

/// An export that is being written.
struct FolderExport<'a> {
    folder: &'a Path,
    args: &'a ExportArgs,
    files: Vec<(Table, Summary)>,
}

impl FolderExport<'_> {
    /// Writes the present period of a namespace, and its kept periods that have keys.
    fn add_namespace(&mut self, client: &mut Client, namespace: &Namespace) -> anyhow::Result<()> {
        let retention = Retention::of(client, namespace)?;
        let calendar = retention.as_ref().and_then(|retention| retention.calendar.clone());
        let table =
            |period| Table { namespace: Some(namespace.clone()), calendar: calendar.clone(), period, is_json: false };
        let Some(retention) = retention else {
            return in_scope(client, namespace.scope(), |client| self.add(client, table(None)));
        };
        let files_before = self.files.len();
        for number in retention.numbers() {
            let start = retention.periods.start(number);
            unless_expired(client, namespace, start, |client| {
                let is_needed = number == retention.present || !client.top_k(1)?.keys.is_empty();
                if is_needed { self.add(client, table(Some(start))) } else { Ok(()) }
            })?;
        }
        if self.files.len() == files_before {
            // All periods have expired meanwhile. An empty file carries the settings of the namespace.
            let table = table(Some(retention.periods.start(retention.present)));
            let path = self.folder.join(table.file_name(files_before));
            write_atomically(&path, "").with_context(|| format!("{} was not written", path.display()))?;
            self.record(table, &path, 0)?;
        }
        Ok(())
    }

    /// Writes the selected counters to the next file: as CSV, or as JSON if they have deadlines.
    fn add(&mut self, client: &mut Client, mut table: Table) -> anyhow::Result<()> {
        // A local read waits for no sweep, so it works on a full disk.
        table.is_json = table.period.is_none() && client.top_k_local(1)?.expiring > 0;
        loop {
            let name = table.file_name(self.files.len());
            warn(&format!("{name}: {}", table.description()));
            let path = self.folder.join(name);
            let format = if table.is_json { Format::Json } else { Format::Csv };
            let args = ExportArgs { file: Some(path.clone()), output: Some(format), ..self.args.clone() };
            let written = export::write(client, format, &args)?;
            if written.deadlines_left_out == 0 {
                return self.record(table, &path, written.keys);
            }
            // The first deadlines were set a moment ago.
            fs::remove_file(&path).with_context(|| path.display().to_string())?;
            table.is_json = true;
        }
    }

    fn record(&mut self, table: Table, path: &Path, rows: u64) -> anyhow::Result<()> {
        let content = Content::of_file(path).with_context(|| path.display().to_string())?;
        self.files.push((table, Summary { rows, content }));
        Ok(())
    }
}

fn note_unused_scope(client: &Client) {
    if client.scope() != Scope::default() {
        warn("--all means all namespaces and periods; --namespace and --at have no effect");
    }
}

fn write_atomically(path: &Path, text: &str) -> anyhow::Result<()> {
    let file = AtomicFile::create(path)?;
    file.file().write_all(text.as_bytes())?;
    Ok(file.finish()?)
}

/// Creates a folder and its missing parents, so that they survive a power failure.
fn create_durably(folder: &Path) -> io::Result<()> {
    let folder = std::path::absolute(folder)?;
    let missing = folder.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    fs::create_dir_all(&folder)?;
    folder.ancestors().take(missing).try_for_each(|created| sync_name(created, &File::open(created)?))
}

/// Keeps other exports out of a folder until the result is dropped.
fn lock(folder: &Path) -> anyhow::Result<File> {
    let handle = File::open(folder).with_context(|| folder.display().to_string())?;
    match handle.try_lock() {
        Err(TryLockError::WouldBlock) => bail!("another export is writing to {}", folder.display()),
        // Some network file systems cannot lock a folder.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(handle),
    }
}
