//! Ports without a server of ours, for tests of clients that were given a wrong address.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "threads and sockets")]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

/// Starts a server on a free port of loopback that answers every request with an HTTP error, for clients that were given
/// a wrong port. Returns its address.
///
/// # Panics
/// If there is no free port.
#[must_use]
pub fn start_http_server() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = listener.local_addr().expect("bound").to_string();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 100]);
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n");
        }
    });
    endpoint
}

/// A port of loopback that refuses connections. While this exists, no other program can listen there, because the port
/// belongs to an outgoing connection.
#[derive(Debug)]
pub struct ClosedPort {
    endpoint: String,
    _connection: (TcpListener, TcpStream),
}

impl ClosedPort {
    /// Takes a free port.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn new() -> ClosedPort {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
        ClosedPort { endpoint: stream.local_addr().expect("bound").to_string(), _connection: (listener, stream) }
    }

    /// Its address (`host:port`).
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }
}

impl Default for ClosedPort {
    fn default() -> ClosedPort {
        ClosedPort::new()
    }
}
