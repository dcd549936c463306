//! The escaped form of keys, in which `dkc` and the console show them.
//!
//! It is reversible: printable UTF-8 stands for itself, a backslash is `\\`, and every other byte is `\xNN`.

use std::fmt::Write as _;

/// The escaped form of a key.
#[must_use]
pub fn escape(key: &[u8]) -> String {
    let mut escaped = String::with_capacity(key.len());
    for chunk in key.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character == '\\' {
                escaped.push_str("\\\\");
            } else if is_control(character) {
                push_hex(&mut escaped, character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                escaped.push(character);
            }
        }
        push_hex(&mut escaped, chunk.invalid());
    }
    escaped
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
