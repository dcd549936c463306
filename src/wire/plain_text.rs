//! What a secure port replies to plain text: the remedy, in the client's own protocol.

use super::client::{Encoder, Request, decode_request};
use super::frame::Frame;
use super::resp::{self, Parsed, Words};
use dkc_types::error::ErrorCode;
use dkc_types::limits::{BEFORE_LOGIN_BYTES_MAX, FRAME_HEADER_BYTES};
use dkc_types::user::Token;

const FRAME_REMEDY: &str = "this port needs TLS and a login: give the client a credentials file (dkc --credentials \
                            FILE). `dkc-server credentials` prints one on a node";
/// `NOAUTH` is the error that Redis libraries report instead of retrying.
const REDIS_REMEDY: &[u8] =
    b"-NOAUTH this port needs TLS and a login: connect to rediss://USER:TOKEN@HOST:PORT, with the \
                              credentials file as the CA file\r\n";

/// A request that was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    /// Its size.
    pub bytes: usize,
    /// A token in it. If that is valid, it has crossed the network in plain text.
    pub token: Option<Token>,
    /// Whether the connection has to be closed.
    pub closes: bool,
}

/// Appends the reply to the first frame. `None` if that is incomplete.
pub fn refuse_frame(bytes: &[u8], out: &mut Vec<u8>) -> Option<Refused> {
    let (request_id, token) = match Frame::parse(bytes, BEFORE_LOGIN_BYTES_MAX - FRAME_HEADER_BYTES) {
        Ok(None) => return None,
        Ok(Some(frame)) => match decode_request(frame.kind, frame.payload) {
            Ok(Request::Login(_, token)) => (frame.request_id, Some(token)),
            _ => (frame.request_id, None),
        },
        Err(error) => (error.request_id().unwrap_or(0), None),
    };
    Encoder::new().error(out, request_id, ErrorCode::Unsupported, FRAME_REMEDY);
    Some(Refused { bytes: bytes.len(), token, closes: true })
}

/// Appends the reply to the first Redis command. `None` if that is incomplete. The connection stays open: if it were
/// closed, some libraries would connect again and again, and never show the reply.
pub fn refuse_command(bytes: &[u8], out: &mut Vec<u8>) -> Option<Refused> {
    let mut words = Words::default();
    let first = &bytes[..bytes.len().min(BEFORE_LOGIN_BYTES_MAX)];
    let refused = match resp::parse(first, &mut words) {
        Ok(Parsed::Incomplete(_)) if bytes.len() <= BEFORE_LOGIN_BYTES_MAX => return None,
        Ok(Parsed::Command(length)) if words.is_empty() => {
            return Some(Refused { bytes: length, token: None, closes: false });
        }
        Ok(Parsed::Command(length)) => {
            let token = words.of(first).find_map(|word| str::from_utf8(word).ok()?.parse().ok());
            Refused { bytes: length, token, closes: false }
        }
        _ => Refused { bytes: bytes.len(), token: None, closes: true },
    };
    out.extend_from_slice(REDIS_REMEDY);
    Some(refused)
}
