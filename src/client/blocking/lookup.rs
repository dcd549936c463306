//! Resolves a host name on a thread of its own.
//!
//! `getaddrinfo` has no timeout, and a name server may not reply for many seconds. Meanwhile a client has to keep its
//! own timeout, and to try its other endpoints. A lookup that has been abandoned ends by itself.

use super::fork_safe::ForkSafe;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};

/// Finds the addresses of `host:port`. It may block for any time.
pub(super) type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// The system's resolver.
pub(super) fn resolve(endpoint: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(endpoint.to_socket_addrs()?.collect())
}

/// A lookup that is under way.
#[derive(Debug)]
pub(super) struct Lookup {
    /// Not a channel: to drop its receiver can wait for the sender, and a forked child does not have that thread.
    result: Arc<Mutex<Option<io::Result<Vec<SocketAddr>>>>>,
    /// The thread shuts down the other end when it has stored the result.
    ended: ForkSafe<UnixStream>,
}

impl Lookup {
    /// # Errors
    /// The process has too many threads or open files.
    pub(super) fn start(endpoint: &str, resolver: Resolver) -> io::Result<Lookup> {
        let result = Arc::new(Mutex::new(None));
        let (ended, signal) = UnixStream::pair()?;

        let endpoint = endpoint.to_owned();
        let shared = Arc::clone(&result);
        std::thread::Builder::new().name("dkc-resolver".into()).spawn(move || {
            let addresses = resolver(&endpoint);
            *shared.lock().unwrap_or_else(PoisonError::into_inner) = Some(addresses);
            // To close it would not be enough if a forked process has a duplicate.
            let _ = signal.shutdown(std::net::Shutdown::Both);
        })?;
        Ok(Lookup { result, ended: ForkSafe::new(ended) })
    }

    /// Becomes readable when there is a result.
    pub(super) fn file(&self) -> BorrowedFd<'_> {
        self.ended.as_fd()
    }

    /// The result, once [`file`](Self::file) is readable.
    pub(super) fn result(self) -> io::Result<Vec<SocketAddr>> {
        let lost = || Err(io::Error::other("the lookup of the host name ended without a result"));
        self.result.lock().unwrap_or_else(PoisonError::into_inner).take().unwrap_or_else(lost)
    }
}

/// Whether a lookup failed because the name does not exist, and not because no name server could be reached. The
/// standard library hides the code of `getaddrinfo`, so this has to read the message. These are those of glibc and
/// musl.
pub(super) fn is_unknown_name(error: &io::Error) -> bool {
    const MESSAGES: [&str; 4] = [
        "Name or service not known",
        "No address associated with hostname",
        "Name does not resolve",
        "Name has no usable address",
    ];
    let message = error.to_string();
    MESSAGES.iter().any(|known| message.contains(known))
}

#[cfg(test)]
mod tests {
    use crate::ClientError;
    use crate::blocking::Client;
    use crate::blocking::dial::Dialling;
    use crate::blocking::lookup::*;
    use crate::core::Config;
    use dkc_engine::host::Server;
    use std::time::{Duration, Instant};

    /// Never returns for the host `unanswered`. Every other host is the loopback address.
    fn resolver(endpoint: &str) -> io::Result<Vec<SocketAddr>> {
        let (host, port) = endpoint.split_once(':').expect("there is a port");
        if host == "unanswered" {
            loop {
                std::thread::park();
            }
        }
        Ok(vec![SocketAddr::from(([127, 0, 0, 1], port.parse().expect("a port")))])
    }

    fn client(endpoints: &[String], timeout: Duration) -> Client {
        let mut client = Client::new(Config::new(endpoints), timeout);
        client.resolver = resolver;
        client
    }

    #[test]
    fn a_name_server_that_does_not_reply_does_not_hold_up_other_endpoints() {
        let server = Server::start();
        let endpoints = ["unanswered:1".to_owned(), server.endpoint().replace("127.0.0.1", "db")];
        // Several clients, in case the first endpoint is chosen at random.
        for count in 1..=4 {
            assert_eq!(client(&endpoints, Duration::from_secs(60)).increment("a", 1), Ok(count));
        }
    }

    #[test]
    fn a_name_server_that_does_not_reply_does_not_extend_the_timeout() {
        let timeout = Duration::from_millis(20);
        let result = client(&["unanswered:1".to_owned()], timeout).get(&["a"]);
        assert!(
            matches!(&result, Err(ClientError::Unreachable { reason }) if reason.contains("looked up")),
            "{result:?}"
        );
        assert!(Dialling::new("unanswered:1", 0, resolver).finish(Instant::now() + timeout).is_err());
    }
}
