//! Recognizes the format of an input by its first bytes. Each signature is taken from the definition of its format.

use super::unmarked;
use flate2::{Decompress, FlushDecompress};

/// Bytes that tell the format. They include the header of a tar archive.
pub(super) const START_BYTES: usize = 512;

/// The format of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Gzip,
    Zstd,
    /// UTF-16 with a byte order mark.
    Utf16,
    /// Text that seems to be in UTF-16 or UTF-32, with a description.
    Unmarked(&'static str),
    /// A format that is not supported: its name, and what the user can do.
    Unsupported(&'static str, &'static str),
}

pub(super) const DECOMPRESS: &str = "decompress it first";
const EXTRACT: &str = "extract its files first";
const SAVE_AS_UTF8: &str = "save it as UTF-8";
const EXPORT: &str = "export its data as CSV";

const fn compressed(name: &'static str) -> Kind {
    Kind::Unsupported(name, DECOMPRESS)
}

const ZIP: Kind = Kind::Unsupported("a zip archive or an Excel workbook", "decompress it, or save it as CSV UTF-8");

/// Signatures at the start of an input. The first match decides.
const SIGNATURES: [(&[u8], Kind); 28] = [
    (b"\x1f\x8b\x08", Kind::Gzip),
    (b"\x28\xb5\x2f\xfd", Kind::Zstd),
    (b"\xff\xfe\0\0", Kind::Unsupported("text in UTF-32", SAVE_AS_UTF8)),
    (b"\0\0\xfe\xff", Kind::Unsupported("text in UTF-32", SAVE_AS_UTF8)),
    (b"\xff\xfe", Kind::Utf16),
    (b"\xfe\xff", Kind::Utf16),
    (b"\xfd7zXZ\0", compressed("compressed with xz")),
    (b"\x04\x22\x4d\x18", compressed("compressed with lz4")),
    (b"\x02\x21\x4c\x18", compressed("compressed with lz4")),
    (b"mozLz40\0", compressed("compressed with lz4")),
    (b"LZIP\x01", compressed("compressed with lzip")),
    (b"\x89LZO\0\r\n\x1a\n", compressed("compressed with lzop")),
    (b"BZ3v1", compressed("compressed with bzip3")),
    (b"\xff\x06\0\0sNaPpY", compressed("compressed with Snappy")),
    (b"\x82SNAPPY\0", compressed("compressed with Snappy")),
    (b"\xff\x06\0\0S2sTwO", compressed("compressed with S2")),
    (b"7z\xbc\xaf\x27\x1c", Kind::Unsupported("a 7z archive", EXTRACT)),
    (b"Rar!\x1a\x07", Kind::Unsupported("a RAR archive", EXTRACT)),
    (b"MSCF\0\0\0\0", Kind::Unsupported("a cabinet archive", EXTRACT)),
    (b"07070", Kind::Unsupported("a cpio archive", EXTRACT)),
    (b"!<arch>\n", Kind::Unsupported("an ar archive", EXTRACT)),
    (b"PK\x03\x04", ZIP),
    (b"PK\x05\x06", ZIP),
    (b"PK\x07\x08", ZIP),
    (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", Kind::Unsupported("an old Excel workbook", "save it as CSV UTF-8")),
    (b"PAR1\x15", Kind::Unsupported("a Parquet file", EXPORT)),
    (b"Obj\x01", Kind::Unsupported("an Avro file", EXPORT)),
    (b"SQLite format 3\0", Kind::Unsupported("an SQLite database", EXPORT)),
];

/// Whether enough was read to tell the format. A pipe may pause anywhere, and complete lines should be counted then.
pub(super) fn is_decided(start: &[u8]) -> bool {
    let may_become_signature = SIGNATURES.iter().any(|(sign, _)| sign.len() > start.len() && sign.starts_with(start));
    start.len() >= START_BYTES || (!may_become_signature && (start.contains(&b'\n') || of_signature(start).is_some()))
}

/// The format of an input that begins like this; `None` for plain lines.
pub(super) fn detect(start: &[u8]) -> Option<Kind> {
    of_signature(start).or_else(|| match start {
        _ if is_tar(start) => Some(Kind::Unsupported("a tar archive", EXTRACT)),
        _ if is_zlib(start) => Some(compressed("compressed with zlib")),
        _ => unmarked::encoding(start).map(Kind::Unmarked),
    })
}

fn of_signature(start: &[u8]) -> Option<Kind> {
    let kind = match start {
        // A skippable frame (RFC 8878, section 3.1.2). pzstd begins with one.
        [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Kind::Zstd,
        [0x1e | 0x22..=0x27, 0xb5, 0x2f, 0xfd, ..] => compressed("compressed with zstd before version 0.8"),
        // The level, and the mark of a block or of the end.
        [b'B', b'Z', b'h', b'1'..=b'9', rest @ ..]
            if rest.starts_with(b"1AY&SY") || rest.starts_with(b"\x17rE8P\x90") =>
        {
            compressed("compressed with bzip2")
        }
        // The third byte has the length of the codes.
        [0x1f, 0x9d, 0x09..=0x10 | 0x89..=0x90, ..] => compressed("compressed with compress"),
        // The usual properties, the size of the dictionary, and the length of the text, which may be unknown.
        [0x5d, 0, low, middle, high, _, _, _, _, _, 0 | 0xff, 0 | 0xff, 0 | 0xff, 0, ..]
            if low | middle | high != 0 =>
        {
            compressed("compressed with lzma")
        }
        _ => SIGNATURES.iter().find(|(sign, _)| start.starts_with(sign))?.1,
    };
    // Some signatures are printable, so a line of text may begin with one. An ar archive of text files is all text.
    let is_line = matches!(kind, Kind::Unsupported(..)) && is_text(start) && !start.starts_with(b"!<arch>\n");
    let is_line = is_line || (start.starts_with(b"07070") && !is_cpio(start));
    (!is_line).then_some(kind)
}

/// Whether bytes are UTF-8 without unusual control characters. The last character may be incomplete.
pub(super) fn is_text(bytes: &[u8]) -> bool {
    let is_utf8 = str::from_utf8(bytes).map_or_else(|error| error.error_len().is_none(), |_| true);
    is_utf8 && !bytes.iter().any(|byte| matches!(byte, 0..=7 | 0x0e..=0x1a))
}

/// The header of a cpio archive is a run of at least 76 digits.
fn is_cpio(start: &[u8]) -> bool {
    start.get(..76).is_some_and(|header| header.iter().all(u8::is_ascii_hexdigit))
}

/// Old tar archives have no signature, but all have the sum of their header, in which the sum itself counts as spaces.
fn is_tar(start: &[u8]) -> bool {
    const SUM: std::ops::Range<usize> = 148..156;
    let has_sum = |header: &[u8]| {
        let byte_at = |(at, byte): (usize, &u8)| u32::from(if SUM.contains(&at) { b' ' } else { *byte });
        let written = String::from_utf8_lossy(&header[SUM]);
        u32::from_str_radix(written.trim_matches([' ', '\0']), 8) == Ok(header.iter().enumerate().map(byte_at).sum())
    };
    start.contains(&0) && (start.get(257..262) == Some(b"ustar") || start.get(..START_BYTES).is_some_and(has_sum))
}

/// The header of zlib has only two bytes, so the data after it must be valid, too: as a whole, or for the full start.
fn is_zlib(start: &[u8]) -> bool {
    if !matches!(start, [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..]) || is_text(start) {
        return false;
    }
    // Deflate expands data by a factor of at most 1,032.
    let mut text = Vec::with_capacity(1_032 * START_BYTES);
    let status = Decompress::new(true).decompress_vec(start, &mut text, FlushDecompress::None);
    status.is_ok_and(|status| status == flate2::Status::StreamEnd || start.len() >= START_BYTES)
}
