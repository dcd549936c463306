//! The Redis protocol: whatever a client sends, the replies do not depend on how its bytes are sliced. Only a broken
//! command may be noticed later when it comes in slices, because the session waits for as many bytes as it would need.

use dkc::redis::facts::Statistics;
use dkc::redis::{Next, Node, Scratch, Session};
use dkc::types::error::ErrorCode;
use dkc::types::ids::{Micros, NamespaceId};
use dkc::types::namespace::Namespace;
use dkc::types::user::{LoginError, Right, Token};
use dkc::wire::client::{Encoder, decode_request};
use dkc::wire::frame::FrameKind;

use crate::Fault;

/// Bytes that the client sends at once.
const SLICES: [usize; 2] = [1, 7];
/// These requests gather several commands, so one invalid command would fail the others.
const WITH_IDS: [FrameKind; 4] = [FrameKind::Events, FrameKind::Reserve, FrameKind::Release, FrameKind::Lookup];

/// Sends the bytes to a session whose requests are all refused.
///
/// # Panics
/// If the replies depend on the slices.
pub fn redis(input: &[u8], fault: Fault) {
    let whole = talk(input, input.len().max(1));
    // The planted fault: the last byte is lost.
    let sent = if fault.is_planted() { &input[..input.len().saturating_sub(1)] } else { input };
    for bytes in SLICES {
        let sliced = talk(sent, bytes);
        let is_waiting = !sliced.1 && whole.1 && {
            whole.0.strip_prefix(sliced.0.as_slice()).is_some_and(|rest| rest.starts_with(b"-ERR Protocol error"))
        };
        assert!(is_waiting || sliced == whole, "slices of {bytes} bytes get other replies: {sliced:?}, not {whole:?}");
    }
}

/// A node that knows one set.
pub(crate) struct OneSet(Namespace);

impl OneSet {
    pub(crate) fn new() -> OneSet {
        OneSet(Namespace { id: NamespaceId(1), name: "views".into(), ..Namespace::default() })
    }
}

impl Node for OneSet {
    fn namespace(&self, name: &str) -> Option<&Namespace> {
        Some(&self.0).filter(|set| set.name == name)
    }

    fn is_cut_off(&self) -> bool {
        false
    }

    fn statistics(&self) -> Statistics {
        Statistics::default()
    }

    fn requires_login(&self) -> bool {
        false
    }

    fn knows(&self, _: Token) -> bool {
        false
    }

    fn log_in(&mut self, _: Option<&[u8]>, _: Option<Token>) -> Result<(), LoginError> {
        Err(LoginError::Wrong)
    }

    fn log_out(&mut self) {}

    fn may(&self, _: Right, _: Option<&str>) -> bool {
        true
    }
}

/// The replies, and whether the session closed the connection.
fn talk(input: &[u8], slice: usize) -> (Vec<u8>, bool) {
    let (mut session, mut scratch, mut written) = (Session::new(1), Scratch::default(), Vec::new());
    let mut node = OneSet::new();
    let (mut unread, mut out, mut encoder) = (Vec::new(), Vec::new(), Encoder::new());
    for bytes in input.chunks(slice) {
        unread.extend_from_slice(bytes);
        let mut requests = Vec::new();
        loop {
            let (taken, next) = session.next(Micros(0), &unread, &mut node, &mut scratch, &mut written);
            unread.drain(..taken);
            out.append(&mut written);
            match next {
                Next::Request(frame) => {
                    if WITH_IDS.iter().any(|kind| *kind as u8 == frame.kind) {
                        decode_request(frame.kind, frame.payload).expect("the commands were checked");
                    }
                    requests.push(frame.request_id);
                }
                Next::Increments(id, request) => {
                    assert!(request.is_ok(), "the commands were checked: {request:?}");
                    requests.push(id);
                }
                Next::Namespaces(id, _) => requests.push(id),
                Next::Again => {}
                Next::Close => return (out, true),
                Next::Bytes | Next::Answer if requests.is_empty() => {
                    assert!(!session.is_waiting(), "there is nothing to wait for");
                    break;
                }
                Next::Bytes | Next::Answer => {
                    for id in requests.drain(..).rev() {
                        let mut frame = Vec::new();
                        // Not `Unavailable`: that ends a batch, and slices make other batches.
                        encoder.error(&mut frame, id, ErrorCode::Overloaded, "");
                        session.answered(Micros(0), &frame, &mut out);
                    }
                }
            }
        }
    }
    (out, false)
}

/// What clients say.
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let seed = |name: &str, bytes: &[u8]| (name.to_owned(), bytes.to_vec());
    vec![
        seed("pipeline", b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n*3\r\n$6\r\nINCRBY\r\n$1\r\na\r\n$1\r\n5\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n"),
        seed("lines", b"incr a\r\nmget a 'b c'\r\nexists a\r\ndel a b\r\nincrex a byint 5 ubound 100 saturate\r\nquit\r\n"),
        seed("greeting", b"hello 3 auth default x setname y\r\nclient setinfo lib-name z\r\nconfig get save\r\ninfo\r\n"),
        seed("numbered", b"dkc.session\r\nincrby a 1 idmp 1-1-5 7\r\ndkc.resolve 1-1-5 7\r\n"),
        seed("events", b"dkc.incr a 5 id x idttl 60 ubound 700\r\ndkc.incr a -1 in views lbound 0 id y\r\ndkc.incr a 1 id z at 9\r\n"),
        seed("holds", b"dkc.reserve a 5 id x ttl 60 ubound 700\r\ndkc.lookup a id x\r\ndkc.settle a 3 id x idttl 60\r\ndkc.release a id y in views at 9\r\n"),
        seed("ranks", b"zrevrank views a withscore\r\nzrank views a\r\nzrange views -20000 -19990 rev withscores\r\n"),
        seed("transaction", b"multi\r\nexec\r\nselect 1\r\nreset\r\ndkc.top 3\r\ndbsize\r\n"),
        seed("sorted-sets", b"zincrby views 2 a\r\nzincrby new 1 a\r\nzscore views a\r\nzmscore new a b\r\nzrevrange views 0 -1 withscores\r\nzcard new\r\nzrem views a\r\n"),
        seed("scores", b"zadd views gt ch 5 a 7 b\r\nzadd new xx 1 a\r\nzscore views a at 5\r\nzrevrange views 0 9 at 5\r\n"),
        seed("throttle", b"cl.throttle a 4 10 1\r\nincr a\r\ncl.throttle a 4 10 1 -1\r\n"),
        seed("escapes", b"ping\nincr \"a\\x41\\n\"\nincr 'it\\'s'\nincrby \"q\"5\nconfig get m[a-z]?m*\nexpire a 1\n"),
        seed("oversized", b"incr a\n*200000\r\n$4\r\nMGET\r\n$1\r\na\r\n$2000000\r\nabc"),
        seed("http", b"POST / HTTP/1.1\r\nHost: a\r\n\r\nincr a\r\n"),
    ]
}
