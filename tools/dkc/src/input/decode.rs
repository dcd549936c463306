//! Decodes input to plain text: decompresses gzip and zstd, and converts text with a byte order mark to UTF-8.
//!
//! The first bytes decide. Other compressors and archives are refused by their signatures. Input without a known
//! signature is passed on unchanged, whatever bytes it has. Memory is bounded by a few buffers and, for zstd, by a
//! window of limited size, even if a small file decompresses to a huge one.

mod gzip;
mod signature;
mod unmarked;
mod utf16;
mod zstd;

use gzip::Gzip;
use signature::{DECOMPRESS, Kind, START_BYTES};
use std::fs::File;
use std::io::{self, BufReader, Cursor, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use utf16::Utf16;
use zstd::Zstd;

/// Bytes per read of compressed data.
const COMPRESSED_CHUNK_BYTES: usize = 64 << 10;

/// Bytes that are checked for UTF-8 before words are counted. Text in another encoding usually shows that soon.
const UTF8_BYTES_LOOKED_AT: u64 = 64 << 10;

/// Advice for text that is not UTF-8. Its encoding cannot be detected: in most encodings, any bytes are valid.
pub(crate) const CONVERT: &str =
    "if it is text of a Windows code page, convert it: iconv -f WINDOWS-1252 -t UTF-8 FILE > CONVERTED";

/// An input, decoded to plain text. Its reads have to block: `WouldBlock` is an error.
pub(crate) struct Decoded<'a> {
    source: Box<dyn Read + 'a>,
    is_open: bool,
    kind: Option<Kind>,
}

impl<'a> Decoded<'a> {
    /// Does not read anything yet.
    pub(crate) fn new(source: impl Read + 'a) -> Decoded<'a> {
        Decoded { source: Box::new(source), is_open: false, kind: None }
    }

    /// Reads the first bytes, and detects the format.
    ///
    /// # Errors
    /// The input cannot be read, or has a format that is not supported.
    pub(crate) fn open(&mut self) -> io::Result<()> {
        if !self.is_open {
            let source = std::mem::replace(&mut self.source, Box::new(FailedInput));
            (self.source, self.kind) = open(source)?;
            self.is_open = true;
        }
        Ok(())
    }

    /// Whether it was UTF-8 with a byte order mark. Call [`open`](Self::open) first.
    pub(crate) fn had_utf8_mark(&self) -> bool {
        self.kind == Some(Kind::Utf8WithMark)
    }

    /// Whether the text differs from the bytes of the input. Call [`open`](Self::open) first.
    pub(crate) fn was_converted(&self) -> bool {
        self.kind.is_some()
    }

    /// Opens the input, and checks whether its start is UTF-8.
    ///
    /// # Errors
    /// Those of [`open`](Self::open), and if the start is not UTF-8.
    pub(crate) fn expect_utf8(&mut self) -> io::Result<()> {
        self.open()?;
        let mut start = Vec::new();
        (&mut self.source).take(UTF8_BYTES_LOOKED_AT).read_to_end(&mut start)?;
        if let Err(error) = str::from_utf8(&start)
            && error.error_len().is_some()
        {
            let line = 1 + memchr::memchr_iter(b'\n', &start[..error.valid_up_to()]).count();
            return Err(io::Error::new(ErrorKind::InvalidData, format!("line {line} is not UTF-8: {CONVERT}")));
        }
        let rest = std::mem::replace(&mut self.source, Box::new(FailedInput));
        self.source = Box::new(Cursor::new(start).chain(rest));
        Ok(())
    }
}

impl Read for Decoded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.open()?;
        self.source.read(buffer)
    }
}

/// Replaces an input that could not be opened.
struct FailedInput;

impl Read for FailedInput {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("the start of the input could not be read"))
    }
}

/// Also returns the format that was detected first.
fn open<'a>(source: Box<dyn Read + 'a>) -> io::Result<(Box<dyn Read + 'a>, Option<Kind>)> {
    let Decompressed { mut source, compression, encoding } = Decompressed::open(source)?;
    match encoding {
        Some(Kind::Utf8WithMark) => source.read_exact(&mut [0; 3])?,
        Some(Kind::Utf16(order)) => source = Box::new(Utf16::new(source, order)),
        _ => {}
    }
    Ok((source, compression.or(encoding)))
}

/// The bytes that an input had before it was compressed, in their own encoding. Other input is passed on unchanged.
pub(crate) struct Decompressed<'a> {
    source: Box<dyn Read + 'a>,
    compression: Option<Kind>,
    encoding: Option<Kind>,
}

impl<'a> Decompressed<'a> {
    /// Reads the first bytes, and detects the format.
    ///
    /// # Errors
    /// The input cannot be read, or has a format that is not supported.
    pub(crate) fn open(source: impl Read + 'a) -> io::Result<Decompressed<'a>> {
        let mut source: Box<dyn Read + 'a> = Box::new(source);
        let mut compression = None;
        loop {
            let (kind, start) = detect_format(&mut source)?;
            let whole = Cursor::new(start).chain(source);
            let buffered = |whole| BufReader::with_capacity(COMPRESSED_CHUNK_BYTES, whole);
            source = match kind {
                None | Some(Kind::Utf8WithMark | Kind::Utf16(_)) => {
                    return Ok(Decompressed { source: Box::new(whole), compression, encoding: kind });
                }
                Some(Kind::Unsupported(what, cure)) => return Err(unsupported(what, cure)),
                Some(_) if compression.is_some() => return Err(unsupported("compressed twice", DECOMPRESS)),
                Some(Kind::Gzip) => Box::new(Decompressor { source: Gzip::new(buffered(whole)), format: "gzip" }),
                Some(Kind::Zstd) => Box::new(Decompressor { source: Zstd::new(buffered(whole)), format: "zstd" }),
            };
            compression = kind;
        }
    }
}

impl Read for Decompressed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.source.read(buffer)
    }
}

/// Refuses a file that is compressed with Brotli. This format has no signature, so the extension must tell. Text is not
/// refused: `.br` is also the end of domain names.
///
/// # Errors
/// The file is compressed with Brotli, or cannot be read.
pub(crate) fn refuse_brotli(path: &Path, file: &File) -> io::Result<()> {
    if path.extension().is_some_and(|extension| extension == "br") {
        let mut start = [0; START_BYTES];
        let length = file.read_at(&mut start, 0)?;
        if !signature::is_text(&start[..length]) && signature::detect(&start[..length]).is_none() {
            return Err(unsupported("compressed with Brotli", DECOMPRESS));
        }
    }
    Ok(())
}

fn unsupported(what: &str, cure: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("this is {what}: {cure}"))
}

/// Detects the format. Reads as few bytes as that needs, because a pipe may pause. Returns them, too.
fn detect_format(source: &mut impl Read) -> io::Result<(Option<Kind>, Vec<u8>)> {
    let mut start = vec![0; START_BYTES];
    let mut length = 0;
    while !signature::is_decided(&start[..length]) {
        match source.read(&mut start[length..]) {
            Ok(0) => break,
            Ok(count) => length += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    start.truncate(length);
    Ok((signature::detect(&start), start))
}

/// Adds the format to errors of a decompressor.
struct Decompressor<R> {
    source: R,
    format: &'static str,
}

impl<R: Read> Read for Decompressor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.source.read(buffer).map_err(|error| {
            let what = match error.kind() {
                ErrorKind::UnexpectedEof => "ends too early: the file is truncated".to_owned(),
                ErrorKind::InvalidData | ErrorKind::InvalidInput => format!("is damaged ({error})"),
                _ => return error,
            };
            io::Error::new(ErrorKind::InvalidData, format!("the {} data {what}", self.format))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::{GzEncoder, ZlibEncoder};
    use proptest::prelude::*;
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};
    use std::io::Write;

    /// Returns a few bytes at a time.
    struct Slow<'a>(&'a [u8], usize);

    impl Read for Slow<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let count = buffer.len().min(self.1);
            self.0.read(&mut buffer[..count])
        }
    }

    fn decode(bytes: &[u8], step: usize) -> Result<Vec<u8>, String> {
        let mut text = Vec::new();
        Decoded::new(Slow(bytes, step)).read_to_end(&mut text).map_err(|error| error.to_string())?;
        Ok(text)
    }

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text).expect("a Vec takes everything");
        encoder.finish().expect("a Vec takes everything")
    }

    fn utf16(text: &str, bytes_of: impl Fn(u16) -> [u8; 2]) -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(bytes_of).collect()
    }

    #[test]
    fn every_way_to_save_a_text_gives_the_same_text() {
        let text = "GET /a\r\ncafé \u{1f980}\n".repeat(8_000);
        let bytes = text.as_bytes();
        let (first, second) = bytes.split_at(100_001);
        let marked = [b"\xef\xbb\xbf", bytes].concat();
        let skippable = [&b"\x50\x2a\x4d\x18\x05\0\0\0hello"[..], &zstd_of(bytes)].concat();
        for (name, saved) in [
            ("as it is", bytes.to_vec()),
            ("with a mark", marked.clone()),
            ("UTF-16 LE", utf16(&text, u16::to_le_bytes)),
            ("UTF-16 BE", utf16(&text, u16::to_be_bytes)),
            ("gzip", gzip(bytes)),
            ("gzip in two members", [gzip(first), gzip(second)].concat()),
            ("gzip with padding", [gzip(first), vec![0; 3], gzip(second), vec![0; 70_000]].concat()),
            ("gzip of UTF-16", gzip(&utf16(&text, u16::to_le_bytes))),
            ("zstd", zstd_of(&marked)),
            ("zstd in two frames", [zstd_of(first), zstd_of(second)].concat()),
            ("zstd with a frame to skip", [zstd_of(b""), skippable.clone()].concat()),
            ("zstd that begins with a frame to skip", skippable),
            ("zstd with the largest window", [raw_frame(27, first), raw_frame(27, second)].concat()),
        ] {
            for step in [13, 100_000] {
                assert!(decode(&saved, step).as_deref() == Ok(bytes), "{name}, {step} bytes at a time");
            }
        }
    }

    fn zstd_of(text: &[u8]) -> Vec<u8> {
        compress_to_vec(text, CompressionLevel::Fastest)
    }

    /// A zstd frame with a window of `2^window_log` bytes, and one block that is not compressed.
    fn raw_frame(window_log: u8, text: &[u8]) -> Vec<u8> {
        let block_header = (u32::try_from(text.len()).expect("a short text") << 3 | 1).to_le_bytes();
        [&b"\x28\xb5\x2f\xfd\0"[..], &[(window_log - 10) << 3], &block_header[..3], text].concat()
    }

    #[test]
    fn a_zstd_window_above_the_limit_is_refused_in_any_frame() {
        for bytes in [raw_frame(28, b"a\n"), [raw_frame(10, b"a\n"), raw_frame(31, b"b\n")].concat()] {
            let error = decode(&bytes, 1_000).expect_err("too large");
            assert!(error.contains("the limit is 128.00 MiB") && !error.contains("damaged"), "{error}");
        }
    }

    #[test]
    fn other_compressors_and_archives_are_refused_however_they_arrive() {
        let mut zlib = ZlibEncoder::new(Vec::new(), Compression::default());
        zlib.write_all(b"x y x").expect("a Vec takes everything");
        let mut old_tar = [0; 512];
        old_tar[0] = b'a';
        old_tar[148..156].copy_from_slice(b"000541\0 ");
        let mut cases = vec![
            (b"BZh5\x17rE8P\x90\0\0\0\0".to_vec(), "bzip2"),
            (b"\x04\x22\x4d\x18\x64\x40\xa7".to_vec(), "lz4"),
            (b"\x5d\0\0\x80\0\xff\xff\xff\xff\xff\xff\xff\xff\0\x3c".to_vec(), "lzma"),
            (b"\x89LZO\0\r\n\x1a\n\x10".to_vec(), "lzop"),
            (b"\x1f\x9d\x90x\x14".to_vec(), "with compress"),
            (b"Rar!\x1a\x07\x01\0".to_vec(), "RAR"),
            (b"!<arch>\nwords.txt/".to_vec(), "an ar archive"),
            ([&b"070701"[..], &[b'0'; 104], b"a\0"].concat(), "cpio"),
            (zlib.finish().expect("a Vec takes everything"), "zlib"),
            (old_tar.to_vec(), "a tar archive"),
        ];
        cases.extend((b'1'..=b'9').map(|level| ([&b"BZh"[..], &[level], b"1AY&SY\xc1\x80"].concat(), "bzip2")));
        for ((bytes, name), step) in cases.iter().flat_map(|case| [(case, 1), (case, 1_000)]) {
            let error = decode(bytes, step).expect_err(name);
            assert!(error.contains(name), "{error}");
        }
        for text in [&b"BZh11AY&SY\n"[..], b"070701\n07070\0\n", b"x^2\nx\xe9\n", b"]\0\0\0\0\0\0\0\n^\0\0\0\0\0\0\0\n"]
        {
            assert_eq!(decode(text, 1_000).as_deref(), Ok(text));
        }
    }

    #[test]
    fn what_is_no_text_is_refused_by_name() {
        let (packed, packed_too) = (gzip(&b"a line\n".repeat(1_000)), zstd_of(&b"a line\n".repeat(1_000)));
        let mut damaged = packed.clone();
        let position = damaged.len() - 6;
        damaged[position] ^= 1;
        let mut damaged_too = packed_too.clone();
        *damaged_too.last_mut().expect("a checksum") ^= 1;
        let tar = [&[b'a'; 257][..], b"ustar\0", &[0; 300]].concat();
        for (bytes, expected) in [
            (&b"PK\x03\x04\x14\0"[..], "an Excel workbook: decompress it, or save it as CSV"),
            (b"\xfd7zXZ\0\0", "compressed with xz: decompress it first"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"a\0\n\0", "in UTF-16 without a byte order mark"),
            (b"\0a\0b\0\n", "in UTF-16 without a byte order mark"),
            (&gzip(&packed), "compressed twice"),
            (&gzip(&tar), "a tar archive"),
            (&packed[..packed.len() - 9], "the gzip data ends too early"),
            (&damaged, "the gzip data is damaged"),
            (&[&packed[..], b"more"].concat(), "other data follows its end"),
            (&packed_too[..packed_too.len() - 9], "the zstd data ends too early"),
            (&damaged_too, "the zstd data is damaged"),
            (b"\xff\xfea\0b", "UTF-16"),
            (b"\xff\xfe\0\xd8a\0", "UTF-16"),
        ] {
            let error = decode(bytes, 1_000).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn other_encodings_are_seen_before_words_are_counted() {
        let open = |bytes: &[u8]| {
            let mut source = Decoded::new(bytes);
            source.expect_utf8().map_err(|error| error.to_string())?;
            let mut text = Vec::new();
            source.read_to_end(&mut text).map(|_| text).map_err(|error| error.to_string())
        };
        let long = "caf\u{e9}s".repeat(20_000);
        assert_eq!(open(long.as_bytes()), Ok(long.clone().into_bytes()));
        assert!(open(b"a\ncaf\xe9\n").expect_err("Latin-1").contains("line 2 is not UTF-8"));
    }

    #[test]
    fn a_line_is_returned_without_waiting_for_more_input() {
        struct Once(bool);
        impl Read for Once {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                assert!(!std::mem::replace(&mut self.0, true), "a pipe that pauses would hold up the first line");
                buffer[..2].copy_from_slice(b"a\n");
                Ok(2)
            }
        }
        assert_eq!(Decoded::new(Once(false)).read(&mut [0; 9]).expect("there"), 2);
    }

    proptest! {
        #[test]
        fn plain_input_is_unchanged(bytes in prop::collection::vec(any::<u8>(), 0..600), step in 1_usize..700) {
            // Any part of the start may decide.
            prop_assume!((0..=bytes.len().min(START_BYTES)).all(|length| signature::detect(&bytes[..length]).is_none()));
            prop_assert_eq!(decode(&bytes, step), Ok(bytes));
        }

        #[test]
        fn damaged_input_is_an_error_or_text(text in "[a-z\n]{0,300}", form in 0..3, at in any::<prop::sample::Index>(), change in 1_u8..) {
            let mut bytes = match form {
                0 => gzip(text.as_bytes()),
                1 => zstd_of(text.as_bytes()),
                _ => utf16(&text, u16::to_le_bytes),
            };
            let at = at.index(bytes.len());
            bytes[at] ^= change;
            // It neither panics nor loops for ever.
            let _ = decode(&bytes, 1_000);
        }
    }
}
