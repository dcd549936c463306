//! Decodes input to plain text: decompresses gzip and zstd, and converts other encodings to UTF-8.
//!
//! The first bytes decide. Other compressors and archives are refused by their signatures. Input without a known
//! signature is passed on unchanged, whatever bytes it has. Memory is bounded by a few buffers and, for zstd, by a
//! window of limited size, even if a small file decompresses to a huge one.

mod gzip;
mod signature;
mod transcode;
mod unmarked;
mod zstd;

use crate::args::TextEncoding;
use encoding_rs::Encoding;
use gzip::Gzip;
use signature::{DECOMPRESS, Kind, START_BYTES};
use std::fs::File;
use std::io::{self, BufReader, Cursor, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use transcode::Transcoder;
use zstd::Zstd;

/// Bytes per read of data that is decompressed or converted.
const CHUNK_BYTES: usize = 64 << 10;

/// Advice for text that is not UTF-8. Its encoding cannot be detected: in most encodings, any bytes are valid.
pub(super) const OTHER_ENCODING: &str = "name its encoding, such as --encoding windows-1252";

const NAME_OR_CONVERT: &str = "save it as UTF-8; for UTF-16, you can also use --encoding utf-16le or utf-16be";

/// The bytes that an input had before it was compressed, in their own encoding. Other input is passed on unchanged.
pub struct Decompressed<'a> {
    source: Box<dyn Read + 'a>,
    is_compressed: bool,
    /// The encoding of the text, if it has to be converted.
    encoding: Option<&'static Encoding>,
}

impl<'a> Decompressed<'a> {
    /// Reads the first bytes, and detects the format. Reads have to block: `WouldBlock` is an error. Only a byte order
    /// mark overrides `encoding`.
    ///
    /// # Errors
    /// The input cannot be read, or has a format that is not supported.
    pub fn open(source: impl Read + 'a, encoding: Option<TextEncoding>) -> io::Result<Decompressed<'a>> {
        let mut source: Box<dyn Read + 'a> = Box::new(source);
        let mut is_compressed = false;
        loop {
            let (kind, start) = detect_format(&mut source)?;
            let whole = Cursor::new(start).chain(source);
            let buffered = |whole| BufReader::with_capacity(CHUNK_BYTES, whole);
            source = match kind {
                Some(Kind::Unmarked(what)) if encoding.is_none() => return Err(unsupported(what, NAME_OR_CONVERT)),
                None | Some(Kind::Utf16 | Kind::Unmarked(_)) => {
                    let marked = (kind == Some(Kind::Utf16)).then_some(encoding_rs::UTF_16LE);
                    let encoding = marked.or(encoding.and_then(|encoding| encoding.0));
                    return Ok(Decompressed { source: Box::new(whole), is_compressed, encoding });
                }
                Some(Kind::Unsupported(what, cure)) => return Err(unsupported(what, cure)),
                Some(_) if is_compressed => return Err(unsupported("compressed twice", DECOMPRESS)),
                Some(Kind::Gzip) => Box::new(Decompressor { source: Gzip::new(buffered(whole)), format: "gzip" }),
                Some(Kind::Zstd) => Box::new(Decompressor { source: Zstd::new(buffered(whole)), format: "zstd" }),
            };
            is_compressed = true;
        }
    }

    /// Whether the input was compressed. Then a cut in it is an error.
    #[must_use]
    pub fn is_compressed(&self) -> bool {
        self.is_compressed
    }

    pub(super) fn is_converted(&self) -> bool {
        self.encoding.is_some()
    }

    /// The text in UTF-8.
    pub(super) fn decoded(self) -> Box<dyn Read + 'a> {
        match self.encoding {
            Some(encoding) => Box::new(Transcoder::new(BufReader::with_capacity(CHUNK_BYTES, self.source), encoding)),
            None => self.source,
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
pub fn refuse_brotli(path: &Path, file: &File) -> io::Result<()> {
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
    use crate::reader::Options;
    use crate::reader::text::Text;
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
        let mut text = Text::open(Slow(bytes, step), &Options::default(), None).map_err(|error| error.to_string())?;
        text.begin_line().and_then(|_| text.peek(usize::MAX)).map(Vec::from).map_err(|error| error.to_string())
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
    fn a_line_is_returned_without_waiting_for_more_input() {
        struct Once(bool);
        impl Read for Once {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                assert!(!std::mem::replace(&mut self.0, true), "a pipe that pauses would hold up the first line");
                buffer[..2].copy_from_slice(b"a\n");
                Ok(2)
            }
        }
        assert_eq!(Decompressed::open(Once(false), None).expect("text").decoded().read(&mut [0; 9]).expect("there"), 2);
    }

    proptest! {
        #[test]
        fn plain_input_is_unchanged(bytes in prop::collection::vec(any::<u8>(), 0..600), step in 1_usize..700) {
            prop_assume!(!bytes.starts_with(b"\xef\xbb\xbf"));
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
