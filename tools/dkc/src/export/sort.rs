//! External merge sort, for more keys than fit in memory: sorted runs in a temporary file, merged at the end.

use crate::input::source::shown;
use dkc::types::ids::UnixMillis;
use dkc::types::operation::KeyState;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;

/// Memory for the keys of one run, in bytes.
const RUN_BYTES: usize = 64 << 20;
/// Bytes per read of a run.
const READ_BYTES: usize = 64 << 10;
/// Bytes before each key in the file: its length, its count, and its deadline or 0.
const HEAD_BYTES: usize = 4 + 8 + 8;

/// Accepts keys with their counts in any order, and returns them sorted by key, byte by byte.
pub(super) struct Sorter {
    keys: Vec<u8>,
    entries: Vec<Entry>,
    run_bytes: usize,
    file: Option<File>,
    /// Where each run ends in the file.
    ends: Vec<u64>,
    mark: Mark,
}

/// What [`Sorter::rewind`] goes back to. Runs hold either keys from before the mark or from after it.
#[derive(Clone, Copy, Default)]
struct Mark {
    /// Runs in the file.
    runs: usize,
    /// Entries in memory.
    entries: usize,
}

#[derive(Clone, Copy)]
struct Entry {
    start: u32,
    length: u32,
    row: StoredRow,
}

/// A count and a deadline, or 0 for none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StoredRow(i64, u64);

impl StoredRow {
    fn state(self) -> KeyState {
        KeyState { count: self.0, deadline: (self.1 > 0).then_some(UnixMillis(self.1)) }
    }
}

impl Sorter {
    pub(super) fn new() -> Sorter {
        Sorter::with_run_bytes(RUN_BYTES)
    }

    fn with_run_bytes(run_bytes: usize) -> Sorter {
        Sorter { keys: Vec::new(), entries: Vec::new(), run_bytes, file: None, ends: Vec::new(), mark: Mark::default() }
    }

    /// # Errors
    /// The temporary file cannot be written.
    pub(super) fn push(&mut self, key: &[u8], state: KeyState) -> io::Result<()> {
        if self.keys.len() + self.entries.len() * size_of::<Entry>() >= self.run_bytes {
            self.write_run().map_err(of_temporary_file)?;
        }
        let row = StoredRow(state.count, state.deadline.map_or(0, |deadline| deadline.0));
        self.entries.push(Entry { start: self.keys.len() as u32, length: key.len() as u32, row });
        self.keys.extend_from_slice(key);
        Ok(())
    }

    /// Remembers which keys there are.
    pub(super) fn mark(&mut self) {
        self.mark = Mark { runs: self.ends.len(), entries: self.entries.len() };
    }

    /// Drops all keys that were added after the last mark.
    ///
    /// # Errors
    /// Those of the temporary file.
    pub(super) fn rewind(&mut self) -> io::Result<()> {
        let Mark { runs, entries } = self.mark;
        if runs < self.ends.len() {
            self.ends.truncate(runs);
            if let Some(mut file) = self.file.as_ref() {
                file.seek(SeekFrom::Start(self.ends.last().copied().unwrap_or(0))).map_err(of_temporary_file)?;
            }
        }
        if let Some(first) = self.entries.get(entries) {
            self.keys.truncate(first.start as usize);
            self.entries.truncate(entries);
        }
        Ok(())
    }

    /// Calls `out` with all keys in order.
    ///
    /// # Errors
    /// Those of the temporary file and of `out`.
    pub(super) fn finish(mut self, mut out: impl FnMut(&[u8], KeyState) -> io::Result<()>) -> io::Result<()> {
        if self.file.is_none() {
            self.sort();
            return self.entries.iter().try_for_each(|entry| out(self.key(entry), entry.row.state()));
        }
        self.mark = Mark::default();
        self.write_run().map_err(of_temporary_file)?;
        let Some(file) = &self.file else { return Ok(()) };
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        let run = |(start, &end)| BufReader::with_capacity(READ_BYTES, Run { file, at: start, end });
        let mut runs: Vec<_> = starts.zip(&self.ends).map(run).collect();
        let mut heads = BinaryHeap::with_capacity(runs.len());
        for (number, run) in runs.iter_mut().enumerate() {
            heads.extend(read_entry(run).map_err(of_temporary_file)?.map(|(key, row)| Reverse((key, number, row))));
        }
        while let Some(mut head) = heads.peek_mut() {
            let Reverse((key, number, row)) = &*head;
            out(key, row.state())?;
            match read_entry(&mut runs[*number]).map_err(of_temporary_file)? {
                Some((key, row)) => *head = Reverse((key, *number, row)),
                None => drop(PeekMut::pop(head)),
            }
        }
        Ok(())
    }

    fn key(&self, entry: &Entry) -> &[u8] {
        &self.keys[entry.start as usize..][..entry.length as usize]
    }

    fn sort(&mut self) {
        let mut entries = std::mem::take(&mut self.entries);
        entries.sort_unstable_by(|a, b| self.key(a).cmp(self.key(b)));
        self.entries = entries;
    }

    /// Sorts the keys in memory, and appends them to the file: length, count, deadline and bytes of each key. Those
    /// from before the mark are a run of their own; then the others stay in memory.
    fn write_run(&mut self) -> io::Result<()> {
        let later = self.entries.split_off(if self.mark.entries > 0 { self.mark.entries } else { self.entries.len() });
        self.sort();
        let file = match self.file.take() {
            Some(file) => file,
            None => tempfile::tempfile()?,
        };
        let mut run = BufWriter::new(&file);
        let mut end = self.ends.last().copied().unwrap_or(0);
        for entry in &self.entries {
            run.write_all(&entry.length.to_le_bytes())?;
            run.write_all(&entry.row.0.to_le_bytes())?;
            run.write_all(&entry.row.1.to_le_bytes())?;
            run.write_all(self.key(entry))?;
            end += (HEAD_BYTES + entry.length as usize) as u64;
        }
        run.flush()?;
        drop(run);
        self.ends.push(end);
        self.file = Some(file);
        if self.mark.entries > 0 {
            self.mark = Mark { runs: self.ends.len(), entries: 0 };
        }
        let kept_from = later.first().map_or(self.keys.len(), |first| first.start as usize);
        self.keys.drain(..kept_from);
        self.entries = later;
        self.entries.iter_mut().for_each(|entry| entry.start -= kept_from as u32);
        Ok(())
    }
}

/// Names the temporary file in one of its errors, which would otherwise seem to be about the output.
#[allow(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn of_temporary_file(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot sort the keys in a temporary file in {}: {error}; set TMPDIR to a directory with room for them",
        shown(&tempfile::env::temp_dir())
    ))
}

/// The rest of one run in the file.
struct Run<'a> {
    file: &'a File,
    at: u64,
    end: u64,
}

impl Read for Run<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let length = into.len().min((self.end - self.at) as usize);
        let read = self.file.read_at(&mut into[..length], self.at)?;
        self.at += read as u64;
        Ok(read)
    }
}

/// The next key of a run with its count and deadline; `None` at the run's end.
fn read_entry(run: &mut BufReader<Run<'_>>) -> io::Result<Option<(Vec<u8>, StoredRow)>> {
    if run.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut length = [0; 4];
    let mut count = [0; 8];
    let mut deadline = [0; 8];
    run.read_exact(&mut length)?;
    run.read_exact(&mut count)?;
    run.read_exact(&mut deadline)?;
    let mut key = vec![0; u32::from_le_bytes(length) as usize];
    run.read_exact(&mut key)?;
    Ok(Some((key, StoredRow(i64::from_le_bytes(count), u64::from_le_bytes(deadline)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys with an odd count have a deadline.
    fn state_of(count: i64) -> KeyState {
        KeyState { count, deadline: (count % 2 == 1).then_some(UnixMillis(count.unsigned_abs())) }
    }

    fn sorted(run_bytes: usize, keys: &[Vec<u8>]) -> (Vec<(Vec<u8>, i64)>, usize) {
        let mut sorter = Sorter::with_run_bytes(run_bytes);
        for (count, key) in (-5..).zip(keys) {
            sorter.push(key, state_of(count)).expect("there is room");
        }
        let runs = sorter.ends.len();
        let mut sorted = Vec::new();
        let collect = |key: &[u8], state: KeyState| {
            assert_eq!(state, state_of(state.count));
            sorted.push((key.to_vec(), state.count));
            Ok(())
        };
        sorter.finish(collect).expect("the file can be read");
        (sorted, runs)
    }

    #[test]
    fn keys_come_in_byte_order_whether_they_fit_in_memory_or_not() {
        let key = |number: u32| number.wrapping_mul(2_654_435_761).to_be_bytes()[..1 + number as usize % 4].to_vec();
        let keys: Vec<Vec<u8>> = (0..10_000).map(key).collect();
        let mut expected: Vec<(Vec<u8>, i64)> = keys.iter().cloned().zip(-5..).collect();
        expected.sort();
        let (mut in_memory, none) = sorted(RUN_BYTES, &keys);
        let (mut merged, runs) = sorted(10_000, &keys);
        assert!(none == 0 && runs > 10, "{runs} runs");
        for found in [&mut in_memory, &mut merged] {
            assert!(found.is_sorted_by_key(|(key, _)| key.clone()));
            found.sort();
            assert_eq!(*found, expected);
        }
        assert_eq!(sorted(10_000, &[]).0, []);
    }

    #[test]
    fn only_errors_of_the_temporary_file_name_its_directory() {
        let with_one_key = |file: Option<File>| {
            let mut sorter = Sorter { file, ..Sorter::with_run_bytes(1) };
            sorter.push(b"a", state_of(1)).expect("it fits in memory");
            sorter
        };
        let read_only = || File::open("/dev/null").ok();
        let pushed = with_one_key(read_only()).push(b"b", state_of(1));
        for result in [pushed, with_one_key(read_only()).finish(|_, _| Ok(()))] {
            let error = result.expect_err("the file cannot be written").to_string();
            assert!(error.contains("a temporary file in /") && error.contains("set TMPDIR"), "{error}");
        }

        let closed = with_one_key(tempfile::tempfile().ok()).finish(|_, _| Err(io::ErrorKind::BrokenPipe.into()));
        assert_eq!(closed.map_err(|error| error.kind()), Err(io::ErrorKind::BrokenPipe));
    }

    #[test]
    fn keys_that_were_added_after_a_mark_are_dropped_whether_they_are_in_the_file_or_not() {
        // A run has some 40 keys. So there are marks with all keys in memory, in the file, and in both.
        for (before, dropped) in [(10, 10), (10, 500), (500, 10), (500, 500), (0, 500), (35, 10)] {
            let mut sorter = Sorter::with_run_bytes(1_100);
            let add = |sorter: &mut Sorter, numbers: std::ops::Range<u32>| {
                numbers.for_each(|number| sorter.push(&number.to_be_bytes(), state_of(1)).expect("there is room"));
            };
            add(&mut sorter, 0..before);
            sorter.mark();
            for _ in 0..2 {
                add(&mut sorter, 10_000..10_000 + dropped);
                sorter.rewind().expect("the file can be read");
            }
            add(&mut sorter, before..before + 50);
            let mut found = Vec::new();
            let collect = |key: &[u8], _| {
                found.push(u32::from_be_bytes(key.try_into().expect("four bytes")));
                Ok(())
            };
            sorter.finish(collect).expect("the file can be read");
            assert_eq!(found, (0..before + 50).collect::<Vec<_>>(), "{before} before the mark, {dropped} after it");
        }
    }
}
