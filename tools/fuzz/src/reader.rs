//! Target `reader`: the reader of `dkc import` and `dkc count`.
//!
//! ```text
//! u8 command │ u8 options for doubts, one bit each │ u8 bytes per read │ the file
//! ```

use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};
use dkc::types::limits::KEY_BYTES_MAX;
use dkc_cli::args::{Column, FileFormat, ReadingArgs, Separator, TotalRows};
use dkc_cli::reader::{self, Error, Event, Options, Unit};
use std::io::{self, Read};

/// Events after which reading stops. A few compressed bytes can hold very many.
const EVENTS_MAX: usize = 20_000;

/// Runs the target; the module documentation describes the input.
pub fn reader(input: &[u8], fault: Fault) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let mut script = Script::new(input);
    let options = options(script.byte(), script.byte());
    let step = usize::from(script.byte()) + 1;
    let file = script.rest();

    let whole = read(file, &options);
    // The planted fault loses the last byte of a file that arrives in pieces.
    let pieces = Pieces { rest: &file[..file.len().saturating_sub(fault.is_planted().into())], step };
    let in_pieces = read(pieces, &options);
    // How much of a damaged file can be decompressed depends on the size of the reads.
    if let (Some(whole), Some(in_pieces)) = (whole, in_pieces) {
        assert_eq!(whole, in_pieces, "the result depends on how the input arrives");
    }
}

fn options(command: u8, bits: u8) -> Options {
    let has = |bit: u8| bits >> bit & 1 == 1;
    let (unit, keys, count): (_, &[&str], _) = match command % 8 {
        0 => (Unit::Rows, &[], None),
        1 => (Unit::Rows, &["1"], Some("3")),
        2 => (Unit::Rows, &["a", "b.c[0]"], Some("n")),
        3 => (Unit::Rows, &["2"], None),
        4 => (Unit::Fields, &["2"], None),
        5 => (Unit::Fields, if has(7) { &["path"] } else { &["a"] }, None),
        6 => (Unit::Lines, &[], None),
        _ => (Unit::Words, &[], None),
    };
    let formats = [Some(FileFormat::Text), Some(FileFormat::Csv), Some(FileFormat::Json), None];
    Options {
        unit,
        keys: keys.iter().map(|key| Column((*key).to_owned())).collect(),
        count: count.map(|count| Column(count.to_owned())),
        separator: [None, None, Some(Separator::Spaces), Some(Separator::PIPE)][usize::from(command >> 3 & 3)],
        format: formats[usize::from(command >> 5 & 3)].or((unit == Unit::Rows).then_some(FileFormat::Text)),
        is_format_given: command >> 7 == 1,
        has_header: has(0).then_some(has(1)),
        skip_lines: u64::from(!has(0) && has(1)),
        reading: ReadingArgs {
            trim: has(2),
            unescape: has(3),
            no_quotes: has(4),
            totals: has(5).then_some(TotalRows::Skip),
            ..ReadingArgs::default()
        },
        is_export: false,
        is_stream: has(6) && unit != Unit::Rows,
        may_be_cut: false,
    }
}

/// The events of a file, and the line of a refusal. `None` if the file cannot be decoded.
fn read(file: impl Read, options: &Options) -> Option<Vec<String>> {
    let check = |message: &str| assert!(!message.contains(char::is_control), "a message has a control character");
    let mut events = Vec::new();
    let (_, result) = reader::read(file, options, &mut |event| {
        match event {
            Event::Key { key, .. } => assert!((1..=KEY_BYTES_MAX).contains(&key.len()), "a key has an invalid length"),
            Event::Note(text) | Event::NoField { reason: Some(text), .. } => check(text),
            _ => {}
        }
        events.push(format!("{event:?}"));
        if events.len() < EVENTS_MAX { Ok(()) } else { Err(Error::Stopped) }
    });
    match result {
        Err(Error::Unreadable(_)) => return None,
        Err(Error::Refused(reason)) => {
            check(&reason);
            events.extend(reason.split(':').next().map(str::to_owned));
        }
        Ok(()) | Err(Error::Stopped) => {}
    }
    Some(events)
}

/// Returns a few bytes per read.
struct Pieces<'a> {
    rest: &'a [u8],
    step: usize,
}

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = buffer.len().min(self.step);
        self.rest.read(&mut buffer[..count])
    }
}

/// The seeds: one file of each layout.
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let seeds: [(&str, &[u8]); 8] = [
        ("report", b"\x20\x20\0Sales\r\nkey;count\r\n\"a;\"\"\nb\";4\r\n\xef\xbb\xbfkey;count\r\nc;1\r\nTotal;1\r\n"),
        ("escapes", b"\x03\x08\x024\tD\\'Arcy\\t\\x41\\\\\n9\t\\N\n1\ta\\\nb\n"),
        ("json", b"\x42\0\x04[{\"a\":\"x\",\"b\":{\"c\":[1,2]},\"n\":5},\n{\"a\":null}]"),
        ("directives", b"\x01\0\x01#Fields: a b n\nx \"y z\" 5\n#Fields: a\nx\n"),
        ("access", b"\x65\x80\x07192.0.2.7 - - [03/Mar/2026] \"GET /tea HTTP/1.1\" 200 5\n"),
        ("fields", b"\x24\x40\x01a,b\r\"x\r\ny\",z\rTotal,\r"),
        ("uniq", b"\0\0\0      2 a\n     10 b\n"),
        ("words", b"\x07\0\0\xff\xfed\0o\0n\0'\0t\0 \0\xe9\0\n\0"),
    ];
    seeds.map(|(name, seed)| (name.to_owned(), seed.to_vec())).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::prng::Prng;

    #[test]
    fn seeds_with_stray_syntax_pass_with_any_options() {
        let parts: Vec<&str> =
            "\"~\\~,~;~\t~ ~|~\n~\r~\r\n~1~a~# ~Total~\u{feff}~{~}~[~]~\\N~2026~sep=~,1\n".split('~').collect();
        let seeds = seeds();
        let mut prng = Prng::new(1);
        let mut below = |bound: usize| prng.below(bound as u64) as usize;
        for _ in 0..20_000 {
            let seed = &seeds[below(seeds.len())].1;
            let mut file = if below(3) == 0 { Vec::new() } else { seed[3..].to_vec() };
            for _ in 0..below(16) {
                let at = below(file.len() + 1);
                file.splice(at..file.len().min(at + below(2)), parts[below(parts.len())].bytes());
            }
            let [command, bits] = [seed[0], seed[1]].map(|byte| if below(2) == 0 { byte } else { below(256) as u8 });
            let input = [&[command, bits, below(5) as u8], file.as_slice()].concat();
            let result = std::panic::catch_unwind(|| reader(&input, Fault::None));
            assert!(result.is_ok(), "{}", input.escape_ascii());
        }
    }
}
