//! Target `lua`: scripts of the Redis protocol. The first line of an input has the arguments, and the rest is the script.
//!
//! Each script is called on keys in several states. With debug assertions, the session also checks that the operation
//! has done what the script does. A call that follows calls with other keys and arguments must equal a first call, which
//! finds nothing in the cache of operations.

use dkc::redis::{Next, Scratch, Session};
use dkc::types::bounds::Limits;
use dkc::types::ids::{Micros, UnixMillis};
use dkc::types::operation::{KeyState, Outcome, evaluate};
use dkc::wire::client::{Encoder, GetReply, IncrementReply, Part, Request, decode_request};

use crate::Fault;
use crate::redis::OneSet;

const TIME: UnixMillis = UnixMillis(1_800_000_000_000);
const COUNTS: [i64; 5] = [i64::MIN, 0, 3, 1 << 53, i64::MAX];
const MILLIS_LEFT: [Option<u64>; 3] = [None, Some(1), Some(60_000)];
/// Keys that a script can tell apart: by name, as a number, and as a key that cannot exist.
const KEYS: [&[u8]; 3] = [b"k", b"17", b""];

/// Calls a script with each key.
///
/// # Panics
/// If a call gets no reply, or a refusal after its request, or if the state of the key decides about a refusal. Also if
/// earlier calls change its request or its reply.
pub fn lua(input: &[u8], fault: Fault) {
    let mut lines = input.splitn(2, |byte| *byte == b'\n');
    let (arguments, script) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    let mut scratch = Scratch::default();
    for (key_count, arguments) in [(b"1", &b"1"[..]), (b"2", arguments)] {
        call(&eval(script, key_count, KEYS[0], arguments), None, &mut scratch, fault);
    }
    for key in KEYS {
        call_in_all_states(input, &eval(script, b"1", key, arguments), &mut scratch, fault);
    }
}

fn eval(script: &[u8], key_count: &[u8], key: &[u8], arguments: &[u8]) -> Vec<u8> {
    let words: Vec<&[u8]> =
        [b"EVAL", script, key_count, key].into_iter().chain(arguments.split(|byte| *byte == b' ')).collect();
    let mut command = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        command.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    command
}

fn call_in_all_states(input: &[u8], command: &[u8], scratch: &mut Scratch, fault: Fault) {
    let with_count =
        |count| MILLIS_LEFT.map(|left| KeyState { count, deadline: left.map(|left| UnixMillis(TIME.0 + left)) });
    for state in [None].into_iter().chain(COUNTS.into_iter().flat_map(with_count).map(Some)) {
        let cached = call(command, state, scratch, fault);
        assert_eq!(cached, call(command, state, &mut Scratch::default(), fault), "the cache changes nothing");
        let (reply, request) = cached;
        assert!(reply.ends_with(b"\r\n"), "it has a reply");
        if request.is_empty() {
            assert!(state.is_none(), "whether there is a request does not depend on the key");
            return;
        }
        // A script can return any error of its own.
        let is_failure = [&b"-UNKNOWN "[..], b"-UNSUPPORTED the"].iter().any(|start| reply.starts_with(start));
        assert!(!is_failure || input.windows(3).any(|word| word == b"err"), "{}", reply.escape_ascii());
    }
}

/// The reply, and the payload of the request, which is empty if there was none.
fn call(mut command: &[u8], state: Option<KeyState>, scratch: &mut Scratch, fault: Fault) -> (Vec<u8>, Vec<u8>) {
    let (mut session, mut node, mut written) = (Session::new(1), OneSet::new(), Vec::new());
    let mut payload = Vec::new();
    loop {
        let (taken, next) = session.next(Micros(0), command, &mut node, scratch, &mut written);
        command = &command[taken..];
        let frame = match next {
            Next::Request(frame) if frame.request_id > 0 => frame,
            Next::Request(_) | Next::Again => continue,
            _ => return (written, payload),
        };
        let (parts, mut answer) = (vec![Part { keys: 1, ..Part::default() }], Vec::new());
        match decode_request(frame.kind, frame.payload).expect("a session makes valid requests") {
            Request::Operate(request) => {
                let cases = request.operations.cases(0).iter().copied();
                let outcome: Outcome = evaluate(cases, state, TIME, &Limits::NONE).0;
                assert!(!outcome.is_refused(), "guards leave no overflow");
                // The planted fault: the outcome is lost.
                let operations = vec![(!fault.is_planted()).then_some(outcome)];
                let reply = IncrementReply { parts, operations, ..IncrementReply::default() };
                session.incremented(Micros(0), frame.request_id, &reply, &mut written);
            }
            Request::Get(_) => {
                let key = state.unwrap_or_default();
                let (found, counts) = (vec![state.is_some().into()], vec![key.count]);
                let (deadlines, millis_left) = (vec![key.deadline], vec![key.millis_left(TIME).unwrap_or(0)]);
                let reply = GetReply { parts, found, counts, deadlines, millis_left, ..GetReply::default() };
                Encoder::new().get_reply(&mut answer, frame.request_id, &reply);
                session.answered(Micros(0), &answer, &mut written);
            }
            other => panic!("a script sends {other:?}"),
        }
        payload.extend_from_slice(frame.payload);
    }
}

/// Scripts that use all of the language.
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let seed = |name: &str, text: &str| (name.to_owned(), text.as_bytes().to_vec());
    vec![
        seed(
            "window",
            "60 1\nlocal n = redis.call('incrby', KEYS[1], ARGV[2]) if n == tonumber(ARGV[2]) then redis.call('expire', KEYS[1], ARGV[1], 'nx') end return {n, redis.call('pttl', KEYS[1])}",
        ),
        seed(
            "compare",
            "3\nif redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', 'k') elseif not redis.pcall('set', 'k', 0, 'px', 5, 'xx') then return {ok = 'none'} else return false end",
        ),
        seed(
            "absolute",
            "1800000000001\nredis.call('pexpireat', 'k', ARGV[1], 'gt') redis.call('increx', 'k', 'ubound', 3, 'saturate', 'ex', 1, 'enx') return redis.call('expiretime', 'k')",
        ),
        seed(
            "numbers",
            "2\nlocal a, b = redis.call('ttl', 'k'), 0x10; do a = math.floor(math.min(a * 1.5, b) / -ARGV[1]) end return a <= -3 and 2 ^ a % 5 or math.max(#ARGV, math.ceil(1e-1))",
        ),
        seed(
            "name",
            "\nlocal key = KEYS[1] if redis.call('incr', key) > 3 then return {KEYS, #key, tonumber(key)} end",
        ),
        seed(
            "strings",
            "\n--[[ a ]] return {[=[b]=] .. \"\\65\\n\" .. tostring(1), type(nil) ~= 'x', ({1, 2})[2]} -- c",
        ),
    ]
}
