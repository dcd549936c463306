//! Tests `dkc count` on whole lines and on words.

use super::{Pieces, assert_found, count_from, events, seeded};
use dkc::types::limits::KEY_BYTES_MAX;
use dkc_cli::reader::ROW_BYTES_MAX;
use proptest::prelude::*;

const ALL: usize = usize::MAX;

#[test]
fn lines_are_the_same_however_they_end() {
    assert_found("-", "\n one \n\ntwo, three\nlast without end", &[" one ", "two, three", "last without end"]);
    assert_found("--trim --skip-lines 1 -", "a\n b\t\n  \nc\n", &["b", "c"]);
    assert_found("-", "\u{feff}a\n\u{feff}a\nb\u{feff}\n", &["a", "a", "b\u{feff}"]);
    assert_eq!(events("-", "a\rb\nc\r\nd\n\re", 1), ["a", "b", "c", "d", "e"]);
    let longest = "k".repeat(KEY_BYTES_MAX);
    assert_found("-", &format!("{longest}\n").repeat(3), &[longest.as_str(); 3]);
}

#[test]
fn lines_of_bytes_are_kept_as_they_are() {
    let keys = |text: &[u8]| count_from("-", text).0;
    assert_eq!(keys(b"\x01\r\n\x03a\rb\n\xff\x02\r\n"), [&b"\x01\r"[..], b"\x03a\rb", b"\xff\x02\r"]);
    // Text in a Windows code page: its lines end like those of the whole file.
    assert_eq!(keys(b"caf\xe9\r\n\xfcber\x01\r\n"), [&b"<NotUtf8 { line: 1 }>"[..], b"caf\xe9", b"\xfcber\x01"]);
    assert_eq!(events("--encoding windows-1252 -", b"caf\xe9\r\n", 1), ["café"]);
}

#[test]
fn words_are_letters_with_marks_and_inner_apostrophes() {
    for (text, words) in [
        ("naïve café, Über\u{200b}all e2go_x", "naïve café Über all e go x"),
        ("'Don't' say don\u{2019}t: dogs' rock'n'roll a''b", "Don't say don't dogs rock'n'roll a b"),
        ("cafe\u{301} e\u{301}", "café é"),
        (
            "Donau\u{ad}dampf \u{2764}\u{fe0f} ١٢ слово हिन्दी \u{645}\u{6cc}\u{200c}\u{62e}",
            "Donaudampf слово हिन्दी \u{645}\u{6cc}\u{200c}\u{62e}",
        ),
    ] {
        assert_found("--words -", text, &words.split(' ').collect::<Vec<_>>());
    }
    assert_eq!(events("--words -", b"one\ncaf\xe9s \xe9", 1), ["one", "<NotUtf8 { line: 2 }>", "caf", "s"]);
    assert!(events("--words file", b"one\ncaf\xe9s", ALL)[0].starts_with("<refused line 2 is not UTF-8"));
    // A very long line is split in parts, which end between characters.
    assert_eq!(events("--words -", &"xää ".repeat(100_000), 4_099), ["xää"; 100_000]);
}

#[test]
fn the_longest_key_passes_and_a_longer_one_is_reported_by_its_line() {
    let longest = "k".repeat(KEY_BYTES_MAX);
    let text = format!("a\n{longest}k\n{longest}\n{}\nb", "k".repeat(2 * ROW_BYTES_MAX + 5));
    for arguments in ["-", "--words -", "--unescape -"] {
        let expected = ["a", "<TooLong { line: 2 }>", &longest, "<TooLong { line: 4 }>", "b"];
        assert_eq!(events(arguments, &text, ALL), expected, "{arguments}");
    }
}

#[test]
fn an_escaped_key_has_the_line_in_which_it_begins() {
    let text = "a\\\nb\n\\N\n\nc\\td";
    assert_eq!(events("--unescape -", text, 1), ["a\nb", "c\td"]);
    assert_eq!(events("--unescape --skip-lines 2 -", text, 1), ["c\td"]);
    for text in ["a\nSALES\\kim\n", "a\nb\\\n"] {
        let found = events("--unescape -", text, 1);
        assert!(found.len() == 2 && found[1].starts_with("<refused line 2: "), "{found:?}");
    }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn a_run_that_stops_anywhere_can_continue_after_its_lines(
        text in "(a|b c|'|\u{e4}|\u{301}|k{600}|,|\"|Total|\n|\n|\r\n|\r){0,30}",
        arguments in "|--words |--field 1 --no-header --separator , --format csv ",
        cut in any::<prop::sample::Index>(),
        step in 1_usize..700,
    ) {
        let keys = |events: Vec<Vec<u8>>| events.into_iter().filter(|event| event[0] != b'<').collect::<Vec<_>>();
        let (all, _) = count_from(&format!("{arguments}-"), text.as_bytes());
        prop_assert_eq!(&count_from(&format!("{arguments}-"), Pieces(text.as_bytes(), step)).0, &all);

        // A table's first row decides its width, so only lines and words can be compared after a cut.
        if !arguments.contains("--field") {
            let start = &text.as_bytes()[..cut.index(text.len() + 1)];
            let (before, summary) = count_from(&format!("{arguments}-"), std::io::Read::chain(start, Failing));
            let (after, _) = count_from(&format!("{arguments}--skip-lines {} -", summary.lines), text.as_bytes());
            prop_assert_eq!(keys([before, after].concat()), keys(all));
        }
    }
}

struct Failing;

impl std::io::Read for Failing {
    fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
        Err(std::io::Error::other("the disk has failed"))
    }
}
