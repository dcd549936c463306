//! The escaped form of keys, in which `dkc` and the console show them.
//!
//! It is reversible: printable UTF-8 stands for itself, a backslash is `\\`, and every other byte is `\xNN`.

use std::fmt::Write as _;

/// The escaped form of a key.
#[must_use]
pub fn escape(key: &[u8]) -> String {
    escape_where(key, |_, character, _| is_control(character))
}

/// Like [`escape`], for people: it also escapes what would make two keys look the same, such as a zero-width space or a
/// space at the end. Emoji, and joiners within words of Arabic or Indic scripts, stay readable.
#[must_use]
pub fn escape_for_display(key: &[u8]) -> String {
    escape_where(key, |before, character, after| {
        match character {
            ' ' => before.is_none() || after.is_none_or(|after| after == ' '),
            // Joiners.
            '\u{200c}' | '\u{200d}' => !(before.is_some_and(is_joinable) && after.is_some_and(is_joinable)),
            // The selector of an emoji, as in a heart or a keycap.
            '\u{fe0f}' => {
                !(before.is_some_and(|before| !before.is_alphanumeric() && !before.is_ascii())
                    || after == Some('\u{20e3}'))
            }
            // The tags of a flag.
            '\u{e0020}'..='\u{e007f}' => !matches!(before, Some('\u{1f3f4}' | '\u{e0020}'..='\u{e007e}')),
            _ => is_control(character) || character.is_whitespace() || is_ignorable(character),
        }
    })
}

/// `is_escaped` gets each character between its neighbours.
fn escape_where(key: &[u8], is_escaped: impl Fn(Option<char>, char, Option<char>) -> bool) -> String {
    let mut escaped = String::with_capacity(key.len());
    for chunk in key.utf8_chunks() {
        let mut characters = chunk.valid().chars();
        let mut before = (!escaped.is_empty()).then_some('\\');
        while let Some(character) = characters.next() {
            let after = characters.clone().next().or((!chunk.invalid().is_empty()).then_some('\\'));
            if character == '\\' {
                escaped.push_str("\\\\");
            } else if is_escaped(before, character, after) {
                push_hex(&mut escaped, character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                escaped.push(character);
            }
            before = Some(character);
        }
        push_hex(&mut escaped, chunk.invalid());
    }
    escaped
}

/// Whether a joiner beside it can change its shape: the scripts from Arabic to Myanmar, Khmer, Mongolian, and emoji.
fn is_joinable(character: char) -> bool {
    matches!(u32::from(character), 0x600..=0x109f | 0x1780..=0x18af | 0x2190..=0x2bff | 0xfe0f | 0x1f000..=0x1faff)
}

/// Unicode's property `Default_Ignorable_Code_Point`, and the blank Braille pattern.
fn is_ignorable(character: char) -> bool {
    matches!(
        u32::from(character),
        0xad | 0x34f | 0x61c | 0x115f..=0x1160 | 0x17b4..=0x17b5 | 0x180b..=0x180f | 0x200b..=0x200f | 0x202a..=0x202e
            | 0x2060..=0x206f | 0x2800 | 0x3164 | 0xfe00..=0xfe0f | 0xfeff | 0xffa0 | 0xfff0..=0xfff8
            | 0x1bca0..=0x1bca3 | 0x1d173..=0x1d17a | 0xe0000..=0xe0fff
    )
}

/// Whether a character is invisible and changes how other text is shown or read: a C0 or C1 control, DEL, a
/// bidirectional control (Unicode's property `Bidi_Control`), or a byte order mark.
#[must_use]
pub fn is_control(character: char) -> bool {
    let is_bidirectional =
        matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    character.is_control() || is_bidirectional || character == '\u{feff}'
}

/// Appends `\xNN` for each byte.
pub fn push_hex(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        write!(text, "\\x{byte:02x}").expect("writing to a String cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_would_look_the_same_are_displayed_differently_and_exported_unchanged() {
        for (key, displayed) in [
            ("ad\u{200b}min", r"ad\xe2\x80\x8bmin"),
            ("ad\u{200d}min", r"ad\xe2\x80\x8dmin"),
            ("管\u{200d}理", r"管\xe2\x80\x8d理"),
            ("ad\u{ad}min", r"ad\xc2\xadmin"),
            ("admin\u{fe0f}", r"admin\xef\xb8\x8f"),
            ("admin\u{e0061}", r"admin\xf3\xa0\x81\xa1"),
            ("a\u{a0}b", r"a\xc2\xa0b"),
            ("admin ", r"admin\x20"),
            ("a  b", r"a\x20 b"),
            (" ", r"\x20"),
        ] {
            assert_eq!([escape_for_display(key.as_bytes()), escape(key.as_bytes())], [displayed, key]);
        }
    }

    #[test]
    fn emoji_and_persian_text_stay_readable() {
        let scotland = "\u{1f3f4}\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}";
        for key in ["a b", "می\u{200c}خواهم", "👩\u{200d}💻", "❤\u{fe0f}\u{200d}🔥", "1\u{fe0f}\u{20e3}", scotland]
        {
            assert_eq!(escape_for_display(key.as_bytes()), key);
        }
        assert_eq!(escape_for_display(b"a \xff b"), r"a \xff b");
    }
}
