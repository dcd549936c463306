//! Finds the parts of a line of a web server's access log, in common or combined format:
//!
//! ```text
//! client ident user [time] "method url protocol" status bytes "referer" "agent"
//! ```
//!
//! The line may begin with a virtual host, and further fields may follow. Escapes in quoted parts stay as they are.

use memchr::{memchr, memmem};
use std::net::{IpAddr, SocketAddr};

/// A part of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Host,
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

const NAMES: [(&str, Part); 13] = [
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
    ("host", Part::Host),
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
    /// The words before the time.
    head: &'a [u8],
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
        let head = line[..time_start].trim_ascii_start();
        let has_three_words = !word(word(head).1).1.is_empty();
        let (request, rest) = quoted(&line[time_end + "] ".len()..])?;
        let (status, rest) = word(rest);
        let (bytes, rest) = word(rest);
        let is_entry = has_three_words && status.len() == 3 && status.iter().all(u8::is_ascii_digit);
        let time = &line[time_start + " [".len()..time_end];
        is_entry.then_some(Entry { head, time, request, status, bytes, rest })
    }

    /// The parts of a request that is not HTTP are empty.
    ///
    /// # Errors
    /// Says why the line lacks this part.
    pub(super) fn part(&self, part: Part) -> Result<&'a [u8], &'static str> {
        const UNCLEAR: &str = "the words before the time are not `[host] client ident user`; give --field a number";
        const NOT_COMBINED: &str = "the format is not combined";
        let head = || Head::parse(self.head).ok_or(UNCLEAR);
        Ok(match part {
            Part::Host => head()?.host.ok_or("the line does not begin with a virtual host")?,
            Part::Client => head()?.client,
            Part::User => head()?.user.ok_or(UNCLEAR)?,
            Part::Time => self.time,
            Part::Request => self.request,
            Part::Method => self.request_parts()[0],
            Part::Url => self.request_parts()[1],
            Part::Path => self.request_parts()[1].split(|&byte| byte == b'?').next().unwrap_or_default(),
            Part::Protocol => self.request_parts()[2],
            Part::Status => self.status,
            // Other formats agree with this one only up to the status.
            Part::Bytes | Part::Referer | Part::Agent if !self.has_client() => return Err(UNCLEAR),
            Part::Bytes => self.bytes,
            Part::Referer => quoted(self.rest).ok_or(NOT_COMBINED)?.0,
            Part::Agent => quoted(self.rest).and_then(|(_, rest)| quoted(rest)).ok_or(NOT_COMBINED)?.0,
        })
    }

    /// Whether a client is among the words before the time, perhaps after a prefix.
    fn has_client(&self) -> bool {
        self.head.split(|&byte| byte == b' ').any(|word| word == b"-" || is_address(word))
            || Head::parse(self.head).is_some()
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

/// The words before the time. A user's name may have spaces, so their number does not show whether there is a host.
struct Head<'a> {
    host: Option<&'a [u8]>,
    client: &'a [u8],
    /// `None` if further fields are in its place.
    user: Option<&'a [u8]>,
}

impl<'a> Head<'a> {
    /// `None` if it is not clear which word is the client, as after a prefix of syslog, or in a list of proxies.
    fn parse(text: &'a [u8]) -> Option<Head<'a>> {
        let (first, after_first) = word(text);
        let (second, after_second) = word(after_first);
        let (third, more) = word(after_second);
        let has_port = memchr::memchr_iter(b':', first).count() == 1;
        let has_host = match (is_address(first), is_address(second)) {
            _ if first.ends_with(b",") || second.ends_with(b",") => return None,
            (false, true) if more.is_empty() => return None,
            _ if more.is_empty() => false,
            (true, true) if !has_port => return None,
            (_, true) => true,
            (true, false) => has_port && second != b"-",
            // Without addresses, the ident shows the position: it is nearly always a dash.
            (false, false) if second == b"-" => false,
            (false, false) if third == b"-" => true,
            (false, false) => return None,
        };
        let (client, ident, user) = if has_host { (second, third, more) } else { (first, second, after_second) };

        // Container engines put a time or a name before each line. Before a dash, a client may also be a hash.
        let is_client = ident == b"-" || is_address(client) || (is_name(client) && is_name(ident));
        if !is_client {
            return None;
        }
        let is_time = memchr::memchr_iter(b':', first).count() > 1 && first.contains(&b'T');
        let is_one_field = !user.contains(&b' ') || user.split(|&byte| byte == b' ').all(|word| word != b"-");
        Some(Head { host: (has_host && !is_time).then_some(first), client, user: is_one_field.then_some(user) })
    }
}

/// Whether a word is an IP address, with or without a port.
fn is_address(word: &[u8]) -> bool {
    str::from_utf8(word).is_ok_and(|text| text.parse::<IpAddr>().is_ok() || text.parse::<SocketAddr>().is_ok())
}

/// Whether a word can be the name of a host or a user, with or without a port.
fn is_name(word: &[u8]) -> bool {
    word.splitn(2, |&byte| byte == b':').flatten().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(byte))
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
