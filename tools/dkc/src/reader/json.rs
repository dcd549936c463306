//! Reads JSON: one value per line, as `dkc export` writes it, or objects in arrays, as from `dkc top`.
//!
//! No tree is built. The parser follows the paths of the selected fields, and skips everything else. So a lone
//! surrogate, which JavaScript writes if a text was cut within an emoji, matters only in a selected field.

use super::columns::{CHOOSE_FIELDS, LISTED_MAX, column_name, list, list_cells};
use super::output::Output;
use super::text::{ROW_BYTES_MAX, Text};
use super::{Error, Options, counts};
use crate::keys::excerpt;
use data_encoding::BASE64;
use dkc::types::ids::UnixMillis;
use dkc::types::limits::DEADLINE_MILLIS_MAX;
use dkc::types::operation::KeyState;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value};
use std::fmt;
use std::io::Write;

/// The fields that an export has besides `key` and `count`, in the order in which they follow the count.
const EXPORT_FIELDS: [&str; 3] = ["key_base64", "found", "expires_at_millis"];

/// Whether a line is one JSON value that begins with this bracket.
pub(super) fn is_value(line: &[u8], bracket: u8) -> bool {
    line.trim_ascii_start().starts_with(&[bracket]) && serde_json::from_slice::<IgnoredAny>(line).is_ok()
}

/// Whether a line begins an object or an array of objects that may continue in later lines.
pub(super) fn begins_values(line: &[u8]) -> bool {
    let line = line.trim_ascii();
    matches!(line, b"{" | b"[" | b"[{" | b"[]") || (line.starts_with(b"[{\"") && !line[line.len() - 1].is_ascii_digit())
}

pub(super) fn read_lines(text: &mut Text<'_>, options: &Options, out: &mut Output<'_>) -> Result<(), Error> {
    let selection = Selection::new(options, out)?;
    let mut finder = Finder::new(&selection);
    out.each_line(text, true, |out, line, json| if out.skips(line) { Ok(()) } else { finder.add(line, json, out) })
}

/// Reads objects anywhere: over several lines, or in arrays.
pub(super) fn read_values(text: &mut Text<'_>, options: &Options, out: &mut Output<'_>) -> Result<(), Error> {
    let selection = Selection::new(options, out)?;
    let mut finder = Finder::new(&selection);
    out.record = "object";
    let mut number = 1;
    let mut depth = 0_u64;
    let mut last = b'[';
    while text.begin_line()? {
        let next = text.rest()[0];
        let mut length = 1;
        let follows_value = depth > 0 && matches!(last, b'{' | b']');
        match next {
            _ if next.is_ascii_whitespace() => {}
            b'[' if !follows_value => depth += 1,
            b']' if depth > 0 && last != b',' => depth -= 1,
            b',' if follows_value => {}
            b'{' if !follows_value => {
                length = object_length(text).map_err(|error| match error {
                    Error::Refused(reason) => out.refusal(number, reason),
                    error => error,
                })?;
                finder.add(number, &text.rest()[..length], out)?;
                number += 1;
            }
            _ => {
                let found = excerpt(text.peek(ROW_BYTES_MAX)?);
                return Err(out.refusal(number, format!("not JSON: an object is expected, not {found}")));
            }
        }
        last = if next.is_ascii_whitespace() { last } else { next };
        text.take(length);
    }
    if depth > 0 { Err(out.refusal(number, "not JSON: the file ends within an array")) } else { Ok(()) }
}

/// The length of the object that begins next.
fn object_length(text: &mut Text<'_>) -> Result<usize, Error> {
    let length = |bytes: &[u8]| {
        let mut values = serde_json::Deserializer::from_slice(bytes).into_iter::<IgnoredAny>();
        values.next().transpose().map(|_| values.byte_offset())
    };
    if let Ok(length @ ..=ROW_BYTES_MAX) = length(text.rest()) {
        return Ok(length);
    }
    let bytes = text.peek(ROW_BYTES_MAX)?;
    length(bytes).map_err(|error| match error.is_eof() && bytes.len() == ROW_BYTES_MAX {
        true => Error::Refused(format!("an object has over {ROW_BYTES_MAX} bytes")),
        false => Error::Refused(format!("not JSON: {error} of the object")),
    })
}

/// The fields to read: those of the key, the count of an import, and the [`EXPORT_FIELDS`].
struct Selection<'a> {
    options: &'a Options,
    /// As the user has written them.
    names: Vec<String>,
    /// How many of them make up the key.
    keys: usize,
    /// The index of a field, and a path that it may have, such as `.request.path` or `[2]`.
    paths: Vec<(usize, String)>,
    /// Whether the key and the count are those of an export. Otherwise the other fields mean nothing to us.
    is_export: bool,
}

impl<'a> Selection<'a> {
    fn new(options: &'a Options, out: &mut Output<'_>) -> Result<Selection<'a>, Error> {
        let mut names: Vec<String> = options.keys.iter().map(|key| key.0.clone()).collect();
        if options.is_import() {
            if options.separator.is_some() || options.has_header == Some(true) {
                return Err(Error::Refused(format!("JSON has no separator and no header; {CHOOSE_FIELDS}")));
            }
            names.extend(names.is_empty().then(|| "key".to_owned()));
            names.push(options.count.as_ref().map_or("count", |count| &count.0).to_owned());
            // This becomes a part of session names, so it must never change.
            let plain: Vec<&str> = names.iter().map(|name| name.strip_prefix('.').unwrap_or(name)).collect();
            if let Some((count, keys)) = plain.split_last().filter(|_| plain != ["key", "count"]) {
                out.summary.columns = Some(format!("json key {} count {count}", keys.join("\t")));
            }
            names.extend(EXPORT_FIELDS.map(str::to_owned));
        }

        let mut paths = Vec::new();
        for (index, name) in names.iter().enumerate() {
            paths.push((index, format!(".{name}")));
            paths.extend(name.starts_with('.').then(|| (index, name.clone())));
            paths.extend(name.parse::<usize>().ok().and_then(|it| Some((index, format!("[{}]", it.checked_sub(1)?)))));
        }
        let is_export = options.is_import() && out.summary.columns.is_none();
        Ok(Selection { options, names, keys: options.keys.len().max(1), paths, is_export })
    }
}

#[derive(Clone, Default, PartialEq)]
enum Kind {
    #[default]
    Missing,
    Null,
    Text,
    Bool(bool),
    Number(Number),
    /// It cannot be a key. The text says what it is.
    Other(&'static str),
}

#[derive(Clone, Default)]
struct Field {
    kind: Kind,
    text: String,
    /// Names may contain dots and brackets, so a path may match twice. The less nested value is preferred.
    depth: u32,
}

/// Finds the selected fields in one value after another, and reuses its buffers.
struct Finder<'a> {
    selection: &'a Selection<'a>,
    /// A stack with one frame per level of nesting: the fields that may be there, with the rest of their paths.
    wanted: Vec<(usize, &'a str)>,
    fields: Vec<Field>,
    key: Vec<u8>,
}

impl<'a> Finder<'a> {
    fn new(selection: &'a Selection<'a>) -> Finder<'a> {
        let wanted = selection.paths.iter().map(|(index, path)| (*index, path.as_str())).collect();
        Finder { selection, wanted, fields: vec![Field::default(); selection.names.len()], key: Vec::new() }
    }

    fn add(&mut self, line: u64, json: &[u8], out: &mut Output<'_>) -> Result<(), Error> {
        let Selection { options, names, keys, paths, is_export } = self.selection;
        self.wanted.truncate(paths.len());
        self.fields.iter_mut().for_each(|field| field.kind = Kind::Missing);
        let mut parser = serde_json::Deserializer::from_slice(json);
        if let Err(error) =
            (Level { finder: self, frame: 0, depth: 0 }).deserialize(&mut parser).and_then(|()| parser.end())
        {
            return out.bad(line, || match str::from_utf8(json) {
                Ok(_) if serde_json::from_slice::<IgnoredAny>(json).is_ok() && error.to_string().contains("escape") => {
                    r"a selected field has a lone surrogate (\ud800 to \udfff), which is half of a character".to_owned()
                }
                Ok(_) => format!("{} is not JSON: {error}", excerpt(json)),
                Err(_) => format!("{} is not JSON in UTF-8; {}", excerpt(json), super::decode::OTHER_ENCODING),
            });
        }

        let advice = if options.is_import() { format_args!("; {CHOOSE_FIELDS}") } else { format_args!("") };
        let with_fields = |problem: String| format!("{problem}; the fields are {}{advice}", list_fields(json));
        let mut state = KeyState { count: 1, deadline: None };
        if let [count, _, found, deadline] = &self.fields[*keys..] {
            // `dkc get` prints this for a key that does not exist. Adding 0 would create the key.
            if *is_export && found.kind == Kind::Bool(false) {
                return Ok(());
            }
            // This comes before the key, because other kinds of lines in a log lack both.
            match count.count().map_err(|reason| out.refusal(line, reason))? {
                Some(count) => state.count = count,
                None => {
                    let name = column_name(&names[*keys]);
                    return out.no_count(line, || with_fields(format!("field {name} is missing or empty")));
                }
            }
            if *is_export {
                state.deadline = deadline.deadline().map_err(|reason| out.refusal(line, reason))?;
            }
        }
        // Many programs omit a field instead of writing null.
        let missing = self.fields[..options.keys.len()].iter().position(|field| field.kind == Kind::Missing);
        if let Some(index) = missing {
            let reason = || with_fields(format!("there is no field {}", column_name(&names[index])));
            return out.no_key(line, state.count, reason);
        }
        match self.find_key(out) {
            Ok(()) => out.exact_key(line, &self.key, state),
            Err(problem) => out.bad(line, || with_fields(problem)),
        }
    }

    /// Joins the fields of the key with tabs.
    fn find_key(&mut self, out: &Output<'_>) -> Result<(), String> {
        let Selection { options, names, keys, .. } = self.selection;
        self.key.clear();
        if options.keys.is_empty() {
            let encoded = &self.fields[keys + 1];
            match (self.fields[0].kind == Kind::Text, encoded.kind == Kind::Text) {
                (true, false) => {}
                (false, true) => {
                    self.key.extend(
                        BASE64.decode(encoded.text.as_bytes()).map_err(|error| format!("key_base64: {error}"))?,
                    );
                    return Ok(());
                }
                _ => return Err(r#"one of "key" and "key_base64" is expected, with a string"#.to_owned()),
            }
        }
        for (index, (field, name)) in self.fields.iter().zip(names).take(*keys).enumerate() {
            self.key.extend((index > 0).then_some(b'\t'));
            let is = |what| format!("field {} is {what}", column_name(name));
            match &field.kind {
                Kind::Other(what) => return Err(is(*what)),
                Kind::Number(number) if may_be_rounded(number) => {
                    return Err(is("a number that is too large to be read exactly"));
                }
                Kind::Missing | Kind::Null => {}
                Kind::Text => self.key.extend_from_slice(out.trimmed(field.text.as_bytes())),
                Kind::Bool(value) => self.key.extend_from_slice(if *value { b"true" } else { b"false" }),
                Kind::Number(number) => write!(self.key, "{number}").expect("a Vec takes everything"),
            }
        }
        Ok(())
    }
}

impl Field {
    /// `None` if the field says that there is no count.
    fn count(&self) -> Result<Option<i64>, String> {
        match &self.kind {
            Kind::Missing | Kind::Null => Ok(None),
            Kind::Text if counts::is_missing(self.text.as_bytes()) => Ok(None),
            Kind::Text => counts::parse(self.text.as_bytes()).map(Some),
            Kind::Number(number) if may_be_rounded(number) => {
                Err(format!("{}; {number} is too large, or may have been rounded", counts::COUNT))
            }
            Kind::Number(number) => {
                number.as_i64().map_or_else(|| counts::parse(number.to_string().as_bytes()), Ok).map(Some)
            }
            Kind::Bool(value) => Err(format!("{}; not {value}", counts::COUNT)),
            Kind::Other(what) => Err(format!("{}; this is {what}", counts::COUNT)),
        }
    }

    fn deadline(&self) -> Result<Option<UnixMillis>, String> {
        let millis = match &self.kind {
            Kind::Missing | Kind::Null => return Ok(None),
            Kind::Number(number) => number.as_u64().filter(|millis| (1..=DEADLINE_MILLIS_MAX).contains(millis)),
            _ => None,
        };
        let wrong =
            || format!("expires_at_millis must be null, or milliseconds since 1970 from 1 to {DEADLINE_MILLIS_MAX}");
        millis.map(|millis| Some(UnixMillis(millis))).ok_or_else(wrong)
    }
}

/// Whether a floating-point number is so large that parsing may have changed its whole part.
fn may_be_rounded(number: &Number) -> bool {
    number.is_f64() && number.as_f64().is_some_and(|number| number.abs() >= (1_u64 << f64::MANTISSA_DIGITS) as f64)
}

/// Visits one value, in which the paths of the top frame continue.
struct Level<'f, 'a> {
    finder: &'f mut Finder<'a>,
    /// Where the frame begins in [`Finder::wanted`].
    frame: usize,
    depth: u32,
}

impl<'a> Level<'_, 'a> {
    /// Stores the value in the fields whose paths end here. A null also stands for everything below it.
    fn found(&mut self, kind: &Kind, text: &str) {
        for &(index, rest) in &self.finder.wanted[self.frame..] {
            let depth = if rest.is_empty() { self.depth } else { u32::MAX };
            let field = &mut self.finder.fields[index];
            let is_wanted = rest.is_empty() || (*kind == Kind::Null && self.depth > 0);
            if is_wanted && (field.kind == Kind::Missing || depth <= field.depth) {
                field.kind = kind.clone();
                field.depth = depth;
                text.clone_into(&mut field.text);
            }
        }
    }

    /// Begins the frame of an inner value, with the paths that `step` follows into it. Returns where it begins.
    fn push_frame(&mut self, step: impl Fn(&'a str) -> Option<&'a str>) -> usize {
        let wanted = &mut self.finder.wanted;
        let frame = wanted.len();
        for position in self.frame..frame {
            let (index, rest) = wanted[position];
            wanted.extend(step(rest).map(|rest| (index, rest)));
        }
        frame
    }

    fn inner(&mut self, frame: usize) -> Level<'_, 'a> {
        Level { finder: self.finder, frame, depth: self.depth + 1 }
    }
}

impl<'de> DeserializeSeed<'de> for Level<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        if self.frame == self.finder.wanted.len() {
            return parser.deserialize_ignored_any(IgnoredAny).map(drop);
        }
        parser.deserialize_any(self)
    }
}

/// Implements a method of [`Visitor`] for a value that contains no others.
macro_rules! scalar {
    ($method:ident($($value:ident: $type:ty)?) => $kind:expr, $text:expr) => {
        fn $method<E>(mut self $(, $value: $type)?) -> Result<(), E> {
            self.found(&$kind, $text);
            Ok(())
        }
    };
}

impl<'de> Visitor<'de> for Level<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    scalar!(visit_unit() => Kind::Null, "");
    scalar!(visit_str(text: &str) => Kind::Text, text);
    scalar!(visit_bool(value: bool) => Kind::Bool(value), "");
    scalar!(visit_u64(value: u64) => Kind::Number(value.into()), "");
    scalar!(visit_i64(value: i64) => Kind::Number(value.into()), "");
    scalar!(visit_f64(value: f64) => Number::from_f64(value).map_or(Kind::Null, Kind::Number), "");

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<(), A::Error> {
        self.found(&Kind::Other("an object"), "");
        while let Some(frame) = object.next_key_seed(Name(&mut self))? {
            object.next_value_seed(self.inner(frame))?;
            self.finder.wanted.truncate(frame);
        }
        Ok(())
    }

    /// An array of one value stands for that value.
    fn visit_seq<A: SeqAccess<'de>>(mut self, mut array: A) -> Result<(), A::Error> {
        let is_nested = self.depth > 0;
        let mut length = 0_usize;
        loop {
            let frame = self.push_frame(|rest| match rest.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                Some((index, after)) => (index.parse() == Ok(length)).then_some(after),
                None => (length == 0 && is_nested).then_some(rest),
            });
            let element = array.next_element_seed(self.inner(frame))?;
            self.finder.wanted.truncate(frame);
            if element.is_none() {
                break;
            }
            length += 1;
        }
        if length != 1 && is_nested {
            for &(index, rest) in &self.finder.wanted[self.frame..] {
                let field = &mut self.finder.fields[index];
                if !rest.starts_with('[') && field.depth > self.depth {
                    field.kind = Kind::Missing;
                }
            }
            let what =
                if length == 0 { "an array without elements" } else { "an array; [0] selects its first element" };
            self.found(&Kind::Other(what), "");
        }
        Ok(())
    }
}

/// Visits the name of a field, and begins the frame of its value.
struct Name<'l, 'f, 'a>(&'l mut Level<'f, 'a>);

impl<'de> DeserializeSeed<'de> for Name<'_, '_, '_> {
    type Value = usize;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<usize, D::Error> {
        parser.deserialize_bytes(self)
    }
}

impl Visitor<'_> for Name<'_, '_, '_> {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_bytes<E>(self, name: &[u8]) -> Result<usize, E> {
        Ok(self.0.push_frame(|rest| {
            let (start, after) = rest.strip_prefix('.')?.split_at_checked(name.len())?;
            (matches!(after.as_bytes(), [] | [b'.' | b'[', ..]) && start.as_bytes() == name).then_some(after)
        }))
    }
}

/// Lists the fields of a JSON value, as the options name them.
fn list_fields(json: &[u8]) -> String {
    fn collect(prefix: &str, value: &Value, paths: &mut Vec<String>) {
        for (name, inner) in value.as_object().into_iter().flatten() {
            match inner {
                _ if paths.len() > LISTED_MAX => return,
                Value::Object(_) => collect(&format!("{prefix}{name}."), inner, paths),
                Value::Array(elements) if !elements.is_empty() => paths.push(format!("{prefix}{name}[0]")),
                _ => paths.push(format!("{prefix}{name}")),
            }
        }
    }
    let value = serde_json::from_slice(json).unwrap_or_default();
    if let Value::Array(elements) = &value {
        return list_cells(elements.iter().map(Value::to_string));
    }
    let mut paths = Vec::new();
    collect("", &value, &mut paths);
    list(paths.iter().map(|path| excerpt(path.as_bytes())))
}
