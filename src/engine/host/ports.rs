//! Ports without a server of ours, for tests of clients that were given a wrong address.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "threads and sockets")]

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::thread;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with};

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

/// A port of loopback that refuses connections. A socket is bound to it, and does not listen. So no other program can
/// listen there, and no client gets the port as its own and connects to itself.
#[derive(Debug)]
pub struct ClosedPort {
    endpoint: String,
    _socket: OwnedFd,
}

impl ClosedPort {
    /// Takes a free port.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn new() -> ClosedPort {
        let socket =
            socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).expect("a socket");
        bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).expect("a free port");
        let address = SocketAddr::try_from(getsockname(&socket).expect("bound")).expect("an IP address");
        ClosedPort { endpoint: address.to_string(), _socket: socket }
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
