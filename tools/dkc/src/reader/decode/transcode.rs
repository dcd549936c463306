//! Converts text to UTF-8. Damage is an error, after the text before it was passed on.

use encoding_rs::{Decoder, DecoderResult, Encoding};
use std::io::{self, BufRead, ErrorKind, Read};

const DAMAGED: &str = "the text is not valid in its encoding (UTF-16, or that of --encoding): save it as UTF-8";

pub(super) struct Transcoder<R> {
    source: R,
    decoder: Decoder,
    is_damaged: bool,
    is_finished: bool,
}

impl<R> Transcoder<R> {
    /// A byte order mark overrides `encoding`.
    pub(super) fn new(source: R, encoding: &'static Encoding) -> Transcoder<R> {
        Transcoder { source, decoder: encoding.new_decoder(), is_damaged: false, is_finished: false }
    }
}

impl<R: BufRead> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        assert!(buffer.len() >= char::MAX_LEN_UTF8, "the buffer has room for any character");
        while !self.is_damaged && !self.is_finished {
            let input = self.source.fill_buf()?;
            let is_last = input.is_empty();
            let (result, read, written) = self.decoder.decode_to_utf8_without_replacement(input, buffer, is_last);
            self.source.consume(read);
            self.is_damaged = matches!(result, DecoderResult::Malformed(..));
            self.is_finished = is_last && result == DecoderResult::InputEmpty;
            if written > 0 {
                return Ok(written);
            }
        }
        if self.is_damaged { Err(io::Error::new(ErrorKind::InvalidData, DAMAGED)) } else { Ok(0) }
    }
}
