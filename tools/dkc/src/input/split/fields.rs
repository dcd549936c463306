//! Finds one field in each line: of text, of a table, of JSON lines, or of a server's log.
//!
//! The first lines decide how ([`field_layout`](super::field_layout)). A line that lacks the field is reported and
//! skipped, because logs have such lines. An input in which no line has it is refused.

use super::SplitEvent;
use super::access_log::{Entry, Part};
use super::extended_log::{ExtendedLog, is_w3c_directive};
use super::field_layout::{FieldOptions, Layout, missing_in_json};
use super::field_table::{Found, Table};
use crate::args::{Column, FieldFormat, Separator};
use crate::input::byte_order_mark::{BYTE_ORDER_MARK, describe_key, has_mark};
use crate::input::cells::ONLY_TABLES;
use crate::input::columns::{OBJECT_BYTES_MAX, column_name, is_comment, json_field, json_key, separator_hint, unquote};
use crate::input::signs::SignNote;
use crate::input::surrogates::Parsed;
use crate::output::keys::excerpt;
use dkc::types::limits::KEY_BYTES_MAX;
use memchr::memchr2;
use std::borrow::Cow;

/// Lines above a header, at most. With `--skip-lines` there may be more.
const TITLE_LINES_MAX: usize = 20;

type Sink<'a, E> = &'a mut dyn FnMut(SplitEvent<'_>) -> Result<(), E>;

pub(crate) struct Fields {
    /// The beginning of an incomplete line.
    held: Vec<u8>,
    /// Whether that line is too long to be held.
    is_long: bool,
    /// Whether the last byte was a CR. An LF may follow and belong to it.
    after_cr: bool,
    is_started: bool,
    rows: Rows,
}

impl Fields {
    pub(super) fn new(options: FieldOptions, skip: u64) -> Fields {
        Fields { held: Vec::new(), is_long: false, after_cr: false, is_started: false, rows: Rows::new(options, skip) }
    }

    /// Number of lines up to the end of the last complete row.
    pub(super) fn ended(&self) -> u64 {
        self.rows.open_since.map_or(self.rows.line, |first| first - 1)
    }

    pub(super) fn feed<E>(&mut self, chunk: &[u8], sink: Sink<'_, E>) -> Result<(), E> {
        if !std::mem::replace(&mut self.is_started, true) {
            // The second row may show that the first is a header. If both are here, refuse before the first is counted.
            let mut trial = Fields::new(self.rows.options.clone(), self.rows.skip);
            trial.split(chunk, &mut |event| {
                if matches!(event, SplitEvent::Refused { .. }) { sink(event) } else { Ok(()) }
            })?;
        }
        self.split(chunk, sink)
    }

    pub(super) fn finish<E>(&mut self, sink: Sink<'_, E>) -> Result<(), E> {
        if self.is_long || !self.held.is_empty() {
            self.end_line(b"", sink)?;
        }
        self.rows.finish(sink)
    }

    fn split<E>(&mut self, mut chunk: &[u8], sink: Sink<'_, E>) -> Result<(), E> {
        // MySQL does not escape a CR, so with `--unescape` it ends no line.
        let other_end = if self.rows.options.unescape { b'\n' } else { b'\r' };
        while let Some(end) = memchr2(b'\n', other_end, chunk) {
            let is_rest_of_crlf = self.after_cr && end == 0 && chunk[0] == b'\n';
            self.after_cr = chunk[end] == b'\r';
            if !is_rest_of_crlf {
                self.end_line(&chunk[..end], sink)?;
            }
            chunk = &chunk[end + 1..];
        }
        self.after_cr &= chunk.is_empty();
        self.hold(chunk);
        Ok(())
    }

    fn hold(&mut self, part: &[u8]) {
        self.is_long |= self.held.len() + part.len() > OBJECT_BYTES_MAX;
        if !self.is_long {
            self.held.extend_from_slice(part);
        }
    }

    fn end_line<E>(&mut self, last_part: &[u8], sink: Sink<'_, E>) -> Result<(), E> {
        self.hold(last_part);
        let result = match std::mem::take(&mut self.is_long) {
            true => self.rows.take_long_line(sink),
            false => self.rows.take_line(&self.held, sink),
        };
        self.held.clear();
        result
    }
}

/// How the field is found.
enum State {
    /// No line has shown it yet. These lines came so far, with their numbers.
    Undecided(Vec<(u64, Vec<u8>)>),
    Json,
    AccessLog(Part),
    ExtendedLog(Box<ExtendedLog>),
    Table(Box<Table>),
}

/// Finds the field in complete lines.
struct Rows {
    options: FieldOptions,
    /// Number of lines at the start that are left out.
    skip: u64,
    /// Number of the last line that was taken.
    line: u64,
    /// The line in which a row began whose quote is still open.
    open_since: Option<u64>,
    state: State,
    /// Whether `--header` was given, and its row is still to come.
    awaits_header: bool,
    seen: Seen,
}

/// What was found and reported so far.
#[derive(Default)]
struct Seen {
    has_field: bool,
    /// The first line without the field, and the reason.
    first_bad: Option<(u64, String)>,
    not_utf8: bool,
    odd_key: bool,
    mark: bool,
    /// Whether spaces around keys are left out, and need no note.
    trim: bool,
    /// Whether a line break in a key may have been escaped, as in JSON, and so needs no note.
    has_escapes: bool,
}

impl Rows {
    fn new(options: FieldOptions, skip: u64) -> Rows {
        let awaits_header = options.has_header == Some(true);
        let state = State::Undecided(Vec::new());
        let seen = Seen { trim: options.trim, has_escapes: options.unescape, ..Seen::default() };
        Rows { options, skip, line: 0, open_since: None, state, awaits_header, seen }
    }

    /// Finds the selected field in the next line, by the format of the file, and passes the result to `sink`.
    fn take_line<E>(&mut self, text: &[u8], sink: Sink<'_, E>) -> Result<(), E> {
        self.line += 1;

        // Within an open quote, even an empty line belongs to the row.
        if self.open_since.is_none() {
            if text.trim_ascii().is_empty() {
                return Ok(());
            }
            let is_wanted = match self.state {
                State::Undecided(_) => self.decide(text.strip_suffix(b"\r").unwrap_or(text), sink)?,
                // A skipped directive names the fields of later lines.
                State::ExtendedLog(_) => true,
                _ => self.line > self.skip,
            };
            if !is_wanted {
                return Ok(());
            }
        }

        let line = self.open_since.unwrap_or(self.line);
        let field = &self.options.field;
        let (value, key);
        let is_json = matches!(self.state, State::Json);
        let found = match &mut self.state {
            State::Undecided(_) => Found::Nothing,
            State::Json => {
                value = Parsed::from_line(text);
                key = match &value {
                    Err(_) => Err(format!("{} is not JSON in UTF-8", excerpt(text))),
                    Ok(json) => key_in_json(json, field),
                };
                key.as_ref().map_or_else(|reason| Found::Bad(reason.clone()), |key| Found::Field(key.as_bytes()))
            }
            State::AccessLog(part) => match Entry::parse(text).map(|entry| entry.part(*part)) {
                Some(Ok(key)) => Found::Field(key),
                Some(Err(reason)) => Found::Bad(format!("there is no field {}: {reason}", column_name(field))),
                None => Found::Bad(format!("{} is not a line of an access log", excerpt(text))),
            },
            State::ExtendedLog(log) => log.find(line, text, &self.options),
            State::Table(table)
                if self.options.has_header.is_none() && !table.cells.is_csv() && is_w3c_directive(text) =>
            {
                Found::Bad(format!("{} is a directive of a log that began without one", excerpt(text)))
            }
            State::Table(table) => {
                table.push_line(text);
                self.open_since = table.cells.is_open().then_some(line);
                match self.open_since {
                    Some(_) if table.cells.size() > OBJECT_BYTES_MAX => {
                        Found::Refused(table.open_reason(&self.options))
                    }
                    Some(_) => Found::Nothing,
                    None => {
                        if line > self.skip && !self.seen.mark && table.repeats_header_after_mark() {
                            self.seen.mark = true;
                            let effect = "the header is repeated after a byte order mark, so it is counted as a row";
                            sink(SplitEvent::ByteOrderMark { line, effect })?;
                        }
                        if let Some(SignNote { line, text, .. }) = table.inspect(line, text, &self.options) {
                            // It explains a line break or quotes in the key, which need no note of their own then.
                            self.seen.odd_key = true;
                            sink(SplitEvent::Note { line, text: &text })?;
                        }
                        let (found, note) = table.find(line, &self.options);
                        note.map_or(Ok(()), |(line, text)| sink(SplitEvent::Note { line, text: &text }))?;
                        found
                    }
                }
            }
        };

        // JSON may have escaped the mark.
        if let Found::Field(key) = found
            && key.starts_with(BYTE_ORDER_MARK)
            && line > self.skip
            && !self.seen.mark
            && (!is_json || has_mark(text))
        {
            self.seen.mark = true;
            sink(SplitEvent::ByteOrderMark { line, effect: &describe_key(key) })?;
        }
        self.seen.pass_on(found, line, self.skip, sink)
    }

    /// Detects the layout from a line, if it shows one. Returns whether it does.
    fn decide<E>(&mut self, text: &[u8], sink: Sink<'_, E>) -> Result<bool, E> {
        let line = self.line;
        let is_named = self.options.is_named();
        if line == 1
            && let Some(hint) = separator_hint(text)
        {
            self.options.separator.get_or_insert(hint);
            return Ok(false);
        }

        if self.options.has_header != Some(false) && self.options.format != Some(FieldFormat::Json) {
            if ExtendedLog::begins_with(text) {
                return self.enter(State::ExtendedLog(Box::default()), sink).map(|()| true);
            }
            if is_w3c_directive(text) {
                return Ok(false);
            }
        }

        // The header is needed even if it is skipped, so that a count can continue with `--skip-lines`.
        let is_skipped = line <= self.skip;
        if is_skipped && !is_named && !self.awaits_header {
            return Ok(false);
        }

        let is_remark = is_comment(text.strip_prefix(b"\"").unwrap_or(text)) && self.options.has_header != Some(false);
        let layout = match if is_remark { Ok(None) } else { self.options.detect(text) } {
            Ok(Some(layout)) => layout,
            Ok(None) | Err(_) if is_skipped => return Ok(false),
            Ok(None) if is_remark => {
                let text = format!("skipped as a comment: {}", excerpt(text));
                return if line == 1 { sink(SplitEvent::Note { line, text: &text }) } else { Ok(()) }.map(|()| false);
            }
            Ok(None) => return self.hold_title(text, sink).map(|()| false),
            Err(reason) => return sink(SplitEvent::Refused { line, reason: &reason }).map(|()| false),
        };

        let state = match layout {
            Layout::Json => State::Json,
            Layout::AccessLog(part) => State::AccessLog(part),
            Layout::Table(cells) => {
                State::Table(Box::new(Table::new(*cells, is_named || self.awaits_header, &self.options)))
            }
        };
        self.enter(state, sink).map(|()| true)
    }

    /// Settles how the field is found, and reports the lines before.
    fn enter<E>(&mut self, state: State, sink: Sink<'_, E>) -> Result<(), E> {
        if self.options.unescape && !matches!(state, State::Table(_)) {
            return sink(SplitEvent::Refused { line: self.line, reason: ONLY_TABLES });
        }
        self.seen.has_escapes |= matches!(state, State::Json);
        let State::Undecided(titles) = std::mem::replace(&mut self.state, state) else { return Ok(()) };
        for (line, text) in titles {
            let text = excerpt(&text);
            match self.state {
                State::Table(_) => sink(SplitEvent::Note { line, text: &format!("skipped as a title: {text}") })?,
                _ => {
                    sink(SplitEvent::NoField { line, reason: &format!("{text} has another format than later lines") })?;
                }
            }
        }
        Ok(())
    }

    /// Keeps a line that may be a title above the header.
    fn hold_title<E>(&mut self, text: &[u8], sink: Sink<'_, E>) -> Result<(), E> {
        let State::Undecided(titles) = &mut self.state else { return Ok(()) };
        titles.push((self.line, text.to_vec()));
        if titles.len() > TITLE_LINES_MAX { self.refuse_titles(sink) } else { Ok(()) }
    }

    /// Refuses an input in which no line was the header.
    fn refuse_titles<E>(&self, sink: Sink<'_, E>) -> Result<(), E> {
        let State::Undecided(titles) = &self.state else { return Ok(()) };
        // The header is probably the first line with a separator.
        let separators = [Separator::COMMA, Separator::SEMICOLON, Separator::TAB].map(Separator::byte);
        let has_separator = |(_, text): &&(u64, Vec<u8>)| text.iter().any(|byte| separators.contains(byte));
        let Some((line, text)) = titles.iter().find(has_separator).or(titles.first()) else { return Ok(()) };
        sink(SplitEvent::Refused { line: *line, reason: &self.options.no_such_field(text) })
    }

    fn take_long_line<E>(&mut self, sink: Sink<'_, E>) -> Result<(), E> {
        self.line += 1;
        let found = match (self.open_since, &self.state) {
            (Some(_), State::Table(table)) => Found::Refused(table.open_reason(&self.options)),
            _ => Found::Bad(format!("it has over {OBJECT_BYTES_MAX} bytes")),
        };
        self.seen.pass_on(found, self.open_since.unwrap_or(self.line), self.skip, sink)
    }

    fn finish<E>(&mut self, sink: Sink<'_, E>) -> Result<(), E> {
        self.refuse_titles(sink)?;
        if let State::Table(table) = &self.state
            && let Some(line) = table.total()
        {
            sink(SplitEvent::Note { line, text: "the last row looks like a total, but is read as data" })?;
        }
        match (self.open_since, &self.state, &self.seen.first_bad) {
            (Some(line), State::Table(table), _) => {
                sink(SplitEvent::Refused { line, reason: &table.open_reason(&self.options) })
            }
            (None, _, Some((line, reason))) if !self.seen.has_field => {
                let reason = format!("{reason}; no other line has the field either; use --field and --separator");
                sink(SplitEvent::Refused { line: *line, reason: &reason })
            }
            _ => Ok(()),
        }
    }
}

/// Reads the key from a JSON field. The error says why the field is missing or is not a valid key.
fn key_in_json<'a>(json: &'a Parsed, field: &Column) -> Result<Cow<'a, str>, String> {
    let inner = json_field(&json.value, field).ok_or_else(|| missing_in_json(field, &json.value))?;
    let key = json_key(inner).and_then(|key| json.check(&key).map(|()| key));
    key.map_err(|what| format!("field {} is {what}", column_name(field)))
}

impl Seen {
    /// Tells the sink what the row in this line has.
    fn pass_on<E>(&mut self, found: Found<'_>, line: u64, skip: u64, sink: Sink<'_, E>) -> Result<(), E> {
        match found {
            Found::Refused(reason) => sink(SplitEvent::Refused { line, reason: &reason }),
            _ if line <= skip => Ok(()),
            Found::Nothing => Ok(()),
            Found::Bad(reason) => {
                sink(SplitEvent::NoField { line, reason: &reason })?;
                self.first_bad.get_or_insert((line, reason));
                Ok(())
            }
            Found::Field(key) => {
                self.has_field = true;
                match key.len() {
                    0 => sink(SplitEvent::EmptyField),
                    1..=KEY_BYTES_MAX => self.note(key, line, sink).and_then(|()| sink(SplitEvent::Key { key, line })),
                    _ => sink(SplitEvent::TooLong { line }),
                }
            }
        }
    }

    /// Reports the first key of each kind that may not be intended.
    fn note<E>(&mut self, key: &[u8], line: u64, sink: Sink<'_, E>) -> Result<(), E> {
        if !self.not_utf8 && str::from_utf8(key).is_err() {
            self.not_utf8 = true;
            sink(SplitEvent::NotUtf8 { line })?;
        }
        let advice = match key {
            _ if self.odd_key => return Ok(()),
            _ if key.contains(&b'\n') && !self.has_escapes => {
                "has a line break (is a quote missing?); if quotes are plain characters, use --format text"
            }
            _ if unquote(key.trim_ascii()).is_some() => {
                "has quotes, which are part of the key; if the fields are quoted, use --format csv"
            }
            [b' ', ..] if !self.trim => "begins with a space; if that is padding, use --trim",
            _ => return Ok(()),
        };
        self.odd_key = true;
        sink(SplitEvent::Note { line, text: &format!("the field {} {advice}", excerpt(key)) })
    }
}
