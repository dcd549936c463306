//! Target `escaped_rows`: the reader behind `dkc import --unescape` and `dkc count --unescape`.
//!
//! ```text
//! u8 delimiter │ u8 whether there are quotes │ the file
//! ```

#[path = "../../dkc/src/input/escapes.rs"]
mod escapes;

use escapes::{Delimiter, Unescaper};

use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};

/// The space stands for any run of spaces and tabs. The LF makes each line one cell.
const DELIMITERS: &[u8] = b"\t,;| \n";

type Row = Vec<Vec<u8>>;

/// Runs the target; the module documentation describes the input.
pub fn escaped_rows(input: &[u8], fault: Fault) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let mut script = Script::new(input);
    let delimiter = DELIMITERS[script.position(DELIMITERS.len())];
    let has_quotes = script.byte() % 2 == 1;
    let file = script.rest();

    // Any bytes can be read. They are also a key, so that keys need not survive a first reading.
    let (mut rows, _) = read(file, delimiter, has_quotes);
    rows.push(vec![file.to_vec()]);
    rows.retain(|row| !row.is_empty());

    let lines: Vec<Vec<u8>> = rows.iter().map(|row| write(row, delimiter, has_quotes, fault)).collect();
    assert_eq!(read(&lines.join(&b'\n'), delimiter, has_quotes), (rows, None), "rows change by being written");
}

/// The complete rows of a file, and the first error.
fn read(file: &[u8], delimiter: u8, has_quotes: bool) -> (Vec<Row>, Option<String>) {
    let delimiter = if delimiter == b' ' { Delimiter::Spaces } else { Delimiter::Byte(delimiter) };
    let mut unescaper = Unescaper::new(delimiter, has_quotes);
    let mut rows = Vec::new();
    let mut error = None;
    let mut bytes = Vec::new();
    let mut ends = Vec::new();
    for line in file.split(|&byte| byte == b'\n') {
        let size = bytes.len() + ends.len();
        let is_open = unescaper.push_line(line, &mut bytes, &mut ends);
        assert!(bytes.len() + ends.len() <= size + line.len() + 1, "a line grows by being decoded");
        if is_open {
            continue;
        }

        assert!(!unescaper.is_quoted(), "a row ends within quotes");
        error = error.or(unescaper.error().map(|error| error.to_string()));
        let starts = [0].into_iter().chain(ends.iter().copied());
        rows.push(starts.zip(&ends).map(|(start, &end)| bytes[start..end].to_vec()).collect());
        bytes.clear();
        ends.clear();
    }
    assert!(!error.iter().any(|error| error.contains(char::is_control)), "a message has a control character");
    (rows, error)
}

/// Writes a row as a database does, with nulls for empty cells. The planted fault does not escape backslashes.
fn write(row: &Row, delimiter: u8, has_quotes: bool, fault: Fault) -> Vec<u8> {
    let escape = |&byte: &u8| match byte {
        b'\\' if fault.is_planted() => vec![byte],
        0 => br"\0".to_vec(),
        b'\t' => br"\t".to_vec(),
        b'\r' => br"\r".to_vec(),
        b'\\' | b'\n' | b'"' => vec![b'\\', byte],
        _ if byte == delimiter && !has_quotes => vec![b'\\', byte],
        _ => vec![byte],
    };
    let quote: &[u8] = if has_quotes { b"\"" } else { b"" };
    let cell = |cell: &Vec<u8>| match cell.is_empty() {
        true => br"\N".to_vec(),
        false => [quote, &cell.iter().flat_map(escape).collect::<Vec<u8>>(), quote].concat(),
    };
    row.iter().map(cell).collect::<Vec<_>>().join(&delimiter)
}

/// The seeds: a file with tabs, and one with commas and quotes.
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    vec![
        ("tabs".to_owned(), b"\0\0D\\'Arcy\\t\\x41\\\\\t4\n\\N\t9\na\\\nb\t1\n".to_vec()),
        ("quotes".to_owned(), b"\x01\x01\"5\\\" nail\",4\r\n\"a\"\"\n\\0\",\\N\r\n".to_vec()),
    ]
}
