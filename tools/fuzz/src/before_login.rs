//! Target `before_login`: what a client without a token sends to a secure port, in plain text or inside TLS. Each input
//! goes to both protocols. TLS records themselves are left to the fuzzers of rustls.

use std::sync::Arc;

use dkc::cluster::FoundingMap;
use dkc::gateway::{ConnectionId, Gateway, GatewayConfig};
use dkc::redis::facts::Statistics;
use dkc::redis::{Next, Node, Scratch, Session};
use dkc::sessions::token::SessionSecret;
use dkc::types::ids::{ClusterId, FormatLevel, Micros, NodeId, StoreId};
use dkc::types::limits::BEFORE_LOGIN_BYTES_MAX;
use dkc::types::namespace::Namespace;
use dkc::types::user::{LoginError, Right, Token};
use dkc::wire::client::{Encoder, Hello};
use dkc::wire::frame::{Frame, FrameKind, push_frame};
use dkc::wire::plain_text::{Refused, refuse_command, refuse_frame};

use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};

/// Runs the target. For frames the input is a sequence of `u8 kind │ u16 bytes │ payload`, so that checksums are right.
///
/// # Panics
/// If a request reaches a shard, or plain text is neither refused nor within its limit.
pub fn before_login(input: &[u8], fault: Fault) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let (mut script, mut frames) = (Script::new(input), Vec::new());
    while !script.is_empty() {
        let (kind, length) = (script.byte(), script.short());
        push_frame(&mut frames, FrameKind::from_u8(kind).unwrap_or(FrameKind::Hello), 1, script.take(length));
    }
    in_plain_text(input, refuse_command);
    [input, &frames].into_iter().for_each(|bytes| in_plain_text(bytes, refuse_frame));
    // The planted fault: the port is open.
    let requires_login = !fault.is_planted();
    as_frames(&frames, requires_login);
    as_commands(input, requires_login);
}

fn in_plain_text(mut bytes: &[u8], refuse: fn(&[u8], &mut Vec<u8>) -> Option<Refused>) {
    while let Some(refused) = refuse(bytes, &mut Vec::new()) {
        assert!(refused.bytes > 0, "each refusal makes progress");
        bytes = &bytes[refused.bytes..];
        if refused.closes {
            return;
        }
    }
    assert!(bytes.len() <= BEFORE_LOGIN_BYTES_MAX, "{} bytes wait for more", bytes.len());
}

fn as_frames(mut frames: &[u8], requires_login: bool) {
    let (node, secret, connection) = (NodeId(1), SessionSecret([3; 16]), ConnectionId(1));
    let config = GatewayConfig {
        cluster: ClusterId(1),
        node,
        store: StoreId(0),
        founding_map: Arc::new(FoundingMap::even(9, node, 1, 1)),
        addresses: Vec::new(),
        operator_secrets: vec![secret.clone()],
        session_secret: secret,
        requires_login,
        session_age_micros: 1,
        top_margin: 0,
        level: FormatLevel::NEWEST,
        first_generation: 0,
    };
    let mut gateway = Gateway::new(config, Micros(0));
    while let Ok(Some(frame)) = Frame::parse(frames, INPUT_BYTES_MAX) {
        frames = &frames[dkc::types::limits::FRAME_HEADER_BYTES + frame.payload.len()..];
        gateway.request(Micros(0), connection, frame);
        assert!(gateway.take_output().parts.is_empty() && !gateway.is_logged_in(connection), "a stranger is served");
    }
}

fn as_commands(mut bytes: &[u8], requires_login: bool) {
    let (mut session, mut scratch, mut written) = (Session::new(1), Scratch::default(), Vec::new());
    loop {
        let (taken, next) = session.next(Micros(0), bytes, &mut NoUsers { requires_login }, &mut scratch, &mut written);
        bytes = &bytes[taken..];
        match next {
            Next::Request(frame) if frame.kind == FrameKind::Hello as u8 => {}
            Next::Request(_) | Next::Increments(..) | Next::Namespaces(..) => panic!("a stranger is served"),
            Next::Again => {}
            Next::Bytes | Next::Answer | Next::Close => return,
        }
    }
}

/// A node at which every token is wrong.
struct NoUsers {
    requires_login: bool,
}

impl Node for NoUsers {
    fn namespace(&self, _: &str) -> Option<&Namespace> {
        None
    }

    fn is_cut_off(&self) -> bool {
        false
    }

    fn statistics(&self) -> Statistics {
        assert!(!self.requires_login, "a stranger sees statistics");
        Statistics::default()
    }

    fn requires_login(&self) -> bool {
        self.requires_login
    }

    fn knows(&self, _: Token) -> bool {
        false
    }

    fn log_in(&mut self, _: Option<&[u8]>, _: Option<Token>) -> Result<(), LoginError> {
        Err(LoginError::Wrong)
    }

    fn log_out(&mut self) {}

    fn may(&self, _: Right, _: Option<&str>) -> bool {
        !self.requires_login
    }
}

/// Attempts to log in, and requests behind them.
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let token: Token = "dkc_1_0123456789abcdef0123456789abcdef".parse().expect("a token");
    let hello = Hello::new("");
    let greeting = |token| {
        let (mut encoder, mut frames) = (Encoder::new(), [Vec::new(), Vec::new()]);
        encoder.login(&mut frames[0], 1, &hello, token);
        encoder.status(&mut frames[1], 2);
        let step = |bytes: &Vec<u8>| {
            let frame = Frame::parse(bytes, bytes.len()).ok().flatten().expect("our own encoding");
            [&[frame.kind][..], &(frame.payload.len() as u16).to_le_bytes(), frame.payload].concat()
        };
        frames.iter().flat_map(step).collect()
    };
    let commands =
        format!("auth web {token}\r\nhello 3 auth default {token}\r\nreset\r\nmulti\r\nincr a\r\nexec\r\ninfo\r\n");
    vec![
        ("hello".into(), greeting(None)),
        ("login".into(), greeting(Some(token))),
        ("commands".into(), commands.into()),
    ]
}
