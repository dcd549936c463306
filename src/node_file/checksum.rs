//! Small TOML files with a checksum. The last line has the checksum of all lines before it, so people may read such a
//! file, but an edit is detected.

/// Start of the last line, which is a comment in TOML.
pub const CHECKSUM_KEY: &str = "# checksum = ";

/// For serde: numbers with more bits than TOML's, as hexadecimal text with leading zeros.
pub(crate) mod hex {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use std::fmt::LowerHex;

    pub(crate) fn serialize<T: LowerHex, S: Serializer>(number: &T, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{number:0digits$x}", digits = 2 * size_of::<T>()))
    }

    pub(crate) fn deserialize<'de, T: TryFrom<u128>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
        let number = u128::from_str_radix(&String::deserialize(deserializer)?, 16).ok();
        number
            .and_then(|number| T::try_from(number).ok())
            .ok_or_else(|| D::Error::custom("an id is not a hexadecimal number"))
    }
}

/// Appends the checksum to a text.
#[must_use]
pub fn with_checksum(text: &str) -> String {
    let checksum = crc32fast::hash(text.as_bytes());
    format!("{text}{CHECKSUM_KEY}\"{checksum:08x}\"\n")
}

/// The text without the checksum.
///
/// # Errors
/// What is wrong, if the checksum is missing or does not match.
pub fn strip_checksum(bytes: &[u8]) -> Result<&str, &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8 text")?;
    let last_line = text.strip_suffix('\n').map(|text| text.rfind('\n').map_or(0, |newline| newline + 1));
    let (content, _) = text.split_at(last_line.ok_or("it is truncated")?);
    if with_checksum(content) == text { Ok(content) } else { Err("its checksum does not match") }
}

/// Like [`strip_checksum`], for a file that an operator has copied. Terminals, shells and deployment tools change line
/// ends, and add or drop newlines at the end.
///
/// # Errors
/// What is wrong, if anything else was changed.
pub fn strip_checksum_of_copy(bytes: &[u8]) -> Result<String, &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8 text")?;
    // Each terminal on the way adds a carriage return.
    let original: String = text.trim_ascii_end().lines().flat_map(|line| [line.trim_end_matches('\r'), "\n"]).collect();
    strip_checksum(original.as_bytes()).map(str::to_owned)
}

/// A text after the usual ways to copy it.
#[cfg(test)]
pub(crate) fn copies_of(text: &str) -> [String; 5] {
    let crlf = text.replace('\n', "\r\n");
    [text.trim_end().into(), format!("{text}\n"), crlf.trim_end_matches('\n').into(), crlf.replace('\n', "\r\n"), crlf]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_may_change_line_ends_and_nothing_else() {
        let content = "a = 12\n\nb = '''\nc\n'''\n";
        for copy in copies_of(&with_checksum(content)) {
            assert_eq!(strip_checksum_of_copy(copy.as_bytes()).as_deref(), Ok(content), "{copy:?}");
            assert!(strip_checksum(copy.as_bytes()).is_err(), "a node's own files stay exact");

            let truncated = (0..copy.trim_end().len()).map(|length| copy[..length].to_owned());
            let edited = ["13", "1\r2", "1\n2", "12\n"].map(|new| copy.replacen("12", new, 1));
            for bad in truncated.chain(edited).chain([format!("{copy}\nd = 1\n")]) {
                assert!(strip_checksum_of_copy(bad.as_bytes()).is_err(), "{bad:?}");
            }
        }
    }
}
