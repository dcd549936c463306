//! How many sends the requests of a TLS connection need, and what a new credentials file does to it.

use std::sync::Arc;

use super::*;
use crate::Credentials;
use crate::core::rejection::RELOAD_MICROS;
use dkc_tls::{Authority, NodeTls, Tunnel};
use dkc_types::operator::OperatorKey;

const REQUESTS: usize = 5;

/// How a driver gets the bytes to send.
type Unsent = fn(&mut Client, LinkId) -> &[u8];

/// A client with one TLS connection, and the server's end of it.
struct Secure {
    script: Script,
    link: LinkId,
    server: Tunnel,
    decoder: Decoder,
    unsent: Unsent,
}

/// The CA of a secret that consists of this byte. The server's secret consists of 1.
fn trusting(secret: u8) -> Credentials {
    Credentials::new(Authority::derive(welcome(1).cluster_id, &[secret; 16]).certificate_pem())
}

impl Secure {
    fn connect(unsent: Unsent) -> Secure {
        Secure::with(unsent, &trusting(1))
    }

    /// A client that follows a file, and a function that replaces the file's content.
    fn following() -> (Secure, impl Fn(Credentials)) {
        let (credentials, replace) = trusting(1).with_login("old", OperatorKey(1).into()).in_temporary_file();
        (Secure::with(Client::seal_unsent, &credentials), replace)
    }

    fn with(unsent: Unsent, credentials: &Credentials) -> Secure {
        let (map, secret) = (welcome(1), [1; 16]);
        let node = NodeTls::new(map.cluster_id, &secret, &[], &[]).expect("a certificate");
        let mut script = Script::new(&["s0"]);
        script.client =
            Client::with_options(script.client.options().clone().credentials(credentials).expect("a CA"), 1);
        script.client.submit(script.now, Op::Connect, script.now.plus(LONG)).expect("room");
        script.drain();
        let (link, _) = script.dials.pop().expect("a link is asked for");
        script.step(Event::Connected(link));

        let server = node.client_acceptor().accept().expect("it accepts");
        let mut secure = Secure { script, link, server, decoder: Decoder::new(REQUEST_BYTES_MAX), unsent };
        let hello = secure.send_all().concat()[0];
        let mut reply = Vec::new();
        secure.script.encoder.welcome(&mut reply, hello, &map);
        secure.script.write(link, |_, out| secure.server.seal(&reply, out).expect("sealed"));
        assert!(secure.script.client.is_connected());
        secure
    }

    /// Returns the request ids of each send.
    fn send_all(&mut self) -> Vec<Vec<u64>> {
        let mut sends = Vec::new();
        loop {
            let bytes = (self.unsent)(&mut self.script.client, self.link).to_vec();
            if bytes.is_empty() {
                return sends;
            }
            self.script.step(Event::Sent(self.link, bytes.len()));
            let mut plaintext = Vec::new();
            self.script.write(self.link, |_, out| self.server.open(&bytes, &mut plaintext, out).expect("valid"));

            self.decoder.space(plaintext.len().max(1))[..plaintext.len()].copy_from_slice(&plaintext);
            self.decoder.filled(plaintext.len());
            let next_id = || Some(self.decoder.next_frame().expect("frames")?.request_id);
            sends.push(std::iter::from_fn(next_id).collect());
        }
    }

    /// Submits requests without sending between them. Returns how many each send has.
    fn gather(&mut self, requests: usize) -> Vec<usize> {
        let now = self.script.now;
        for _ in 0..requests {
            self.script.client.submit(now, Op::Status, now.plus(LONG)).expect("room");
        }
        self.send_all().iter().map(Vec::len).collect()
    }

    fn send_a_second_later(&mut self) -> Vec<usize> {
        self.script.now = self.script.now.plus(RELOAD_MICROS);
        self.gather(1)
    }

    /// Whether the current check of the credentials file finds a change.
    fn await_check(&self) -> bool {
        *self.script.client.file_check.as_ref().expect("a check has begun").wait()
    }
}

#[test]
fn gathered_requests_need_one_send() {
    let mut secure = Secure::connect(Client::seal_unsent);
    for requests in [REQUESTS, 1, REQUESTS] {
        assert_eq!(secure.gather(requests), [requests]);
    }
}

#[test]
fn a_driver_that_never_seals_gets_all_requests() {
    let mut secure = Secure::connect(|client, link| client.unsent(link));
    for requests in [REQUESTS, 1, REQUESTS] {
        assert_eq!(secure.gather(requests).iter().sum::<usize>(), requests);
    }
}

#[test]
fn a_connection_ends_when_its_ca_is_pruned_and_not_before() {
    let (mut secure, replace) = Secure::following();
    for _ in 0..2 {
        assert_eq!(secure.send_a_second_later(), [1]);
        assert!(!secure.await_check());
    }

    let pruned = trusting(2);
    replace(pruned.clone());
    assert_eq!(secure.send_a_second_later(), [1]);
    assert!(secure.await_check());
    assert!(secure.send_a_second_later().is_empty());
    assert!(!secure.script.client.is_connected());
    assert_eq!(secure.script.client.options().ca(), Some(pruned.ca.as_str()));
}

#[test]
fn calls_neither_read_the_credentials_file_nor_wait_for_a_check_that_stalls() {
    let (mut secure, replace) = Secure::following();
    let stalled = secure.script.client.file_check.insert(Arc::default()).clone();
    replace(trusting(2));
    for _ in 0..3 {
        assert_eq!(secure.send_a_second_later(), [1]);
    }
    assert_eq!(Arc::strong_count(&stalled), 2, "no second check was started");

    stalled.set(true).expect("it had no result");
    assert!(secure.send_a_second_later().is_empty());
}

#[test]
fn a_dropped_user_fails_a_request_only_if_the_file_has_no_new_token() {
    // The server either replies to the request, or only says why it closes the connection.
    for (has_new_token, replies) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut secure, replace) = Secure::following();
        let now = secure.script.now;
        let operation = secure.script.client.submit(now, Op::Status, now.plus(LONG)).expect("room");
        let request = secure.send_all().concat()[0];
        if has_new_token {
            replace(trusting(1).with_login("new", OperatorKey(2).into()));
        }
        let mut reply = Vec::new();
        secure.script.encoder.error(&mut reply, if replies { request } else { 0 }, ErrorCode::Unauthenticated, "no");
        secure.script.write(secure.link, |_, out| secure.server.seal(&reply, out).expect("sealed"));
        assert_eq!(secure.script.done.iter().any(|(id, _)| *id == operation), !has_new_token);
    }
}
