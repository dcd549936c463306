//! Minimal HTTP: parses GET and HEAD requests, and encodes responses.
//!
//! httparse does the parsing. A few read-only routes do not justify the dependencies of a web framework.

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::types::user::Token;

/// Maximum size of a request on the admin port, bytes.
pub(super) const REQUEST_BYTES_MAX: usize = 8 << 10;
/// Maximum number of headers of a request on the admin port.
pub(super) const ADMIN_HEADERS_MAX: usize = 64;

/// A parsed request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HttpRequest {
    pub(super) path: String,
    pub(super) is_verbose: bool,
    /// Whether only the headers of the answer are wanted.
    pub(super) is_head: bool,
    pub(super) bearer: Bearer,
    /// The header `Host`. `None` unless there is exactly one.
    pub(super) host: Option<String>,
    query: String,
}

impl HttpRequest {
    /// The decoded value of a parameter in the query.
    pub(super) fn parameter(&self, name: &str) -> Option<String> {
        self.query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).map(unescaped)
    }

    /// Whether the query has this parameter, with or without a value.
    pub(super) fn has_flag(&self, name: &str) -> bool {
        has_flag(&self.query, name)
    }
}

fn has_flag(query: &str, name: &str) -> bool {
    query.split('&').any(|pair| pair.split('=').next() == Some(name))
}

/// The content of the header `Authorization: Bearer` (RFC 6750).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bearer {
    /// There is no such header.
    Absent,
    /// A token with our prefix.
    Token(Token),
    /// Any other text. If it has the form of the operator's key, it may be that key.
    Foreign(Option<Token>),
}

impl Bearer {
    fn of(headers: &[httparse::Header<'_>]) -> Bearer {
        let header = headers.iter().find(|header| header.name.eq_ignore_ascii_case("authorization"));
        let value = header.and_then(|header| str::from_utf8(header.value).ok()?.split_once(' '));
        let Some((_, text)) = value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) else {
            return Bearer::Absent;
        };
        let text = text.trim();
        match text.parse() {
            Ok(token) if text.starts_with(Token::PREFIX) => Bearer::Token(token),
            parsed => Bearer::Foreign(parsed.ok()),
        }
    }
}

/// An answer.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) code: u16,
    /// Content type.
    pub(super) kind: &'static str,
    /// Further header lines, each with its line ending.
    pub(super) headers: &'static str,
    pub(super) body: String,
}

impl Response {
    pub(super) fn text(code: u16, body: String) -> Response {
        Response { code, kind: "text/plain; charset=utf-8", headers: "", body }
    }

    /// The answer to a request that could not be parsed.
    pub(super) fn unparsed(code: u16) -> Response {
        let text = match code {
            431 => format!(
                "the request has more than {} KiB or {ADMIN_HEADERS_MAX} headers; in a browser, delete the cookies of \
                 this host, or use a private window\n",
                REQUEST_BYTES_MAX >> 10
            ),
            _ => "expected a GET or HEAD request\n".into(),
        };
        Response::text(code, text)
    }

    pub(super) fn json(body: String) -> Response {
        Response { kind: "application/json", ..Response::text(200, body) }
    }

    pub(super) fn encode(&self, is_head: bool) -> Vec<u8> {
        let reason = match self.code {
            200 => "OK",
            202 => "Accepted",
            400 => "Bad Request",
            401 => "Unauthorized",
            403 => "Forbidden",
            404 => "Not Found",
            405 => "Method Not Allowed",
            431 => "Request Header Fields Too Large",
            _ => "Service Unavailable",
        };
        let Response { code, kind, headers, body } = self;
        let required = match code {
            401 => "WWW-Authenticate: Bearer\r\n",
            405 => "Allow: GET, HEAD\r\n",
            _ => "",
        };
        let head = format!(
            "HTTP/1.1 {code} {reason}\r\nDate: {}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\
             Cache-Control: no-store\r\n{required}{headers}Connection: close\r\n\r\n",
            date(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()),
            body.len()
        );
        let mut bytes = head.into_bytes();
        if !is_head {
            bytes.extend_from_slice(body.as_bytes());
        }
        bytes
    }
}

/// A time in the format of HTTP (RFC 9110, section 5.6.7), from seconds since 1970.
fn date(seconds: u64) -> String {
    let time = Timestamp::from_second(seconds.cast_signed()).unwrap_or_default();
    DateTimePrinter::new().timestamp_to_rfc9110_string(&time).unwrap_or_default()
}

/// Decodes percent-encoding (RFC 3986, section 2.1). Invalid escapes stay as they are.
fn unescaped(path: &str) -> String {
    let mut bytes = Vec::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let [first, after @ ..] = rest {
        let digits = after.get(..2).filter(|digits| *first == b'%' && digits.iter().all(u8::is_ascii_hexdigit));
        let escaped = digits.and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok());
        bytes.push(escaped.unwrap_or(*first));
        rest = if escaped.is_some() { &after[2..] } else { after };
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Parses a request. `None` until all of its head has arrived; the error is the status code to answer with.
pub(super) fn parse(bytes: &[u8]) -> Result<Option<HttpRequest>, u16> {
    let mut headers = [httparse::EMPTY_HEADER; ADMIN_HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(bytes) {
        Ok(httparse::Status::Complete(_)) => {}
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(httparse::Error::TooManyHeaders) => return Err(431),
        Err(_) => return Err(400),
    }
    let is_head = match request.method {
        Some("GET") => false,
        Some("HEAD") => true,
        _ => return Err(405),
    };
    let (path, query) = request.path.map(|path| path.split_once('?').unwrap_or((path, ""))).unwrap_or_default();
    let is_verbose = has_flag(query, "verbose");
    let mut hosts = request.headers.iter().filter(|header| header.name.eq_ignore_ascii_case("host"));
    let host = match hosts.next() {
        Some(host) if hosts.next().is_none() => Some(String::from_utf8_lossy(host.value).into()),
        _ => None,
    };
    let path = unescaped(path);
    let query = query.to_owned();
    let bearer = Bearer::of(request.headers);
    Ok(Some(HttpRequest { path, is_verbose, is_head, bearer, host, query }))
}

#[cfg(test)]
mod tests {
    use crate::runtime::admin::http::*;

    #[test]
    fn requests_are_read_or_refused() {
        let fields = |request: HttpRequest| (request.path, request.is_verbose, request.is_head, request.bearer);
        let parse = |text: &str| parse(text.as_bytes()).map(|request| request.map(fields));
        let request =
            |path: &str, is_verbose, is_head| Ok(Some((path.to_owned(), is_verbose, is_head, Bearer::Absent)));
        assert_eq!(parse("GET /readyz?verbose HTTP/1.1\r\nHost: a\r\n\r\n"), request("/readyz", true, false));
        assert_eq!(parse("HEAD /metrics HTTP/1.0\r\n\r\n"), request("/metrics", false, true));
        assert_eq!(parse("GET /%6Detrics%2f%zz%4 HTTP/1.1\r\n\r\n"), request("/metrics/%zz%4", false, false));
        assert_eq!(parse("GET /metrics HT"), Ok(None));
        assert_eq!(parse("POST / HTTP/1.1\r\n\r\n"), Err(405));
        assert_eq!(parse("\0\0"), Err(400));
        let many = "a: b\r\n".repeat(ADMIN_HEADERS_MAX + 1);
        assert_eq!(parse(&format!("GET / HTTP/1.1\r\n{many}\r\n")), Err(431));
    }

    #[test]
    fn parameters_and_a_single_host_are_found() {
        let parse = |headers: &str| {
            let request = parse(format!("GET /?ab=1&a=2&c HTTP/1.1\r\n{headers}\r\n").as_bytes());
            request.expect("it is valid").expect("it is complete")
        };
        let request = parse("");
        assert_eq!(["a", "ab", "c"].map(|name| request.parameter(name)), [Some("2".into()), Some("1".into()), None]);
        assert_eq!(["a", "b", "c"].map(|name| request.has_flag(name)), [true, false, true]);
        let hosts = ["", "HOST: a:1\r\n", "Host: a\r\nHost: b\r\n"].map(|headers| parse(headers).host);
        assert_eq!(hosts, [None, Some("a:1".into()), None]);
    }

    #[test]
    fn a_bearer_token_is_told_from_other_authorizations() {
        let bearer = |header: &str| {
            let request = parse(format!("GET / HTTP/1.1\r\n{header}\r\n\r\n").as_bytes());
            request.expect("it is valid").expect("it is complete").bearer
        };
        let key = "0123456789abcdef".repeat(2);
        let token: Token = format!("dkc_7_{key}").parse().expect("a token");
        assert_eq!(bearer(&format!("Authorization: Bearer {token}")), Bearer::Token(token));
        assert_eq!(bearer(&format!("authorization: bearer  {token} ")), Bearer::Token(token));
        assert_eq!(bearer(&format!("Authorization: Bearer {key}")), Bearer::Foreign(key.parse().ok()));
        assert_eq!(bearer("Authorization: Bearer dkc_7"), Bearer::Foreign(None));
        assert_eq!(bearer(&format!("Authorization: Basic {token}")), Bearer::Absent);
    }

    #[test]
    fn responses_have_a_date_header() {
        for (seconds, text) in [
            (0, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (784_111_777, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (951_782_400, "Tue, 29 Feb 2000 00:00:00 GMT"),
            (1_767_225_599, "Wed, 31 Dec 2025 23:59:59 GMT"),
            (4_107_542_400, "Mon, 01 Mar 2100 00:00:00 GMT"),
        ] {
            assert_eq!(date(seconds), text);
        }
        let answer = String::from_utf8(Response::text(200, "a".into()).encode(false)).expect("text");
        assert!(answer.lines().any(|line| line.starts_with("Date: ") && line.ends_with(" GMT")), "{answer}");
    }
}
