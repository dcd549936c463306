//! Decompresses gzip: all members of an input, and checks their checksums.

use flate2::bufread::GzDecoder;
use std::io::{self, BufRead, ErrorKind, Read};

/// The first byte of a member.
const MEMBER_START: u8 = 0x1f;

pub(super) struct Gzip<R> {
    /// `None` at the end of the input.
    member: Option<GzDecoder<R>>,
}

impl<R: BufRead> Gzip<R> {
    pub(super) fn new(source: R) -> Gzip<R> {
        Gzip { member: Some(GzDecoder::new(source)) }
    }
}

impl<R: BufRead> Read for Gzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let count = member.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let has_more = has_next_member(member.get_mut())?;
            self.member = match self.member.take() {
                Some(ended) if has_more => Some(GzDecoder::new(ended.into_inner())),
                _ => None,
            };
        }
        Ok(0)
    }
}

/// Skips zeros, which pad files to a block size, and tells whether a member follows.
fn has_next_member(source: &mut impl BufRead) -> io::Result<bool> {
    loop {
        match source.fill_buf()? {
            [] => return Ok(false),
            [MEMBER_START, ..] => return Ok(true),
            bytes @ [0, ..] => {
                let zeros = bytes.iter().take_while(|&&byte| byte == 0).count();
                source.consume(zeros);
            }
            _ => return Err(io::Error::new(ErrorKind::InvalidData, "other data follows its end")),
        }
    }
}
