//! The file of an import. It is checked as a whole before anything is sent.
//!
//! If a mistake was found after half of a file was counted, the corrected file would have another session, and would be
//! counted again from its start. So a pipe is first copied to a temporary file. Every pass reads the same open file:
//! opening its path again could count another file under the name of this one.

use super::claims::KeySample;
use crate::input::source::{Observed, Source, Stoppable, shown};
use crate::interrupt::Interrupt;
use crate::reader::decode::Decompressed;
use crate::reader::{self, Error, Event, Options, Receiver};
use crate::warn;
use anyhow::{Context, ensure};
use dkc::types::totals::Totals;
use rustix::event::{PollFd, PollFlags, poll};
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, IsTerminal, Read, Seek, Write};
use std::path::Path;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// Bytes per read.
const CHUNK_BYTES: usize = 256 << 10;
/// Notes that are printed, at most. Each part of a joined file may have one.
const NOTES_MAX: usize = 100;
const NO_ROOM: &str = "cannot copy it to a temporary file; set TMPDIR to a directory with room for it";

/// Identifies the bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) bytes: u64,
    /// XXH3 with 128 bits.
    pub(crate) hash: u128,
}

impl Content {
    /// Reads a whole file.
    pub(crate) fn of_file(path: &Path) -> io::Result<Content> {
        Content::of(&File::open(path)?)
    }

    fn of(file: &File) -> io::Result<Content> {
        let mut hashed = Hashed::new(file);
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, &mut hashed), &mut io::sink())?;
        Ok(hashed.content())
    }
}

/// A file that has passed all checks.
pub(crate) struct CheckedFile {
    file: File,
    options: Options,
    /// Its bytes as they are stored.
    pub(crate) content: Content,
    pub(super) decompressed: Content,
    /// Identifies the columns that are read; `None` if they need no options.
    pub(super) columns: Option<String>,
    pub(crate) rows: u64,
    pub(super) has_deadlines: bool,
    pub(crate) keys: KeySample,
    /// What the reader skips.
    pub(super) notes: Vec<String>,
}

impl CheckedFile {
    /// Opens and checks a file; `-` is standard input.
    ///
    /// # Errors
    /// It cannot be read, is refused, or a signal came.
    pub(crate) fn open(path: &Path, options: Options, interrupt: &Interrupt) -> anyhow::Result<CheckedFile> {
        let Source { mut file, may_pause } = Source::open(path).with_context(|| shown(path))?;
        if file.is_terminal() {
            warn("reading from the terminal; press Ctrl-D at the start of a line to end the input");
        }
        let check = || {
            if may_pause || file.stream_position()? > 0 {
                file = spool(&file, interrupt)?;
            }
            CheckedFile::check(file, options, may_pause, interrupt)
        };
        check().with_context(|| format!("{}: nothing was counted", shown(path)))
    }

    /// Opens a file of `dkc export --all` again, with what its check has found.
    ///
    /// # Errors
    /// It cannot be read, or has changed.
    pub(crate) fn reopen(
        path: &Path,
        options: Options,
        content: Content,
        rows: u64,
        keys: KeySample,
    ) -> anyhow::Result<CheckedFile> {
        let file = File::open(path).with_context(|| shown(path))?;
        ensure!(Content::of(&file)? == content, "{} was changed after it was checked", shown(path));
        // Only files without a period have deadlines, so those need no check.
        let notes = Vec::new();
        Ok(CheckedFile {
            file,
            options,
            content,
            decompressed: content,
            columns: None,
            rows,
            has_deadlines: false,
            keys,
            notes,
        })
    }

    fn check(file: File, mut options: Options, is_piped: bool, interrupt: &Interrupt) -> anyhow::Result<CheckedFile> {
        let mut stored = Hashed::new(Stoppable { source: &file, interrupt });
        let mut decompressed = Hashed::new(Decompressed::open(&mut stored, options.reading.encoding)?);
        options.may_be_cut = is_piped && !decompressed.source.is_compressed();
        let (mut rows, mut has_deadlines, mut notes) = (0, false, Vec::new());
        let mut keys = KeySample::default();
        let (summary, result) =
            reader::read(Stoppable { source: &mut decompressed, interrupt }, &options, &mut |event| {
                match event {
                    Event::Key { key, state, .. } => {
                        keys.add(key);
                        rows += 1;
                        has_deadlines |= state.deadline.is_some();
                    }
                    Event::Note(note) if notes.len() < NOTES_MAX => notes.push(note.to_owned()),
                    _ => {}
                }
                Ok(())
            });
        result?;
        let decompressed = { decompressed }.content();
        let content = stored.content();
        Ok(CheckedFile {
            file,
            options,
            content,
            decompressed,
            columns: summary.columns,
            rows,
            has_deadlines,
            keys,
            notes,
        })
    }

    /// The number of rows, and the sum of their counts.
    pub(crate) fn totals(&self, interrupt: &Interrupt) -> anyhow::Result<Totals> {
        let mut totals = Totals::default();
        self.read(interrupt, |_| {}, &mut |event| {
            if let Event::Key { state, .. } = event {
                totals.keys += 1;
                totals.sum += i128::from(state.count);
            }
            Ok(())
        })?;
        Ok(totals)
    }

    /// Reads the file again, and calls `advance` with the number of bytes of each read. Returns whether the file still
    /// has the content that was checked. If it has grown meanwhile, the new rows belong to another import.
    pub(super) fn read(
        &self,
        interrupt: &Interrupt,
        advance: impl FnMut(usize),
        receiver: Receiver<'_>,
    ) -> Result<bool, Error> {
        (&self.file).rewind()?;
        let mut stored = Hashed::new(Stoppable { source: (&self.file).take(self.content.bytes), interrupt });
        let source = Decompressed::open(Observed { source: &mut stored, advance }, self.options.reading.encoding)?;
        let source = Stoppable { source, interrupt };
        reader::read(source, &self.options, receiver).1?;
        Ok(stored.content() == self.content)
    }

    /// The part of the default session name that tells these columns from others of the same file. It is empty for the
    /// columns that are read without options, so that a file which was imported without them does not count again.
    pub(super) fn session_suffix(&self) -> String {
        self.columns.as_ref().map_or_else(String::new, |columns| format!("-{:016x}", xxh3_64(columns.as_bytes())))
    }
}

/// Copies the rest of an input to a temporary file.
fn spool(mut source: &File, interrupt: &Interrupt) -> anyhow::Result<File> {
    let mut copy = tempfile::tempfile().context(NO_ROOM)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let signal = interrupt.as_file();
        let waited = poll(&mut [PollFd::new(source, PollFlags::IN), PollFd::new(&signal, PollFlags::IN)], None);
        ensure!(interrupt.signal().is_none(), "stopped");
        match waited.map_err(io::Error::from).and_then(|_| source.read(&mut chunk)) {
            Ok(0) => return Ok(copy.rewind().map(|()| copy)?),
            Ok(count) => copy.write_all(&chunk[..count]).context(NO_ROOM)?,
            Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Computes the hash of what is read.
struct Hashed<R> {
    source: R,
    bytes: u64,
    hasher: Xxh3,
}

impl<R> Hashed<R> {
    fn new(source: R) -> Hashed<R> {
        Hashed { source, bytes: 0, hasher: Xxh3::new() }
    }

    /// What was read so far.
    fn content(&self) -> Content {
        Content { bytes: self.bytes, hash: self.hasher.digest128() }
    }
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.bytes += count as u64;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}
