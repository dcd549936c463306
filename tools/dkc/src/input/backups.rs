//! Opens and checks backup files.

use crate::input::source::shown;
use crate::output::backups::progress;
use anyhow::{Context, ensure};
use dkc::backup::{ReadError, Summary};
use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Read, Seek, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

/// Bytes per read.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;

/// A backup file that has passed all checks, and can be read again.
pub(crate) struct Checked {
    pub(crate) path: PathBuf,
    /// The open file, so that nobody can put another one in its place.
    pub(crate) file: File,
}

/// Opens a file or a pipe; `-` is standard input.
///
/// # Errors
/// It cannot be opened, or is a terminal.
pub(crate) fn open(path: &Path) -> anyhow::Result<File> {
    let file =
        if path == Path::new("-") { io::stdin().as_fd().try_clone_to_owned()?.into() } else { File::open(path)? };
    ensure!(!file.is_terminal(), "a backup cannot be typed; give a file name, or use a pipe");
    Ok(file)
}

/// Checks a whole file, and copies it to `copy` meanwhile.
///
/// # Errors
/// It is damaged or incomplete, or reading or copying fails.
pub(crate) fn check(file: &File, copy: impl Write) -> Result<Summary, ReadError> {
    let progress = match file.metadata()?.len() {
        0 => progress("checking {spinner} {bytes}, {bytes_per_sec}", 0),
        length => progress("checking {wide_bar} {bytes} of {total_bytes}, {eta} left", length),
    };
    Summary::read(BufReader::with_capacity(CHUNK_BYTES, Tee { input: progress.wrap_read(file), copy }))
}

/// Checks files, and keeps them open. A pipe goes to a temporary file. The result is sorted by digest, so that it does
/// not depend on the order or the names of the files.
///
/// # Errors
/// As for [`open`] and [`check`].
pub(crate) fn check_all(paths: &[PathBuf]) -> anyhow::Result<(Vec<Checked>, Vec<Summary>)> {
    let check_one = |path: &PathBuf| {
        let mut file = open(path)?;
        let summary = if file.metadata()?.is_file() && file.stream_position()? == 0 {
            check(&file, io::sink())?
        } else {
            let pipe = std::mem::replace(&mut file, tempfile::tempfile().context(NO_ROOM)?);
            check(&pipe, &file)?
        };
        anyhow::Ok((Checked { path: path.clone(), file }, summary))
    };
    let all = paths.iter().map(|path| check_one(path).with_context(|| shown(path)));
    let mut all = all.collect::<anyhow::Result<Vec<_>>>()?;
    all.sort_by_key(|(_, summary)| summary.totals.digest);
    all.dedup_by_key(|(_, summary)| summary.totals.digest);
    Ok(all.into_iter().unzip())
}

const NO_ROOM: &str = "cannot copy it to a temporary file; set TMPDIR to a directory with room for it";

struct Tee<R, W> {
    input: R,
    copy: W,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.copy.write_all(&buffer[..count]).map_err(|error| io::Error::other(format!("{NO_ROOM}: {error}")))?;
        Ok(count)
    }
}
