//! `dkc export`: writes all keys and their counts. The counts of each shard are those at one applied index.
//!
//! Large shards are scanned one after another, piece by piece, so a few pieces bound the memory. An open scan costs the
//! server memory and blocks other scans, so it never waits for a slow reader of the output: data that a pipe does not
//! accept yet is buffered ([`spool`]).
//!
//! A server that is restarted has forgotten its scans, and a scan also ends if too many keys change. Then that shard is
//! scanned again from its start, and its rows are taken back. That is not possible if they have gone into a pipe.
//! A split ends a scan in the same way; then the shard's children are scanned.

mod sort;
mod spool;

use crate::args::{ExportArgs, Format};
use crate::commands::namespace;
use crate::output::keys::{FORMULA_STARTS, escape, has_only};
use crate::output::spreadsheet::{quote_key, tsv_key, unquoted_csv_key};
use crate::output::{overwrite, write_line};
use crate::reader::BYTE_ORDER_MARK;
use crate::reader::exports::EarlierRows;
use crate::requests::periods::{describe_selected, in_one_period};
use crate::requests::scan::{Scan, read_whole};
use crate::warn;
use anyhow::{Context, anyhow};
use dkc::client::Scope;
use dkc::client::blocking::Client;
use dkc::output_file::{AtomicFile, is_standard_output};
use dkc::types::metering::is_group;
use dkc::types::operation::KeyState;
use dkc::types::plural::counted;
use indicatif::{HumanCount, HumanDuration, ProgressBar, ProgressStyle};
use sort::Sorter;
use spool::Spool;
use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

/// Bytes per write.
const CHUNK_BYTES: usize = 64 << 10;
/// Extensions of text files that spreadsheets open.
const TABLE_EXTENSIONS: [&str; 2] = ["tab", "tsv"];

/// How rows are written.
#[derive(Clone, Copy)]
enum RowFormat {
    Standard(Format),
    /// Text in a file that spreadsheets open: keys that look like formulas are escaped.
    Tsv,
}

impl RowFormat {
    fn new(format: Format, file: Option<&Path>) -> RowFormat {
        let extension = file.and_then(Path::extension).unwrap_or_default();
        let is_table = TABLE_EXTENSIONS.iter().any(|table| extension.eq_ignore_ascii_case(table));
        if format == Format::Text && is_table { RowFormat::Tsv } else { RowFormat::Standard(format) }
    }

    /// Whether another program reads this key as another text.
    fn escapes(self, key: &[u8]) -> bool {
        // Most keys need not be formatted a second time.
        let is_plain = has_only(key, |byte| (b' '..=b'~').contains(&byte) & (byte != b'\\'));
        if is_plain && key.first().is_none_or(|start| !FORMULA_STARTS.contains(start)) {
            return false;
        }
        match self {
            RowFormat::Standard(Format::Json) => false,
            RowFormat::Standard(Format::Csv) => unquoted_csv_key(key).as_bytes() != key,
            RowFormat::Standard(Format::Text) => escape(key).as_bytes() != key,
            RowFormat::Tsv => tsv_key(key).as_bytes() != key,
        }
    }

    /// With the `earlier` rows, also escapes a key that an import would take for a total or a quoted cell.
    fn write(
        self,
        out: &mut impl Write,
        key: &[u8],
        state: KeyState,
        earlier: &mut Option<EarlierRows>,
    ) -> io::Result<()> {
        let is_csv = matches!(self, RowFormat::Standard(Format::Csv));
        let is_json = matches!(self, RowFormat::Standard(Format::Json));
        if !is_json && earlier.as_mut().is_some_and(|earlier| earlier.add(key, state.count, !is_csv)) {
            let field = format!("\\x{:02x}{}", key[0], escape(&key[1..]));
            let (field, separator) = if is_csv { (quote_key(field.into()), ',') } else { (field.into(), '\t') };
            return writeln!(out, "{field}{separator}{}", state.count);
        }
        match self {
            RowFormat::Standard(format) => write_line(out, format, key, state),
            RowFormat::Tsv => writeln!(out, "{}\t{}", tsv_key(key), state.count),
        }
    }
}

/// Exports all counters. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of the output. An incomplete file is removed.
pub(crate) fn run(client: &mut Client, format: Format, args: &ExportArgs) -> anyhow::Result<u8> {
    let written = in_one_period(client, |client| {
        if let Some(period) = describe_selected(client)? {
            warn(&format!("exporting {period}"));
        }
        write(client, format, args)
    })?;
    if written.deadlines_left_out > 0 {
        let keys = counted(HumanCount(written.deadlines_left_out), "key");
        warn(&format!(
            "the deadlines of {keys} are left out, so they would not expire after an import; -o json, --all and \
             `dkc backup` keep them"
        ));
    }
    if client.scope() == Scope::default() {
        let others = namespace::names(client);
        if !others.is_empty() {
            let names: Vec<String> = others.iter().map(|name| escape(name.as_bytes())).collect();
            warn(&format!("without the namespaces {}; --all exports them, too", names.join(", ")));
        }
    }
    Ok(0)
}

/// What an export has written.
pub(crate) struct Written {
    pub(crate) keys: u64,
    /// The number of keys with a deadline, if the format has none.
    pub(crate) deadlines_left_out: u64,
}

/// Exports the selected counters.
///
/// # Errors
/// As for [`run`].
pub(crate) fn write(client: &mut Client, format: Format, args: &ExportArgs) -> anyhow::Result<Written> {
    let started = Instant::now();
    let format = RowFormat::new(args.format(format)?, args.file.as_deref());
    if let Some(path) = args.file.as_deref().filter(|_| !args.overwrite) {
        overwrite::check(path, None)?;
    }
    let shards = Scan::begin(client)?;
    // With the mark, Excel reads a file as UTF-8.
    let mark = if args.bom { BYTE_ORDER_MARK } else { b"" };
    let prefix = Vec::new();
    let earlier = Some(EarlierRows::default());
    let (is_sorted, groups_only) = (args.sorted, args.groups);
    let mut export =
        Export { client, format, mark, earlier, prefix, groups_only, is_sorted, shards, progress: progress() };

    let path = args.file.as_deref().filter(|path| !is_standard_output(path));
    let exported = match path {
        None => export.write_open(File::from(io::stdout().as_fd().try_clone_to_owned()?)),
        Some(path) => export.write_file(path).with_context(|| format!("{} was not written", path.display())),
    };
    export.progress.finish_and_clear();
    let exported = exported?;

    let time = HumanDuration(started.elapsed());
    warn(&format!("{} exported in {time}", counted(HumanCount(exported.keys), "key")));
    if exported.escaped > 0 {
        warn(&format!(
            "{} escaped with backslashes, which only `dkc import` reads back; for a database, export with -o json{}",
            counted(HumanCount(exported.escaped), "key"),
            if args.all { " and without --all" } else { "" }
        ));
    }
    let has_deadlines = matches!(format, RowFormat::Standard(Format::Json));
    Ok(Written { keys: exported.keys, deadlines_left_out: if has_deadlines { 0 } else { exported.deadlines } })
}

/// Prints the keys that begin with `prefix`. Returns the exit code.
///
/// # Errors
/// As for [`run`].
pub(crate) fn list(
    client: &mut Client,
    format: Format,
    prefix: Vec<u8>,
    groups_only: bool,
    is_sorted: bool,
) -> anyhow::Result<u8> {
    let shards = Scan::begin(client)?;
    let progress = ProgressBar::hidden();
    let format = RowFormat::Standard(format);
    let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    in_one_period(client, |client| {
        Export { client, format, mark: b"", earlier: None, prefix, groups_only, is_sorted, shards, progress }
            .write_open(out)
    })?;
    Ok(0)
}

fn progress() -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let template = "{wide_bar} {pos} of {len} shards, {msg}, {elapsed}";
    ProgressBar::no_length().with_style(ProgressStyle::with_template(template).expect("a valid template"))
}

struct Export<'a> {
    client: &'a mut Client,
    format: RowFormat,
    /// Bytes before the first row.
    mark: &'static [u8],
    /// `None` if the rows are not meant for an import.
    earlier: Option<EarlierRows>,
    /// Only keys that begin with these bytes.
    prefix: Vec<u8>,
    /// Only keys without a `/`.
    groups_only: bool,
    is_sorted: bool,
    shards: Scan,
    progress: ProgressBar,
}

/// What was exported.
#[derive(Default)]
struct Exported {
    keys: u64,
    /// How many of them have a deadline.
    deadlines: u64,
    /// How many of them are written in escaped form.
    escaped: u64,
}

impl Export<'_> {
    /// Writes a file that appears only when it is complete. If the path exists and is no regular file, such as a pipe,
    /// writes to it directly.
    fn write_file(&mut self, path: &Path) -> anyhow::Result<Exported> {
        if fs::metadata(path).is_ok_and(|there| !there.is_file()) {
            return self.write_open(File::options().write(true).open(path)?);
        }
        let file = AtomicFile::create(path)?;
        let exported = self.write_to(file.file(), Some(file.file()))?;
        file.finish()?;
        Ok(exported)
    }

    fn write_open(&mut self, out: File) -> anyhow::Result<Exported> {
        if out.metadata()?.is_file() {
            // Other programs may write to the same file, so it must not be truncated.
            return self.write_to(&out, None);
        }
        let spool = Arc::new(Spool::new());
        let taken = Arc::clone(&spool);
        let writer = thread::spawn(move || {
            let result = taken.write_to(&out);
            if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::BrokenPipe) {
                // The reader closed the pipe because it has enough. Do not wait for the server's answer.
                std::process::exit(0);
            }
            result
        });
        let result = self.write_to(&*spool, None);
        // After a failure, the remaining data is written for as long as this program runs, but nothing waits for it.
        spool.end();
        let exported = result?;
        writer.join().map_err(|_| anyhow!("the writer thread failed"))??;
        Ok(exported)
    }

    /// Writes all rows to `out`. `own_file` is the file behind it, if nothing else writes there.
    fn write_to(&mut self, out: impl Write, own_file: Option<&File>) -> anyhow::Result<Exported> {
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, out);
        out.write_all(self.mark)?;
        let format = self.format;
        let mut earlier = self.earlier;
        if self.is_sorted {
            let mut sorter = Sorter::new();
            let exported = self.scan(&mut sorter)?;
            sorter.finish(|key, state| format.write(&mut out, key, state, &mut earlier))?;
            out.flush()?;
            return Ok(exported);
        }
        let mut writer =
            RowWriter { out, format, own_file, shard_start: 0, has_rows: false, earlier, before_shard: earlier };
        let exported = self.scan(&mut writer)?;
        writer.out.flush()?;
        Ok(exported)
    }

    /// Scans all shards, and gives each key with its count to `rows`.
    fn scan(&mut self, rows: &mut impl RowSink) -> anyhow::Result<Exported> {
        let mut exported = Exported::default();
        if let Some(whole) = read_whole(self.client, &self.prefix)? {
            for (key, state) in whole.states().filter(|(key, _)| !self.groups_only || is_group(key)) {
                rows.add(key, state)?;
                exported.keys += 1;
            }
            return Ok(exported);
        }
        while let Some(shard) = self.shards.current() {
            self.progress.set_length(self.progress.position() + self.shards.shards_left() as u64);
            rows.begin_shard()?;
            let mut tally = None;
            match self.scan_shard(exported.keys, &mut tally, rows) {
                Ok(()) => {
                    let Exported { keys, deadlines, escaped } = tally.unwrap_or_default();
                    exported.keys += keys;
                    exported.deadlines += deadlines;
                    exported.escaped += escaped;
                    self.progress.inc(1);
                }
                Err(error) if !self.shards.retry(self.client, &error) => return Err(error),
                // It was split before its turn.
                Err(_) if tally.is_none() => {}
                Err(error) => {
                    if !rows.take_back_shard()? {
                        let text =
                            "some of its rows were written already; an export to a file would start the shard again";
                        return Err(error.context(format!("shard {shard}: {text}")));
                    }
                    self.progress.suspend(|| warn(&format!("shard {shard} is scanned again: {error}")));
                }
            }
        }
        Ok(exported)
    }

    /// Scans the current shard. `before` is the number of keys in earlier shards.
    /// `tally` counts its own keys, from the first piece on.
    fn scan_shard(&mut self, before: u64, tally: &mut Option<Exported>, rows: &mut impl RowSink) -> anyhow::Result<()> {
        let progress = &self.progress;
        let (format, groups_only) = (self.format, self.groups_only);
        self.shards.read_shard(self.client, &self.prefix, |_, found| {
            let found = Vec::from_iter(found.iter().filter(|(key, _)| !groups_only || is_group(key)));
            found.iter().try_for_each(|(key, state)| rows.add(key, *state))?;
            let Exported { keys, deadlines, escaped } = tally.get_or_insert_default();
            *escaped += found.iter().filter(|(key, _)| format.escapes(key)).count() as u64;
            *deadlines += found.iter().filter(|(_, state)| state.deadline.is_some()).count() as u64;
            *keys += found.len() as u64;
            progress.set_message(format!("{} keys", HumanCount(before + *keys)));
            Ok(())
        })
    }
}

/// Receives the rows of an export, one shard after another.
trait RowSink {
    /// The next rows are those of another shard.
    fn begin_shard(&mut self) -> io::Result<()>;
    fn add(&mut self, key: &[u8], state: KeyState) -> io::Result<()>;
    /// Drops the rows of this shard. Returns false if that is not possible.
    fn take_back_shard(&mut self) -> io::Result<bool>;
}

impl RowSink for Sorter {
    fn begin_shard(&mut self) -> io::Result<()> {
        self.mark();
        Ok(())
    }

    fn add(&mut self, key: &[u8], state: KeyState) -> io::Result<()> {
        self.push(key, state)
    }

    fn take_back_shard(&mut self) -> io::Result<bool> {
        self.rewind().map(|()| true)
    }
}

/// Writes rows as they come.
struct RowWriter<'a, W: Write> {
    out: BufWriter<W>,
    format: RowFormat,
    /// The file that `out` writes to, if nothing else does.
    own_file: Option<&'a File>,
    /// Where the rows of the current shard begin in that file.
    shard_start: u64,
    /// Whether the current shard has any.
    has_rows: bool,
    earlier: Option<EarlierRows>,
    /// The rows before the current shard.
    before_shard: Option<EarlierRows>,
}

impl<W: Write> RowSink for RowWriter<'_, W> {
    fn begin_shard(&mut self) -> io::Result<()> {
        self.has_rows = false;
        self.before_shard = self.earlier;
        if let Some(mut file) = self.own_file {
            self.out.flush()?;
            self.shard_start = file.stream_position()?;
        }
        Ok(())
    }

    fn add(&mut self, key: &[u8], state: KeyState) -> io::Result<()> {
        self.has_rows = true;
        self.format.write(&mut self.out, key, state, &mut self.earlier)
    }

    fn take_back_shard(&mut self) -> io::Result<bool> {
        if let Some(mut file) = self.own_file {
            self.out.flush()?;
            file.set_len(self.shard_start)?;
            file.seek(SeekFrom::Start(self.shard_start))?;
            self.has_rows = false;
            self.earlier = self.before_shard;
        }
        Ok(!self.has_rows)
    }
}
