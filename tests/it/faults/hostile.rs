//! Clients that send garbage, too much, too slowly or nothing: they get an error, and other clients are not affected.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use dkc::client::blocking::Connection;
use dkc::types::error::ErrorCode;
use dkc::types::limits::{BATCH_KEYS_MAX, KEY_BYTES_MAX, REQUEST_BYTES_MAX, STORE_REQUEST_BYTES_MAX, TOP_KEYS_MAX};
use dkc::types::prng::Prng;
use dkc::wire::client::Reply;
use dkc::wire::frame::{FrameKind, push_frame};

use crate::harness::raw::{RawConnection, get, hello, increment, top};
use crate::harness::server::{Server, TEST_TIMEOUT};

/// Sends bytes and reads until the server closes the connection. Returns whether it did.
fn is_disconnected(server: &Server, bytes: &[u8]) -> bool {
    let mut stream = TcpStream::connect(&server.address).unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    // The server may close before it has read everything.
    let _ = stream.write_all(bytes);
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).map_or_else(|error| error.kind() == std::io::ErrorKind::ConnectionReset, |_| true)
}

fn still_serves(connection: &mut Connection) {
    connection.increment(&[("well", 1)]).expect("others are served");
}

/// Waits until the server has this many connections, including the one that asks.
fn await_connection_count(connection: &mut Connection, wanted: u32) {
    let count = |connection: &mut Connection| {
        let status = connection.status().expect("others are served");
        status.stores.iter().map(|store| store.connections).sum::<u32>()
    };
    let begun = Instant::now();
    while count(connection) != wanted {
        assert!(begun.elapsed() < TEST_TIMEOUT, "there are other connections than {wanted}");
    }
}

/// Runs `hostile` while another client increments a key, one request after another. Every one of these requests must be
/// acknowledged and counted, and there must be at least one.
fn while_others_are_served(server: &Server, hostile: impl FnOnce()) {
    let done = AtomicBool::new(false);
    let mut other = server.connect();
    still_serves(&mut other);
    let counted = std::thread::scope(|scope| {
        let served = scope.spawn(|| {
            let mut counted = 0;
            while !done.load(Ordering::Relaxed) || counted == 0 {
                still_serves(&mut other);
                counted += 1;
            }
            counted
        });
        // The other client must end even if this one fails.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(hostile));
        done.store(true, Ordering::Relaxed);
        let counted = served.join().expect("others are served");
        result.map_or_else(|panic| std::panic::resume_unwind(panic), |()| counted)
    });
    assert_eq!(server.connect().get(&["well"]).unwrap(), [Some(counted + 1)]);
}

#[test]
fn nonsense_closes_its_own_connection_only() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    let mut other = server.connect();
    let mut prng = Prng::new(1);
    for _ in 0..50 {
        let bytes: Vec<u8> = (0..24 + prng.below(300)).map(|_| prng.bits() as u8).collect();
        assert!(is_disconnected(&server, &bytes));
        still_serves(&mut other);
    }
    // Well-formed frames with garbage as payload, and a first frame that is not Hello.
    for kind in [FrameKind::Hello, FrameKind::Increment, FrameKind::Get, FrameKind::TopK, FrameKind::Status] {
        let mut frame = Vec::new();
        push_frame(&mut frame, kind, 7, &[0xff; 64]);
        assert!(is_disconnected(&server, &frame), "{kind:?}");
        still_serves(&mut other);
    }
}

#[test]
fn half_frames_and_sudden_ends_leak_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2"]);
    let mut other = server.connect();
    for round in 0..200 {
        let mut stream = TcpStream::connect(&server.address).unwrap();
        let mut frame = Vec::new();
        push_frame(&mut frame, FrameKind::Status, 1, &[0; 100]);
        stream.write_all(&frame[..round % frame.len()]).unwrap();
    }
    still_serves(&mut other);
    // The server removes a closed connection as soon as it has read its end.
    await_connection_count(&mut other, 1);
}

#[test]
fn an_oversized_frame_is_refused_by_its_header() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    while_others_are_served(&server, || {
        let mut large = Vec::new();
        push_frame(&mut large, FrameKind::Increment, 7, &vec![0; REQUEST_BYTES_MAX + 1]);
        for _ in 0..100 {
            let mut raw = RawConnection::connect_with_hello(&server.address);
            raw.send(&large[..24]);
            raw.expect_end_with(7, ErrorCode::TooLarge);
        }
    });
}

#[test]
fn requests_over_a_limit_are_refused_and_the_connection_stays_open() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--memory-max", "64MiB"]);
    let mut raw = RawConnection::connect_with_hello(&server.address);
    for (id, request) in (2..).zip([
        increment(2, BATCH_KEYS_MAX + 1, 8),
        increment(3, 1, KEY_BYTES_MAX + 1),
        increment(4, 1, KEY_BYTES_MAX)[..].into(),
        get(5, BATCH_KEYS_MAX + 1, 8),
        get(6, 1, KEY_BYTES_MAX + 1),
        top(7, TOP_KEYS_MAX as u32 + 1),
        top(8, TOP_KEYS_MAX as u32),
    ]) {
        raw.send(&request);
        match raw.reply() {
            Some((got, Reply::Error { code: ErrorCode::TooLarge, text })) => {
                assert!(got == id && ![4, 8].contains(&id) && text.contains("the limit is"), "{id}: {text}");
            }
            Some((got, Reply::Increment(_) | Reply::TopK(_))) => assert!(got == id && [4, 8].contains(&id), "{id}"),
            other => panic!("{id}: {other:?}"),
        }
    }
}

#[test]
fn half_a_hello_is_refused_after_a_timeout_and_silence_is_not() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2", "--hello-timeout", "2s", "--idle-timeout", "2s"]);
    while_others_are_served(&server, || {
        let mut silent = RawConnection::connect(&server.address);
        let mut half = RawConnection::connect(&server.address);
        half.send(&hello()[..30]);
        half.expect_end_with(1, ErrorCode::Malformed);
        // Pools of connections are made long before they are used.
        silent.send(&hello());
        assert!(matches!(silent.reply(), Some((1, Reply::Welcome(_)))));
    });
}

#[test]
fn a_connection_that_has_said_nothing_makes_room_for_a_new_one() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--connections-max", "3"]);
    let mut other = server.connect();
    let mut silent = [(); 2].map(|()| RawConnection::connect(&server.address));
    await_connection_count(&mut other, 3);
    let mut late = RawConnection::connect_with_hello(&server.address);
    assert_eq!(silent[0].reply(), None, "the oldest goes without a word, whatever it speaks");
    silent[1].send(&hello());
    assert!(matches!(silent[1].reply(), Some((1, Reply::Welcome(_)))));
    late.send(&increment(2, 1, 8));
    assert!(matches!(late.reply(), Some((2, Reply::Increment(_)))));
}

#[test]
fn an_incomplete_frame_is_refused_after_a_timeout() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2", "--frame-timeout", "200ms"]);
    let whole = increment(7, 900, 1_000);
    while_others_are_served(&server, || {
        let cut = [(1, 0), (23, 0), (24, 7), (1_000, 7), (10_000, 7), (whole.len() - 1, 7)].map(|(length, id)| {
            let mut raw = RawConnection::connect_with_hello(&server.address);
            raw.send(&whole[..length]);
            (raw, id)
        });
        cut.into_iter().for_each(|(raw, id)| raw.expect_end_with(id, ErrorCode::Malformed));
        // Sending a byte now and then does not extend the timeout.
        let mut dribbling = RawConnection::connect_with_hello(&server.address);
        let sent = whole.iter().take_while(|byte| {
            std::thread::sleep(std::time::Duration::from_millis(1));
            dribbling.stream.write_all(&[**byte]).is_ok()
        });
        assert!(sent.count() < whole.len(), "it is cut off before it is through");
    });
}

#[test]
fn a_client_that_reads_no_replies_is_disconnected_after_a_timeout() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2", "--reply-timeout", "300ms"]);
    let mut other = server.connect();
    while_others_are_served(&server, || {
        let mut raw = RawConnection::connect_with_hello(&server.address);
        raw.send(&increment(2, 1_000, 1_000));
        // Large replies, until all buffers between the server and this client are full. Then the server stops reading
        // requests as well.
        let asked: Vec<u8> = (3..103).flat_map(|id| top(id, 10_000)).collect();
        raw.send_until_closed(&asked);
    });
    await_connection_count(&mut other, 1);
}

#[test]
fn an_idle_connection_is_closed_without_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2", "--idle-timeout", "3s"]);
    while_others_are_served(&server, || {
        let mut idle = RawConnection::connect_with_hello(&server.address);
        let mut asked_once = RawConnection::connect_with_hello(&server.address);
        asked_once.send(&increment(2, 1, 8));
        assert!(matches!(asked_once.reply(), Some((2, Reply::Increment(_)))));
        assert_eq!((idle.reply(), asked_once.reply()), (None, None));
    });
}

#[test]
fn connections_over_the_limit_are_refused_and_can_connect_later() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--connections-max", "20"]);
    let mut other = server.connect();
    let mut inside: Vec<RawConnection> = (1..20).map(|_| RawConnection::connect_with_hello(&server.address)).collect();
    for _ in 0..500 {
        let mut refused = RawConnection::connect(&server.address);
        refused.send(&hello());
        refused.expect_end_with(1, ErrorCode::Overloaded);
        still_serves(&mut other);
    }
    // Many at once: more than the server holds until it knows what they speak. So some get no error.
    let crowd: Vec<RawConnection> = (0..500).map(|_| RawConnection::connect(&server.address)).collect();
    still_serves(&mut other);
    // All of them are refused, so none takes the slot that becomes free.
    for mut raw in crowd {
        let _ = raw.stream.write_all(&hello());
        assert!(matches!(raw.reply(), None | Some((1, Reply::Error { code: ErrorCode::Overloaded, .. }))));
    }
    inside.pop();
    await_connection_count(&mut other, 19);
    let mut late = RawConnection::connect_with_hello(&server.address);
    late.send(&increment(2, 1, 8));
    assert!(matches!(late.reply(), Some((2, Reply::Increment(_)))));
}

#[test]
fn any_number_of_pipelined_requests_is_answered() {
    const REQUESTS: u64 = 100_000;
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2"]);
    while_others_are_served(&server, || {
        let mut raw = RawConnection::connect_with_hello(&server.address);
        let mut writer = raw.stream.try_clone().unwrap();
        let mut answered = vec![false; REQUESTS as usize];
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for first in (0..REQUESTS).step_by(1_000) {
                    let requests: Vec<u8> = (first..first + 1_000).flat_map(|id| increment(id, 1, 16)).collect();
                    writer.write_all(&requests).expect("the server takes all of them, in its time");
                }
            });
            for _ in 0..REQUESTS {
                let (id, reply) = raw.reply().expect("the connection lives");
                assert!(matches!(reply, Reply::Increment(_)), "{reply:?}");
                assert!(!std::mem::replace(&mut answered[id as usize], true), "{id} is answered once");
            }
        });
        assert!(answered.iter().all(|answered| *answered));
    });
}

#[test]
fn one_client_cannot_use_up_the_request_limit_of_a_store() {
    const REQUESTS: u64 = 40;
    const { assert!(REQUESTS as usize * TOP_KEYS_MAX * KEY_BYTES_MAX > STORE_REQUEST_BYTES_MAX) };
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    while_others_are_served(&server, || {
        let mut greedy = RawConnection::connect_with_hello(&server.address);
        greedy.send(&increment(2, 1_000, 1_000));
        assert!(matches!(greedy.reply(), Some((2, Reply::Increment(_)))));
        // Each reply may have 10 MB. Requests beyond the server's limit are not refused: the server reads them later
        // (backpressure).
        greedy.send(&(0..REQUESTS).flat_map(|id| top(id, 10_000)).collect::<Vec<u8>>());
        let mut other = RawConnection::connect_with_hello(&server.address);
        for id in 0..REQUESTS {
            other.send(&top(id, 10_000));
            assert!(matches!(other.reply(), Some((got, Reply::TopK(_))) if got == id));
            match greedy.reply() {
                Some((_, Reply::TopK(_))) => {}
                Some((id, Reply::Error { code, text })) => panic!("{id} is refused with {code:?}: {text}"),
                other => panic!("the answer is {}", if other.is_some() { "of another kind" } else { "none" }),
            }
        }
    });
}
