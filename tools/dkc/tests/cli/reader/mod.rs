//! Tests the reader of `dkc import` and `dkc count` as a library, with the options of a command line.

mod columns;
mod databases;
mod doubts;
mod fields;
mod formats;
mod lines;
mod samples;
mod totals;

use clap::Parser;
use dkc_cli::args::{Args, Command};
use dkc_cli::reader::{self, Error, Event, Options, Summary};
use proptest::prelude::ProptestConfig;
use proptest::test_runner::RngSeed;
use std::io::{self, Read};

type Counts = Vec<(Vec<u8>, i64)>;

fn counts(counts: &[(&str, i64)]) -> Counts {
    counts.iter().map(|(key, count)| (key.as_bytes().to_vec(), *count)).collect()
}

fn seeded() -> ProptestConfig {
    ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() }
}

/// The options of a command line that ends with the name of a file. A `~` stands for a space within an argument.
fn options(line: &str) -> Options {
    let words = ["dkc"].into_iter().chain(line.split(' ')).map(|word| word.replace('~', " "));
    match Args::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}")).command {
        Some(Command::Import(args)) => Options::of_import(&args),
        Some(Command::Count(args)) => {
            Options { is_stream: args.files[0].as_os_str() == "-", ..Options::of_count(&args, 0, &args.files[0]) }
        }
        _ => unreachable!("{line} reads no file"),
    }
}

/// What an import has found besides its rows.
#[derive(Debug)]
struct Findings {
    notes: Vec<String>,
    columns: Option<String>,
}

/// Reads a text as `dkc import ARGUMENTS` does.
fn import(arguments: &str, text: &(impl AsRef<[u8]> + ?Sized)) -> Result<(Counts, Findings), String> {
    let (mut rows, mut notes) = (Vec::new(), Vec::new());
    let (summary, result) = reader::read(text.as_ref(), &options(&format!("import {arguments}")), &mut |event| {
        match event {
            Event::Key { key, state, .. } => rows.push((key.to_vec(), state.count)),
            Event::Note(note) => notes.push(note.to_owned()),
            _ => {}
        }
        Ok(())
    });
    result.map(|()| (rows, Findings { notes, columns: summary.columns })).map_err(|error| error.to_string())
}

/// Checks the rows with LF and CRLF, and that there is one note for each of `notes`.
#[track_caller]
fn assert_read(arguments: &str, text: &str, expected: &[(&str, i64)], notes: &[&str]) {
    for text in [text.to_owned(), text.replace("\r\n", "\n").replace('\n', "\r\n")] {
        let (found, findings) =
            import(arguments, &text).unwrap_or_else(|error| panic!("{arguments}: {text:?}: {error}"));
        assert_eq!(found, counts(expected), "{arguments}: {text:?}");
        let has_notes = findings.notes.len() == notes.len()
            && findings.notes.iter().zip(notes).all(|(note, words)| note.contains(words));
        assert!(has_notes, "{:?} for {text:?}", findings.notes);
    }
}

/// Checks the rows of a text whose line endings matter, and that it gets no note.
#[track_caller]
fn assert_exact(arguments: &str, text: &str, expected: &[(&str, i64)]) {
    let (found, findings) = import(arguments, text).unwrap_or_else(|error| panic!("{arguments}: {text:?}: {error}"));
    assert_eq!((found, findings.notes), (counts(expected), Vec::new()), "{arguments}: {text:?}");
}

#[track_caller]
fn assert_refused(arguments: &str, text: &str, expected: &[&str]) {
    match import(arguments, text) {
        Ok((found, _)) => panic!("{arguments}: {text:?} was read: {found:?}"),
        Err(error) => assert!(expected.iter().all(|words| error.contains(words)), "{arguments}: {text:?}: {error}"),
    }
}

/// Returns a few bytes per read.
struct Pieces<'a>(&'a [u8], usize);

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = buffer.len().min(self.1);
        self.0.read(&mut buffer[..count])
    }
}

/// The keys that `dkc count ARGUMENTS` finds, and its other events as `<...>`.
fn count_from(arguments: &str, source: impl Read) -> (Vec<Vec<u8>>, Summary) {
    let mut events = Vec::new();
    let (summary, result) = reader::read(source, &options(&format!("count {arguments}")), &mut |event| {
        events.push(match event {
            Event::Certain => return Ok(()),
            Event::Key { key, .. } => key.to_vec(),
            Event::NoField { line, reason } => format!("<skipped {line}: {}>", reason.unwrap_or_default()).into(),
            Event::Note(text) => format!("<note {text}>").into(),
            other => format!("<{other:?}>").into(),
        });
        Ok(())
    });
    events.extend(result.err().map(|error: Error| format!("<refused {error}>").into()));
    (events, summary)
}

/// The same as text, for a file that arrives in reads of `step` bytes.
fn events(arguments: &str, text: &(impl AsRef<[u8]> + ?Sized), step: usize) -> Vec<String> {
    let (events, _) = count_from(arguments, Pieces(text.as_ref(), step));
    events.iter().map(|event| String::from_utf8_lossy(event).into_owned()).collect()
}

/// Checks the events of a count with each line ending. Of an event that is not a key, only the start is given.
#[track_caller]
fn assert_found(arguments: &str, text: &str, expected: &[&str]) {
    for (end, step) in [("\n", usize::MAX), ("\r\n", 1), ("\r", usize::MAX)] {
        let found = events(arguments, &text.replace('\n', end), step);
        let is_same = |(found, expected): (&String, &&str)| {
            found == expected || (expected.starts_with('<') && found.starts_with(expected))
        };
        let fits = found.len() == expected.len() && found.iter().zip(expected).all(is_same);
        assert!(fits, "{arguments}: {text:?} with {end:?}: {found:?}");
    }
}
