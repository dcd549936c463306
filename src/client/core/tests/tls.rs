//! How many sends the requests of a TLS connection need.

use super::*;
use crate::client::Credentials;
use crate::tls::{Authority, NodeTls, Tunnel};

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

impl Secure {
    fn connect(unsent: Unsent) -> Secure {
        let (map, secret) = (welcome(1), [1; 16]);
        let credentials = Credentials::new(Authority::derive(map.cluster_id, &secret).certificate_pem());
        let node = NodeTls::new(map.cluster_id, &secret, &[], &[]).expect("a certificate");
        let mut script = Script::new(&["s0"]);
        script.client =
            Client::with_options(script.client.options().clone().credentials(&credentials).expect("a CA"), 1);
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
