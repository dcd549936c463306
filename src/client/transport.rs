//! The bytes of a client's connection, in plain text or through TLS, without I/O. Every client uses this, whatever
//! protocol it speaks.
//!
//! ```text
//!  queue ──(seal)──► unsent ──► socket ──► space ──(open)──► received
//! ```
//!
//! A client never sends `close_notify`: requests carry their own length, so the server needs none. Thus dropping a
//! connection writes nothing, and a forked process cannot end the TLS session of its parent.

#[cfg(feature = "tls")]
use dkc_tls::{Connector, TlsError, Tunnel};
use dkc_types::limits::REPLY_BYTES_MAX;
use dkc_wire::frame::Decoder;

use super::{ClientError, Options};

/// Maximum number of bytes that a client reads from its socket at a time.
const READ_BYTES: usize = 64 << 10;

/// The buffers of a connection. The caller appends requests to [`queue`](Self::queue), calls [`seal`](Self::seal),
/// sends [`unsent`](Self::unsent), reads into [`space`](Self::space), and takes replies from
/// [`received`](Self::received).
pub struct Transport {
    /// Bytes for the socket; `wire[..wire_sent]` are sent.
    wire: Vec<u8>,
    wire_sent: usize,
    /// Queued bytes that the server may have received, since the connection began.
    sent: u64,
    received: Decoder,
    #[cfg(feature = "tls")]
    tls: Option<Box<Tls>>,
}

#[cfg(feature = "tls")]
struct Tls {
    tunnel: Tunnel,
    /// Queued bytes that are not encrypted yet.
    plaintext: Vec<u8>,
    /// Queued bytes that were encrypted, since the connection began.
    sealed: u64,
    /// The buffer to read into.
    ciphertext: Vec<u8>,
    /// Why encrypting has failed. Nothing is sent after that, and the next read reports it.
    failure: Option<TlsError>,
}

impl Transport {
    /// Begins a connection: with TLS if `options` have credentials, else in plain text. It never changes between them.
    ///
    /// # Errors
    /// [`ClientError::Tls`]: the handshake cannot begin.
    #[cfg_attr(not(feature = "tls"), expect(unused_variables))]
    pub fn new(options: &Options) -> Result<Transport, ClientError> {
        #[cfg(feature = "tls")]
        if let Some(ca) = &options.ca {
            return Transport::encrypted(&ca.connector).map_err(|error| explain(&error));
        }
        Ok(Transport::plain())
    }

    /// A connection in plain text.
    pub(super) fn plain() -> Transport {
        Transport {
            wire: Vec::new(),
            wire_sent: 0,
            sent: 0,
            received: Decoder::new(REPLY_BYTES_MAX),
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    #[cfg(feature = "tls")]
    fn encrypted(connector: &Connector) -> Result<Transport, TlsError> {
        let mut wire = Vec::new();
        let tunnel = connector.connect(&mut wire)?;
        let tls = Tls { tunnel, plaintext: Vec::new(), sealed: 0, ciphertext: vec![0; READ_BYTES], failure: None };
        Ok(Transport { wire, tls: Some(Box::new(tls)), ..Transport::plain() })
    }

    /// The buffer to append requests to.
    pub fn queue(&mut self) -> &mut Vec<u8> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &mut self.tls {
            return &mut tls.plaintext;
        }
        // Sent bytes are removed once they fill more than half of the buffer. So its size stays in proportion to what
        // is unsent, even if there is always more to send.
        if self.wire_sent > self.wire.len() / 2 {
            self.wire.drain(..self.wire_sent);
            self.wire_sent = 0;
        }
        &mut self.wire
    }

    /// Makes the queued requests ready to be sent. With TLS they wait until the server is verified, and until earlier
    /// bytes are sent: then they are encrypted together.
    pub fn seal(&mut self) {
        #[cfg(feature = "tls")]
        if let Some(tls) = &mut self.tls
            && self.wire.is_empty()
            && !tls.plaintext.is_empty()
            && !tls.tunnel.is_handshaking()
            && tls.failure.is_none()
        {
            tls.failure = tls.tunnel.seal(&tls.plaintext, &mut self.wire).err();
            tls.sealed += tls.plaintext.len() as u64;
            tls.plaintext.clear();
        }
    }

    /// The bytes to send next.
    #[must_use]
    pub fn unsent(&self) -> &[u8] {
        &self.wire[self.wire_sent..]
    }

    /// Number of bytes that wait to be sent, also those that are not encrypted yet.
    #[must_use]
    pub fn backlog_bytes(&self) -> usize {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return self.unsent().len() + tls.plaintext.len();
        }
        self.unsent().len()
    }

    /// Records that the first `count` of the [`unsent`](Self::unsent) bytes were sent.
    pub fn note_sent(&mut self, count: usize) {
        self.wire_sent += count;
        self.sent += count as u64;
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            // Requests that were encrypted together count as sent with their first byte. That errs on the safe side.
            self.sent = tls.sealed;
        }
        if self.wire_sent == self.wire.len() {
            self.wire.clear();
            self.wire_sent = 0;
            self.seal();
        }
    }

    /// Number of bytes queued since the connection began.
    pub(super) fn queued_bytes(&self) -> u64 {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return tls.sealed + tls.plaintext.len() as u64;
        }
        self.sent + self.unsent().len() as u64
    }

    /// How many of them the server may have received.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.sent
    }

    /// The buffer to read from the socket into.
    pub fn space(&mut self) -> &mut [u8] {
        #[cfg(feature = "tls")]
        if let Some(tls) = &mut self.tls {
            return &mut tls.ciphertext;
        }
        self.received.space(READ_BYTES)
    }

    /// Records that `count` bytes were read into [`space`](Self::space). There may be more to send afterwards.
    ///
    /// # Errors
    /// TLS has failed, and the connection has to be closed. What was received before is valid.
    pub fn note_read(&mut self, count: usize) -> Result<(), ClientError> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &mut self.tls {
            let take = |plaintext: &[u8]| {
                self.received.space(READ_BYTES.max(plaintext.len()))[..plaintext.len()].copy_from_slice(plaintext);
                self.received.filled(plaintext.len());
            };
            let opened = tls.tunnel.open_with(&tls.ciphertext[..count], take, &mut self.wire);
            tls.failure = tls.failure.take().or(opened.err());
            return tls.failure.as_ref().map_or(Ok(()), |error| Err(explain(error)));
        }
        self.received.filled(count);
        Ok(())
    }

    /// What the server has sent.
    pub fn received(&mut self) -> &mut Decoder {
        &mut self.received
    }

    /// Whether the TLS handshake is under way.
    #[must_use]
    pub fn is_handshaking(&self) -> bool {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return tls.tunnel.is_handshaking();
        }
        false
    }
}

/// Without the bytes: they may hold a token.
impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport").field("backlog_bytes", &self.backlog_bytes()).finish_non_exhaustive()
    }
}

/// What a failure of TLS means for a client, and what to do.
#[cfg(feature = "tls")]
fn explain(error: &TlsError) -> ClientError {
    let reason = match error {
        // Bytes were damaged on their way. Another connection may work.
        TlsError::Protocol(_) => return ClientError::Unreachable { reason: error.to_string() },
        TlsError::NotTls => {
            "the server does not speak TLS, and a client with credentials never uses plain text; check the address, or \
             upgrade the server"
                .to_owned()
        }
        TlsError::UntrustedCertificate(_) => {
            "the server's certificate is not signed by the CA in the credentials; check the address, or get the \
             cluster's CA with `dkc-server ca`"
                .to_owned()
        }
        TlsError::CertificateRefused => "the server wants a client certificate, as the peer port does; use the client \
                                         port"
            .to_owned(),
        TlsError::Configuration(_) => error.to_string(),
    };
    ClientError::Tls { reason }
}

#[cfg(test)]
mod tests {
    use crate::Credentials;
    use crate::transport::*;
    use dkc_tls::{Authority, NodeTls};
    use dkc_types::ids::ClusterId;

    const SECRET: [u8; 16] = [1; 16];

    /// A client of cluster 1, and a server of some cluster.
    fn pair(cluster: u128) -> (Transport, Tunnel) {
        let credentials = Credentials::new(Authority::derive(ClusterId(1), &SECRET).certificate_pem());
        let options = Options::new(&[]).credentials(&credentials).expect("a CA");
        let server = NodeTls::new(ClusterId(cluster), &SECRET, &[], &[]).expect("a certificate");
        (Transport::new(&options).expect("it begins"), server.client_acceptor().accept().expect("it accepts"))
    }

    fn receive(client: &mut Transport, wire: &[u8]) -> Result<(), ClientError> {
        wire.chunks(1_000).try_for_each(|chunk| {
            client.space()[..chunk.len()].copy_from_slice(chunk);
            client.note_read(chunk.len())
        })
    }

    /// Moves bytes until neither side has any. Returns the plaintext that the server has got.
    fn exchange(client: &mut Transport, server: &mut Tunnel) -> Result<Vec<u8>, ClientError> {
        let mut plaintext = Vec::new();
        client.seal();
        while !client.unsent().is_empty() {
            let (count, mut wire) = (client.unsent().len().min(7_000), Vec::new());
            server.open(&client.unsent()[..count], &mut plaintext, &mut wire).expect("valid");
            client.note_sent(count);
            receive(client, &wire)?;
        }
        Ok(plaintext)
    }

    #[test]
    fn a_mebibyte_passes_in_both_directions() {
        let (mut client, mut server) = pair(1);
        let bytes: Vec<u8> = (0..1u32 << 18).flat_map(u32::to_le_bytes).collect();
        client.queue().extend(&bytes);
        assert!(exchange(&mut client, &mut server) == Ok(bytes.clone()));
        let mut wire = Vec::new();
        server.seal(&bytes, &mut wire).expect("sealed");
        assert_eq!(receive(&mut client, &wire), Ok(()));
        assert!(client.received().pending() == bytes && client.backlog_bytes() == 0);
    }

    #[test]
    fn a_request_counts_as_sent_from_the_first_byte_of_its_record() {
        let (mut client, mut server) = pair(1);
        exchange(&mut client, &mut server).expect("trusted");
        for request in [b"one", b"two"] {
            client.queue().extend(request);
            client.seal();
        }
        assert_eq!((client.queued_bytes(), client.sent_bytes()), (6, 0));
        client.note_sent(1);
        assert_eq!(client.sent_bytes(), 3);
        client.note_sent(client.unsent().len());
        assert_eq!(client.sent_bytes(), 3, "the second one is only encrypted");
        client.note_sent(1);
        assert_eq!(client.sent_bytes(), 6);
    }

    #[test]
    fn nothing_is_sent_to_a_server_of_another_cluster_or_without_tls() {
        let (mut client, mut server) = pair(2);
        client.queue().extend(b"token");
        let error = exchange(&mut client, &mut server);
        assert!(matches!(&error, Err(ClientError::Tls { reason }) if reason.contains("dkc-server ca")), "{error:?}");
        assert_eq!(client.sent_bytes(), 0);

        let (mut client, _) = pair(1);
        client.queue().extend(b"token");
        client.note_sent(client.unsent().len());
        let error = receive(&mut client, b"HTTP/1.1 400 Bad Request\r\n\r\n");
        assert!(matches!(&error, Err(ClientError::Tls { reason }) if reason.contains("not speak TLS")), "{error:?}");
        client.note_sent(client.unsent().len());
        assert!(client.unsent().is_empty() && client.sent_bytes() == 0);
    }
}
