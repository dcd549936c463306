//! Finds the parts of a line of a web server's access log, in common or combined format:
//!
//! ```text
//! client ident user [time] "method url protocol" status bytes "referer" "agent"
//! ```
//!
//! The line may begin with `host:port`, and further fields may follow. Escapes in quoted parts stay as they are.

use crate::input::columns::split_at_spaces;
use memchr::{memchr, memmem};

/// A part of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Client,
    User,
    Time,
    Request,
    Method,
    Url,
    Path,
    Protocol,
    Status,
    Bytes,
    Referer,
    Agent,
}

const NAMES: [(&str, Part); 12] = [
    ("client", Part::Client),
    ("user", Part::User),
    ("time", Part::Time),
    ("request", Part::Request),
    ("method", Part::Method),
    ("url", Part::Url),
    ("path", Part::Path),
    ("protocol", Part::Protocol),
    ("status", Part::Status),
    ("bytes", Part::Bytes),
    ("referer", Part::Referer),
    ("agent", Part::Agent),
];

impl Part {
    pub(super) fn named(name: &str) -> Option<Part> {
        NAMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, part)| *part)
    }

    /// All names, for messages.
    pub(super) fn list() -> String {
        NAMES.map(|(name, _)| name).join(", ")
    }
}

/// A line of the log.
pub(super) struct Entry<'a> {
    client: &'a [u8],
    user: &'a [u8],
    time: &'a [u8],
    request: &'a [u8],
    status: &'a [u8],
    bytes: &'a [u8],
    /// What follows the common format.
    rest: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(super) fn parse(line: &'a [u8]) -> Option<Entry<'a>> {
        let time_end = memmem::find(line, b"] \"")?;
        let time_start = memmem::rfind(&line[..time_end], b" [")?;
        let (first, names) = word(&line[..time_start]);
        let has_host = first.iter().filter(|&&byte| byte == b':').count() == 1 && split_at_spaces(names).count() > 2;
        let (client, names) = if has_host { word(names) } else { (first, names) };
        let (_ident, user) = word(names);
        let (request, rest) = quoted(&line[time_end + "] ".len()..])?;
        let (status, rest) = word(rest);
        let (bytes, rest) = word(rest);
        let is_entry = !user.is_empty() && status.len() == 3 && status.iter().all(u8::is_ascii_digit);
        let time = &line[time_start + " [".len()..time_end];
        is_entry.then_some(Entry { client, user, time, request, status, bytes, rest })
    }

    /// `None` if the log lacks this part. The parts of a request that is not HTTP are empty.
    pub(super) fn part(&self, part: Part) -> Option<&'a [u8]> {
        Some(match part {
            Part::Client => self.client,
            Part::User => self.user,
            Part::Time => self.time,
            Part::Request => self.request,
            Part::Method => self.request_parts()[0],
            Part::Url => self.request_parts()[1],
            Part::Path => self.request_parts()[1].split(|&byte| byte == b'?').next()?,
            Part::Protocol => self.request_parts()[2],
            Part::Status => self.status,
            Part::Bytes => self.bytes,
            Part::Referer => quoted(self.rest)?.0,
            Part::Agent => quoted(quoted(self.rest)?.1)?.0,
        })
    }

    /// Method, URL and protocol. The URL may have spaces, and the protocol may be missing.
    fn request_parts(&self) -> [&'a [u8]; 3] {
        let (method, rest) = word(self.request);
        if rest.is_empty() || !method.iter().all(|byte| byte.is_ascii_uppercase() || *byte == b'-') {
            return [b""; 3];
        }
        match memmem::rfind(rest, b" HTTP/") {
            Some(space) => [method, &rest[..space], &rest[space + 1..]],
            None => [method, rest, b""],
        }
    }
}

/// Splits at the first space.
fn word(text: &[u8]) -> (&[u8], &[u8]) {
    memchr(b' ', text).map_or((text, b""), |space| (&text[..space], text[space..].trim_ascii_start()))
}

/// Splits off the quoted part at the start. A backslash escapes the next byte.
fn quoted(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let text = text.strip_prefix(b"\"")?;
    let mut at = 0;
    loop {
        at += memchr::memchr2(b'"', b'\\', text.get(at..)?)?;
        if text[at] == b'"' {
            return Some((&text[..at], text[at + 1..].trim_ascii_start()));
        }
        at += 2;
    }
}
