//! Imports limits and top-ups.
//!
//! A row says what a key's value should be, instead of what to add to it. So loading it twice changes nothing, and the
//! import needs no session: each run compares the file with the cluster, and writes only what is missing.

use super::file::CheckedFile;
use super::refusal;
use crate::args::{ImportArgs, UsageError};
use crate::commands::change::failed_after;
use crate::commands::namespace::selected_metering;
use crate::interrupt::{self, Interrupt};
use crate::output::keys::excerpt;
use crate::reader::{Error, Event};
use crate::requests::periods::{advise_absolute_time, describe_selected, in_one_period};
use crate::{EXIT_REFUSED, report_result, warn};
use anyhow::{Context, Result, bail, ensure};
use dkc::client::batch::Batch;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery, Op};
use dkc::client::{ClientError, Metering};
use dkc::types::error::ErrorCode;
use dkc::types::limits::{KEY_BYTES_MAX, OPERATION_CASE_BYTES, OPERATIONS_BYTES_MAX};
use dkc::types::metering::refusal_of_limit;
use dkc::types::operation::{Case, CountEffect, DeadlineEffect, Guard, Outcome, Verdict};
use dkc::types::plural::counted;
use indicatif::HumanCount;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_128;

/// Rows per request. They fit even with the longest keys.
const REQUEST_ROWS: usize = OPERATIONS_BYTES_MAX / (KEY_BYTES_MAX + 2 * OPERATION_CASE_BYTES);
/// About how many rows the search for repeated keys keeps in memory. It reads a longer file several times.
const PASS_ROWS: u64 = 3 << 20;

struct Row {
    line: u64,
    key: Vec<u8>,
    value: i64,
}

/// The rows whose keys exist with another value.
#[derive(Default)]
struct Differences {
    count: u64,
    first: Option<String>,
}

impl Differences {
    fn note(&mut self, row: &Row, stored: i64) {
        self.count += 1;
        let describe = || format!("{} has {stored}, but line {} says {}", excerpt(&row.key), row.line, row.value);
        self.first.get_or_insert_with(describe);
    }

    fn describe(&self, noun: &str) -> Option<String> {
        let first = self.first.as_ref()?;
        Some(format!("the cluster has another value for {}: {first}", counted(HumanCount(self.count), noun)))
    }
}

/// The import of a file into the selected companion.
pub(super) struct Import<'a> {
    file: &'a CheckedFile,
    args: &'a ImportArgs,
    interrupt: &'a Interrupt,
    has_limits: bool,
}

/// What has become of the rows so far.
#[derive(Default)]
struct Tally {
    created: u64,
    replaced: u64,
    equal: u64,
    kept: Differences,
}

impl<'a> Import<'a> {
    pub(super) fn new(client: &Client, file: &'a CheckedFile, args: &'a ImportArgs, interrupt: &'a Interrupt) -> Self {
        Import { file, args, interrupt, has_limits: selected_metering(client) == Metering::Limits }
    }

    fn noun(&self) -> &'static str {
        if self.has_limits { "limit" } else { "top-up" }
    }

    fn replaces(&self) -> bool {
        self.args.replace && self.has_limits
    }

    /// Checks the options, the file, and the limits that exist. It changes nothing.
    pub(super) fn check(&self, client: &mut Client) -> Result<()> {
        let ImportArgs { all, add, replace, .. } = *self.args;
        ensure!(all || !replace || self.has_limits, UsageError(super::REPLACES_ONLY_LIMITS.to_owned()));
        if add && !all {
            let text = "an import never adds to limits or top-ups; leave out --add, or add a top-up with `dkc incr`";
            return Err(refusal(text.to_owned()));
        }
        if self.file.has_deadlines {
            return Err(refusal("limits and top-ups cannot have a TTL; remove the deadlines from the file".to_owned()));
        }
        self.check_rows(PASS_ROWS)?;
        if !self.has_limits || add || replace {
            return Ok(());
        }

        let mut differences = Differences::default();
        self.for_each_request(|rows| {
            for (row, stored) in rows.iter().zip(read(client, rows)?) {
                stored.filter(|stored| *stored != row.value).inspect(|stored| differences.note(row, *stored));
            }
            Ok(())
        })?;
        let or_keep = if all { ", or keep the cluster's values with --add" } else { ", or remove these rows" };
        let refuse = |what| Err(refusal(format!("{what}; overwrite them with --replace{or_keep}")));
        differences.describe(self.noun()).map_or(Ok(()), refuse)
    }

    /// Refuses a key with two values, and a limit that cannot be stored. Each pass checks one share of the keys.
    fn check_rows(&self, pass_rows: u64) -> Result<()> {
        let passes = self.file.rows.div_ceil(pass_rows);
        for pass in 0..passes {
            let mut values = HashMap::new();
            self.for_each_request(|rows| {
                for Row { line, key, value } in rows {
                    let hash = xxh3_128(key);
                    let earlier = if hash as u64 % passes == pass { values.insert(hash, *value) } else { None };
                    let why = match earlier {
                        // An export has the limits that the cluster had, which an older version may have stored.
                        _ if let Some(why) = refusal_of_limit(key, *value)
                            && self.has_limits
                            && !self.args.all =>
                        {
                            format!("is refused: {why}")
                        }
                        Some(_) if !self.has_limits => "has an earlier row; add up its top-ups in one row".into(),
                        Some(earlier) if earlier != *value => {
                            format!("has the limit {value}, but {earlier} in an earlier row; remove one of them")
                        }
                        _ => continue,
                    };
                    return Err(refusal(format!("line {line}: the key {} {why}", excerpt(key))));
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Checks the import, loads the rows, and prints the report. Returns the exit code.
    ///
    /// # Errors
    /// The import is refused before anything is sent. Later errors are printed here.
    pub(super) fn run(&self, client: &mut Client) -> Result<u8> {
        in_one_period(client, |client| {
            self.check(client)?;
            if self.args.session.is_some() {
                warn("limits and top-ups need no session, so --session has no effect");
            }
            if !self.args.all
                && let Some(period) = describe_selected(client)?
            {
                warn(&format!("importing into {period}"));
            }

            let mut tally = Tally::default();
            let loaded = self.for_each_request(|rows| self.load(client, rows, &mut tally));
            let loaded = loaded.map_err(|error| failed_after(tally.created + tally.replaced > 0, error));
            let code = self.report(&tally);
            if loaded.is_ok() {
                return Ok(code);
            }
            let code = report_result(loaded.map(|()| 0).context("the import is unfinished, and can be repeated"));
            advise_absolute_time(client);
            Ok(interrupt::exit_code_after(self.interrupt.signal(), code))
        })
    }

    /// Writes the rows that the cluster lacks. Rows that it has are not sent, so they pass even in a closed period.
    fn load(&self, client: &mut Client, rows: &[Row], tally: &mut Tally) -> Result<()> {
        // The guard protects a value that a client writes after the read.
        let guard = if self.replaces() { Guard::Always } else { Guard::Missing };
        let (mut batch, mut sent) = (Batch::new().ignoring_limits(self.args.all), Vec::new());
        for (row, stored) in rows.iter().zip(read(client, rows)?) {
            if stored.is_none_or(|stored| stored != row.value && self.replaces()) {
                batch
                    .push_operation(&row.key, &[Case::new(guard, CountEffect::Set(row.value), DeadlineEffect::Keep)])?;
                sent.push(row);
            } else {
                tally.note(row, stored, false);
            }
        }
        if sent.is_empty() {
            return Ok(());
        }

        let request = Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce };
        let Answer::Incremented(reply) = client.call(request)? else { bail!("unexpected reply to a write") };
        let mut result = Ok(());
        for (position, row) in sent.into_iter().enumerate() {
            let code = match reply.operation(position) {
                Some(Outcome { before, verdict: verdict @ (Verdict::Applied(_) | Verdict::NoCase), .. }) => {
                    tally.note(row, before.map(|before| before.count), verdict != Verdict::NoCase);
                    continue;
                }
                Some(_) => ErrorCode::OutOfBounds,
                None => reply.outcome(position),
            };
            let error = ClientError::from_code(code, code.advice().to_owned(), 1);
            result = result.and(Err(error).with_context(|| format!("line {}", row.line)));
        }
        result
    }

    /// Prints the report. Returns the exit code.
    fn report(&self, Tally { created, replaced, equal, kept }: &Tally) -> u8 {
        let replaced = if self.replaces() { format!(", {} replaced", HumanCount(*replaced)) } else { String::new() };
        let created = counted(HumanCount(*created), self.noun());
        warn(&format!("{created} created{replaced}, {} already had the same value", HumanCount(*equal)));
        let Some(kept) = kept.describe(self.noun()) else { return 0 };
        let advice = if self.has_limits { "--replace overwrites them" } else { "only `dkc incr` adds to them" };
        warn(&format!("{kept}; such keys keep their values, and {advice}"));
        if self.args.add { 0 } else { EXIT_REFUSED }
    }

    /// Reads the file, and calls `each` with the rows of each request.
    fn for_each_request(&self, mut each: impl FnMut(&[Row]) -> Result<()>) -> Result<()> {
        let (mut rows, mut result) = (Vec::new(), Ok(()));
        let read = self.file.read(self.interrupt, |_| {}, &mut |event| {
            let Event::Key { line, key, state } = event else { return Ok(()) };
            rows.push(Row { line, key: key.to_vec(), value: state.count });
            if rows.len() == REQUEST_ROWS {
                result = each(&std::mem::take(&mut rows));
            }
            if result.is_ok() && self.interrupt.signal().is_none() { Ok(()) } else { Err(Error::Stopped) }
        });
        result?;
        ensure!(self.interrupt.signal().is_none(), "stopped");
        ensure!(read?, "another program changed the file during the import");
        if rows.is_empty() { Ok(()) } else { each(&rows) }
    }
}

impl Tally {
    fn note(&mut self, row: &Row, before: Option<i64>, was_written: bool) {
        match before {
            None => self.created += 1,
            Some(value) if value == row.value => self.equal += 1,
            Some(_) if was_written => self.replaced += 1,
            Some(value) => self.kept.note(row, value),
        }
    }
}

/// The stored value of each row's key.
fn read(client: &mut Client, rows: &[Row]) -> Result<Vec<Option<i64>>, ClientError> {
    client.get(&Vec::from_iter(rows.iter().map(|row| &row.key)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reader::Options;
    use clap::{Args, Command, FromArgMatches};

    #[test]
    fn a_key_with_two_limits_is_found_in_whichever_pass_it_belongs_to() {
        let (folder, interrupt) = (tempfile::tempdir().unwrap(), Interrupt::listen().unwrap());
        let path = folder.path().join("plans.csv");
        let command = ImportArgs::augment_args(Command::new("import"));
        let args = ImportArgs::from_arg_matches(&command.get_matches_from(["import", path.to_str().unwrap()])).unwrap();
        let rows = String::from_iter((0..12).map(|nth| format!("key{nth},1\n")));
        for repeated in 0..=12 {
            std::fs::write(&path, format!("{rows}key{repeated},2\n")).unwrap();
            let file = CheckedFile::open(&path, Options::of_import(&args), &interrupt).unwrap();
            let import = Import { file: &file, args: &args, interrupt: &interrupt, has_limits: true };
            assert_eq!(import.check_rows(3).is_ok(), repeated == 12);
        }
    }
}
