//! `dkc import --all`: checks a whole export, and then adds its counts.

use super::manifest::{self, Summary, Table};
use super::{closings, note_unused_scope};
use crate::args::{FileFormat, Format, ImportArgs, UsageError};
use crate::commands::change::failed_after;
use crate::commands::namespace::{create_saved, note_met, settings_of};
use crate::import::{self, Content};
use crate::interrupt::{self, Interrupt};
use crate::output::keys::escape;
use crate::output::terminal::JsonEscaper;
use crate::output::{csv_field, periods, shell};
use crate::reader::Options;
use crate::requests::periods::{Retention, in_scope};
use crate::{EXIT_OTHER, EXIT_REFUSED, EXIT_UNKNOWN, EXIT_UNREACHABLE, warn};
use anyhow::{Context, bail, ensure};
use dkc::client::blocking::Client;
use dkc::client::{ClientError, Namespace, Scope};
use dkc::types::totals::Totals;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Maximum size of a manifest. A cluster at its limits of namespaces and periods needs a fifth of it.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;
const LACKS_IDS: &str = "the export may lack event ids, so events that are sent again would count twice; use \
                         `dkc backup` and `dkc restore`, or accept that with --without-event-ids";

/// Namespaces of the cluster, by name.
type Namespaces = BTreeMap<String, Namespace>;

/// A file that has passed all checks.
struct CheckedFile {
    table: Table,
    summary: Summary,
    keys: import::KeySample,
    /// The arguments that import it.
    args: ImportArgs,
}

impl CheckedFile {
    /// Opens the file again. An export may have more files than a process can keep open.
    fn open(&self) -> anyhow::Result<import::CheckedFile> {
        let Summary { content, rows } = self.summary;
        import::CheckedFile::reopen(&self.args.file, reading(&self.table), content, rows, self.keys.clone())
    }

    /// The totals of its rows, if its period was closed.
    fn closed_totals(&self, interrupt: &Interrupt) -> anyhow::Result<Totals> {
        let period = self.table.namespace.as_ref().zip(self.table.period);
        let is_closed = period.is_some_and(|(namespace, start)| namespace.closing.covers(start));
        if is_closed { self.open()?.totals(interrupt) } else { Ok(Totals::default()) }
    }
}

fn reading(table: &Table) -> Options {
    Options::of_export(if table.is_json { FileFormat::Json } else { FileFormat::Csv })
}

/// Imports a folder that `dkc export --all` has written. Returns the highest exit code.
///
/// # Errors
/// Those of the cluster and of the folder. It can be repeated: what was imported is not added again.
pub(crate) fn import_all(client: &mut Client, format: Format, args: &ImportArgs) -> anyhow::Result<u8> {
    import::until_signal(|interrupt| {
        let checked = check_export(args, interrupt);
        let (files, omits_event_ids) =
            checked.with_context(|| format!("nothing was imported: {} has no complete export", args.file.display()))?;
        let lacks_ids = omits_event_ids && !args.without_event_ids;
        if args.dry_run {
            note_unused_scope(client);
            print_files(format, &files)?;
            warn(&format!(
                "the export has passed all checks{}; nothing was counted",
                if lacks_ids { format!(", but {LACKS_IDS}") } else { String::new() }
            ));
            return Ok(0);
        }
        if lacks_ids {
            return Err(import::refusal(format!("nothing was counted: {LACKS_IDS}")));
        }

        check_scope(client, &files)?;
        let existing = check_namespaces(client, &files).context("nothing was counted")?;
        check_keys(client, &files, &existing, interrupt).context("nothing was counted")?;
        let namespaces = create_namespaces(client, &files).context("nothing was counted")?;
        load(client, &files, &namespaces, interrupt)
    })
}

/// Where the rows of a file go; `None` if the cluster does not have that namespace, or that period.
fn scope_of(client: &mut Client, table: &Table, namespaces: &Namespaces) -> Result<Option<Scope>, ClientError> {
    let Some(exported) = &table.namespace else { return Ok(Some(Scope::default())) };
    let Some(namespace) = namespaces.get(&exported.name) else { return Ok(None) };
    note_met(namespace);
    let is_missing = Retention::of(client, namespace)?.zip(table.period).is_some_and(|(kept, start)| {
        kept.has_expired(start) || kept.periods.number(kept.start_of(start)) > kept.present
    });
    Ok((!is_missing).then_some(Scope { namespace: namespace.id, at: table.period }))
}

/// Refuses the whole export if one of its files would be refused.
fn check_keys(
    client: &mut Client,
    files: &[CheckedFile],
    existing: &Namespaces,
    interrupt: &Interrupt,
) -> anyhow::Result<()> {
    for file in files.iter().filter(|file| file.summary.rows > 0 && !file.args.add) {
        let Some(scope) = scope_of(client, &file.table, existing)? else { continue };
        let opened = file.open()?;
        in_scope(client, scope, |client| import::check_exported(client, &opened, &file.args, interrupt))
            .with_context(|| file.table.description())?;
    }
    Ok(())
}

fn load(
    client: &mut Client,
    files: &[CheckedFile],
    namespaces: &Namespaces,
    interrupt: &Interrupt,
) -> anyhow::Result<u8> {
    let (mut code, mut has_imported) = (0, false);
    // Limits come first, so that no client finds a count without its limit.
    let mut ordered = Vec::from_iter(files.iter().enumerate().filter(|(_, file)| file.summary.rows > 0));
    ordered.sort_by_key(|(_, file)| !file.table.is_companion());
    for (number, file) in ordered {
        let name = file.table.file_name(number);
        let scope = scope_of(client, &file.table, namespaces);
        let Some(scope) = scope.map_err(|error| failed_after(has_imported, error.into()))? else {
            warn(&format!("{name} was skipped: {}, is no longer kept", file.table.description()));
            code = code.max(EXIT_OTHER);
            continue;
        };

        warn(&format!("{name}: {}", file.table.description()));
        let result =
            in_scope(client, scope, |client| import::load_exported(client, &file.open()?, &file.args, interrupt));
        let result = match (result, interrupt.signal()) {
            (Err(_), Some(signal)) => interrupt::exit_code(signal),
            // That exit code would mean that nothing was counted.
            (Ok(EXIT_UNREACHABLE), _) if has_imported => EXIT_UNKNOWN,
            (result, _) => result.map_err(|error| failed_after(has_imported, error))?,
        };
        (code, has_imported) = (code.max(result), true);
        // Refused rows do not concern other files. A signal or an outage does.
        if ![0, EXIT_REFUSED].contains(&result) {
            warn(&format!("stopped at {name}: run it again to resume; nothing is counted twice"));
            return Ok(code);
        }
    }

    // Top-ups are closed with their metered namespace.
    let namespaces = files.chunk_by(|one, next| one.table.namespace == next.table.namespace);
    for files in namespaces.filter(|files| !files[0].table.is_companion()) {
        let totals: anyhow::Result<Vec<_>> =
            files.iter().map(|file| Ok((&file.table, file.closed_totals(interrupt)?))).collect();
        let closed = totals.and_then(|totals| closings::restore(client, &totals, files[0].args.add));
        code = code.max(closed.map_err(|error| failed_after(has_imported, error))?);
    }
    Ok(code)
}

/// Refuses an export with keys outside the namespace and the period that the options select.
fn check_scope(client: &mut Client, files: &[CheckedFile]) -> anyhow::Result<()> {
    let scope = client.scope();
    if scope == Scope::default() {
        return Ok(());
    }
    let selected = client.namespaces()?.into_iter().find(|namespace| namespace.id == scope.namespace);
    let selected = selected.context("the selected namespace was dropped; nothing was counted")?;
    let period = selected.periods.zip(scope.at).map(|(periods, time)| periods.start(periods.number(time)));
    let is_selected = |table: &Table| {
        table
            .namespace
            .as_ref()
            .is_some_and(|exported| [&*exported.name, exported.owner_name()].contains(&&*selected.name))
            && (period.is_none() || period == table.period)
    };
    if let Some(file) = files.iter().find(|file| file.summary.rows > 0 && !is_selected(&file.table)) {
        let text = format!(
            "import --all would also add to {}; leave out --namespace and --at, or import a single file, which \
             --dry-run lists",
            file.table.description()
        );
        return Err(UsageError(text).into());
    }
    Ok(())
}

/// Reads the manifest and all files. Also returns whether the export has omitted event ids.
fn check_export(args: &ImportArgs, interrupt: &Interrupt) -> anyhow::Result<(Vec<CheckedFile>, bool)> {
    let folder = args.file.as_path();
    let text = read_manifest(&folder.join(manifest::FILE)).context(manifest::FILE)?;
    let entries = manifest::decode(&text).context(manifest::FILE)?;
    if entries.iter().any(|(_, summary)| summary.is_none()) {
        let next = Table::default().file_name(entries.len());
        ensure!(
            !folder.join(&next).exists(),
            "{} does not list {next}, so it seems truncated; if {next} is left from another export, remove it",
            manifest::FILE
        );
        warn("this export of an older version has no checksums, so some kinds of damage cannot be noticed");
    }
    let check = |(number, (table, listed)): (usize, (Table, Option<Summary>))| {
        let name = table.file_name(number);
        let args = ImportArgs { file: folder.join(&name), ..args.clone() };
        let (summary, keys) = check_file(&args.file, &table, listed, interrupt).context(name)?;
        Ok(CheckedFile { table, summary, keys, args })
    };
    let files = entries.into_iter().enumerate().map(check).collect::<anyhow::Result<_>>()?;
    Ok((files, manifest::omits_event_ids(&text)))
}

fn read_manifest(path: &Path) -> anyhow::Result<String> {
    let text = io::read_to_string(open_regular(path)?.take(MANIFEST_BYTES_MAX + 1))?;
    ensure!(text.len() as u64 <= MANIFEST_BYTES_MAX, "it has more than {MANIFEST_BYTES_MAX} bytes");
    Ok(text)
}

/// Opening a FIFO would block, and a device may never end.
fn open_regular(path: &Path) -> anyhow::Result<File> {
    ensure!(path.metadata()?.is_file(), "it is not a regular file");
    Ok(File::open(path)?)
}

/// Reads a file, and compares it with what the manifest has `listed`.
fn check_file(
    path: &Path,
    table: &Table,
    listed: Option<Summary>,
    interrupt: &Interrupt,
) -> anyhow::Result<(Summary, import::KeySample)> {
    let file = open_regular(path)?;
    let content = Content::of_file(path)?;
    if let Some(Summary { content: listed, .. }) = listed {
        ensure!(content.bytes == listed.bytes, "it has {} bytes, but {} were exported", content.bytes, listed.bytes);
        ensure!(content == listed, "its checksum does not match");
    }
    if let Some(last) = content.bytes.checked_sub(1) {
        let mut byte = [0];
        file.read_exact_at(&mut byte, last)?;
        ensure!(byte == *b"\n", "it is truncated within a row");
    }
    let import::CheckedFile { rows, keys, .. } = import::CheckedFile::open(path, reading(table), interrupt)?;
    if let Some(listed) = listed {
        ensure!(rows == listed.rows, "{rows} rows were read, but {} were exported", listed.rows);
    }
    Ok((Summary { rows, content }, keys))
}

/// Prints a line for each file: its name, its counters, and the number of its rows.
fn print_files(format: Format, files: &[CheckedFile]) -> io::Result<()> {
    let mut out = JsonEscaper::new(io::BufWriter::new(io::stdout().lock()), format);
    for (number, CheckedFile { table, summary: Summary { rows, .. }, .. }) in files.iter().enumerate() {
        let name = table.file_name(number);
        match format {
            Format::Text => writeln!(out, "{name}\t{}\t{rows}", table.description())?,
            Format::Csv => {
                let namespace = csv_field(table.namespace.as_ref().map_or("", |namespace| &namespace.name));
                let period = table.period.map(|start| start.to_string()).unwrap_or_default();
                writeln!(out, "{name},{namespace},{period},{rows}")?;
            }
            Format::Json => {
                let mut object = table.to_json(number);
                object["rows"] = (*rows).into();
                writeln!(out, "{object}")?;
            }
        }
    }
    out.flush()
}

/// The namespaces of an export, each with one of its tables.
fn namespaces_of(files: &[CheckedFile]) -> impl Iterator<Item = (&Namespace, &Table)> {
    files.iter().filter_map(|file| Some((file.table.namespace.as_ref()?, &file.table)))
}

/// Returns the namespaces of an export that exist. They must have the same settings.
fn check_namespaces(client: &mut Client, files: &[CheckedFile]) -> anyhow::Result<Namespaces> {
    let mut found = Namespaces::new();
    if namespaces_of(files).next().is_none() {
        return Ok(found);
    }
    let existing = client.describe_namespaces()?;
    for (exported, table) in namespaces_of(files) {
        let Some(info) = existing.iter().find(|info| info.namespace.name == exported.name) else { continue };
        let settings = settings_of(exported, table.calendar.as_ref());
        // As in a creation, the default id TTL accepts any other. The keys fit into one shard as into many.
        let Namespace { id_ttl_seconds, is_one_shard, .. } = *exported;
        let present = Namespace { id_ttl_seconds, is_one_shard, ..info.namespace.clone() };
        if settings_of(&present, info.calendar.as_ref()) != settings
            || !info.namespace.accepts_id_ttl(exported.id_ttl_seconds)
        {
            let name = escape(exported.name.as_bytes());
            return Err(import::refusal(format!(
                "namespace {name} exists with other settings; the export has {settings}"
            )));
        }
        found.insert(exported.name.clone(), info.namespace.clone());
    }
    Ok(found)
}

/// Creates the namespaces of an export, and checks that the cluster can take their periods.
fn create_namespaces(client: &mut Client, files: &[CheckedFile]) -> anyhow::Result<Namespaces> {
    let (mut created, existing) = (Namespaces::new(), client.namespaces()?);
    for (exported, table) in namespaces_of(files) {
        if !created.contains_key(&exported.name) {
            let is_one_shard = exported.is_one_shard && existing.iter().all(|one| one.name != exported.name);
            let exported = &Namespace { is_one_shard, ..exported.clone() };
            // If the namespace exists with the same settings, this returns it. Companions come with their parent.
            let namespace = match table.is_companion() {
                true => client.namespace(&exported.name)?,
                false => create_saved(client, exported, table.calendar.as_ref())?,
            };
            created.insert(exported.name.clone(), namespace);
        }
    }

    // All namespaces exist by now, so that single files can be imported after a refusal.
    for (number, CheckedFile { table, summary, .. }) in files.iter().enumerate() {
        let Some(exported) = &table.namespace else { continue };
        let retention = Retention::of(client, &created[&exported.name])?;
        // A namespace without periods has no retention, and nothing to check.
        let Some((kept, start)) = retention.zip(table.period) else { continue };
        if let Some(calendar) = &table.calendar
            && summary.rows > 0
            && kept.start_of(start) != start
        {
            bail!(
                "{}, begins at another time in the cluster, because the rules of the time zone differ; to keep all \
                 counts, import each file that --dry-run lists by its date, like `dkc -n={} --at {} import {}`",
                table.description(),
                shell::quote(&exported.name),
                periods::date(start, calendar),
                table.file_name(number)
            );
        }
        if kept.periods.number(kept.start_of(start)) > kept.present {
            bail!("{}, has not begun by the cluster's clock; check the clocks of its nodes", table.description());
        }
    }
    Ok(created)
}
