//! The connections of the admin port: a task for each, and at most [`ADMIN_CONNECTIONS_MAX`] of them.
//!
//! A connection carries one request, in plain text or in TLS; its first bytes tell which. If all places are taken, a
//! new connection replaces the oldest one that waits for its client. So idle connections cannot make a health check
//! fail.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

use super::http::{self, HttpRequest, REQUEST_BYTES_MAX, Response};
use crate::runtime::os::tasks::{TaskGuard, sleep, spawn_guarded, timeout};
use crate::tls::{Acceptor, Tunnel, is_tls};
use crate::types::limits::{ACCEPT_RETRY_MICROS, ADMIN_CONNECTIONS_MAX};
use dkc_mutant::mutant;

/// The timeouts of a server.
pub(super) const TIMEOUTS: Timeouts = Timeouts { request_micros: 2_000_000, connection_micros: 10_000_000 };
/// Pause after each accepted connection. In it the executor reads the requests that have arrived, so a flood of
/// connections cannot replace one whose request is waiting.
const ACCEPT_PAUSE_MICROS: u64 = 250;
/// Size of one read.
pub(super) const READ_BYTES: usize = 4 << 10;
/// How much a connection may send in all. A fast sender would otherwise keep the other tasks from running.
pub(super) const RECEIVED_BYTES_MAX: usize = 64 << 10;

/// How long a client may take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// For receiving the request, including the TLS handshake.
    pub(super) request_micros: u64,
    /// For the whole connection.
    pub(super) connection_micros: u64,
}

/// Where a request comes from.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) address: String,
    pub(super) is_encrypted: bool,
}

/// What a connection is doing. A new connection replaces one of the lowest stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Its task has ended.
    Closed,
    /// It waits for the request, or for the client to close.
    Idle,
    /// It waits for the client to read the response.
    Sending,
    /// It waits for the stores. It is never replaced.
    Answering,
}

/// Serves connections for ever, each in a task of its own. `answer` makes the response to a request.
pub(super) async fn serve(
    listener: std::net::TcpListener,
    acceptor: Acceptor,
    timeouts: Timeouts,
    answer: Rc<impl AsyncFn(&HttpRequest, &Client) -> Response + 'static>,
) {
    let listener = match listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener)) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "cannot serve the admin port; raise fs.epoll.max_user_watches"),
    };

    // Oldest first. Dropping a task closes its connection.
    let mut open: Vec<(Rc<Cell<Stage>>, TaskGuard)> = Vec::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_MICROS).await;
            continue;
        };

        // Forget closed connections. If all places are still taken, one that waits for its client makes room.
        open.retain(|(stage, _)| stage.get() != Stage::Closed);
        if open.len() == ADMIN_CONNECTIONS_MAX
            && let Some(position) = to_replace(open.iter().map(|(stage, _)| stage.get()))
        {
            drop(open.remove(position));
        }

        // Without a place, the new connection is dropped, which closes it.
        if open.len() < ADMIN_CONNECTIONS_MAX {
            let stage = Rc::new(Cell::new(Stage::Idle));
            let shared = Rc::clone(&stage);
            let answer = Rc::clone(&answer);
            let connection = Connection { stream, acceptor: acceptor.clone(), tunnel: None, received_bytes: 0 };
            let task = spawn_guarded(async move {
                timeout(timeouts.connection_micros, connection.serve(timeouts.request_micros, &shared, &*answer)).await;
                shared.set(Stage::Closed);
            });
            open.push((stage, task));
        }
        sleep(ACCEPT_PAUSE_MICROS).await;
    }
}

/// The position of the connection to close, among connections in the order of their arrival.
fn to_replace(stages: impl Iterator<Item = Stage>) -> Option<usize> {
    let replaceable = stages
        .enumerate()
        .filter(|(_, stage)| *stage != Stage::Answering || mutant!("busy-admin-connections-replaced"));
    replaceable.min_by_key(|(_, stage)| *stage).map(|(position, _)| position)
}

/// One connection. Its methods return `None` if the client is gone, or its TLS has failed.
struct Connection {
    stream: TcpStream,
    acceptor: Acceptor,
    tunnel: Option<Tunnel>,
    received_bytes: usize,
}

impl Connection {
    async fn serve(
        mut self,
        request_micros: u64,
        stage: &Cell<Stage>,
        answer: &impl AsyncFn(&HttpRequest, &Client) -> Response,
    ) -> Option<()> {
        let address = self.stream.peer_addr().ok()?.to_string();
        let request = timeout(request_micros, self.receive_request()).await?;
        stage.set(Stage::Answering);
        let client = Client { address, is_encrypted: self.tunnel.is_some() };
        let mut response = match request {
            Ok(request) => answer(&request, &client).await.encode(request.is_head),
            Err(code) => Response::unparsed(code).encode(false),
        };
        if let Some(tunnel) = &mut self.tunnel {
            tunnel.seal_in_place(&mut response, 0).ok()?;
            tunnel.close(&mut response);
        }
        stage.set(Stage::Sending);
        self.write_all(&response).await?;
        stage.set(Stage::Idle);
        self.close().await
    }

    /// Reads a request. The error is the status code to answer with.
    async fn receive_request(&mut self) -> Option<Result<HttpRequest, u16>> {
        let mut wire = Vec::new();
        let mut plaintext = Vec::new();
        while is_tls(&wire).is_none() {
            self.read(&mut wire).await?;
        }
        if is_tls(&wire) == Some(true) {
            self.tunnel = Some(self.acceptor.accept().ok()?);
        }
        loop {
            self.decode(&std::mem::take(&mut wire), &mut plaintext).await?;
            plaintext.truncate(REQUEST_BYTES_MAX);
            match http::parse(&plaintext).transpose() {
                None if plaintext.len() < REQUEST_BYTES_MAX => self.read(&mut wire).await?,
                None => return Some(Err(431)),
                request => return request,
            }
        }
    }

    /// Appends the plaintext of received bytes, and sends what TLS replies to them.
    async fn decode(&mut self, wire: &[u8], plaintext: &mut Vec<u8>) -> Option<()> {
        let Some(tunnel) = &mut self.tunnel else {
            plaintext.extend_from_slice(wire);
            return Some(());
        };
        let mut reply = Vec::new();
        let opened = tunnel.open(wire, plaintext, &mut reply);
        self.write_all(&reply).await?;
        opened.ok()
    }

    /// Appends at least one byte.
    async fn read(&mut self, wire: &mut Vec<u8>) -> Option<()> {
        let mut chunk = [0; READ_BYTES];
        let mut chunk = ReadBuf::new(&mut chunk);
        poll_fn(|context| Pin::new(&mut self.stream).poll_read(context, &mut chunk)).await.ok()?;
        let count = chunk.filled().len();
        wire.extend_from_slice(chunk.filled());
        self.received_bytes += count;
        (count > 0 && self.received_bytes <= RECEIVED_BYTES_MAX).then_some(())
    }

    async fn write_all(&mut self, mut bytes: &[u8]) -> Option<()> {
        while !bytes.is_empty() {
            let written = poll_fn(|context| Pin::new(&mut self.stream).poll_write(context, bytes)).await;
            bytes = &bytes[written.ok().filter(|count| *count > 0)?..];
        }
        Some(())
    }

    /// Waits for the client to close. With unread bytes, the kernel would reset the connection and discard the
    /// response.
    async fn close(mut self) -> Option<()> {
        poll_fn(|context| Pin::new(&mut self.stream).poll_shutdown(context)).await.ok()?;
        while !mutant!("admin-closes-with-unread-bytes") && self.read(&mut Vec::new()).await.is_some() {}
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::admin::connections::*;

    #[test]
    fn the_oldest_idle_connection_is_replaced_before_a_slow_reader() {
        use Stage::{Answering, Idle, Sending};
        assert_eq!(to_replace([Answering, Sending, Idle, Idle].into_iter()), Some(2));
        assert_eq!(to_replace([Answering, Sending, Sending].into_iter()), Some(1));
        assert_eq!(to_replace([Answering, Answering].into_iter()), None);
    }
}
