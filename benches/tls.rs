//! What TLS adds to a server's increment, for `cargo xtask instructions`: it opens a request and seals a reply.
//!
//! `cargo bench --bench tls -- TIMES`. The client's work is the same for any TIMES, so a difference is the server's.

mod filter;

use std::hint::black_box;

use dkc::tls::{Authority, Connector, NodeTls};
use dkc::types::ids::ClusterId;
use dkc::wire::frame::Decoder;

/// The highest TIMES.
const REQUESTS: usize = 4_000;
/// About the sizes of one increment and of its reply.
const REQUEST_BYTES: usize = 200;
const REPLY_BYTES: usize = 100;

fn main() {
    if filter::matches_nothing(&["tls"]) {
        return;
    }
    let times: usize = std::env::args().find_map(|word| word.parse().ok()).unwrap_or(3);
    if times > REQUESTS {
        return println!("nothing to run: TIMES is at most {REQUESTS}");
    }
    let node = NodeTls::new(ClusterId(1), &[0; 16], &[], &[]).expect("no names");
    let connector = Connector::new(&Authority::derive(ClusterId(1), &[0; 16]).certificate_pem()).expect("a CA");
    let (mut wire, mut queue) = (Vec::new(), Vec::new());
    let mut client = connector.connect(&mut wire).expect("a tunnel");
    let mut server = node.client_acceptor().accept().expect("a tunnel");
    while server.is_handshaking() {
        server.open(&std::mem::take(&mut wire), &mut Vec::new(), &mut queue).expect("a handshake");
        client.open(&std::mem::take(&mut queue), &mut Vec::new(), &mut wire).expect("trusted");
    }
    (0..REQUESTS).for_each(|_| client.seal(&[1; REQUEST_BYTES], &mut wire).expect("sealed"));
    let mut decoder = Decoder::new(REQUEST_BYTES);
    for record in &wire.chunks(wire.len() / REQUESTS).collect::<Vec<_>>()[..times] {
        let take = |chunk: &[u8]| {
            decoder.space(record.len())[..chunk.len()].copy_from_slice(chunk);
            decoder.filled(chunk.len());
        };
        server.open_with(record, take, &mut queue).expect("undamaged");
        assert_eq!(decoder.pending().len(), REQUEST_BYTES);
        decoder.clear();
        queue.extend_from_slice(&[2; REPLY_BYTES]);
        server.seal_in_place(&mut queue, 0).expect("sealed");
        black_box(&mut queue).clear();
    }
}
