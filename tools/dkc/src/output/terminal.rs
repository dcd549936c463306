//! Keeps a user's text from controlling the terminal that shows it.
//!
//! Keys and names in text and CSV output have an escaped form ([`crate::output::keys`]). Messages and JSON pass through
//! the filters here as a whole, so that no command can forget a field.

use crate::args::Format;
use dkc::types::escape::{is_control, push_hex};
use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, Write};

/// Width and height of the terminal on standard output, if there is one and it tells them.
pub(crate) fn size() -> Option<(usize, usize)> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0 && size.ws_row > 0).then(|| (size.ws_col.into(), size.ws_row.into()))
}

/// A message with its control characters escaped. Line breaks and tabs stay.
pub(crate) fn message(text: &str) -> Cow<'_, str> {
    replace_controls(text, |escaped, control| push_hex(escaped, control.encode_utf8(&mut [0; 4]).as_bytes()))
}

fn replace_controls(text: &str, push_escape: impl Fn(&mut String, char)) -> Cow<'_, str> {
    let is_replaced = |character: char| is_control(character) && !matches!(character, '\n' | '\t');
    if !text.contains(is_replaced) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_replaced(character) {
            push_escape(&mut escaped, character);
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// Writes the control characters that JSON allows in strings as `\uXXXX`. Parsers read the same values. Other formats
/// pass unchanged.
///
/// Each write must consist of whole characters, as those of `write!` do.
pub(crate) struct JsonEscaper<W> {
    out: W,
    format: Format,
}

impl<W: Write> JsonEscaper<W> {
    pub(crate) fn new(out: W, format: Format) -> JsonEscaper<W> {
        JsonEscaper { out, format }
    }
}

impl<W: Write> Write for JsonEscaper<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let json = if self.format == Format::Json { str::from_utf8(bytes).ok() } else { None };
        let Some(json) = json else { return self.out.write(bytes) };
        let escaped = replace_controls(json, |escaped, control| {
            write!(escaped, "\\u{:04x}", u32::from(control)).expect("writing to a String cannot fail");
        });
        self.out.write_all(escaped.as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const HOSTILE: &str = "é\u{1b}[2J\u{7f}\u{9b}\u{202e}\u{2067}\r";

    #[test]
    fn messages_keep_newlines_and_tabs_and_escape_other_control_characters() {
        assert_eq!(message("two\nlines\t\\"), "two\nlines\t\\");
        assert_eq!(message(HOSTILE), r"é\x1b[2J\x7f\xc2\x9b\xe2\x80\xae\xe2\x81\xa7\x0d");
    }

    #[test]
    fn json_has_the_same_values_without_control_characters() {
        let (mut bytes, value) = (Vec::new(), json!({"key": HOSTILE}));
        writeln!(JsonEscaper::new(&mut bytes, Format::Json), "{value}").expect("written");
        assert_eq!(str::from_utf8(&bytes), Ok("{\"key\":\"é\\u001b[2J\\u007f\\u009b\\u202e\\u2067\\r\"}\n"));
        assert_eq!(serde_json::from_slice::<Value>(&bytes).expect("JSON"), value);
    }
}
