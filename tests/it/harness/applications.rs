//! Applications that keep running while an operator follows a procedure of the manual.
//!
//! Like real ones, they read their settings only when they start, and only the native client follows its credentials
//! file. So a test has to restart them wherever the manual says so, and a missing step cuts them off. Each counts events
//! with ids in one key, and checks every reply against its own ledger.

use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use dkc::client::blocking::Client;
use dkc::client::{BoundedCount, Credentials, EventOptions, Options};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::redis_client::RedisClient;
use super::server::{TEST_TIMEOUT, await_that};

/// The pause between two events, which leaves the CPU to the servers.
const PAUSE: Duration = Duration::from_millis(2);

/// Sends the event with this id. Returns the count, and whether the event was new.
type SendEvent = Box<dyn FnMut(i64) -> (i64, bool) + Send>;

/// What an application reads when it starts.
#[derive(Clone)]
pub(crate) struct Settings {
    /// A Redis client tries them in turn, as a load balancer does.
    pub(crate) addresses: Vec<String>,
    /// Without this file, the application uses neither TLS nor a login.
    pub(crate) credentials: Option<PathBuf>,
}

/// A running application.
pub(crate) struct Application {
    /// Changes take effect at the next [`Application::restart`].
    pub(crate) settings: Settings,
    connect: fn(&Settings) -> SendEvent,
    /// The ids from 1 to this number have been counted.
    ledger: Arc<AtomicI64>,
    is_stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Application {
    fn start(connect: fn(&Settings) -> SendEvent, settings: Settings) -> Application {
        let mut application =
            Application { settings, connect, ledger: Arc::default(), is_stopping: Arc::default(), thread: None };
        application.restart();
        application
    }

    /// Replaces the client by one with the current settings and files, and waits until it counts.
    pub(crate) fn restart(&mut self) {
        self.stop();
        self.is_stopping = Arc::default();
        let (ledger, is_stopping) = (Arc::clone(&self.ledger), Arc::clone(&self.is_stopping));
        let mut send = (self.connect)(&self.settings);
        self.thread = Some(std::thread::spawn(move || {
            while !is_stopping.load(Ordering::SeqCst) {
                // A broker redelivers old events, also from before the procedure.
                let counted = ledger.load(Ordering::SeqCst);
                if counted > 0 {
                    assert_eq!(send(1), (counted, false), "a resent event is a duplicate");
                }
                // A new event is reported as a duplicate if its first reply was lost.
                assert_eq!(send(counted + 1).0, counted + 1, "no event is lost or counted twice");
                ledger.store(counted + 1, Ordering::SeqCst);
                std::thread::sleep(PAUSE);
            }
        }));
        self.await_counts();
    }

    /// Waits until a resent event and a new one have had the correct replies, both sent after this call.
    fn await_counts(&self) {
        let counted = || self.ledger.load(Ordering::SeqCst);
        let (before, has_failed) = (counted(), || self.thread.as_ref().is_none_or(JoinHandle::is_finished));
        await_that("the application counts", || counted() >= before + 2 || has_failed());
        assert!(!has_failed(), "the application has failed");
    }

    fn stop(&mut self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        assert!(self.thread.take().is_none_or(|thread| thread.join().is_ok()), "the application has failed");
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }
}

/// One application of each protocol.
pub(crate) struct Applications {
    pub(crate) native: Application,
    pub(crate) redis: Application,
}

impl Applications {
    /// Starts them with the same settings.
    pub(crate) fn start(addresses: &[String], credentials: Option<&Path>) -> Applications {
        let settings = Settings { addresses: addresses.to_vec(), credentials: credentials.map(Path::to_path_buf) };
        Applications {
            native: Application::start(native, settings.clone()),
            redis: Application::start(redis, settings),
        }
    }

    pub(crate) fn restart(&mut self) {
        self.native.restart();
        self.redis.restart();
    }

    /// Waits until both have counted more events.
    pub(crate) fn await_counts(&self) {
        self.native.await_counts();
        self.redis.await_counts();
    }

    /// Stops them, and compares their ledgers with the counts that another client reads in the default namespace.
    pub(crate) fn finish(mut self, reader: &mut Client) {
        self.await_counts();
        let ledgers = [&mut self.native, &mut self.redis].map(|application| {
            application.stop();
            Some(application.ledger.load(Ordering::SeqCst))
        });
        assert_eq!(reader.get(&["native", "redis"]), Ok(ledgers.to_vec()));
    }
}

fn read_credentials(settings: &Settings) -> Option<Credentials> {
    settings.credentials.as_ref().map(|path| Credentials::read(path).expect("a credentials file"))
}

/// A native client. None of its calls may fail.
fn native(settings: &Settings) -> SendEvent {
    let options = Options::new(&settings.addresses).timeout(TEST_TIMEOUT);
    let options = match read_credentials(settings) {
        Some(credentials) => options.credentials(&credentials).expect("valid credentials"),
        None => options,
    };
    let mut client = Client::with_options(&options);
    Box::new(move |id| {
        let outcome = client.increment_once("native", 1, id.to_string(), EventOptions::default());
        let outcome = outcome.expect("the native client is not cut off");
        let BoundedCount::Applied(count) = outcome.count else { panic!("there are no bounds: {outcome:?}") };
        (count, outcome.is_new)
    })
}

/// A Redis client. It resends an event in the cases that docs/event-ids.md names, and fails on all other errors.
fn redis(settings: &Settings) -> SendEvent {
    let login = read_credentials(settings).map(|credentials| {
        (credentials.token.expect("a user's credentials").to_string(), Arc::new(tls_config(&credentials.ca)))
    });
    let mut addresses = settings.addresses.clone().into_iter().cycle();
    let mut connection = None;
    Box::new(move |id| {
        let mut words = Vec::new();
        await_that("the Redis client reaches a node", || {
            let open = || connect(&addresses.next().expect("an address"), login.as_ref());
            let command = format!("DKC.INCR redis 1 ID {id}");
            let attempt = connection.take().map_or_else(open, Ok).and_then(|mut client| {
                let reply = ask(&mut client, &command)?;
                connection = Some(client);
                Ok(reply)
            });
            match attempt {
                Ok(reply) => words = reply.split(" :").skip(1).map(|word| word.parse().expect("a number")).collect(),
                Err(error) => assert!(!is_untrusted(&error), "the Redis client is cut off: {error}"),
            }
            !words.is_empty()
        });
        (words[0], words[1] == 1)
    })
}

trait Stream: io::Read + io::Write + Send {}
impl<S: io::Read + io::Write + Send> Stream for S {}
type Connection = RedisClient<Box<dyn Stream>>;

/// Connects like a Redis library, which verifies the host name and offers no application protocol.
fn connect(address: &str, login: Option<&(String, Arc<ClientConfig>)>) -> io::Result<Connection> {
    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(TEST_TIMEOUT))?;
    socket.set_nodelay(true)?;
    let Some((token, config)) = login else { return Ok(RedisClient::over(Box::new(socket))) };
    let name = ServerName::try_from("localhost").expect("a host name");
    let tls = ClientConnection::new(Arc::clone(config), name).expect("a valid configuration");
    let mut client: Connection = RedisClient::over(Box::new(StreamOwned::new(tls, socket)));
    ask(&mut client, &format!("AUTH {token}")).map(|_| client)
}

/// A reply that calls for a retry is an error, like a broken connection.
fn ask(client: &mut Connection, command: &str) -> io::Result<String> {
    let reply = client.try_ask(command)?;
    if ["-UNKNOWN", "-UNAVAILABLE", "-LOADING"].iter().any(|transient| reply.starts_with(transient)) {
        return Err(io::Error::other(reply));
    }
    assert!(!reply.starts_with('-'), "the Redis client is refused: {reply}");
    Ok(reply)
}

fn is_untrusted(error: &io::Error) -> bool {
    matches!(error.get_ref().and_then(|inner| inner.downcast_ref()), Some(rustls::Error::InvalidCertificate(_)))
}

/// The settings of a TLS client that trusts only the certificates in this text.
pub(crate) fn tls_config(pem: &str) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots.add(certificate.expect("PEM")).expect("a certificate");
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    builder.with_safe_default_protocol_versions().expect("TLS 1.3").with_root_certificates(roots).with_no_client_auth()
}
