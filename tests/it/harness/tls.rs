//! What a test needs to talk to a secure node.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;

use dkc::cluster::state::ClusterState;
use dkc::gateway::login::operator_token;
use dkc::runtime::data_dir::node::Node;
use dkc::tls::{Authority, Connector, Tunnel};
use dkc::types::ids::ClusterId;
use dkc::types::prng::Prng;
use dkc::types::user::Token;

use crate::harness::redis_client::RedisClient;
use crate::harness::server::{Server, TEST_TIMEOUT, await_that};

/// What follows from the secret in a data directory.
pub(crate) struct Keys {
    #[allow(dead_code, reason = "only tests/quick uses it")]
    pub(crate) cluster: ClusterId,
    pub(crate) secret: [u8; 16],
    pub(crate) connector: Connector,
    /// The first token of the user `operator`.
    pub(crate) token: Token,
}

impl Keys {
    pub(crate) fn of(data_dir: &Path) -> Keys {
        let node = Node::read_identity(data_dir).expect("it is formatted");
        let secret = node.secrets().expect("it is a member").signing();
        let connector = Connector::new(&Authority::derive(node.cluster, &secret.0).certificate_pem()).expect("a CA");
        let token = operator_token(secret, &ClusterState::default());
        Keys { cluster: node.cluster, secret: secret.0, connector, token }
    }

    /// A Redis client with TLS that has logged in as `operator`.
    pub(crate) fn log_in(&self, address: &str) -> RedisClient<TlsStream> {
        let mut logged_in = None;
        // A new node knows no user until it has the cluster state.
        await_that("the node knows the token", || {
            let mut client = RedisClient::over(TlsStream::connect(address, &self.connector));
            let reply = client.ask(&format!("AUTH {}", self.token));
            assert!(reply == "+OK" || reply.starts_with("-LOADING"), "{reply}");
            logged_in = (reply == "+OK").then_some(client);
            logged_in.is_some()
        });
        logged_in.expect("it has logged in")
    }
}

/// A blocking TLS connection. A failure of TLS is an I/O error with the `TlsError` inside.
pub(crate) struct TlsStream {
    stream: TcpStream,
    tunnel: Tunnel,
    received: VecDeque<u8>,
    /// If set, records and writes end at random bytes.
    pub(crate) cuts: Option<Prng>,
}

impl TlsStream {
    /// Sends the first message of the handshake. The rest happens at the first read or write.
    pub(crate) fn connect(address: &str, connector: &Connector) -> TlsStream {
        let (mut stream, mut wire) = (TcpStream::connect(address).expect("it listens"), Vec::new());
        stream.set_read_timeout(Some(TEST_TIMEOUT)).and_then(|()| stream.set_nodelay(true)).expect("set");
        let tunnel = connector.connect(&mut wire).expect("a tunnel");
        stream.write_all(&wire).expect("there is room");
        TlsStream { stream, tunnel, received: VecDeque::new(), cuts: None }
    }

    /// Receives once. False at the end of the stream.
    fn receive(&mut self) -> io::Result<bool> {
        let (mut wire, mut answer) = ([0; 16 << 10], Vec::new());
        let count = self.stream.read(&mut wire)?;
        self.tunnel
            .open_with(&wire[..count], |chunk| self.received.extend(chunk), &mut answer)
            .map_err(io::Error::other)?;
        self.stream.write_all(&answer).map(|()| count > 0)
    }

    /// The length of the next chunk, of at most `left` bytes.
    fn cut(&mut self, left: usize) -> usize {
        let random = |prng: &mut Prng| {
            let bits = prng.below(17);
            1 + prng.below(1 << bits) as usize
        };
        self.cuts.as_mut().map_or(left, random).min(left)
    }
}

impl Read for TlsStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.received.is_empty() && self.receive()? {}
        self.received.read(buffer)
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        while self.tunnel.is_handshaking() && self.receive()? {}
        let (count, mut wire) = (self.cut(bytes.len()), Vec::new());
        self.tunnel.seal(&bytes[..count], &mut wire).map_err(io::Error::other)?;
        let (first, second) = wire.split_at(self.cut(wire.len()));
        self.stream.write_all(first).and_then(|()| self.stream.write_all(second)).map(|()| count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The text of `/metrics`, from an admin port on loopback.
pub(crate) fn metrics(server: &Server, keys: &Keys) -> String {
    let mut stream = TlsStream::connect(server.admin.as_ref().expect("an admin port"), &keys.connector);
    let request = format!("GET /metrics HTTP/1.1\r\nAuthorization: Bearer {}\r\nConnection: close\r\n\r\n", keys.token);
    stream.write_all(request.as_bytes()).expect("the server reads");
    io::read_to_string(stream).expect("text")
}

/// The sum of all samples of a metric.
pub(crate) fn sum(metrics: &str, name: &str) -> f64 {
    let samples =
        metrics.lines().filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{'])));
    let values: Vec<f64> = samples.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
    assert!(!values.is_empty(), "there is no {name} in\n{metrics}");
    values.iter().sum()
}

/// How often `secret` occurs in `bytes`.
pub(crate) fn occurrences(bytes: &[u8], secret: &[u8]) -> usize {
    bytes.windows(secret.len()).filter(|window| window[0] == secret[0] && *window == secret).count()
}

/// A 128-bit secret as it could leak: in both byte orders, and as hexadecimal text.
pub(crate) fn forms(secret: u128) -> [Vec<u8>; 3] {
    [secret.to_le_bytes().into(), secret.to_be_bytes().into(), format!("{secret:032x}").into()]
}
