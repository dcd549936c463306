//! Detects UTF-16 and UTF-32 without a byte order mark.
//!
//! Lines may have any bytes, so this must not take other data for such text. What tells most are the NULs: in UTF-16,
//! nearly every second byte of text in Latin letters is one.

/// The encoding of the start of a file, if it is text in UTF-16 or UTF-32.
pub(super) fn encoding(start: &[u8]) -> Option<&'static str> {
    if is_utf16(start, u16::from_le_bytes) || is_utf16(start, u16::from_be_bytes) {
        Some("text in UTF-16 without a byte order mark")
    } else if is_utf32(start, u32::from_le_bytes) || is_utf32(start, u32::from_be_bytes) {
        Some("text in UTF-32 without a byte order mark")
    } else {
        None
    }
}

fn is_utf16(start: &[u8], unit_of: fn([u8; 2]) -> u16) -> bool {
    let (pairs, _) = start.as_chunks::<2>();
    let mut units: Vec<u16> = pairs.iter().map(|pair| unit_of(*pair)).collect();
    // The other half of a surrogate pair may follow.
    units.pop_if(|last| (0xd800..0xdc00).contains(last));
    let count = |has: fn(u16) -> bool| units.iter().filter(|unit| has(**unit)).count();
    let latin = count(|unit| (1..0x100).contains(&unit));
    if units.len() > 1 && 4 * latin > 3 * units.len() {
        return true;
    }
    // In other scripts, only spaces, digits and line endings have a NUL, but still nearly always as the same half of a
    // unit. Lines whose fields are separated by NULs have no other control characters.
    let has_controls = start.iter().any(|&byte| byte != 0 && byte.is_ascii() && !is_text(char::from(byte)));
    has_controls
        && latin > 2 * count(|unit| unit.is_multiple_of(0x100))
        && char::decode_utf16(units).all(|character| character.is_ok_and(is_text))
}

fn is_utf32(start: &[u8], unit_of: fn([u8; 4]) -> u32) -> bool {
    let (units, _) = start.as_chunks::<4>();
    units.len() > 1 && units.iter().all(|unit| char::from_u32(unit_of(*unit)).is_some_and(is_text))
}

/// Whether a character occurs in text.
fn is_text(character: char) -> bool {
    !character.is_control() || matches!(character, '\t' | '\n' | '\r' | '\x08' | '\x0b' | '\x0c' | '\x1b')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(text: &str) -> [(&'static str, Vec<u8>); 4] {
        let utf16 = |bytes_of: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes_of).collect();
        let utf32 = |bytes_of: fn(u32) -> [u8; 4]| text.chars().flat_map(|c| bytes_of(u32::from(c))).collect();
        [
            ("UTF-16", utf16(u16::to_le_bytes)),
            ("UTF-16", utf16(u16::to_be_bytes)),
            ("UTF-32", utf32(u32::to_le_bytes)),
            ("UTF-32", utf32(u32::to_be_bytes)),
        ]
    }

    #[test]
    fn text_of_all_scripts_is_detected() {
        for text in [
            "hello\n",
            "Müller\nMeier\n",
            "key,count\r\nMüller,12\r\n",
            "naïve – “café” costs 5 €…\n",
            "Łódź\nGdańsk\n",
            "привет мир\nкак дела\u{1f642}",
            "Αθήνα\nΠάτρα\n",
            "עברית\nשלום\n",
            "कमल\nनमस्ते\n",
            "北京\n上海\n一\n天津\n",
            "日本語、東京。\nカタカナ\n",
            "서울\n부산\n",
            "a party \u{1f389}",
        ] {
            for (name, bytes) in encoded(text) {
                // The start may end anywhere.
                for length in bytes.len() - 3..=bytes.len() {
                    let found = encoding(&bytes[..length]);
                    assert!(found.is_some_and(|found| found.contains(name)), "{text:?} in {name}: {found:?}");
                }
            }
        }
    }

    #[test]
    fn lines_of_other_bytes_are_not() {
        let numbers = |bytes_of: fn(u32) -> Vec<u8>| -> Vec<u8> {
            (70_000..70_200).flat_map(|number| [bytes_of(number), b"\n".to_vec()].concat()).collect()
        };
        for bytes in [
            b"".to_vec(),
            b"\0\n".to_vec(),
            "Müller\nпривет\n北京\n".into(),
            b"M\xfcller\nMeier\n".to_vec(),
            // Fields with NULs between them or behind them.
            b"alice\0apple\nbob\0pear\n".to_vec(),
            b"ab\0cd\n".repeat(50),
            b"abcd\0\n".repeat(50),
            b"caf\xe9\0noir\n".repeat(50),
            "café\0noir\n".repeat(50).into(),
            // Binary numbers.
            numbers(|number| number.to_le_bytes().to_vec()),
            numbers(|number| number.to_be_bytes().to_vec()),
            numbers(|number| u64::from(number).to_le_bytes().to_vec()),
            numbers(|number| u64::from(number).to_be_bytes().to_vec()),
            numbers(|number| (number as u16).to_le_bytes().to_vec()),
            numbers(|number| (number as u16).to_be_bytes().to_vec()),
        ] {
            for length in 0..=bytes.len().min(512) {
                let start = &bytes[..length];
                assert_eq!(encoding(start), None, "{}", start.escape_ascii());
            }
        }
    }
}
