//! The options of a client.

use super::TIMEOUT_MAX;
#[cfg(feature = "tls")]
use super::{Credentials, CredentialsError, credentials::FollowedFile};
#[cfg(feature = "tls")]
use dkc_tls::Connector;
use dkc_types::ids::ClusterId;
use dkc_types::limits::{
    CLIENT_NAME_BYTES_MAX, CLIENT_PORT_DEFAULT, CLIENT_REQUEST_BYTES_DEFAULT, CLIENT_REQUESTS_DEFAULT,
};
use dkc_types::user::Token;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The timeout of each call, unless another one is set.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(15);

/// The basic settings of a client. [`Options`] has these, and all newer ones.
#[derive(Clone, Debug)]
pub struct Config {
    /// Servers to connect to first (`host:port`), in this order. The client learns the others from the cluster's shard
    /// map.
    pub endpoints: Vec<String>,
    /// The name that the client tells to servers; cut to [`CLIENT_NAME_BYTES_MAX`] bytes.
    pub client_name: String,
    /// Operations in flight, at most. Those that wait for a lost shard or a quota count too.
    pub requests_max: usize,
    /// Bytes of the operations in flight, at most. A single operation is accepted whatever its size.
    pub request_bytes_max: usize,
}

impl Config {
    /// The default settings, with these servers.
    #[must_use]
    pub fn new(endpoints: &[String]) -> Config {
        Config {
            endpoints: endpoints.to_vec(),
            client_name: concat!("dkc ", env!("CARGO_PKG_VERSION")).to_owned(),
            requests_max: CLIENT_REQUESTS_DEFAULT,
            request_bytes_max: CLIENT_REQUEST_BYTES_DEFAULT,
        }
    }
}

/// A builder for the options of every kind of client. Pass it to `with_options` of a client, or to
/// [`Connection::open`](super::blocking::Connection::open).
///
/// ```
/// # use dkc::client::{Options, blocking::Client};
/// # use std::time::Duration;
/// let options = Options::new(&["db1:7400".to_owned()]).timeout(Duration::from_secs(5)).client_name("shop");
/// let client = Client::with_options(&options);
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    pub(super) config: Config,
    pub(super) timeout: Duration,
    pub(super) cluster: Option<ClusterId>,
    pub(super) token: Option<Token>,
    pub(super) top_parts: bool,
    /// Whether the limits are not those of the caller's own [`Config`].
    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only the tokio client has many callers"))]
    pub(super) has_default_limits: bool,
    /// With a CA, every connection uses TLS.
    #[cfg(feature = "tls")]
    pub(super) ca: Option<TrustedCa>,
    #[cfg(feature = "tls")]
    file: Option<FollowedFile>,
}

/// The CA that has to have signed the certificates of servers.
#[cfg(feature = "tls")]
#[derive(Clone, Debug)]
pub(super) struct TrustedCa {
    pem: String,
    pub(super) connector: Connector,
}

impl Options {
    /// The default options, with these servers (`host:port`). One server of a cluster is enough: the client learns the
    /// others from it.
    #[must_use]
    pub fn new(endpoints: &[String]) -> Options {
        Options { has_default_limits: true, ..Config::new(endpoints).into() }
    }

    /// Replaces the servers to connect to first.
    #[must_use]
    pub fn with_endpoints(mut self, endpoints: &[String]) -> Options {
        self.config.endpoints = endpoints.to_vec();
        self
    }

    /// Sets the timeout of each call. The default is 15 s.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Options {
        self.timeout = timeout.min(TIMEOUT_MAX);
        self
    }

    /// Sets the name that the client tells to servers. It is cut to [`CLIENT_NAME_BYTES_MAX`] bytes.
    #[must_use]
    pub fn client_name(mut self, name: &str) -> Options {
        name[..name.floor_char_boundary(CLIENT_NAME_BYTES_MAX)].clone_into(&mut self.config.client_name);
        self
    }

    /// Sets whether the reply to a TopK lists the index at which each shard was read, as it does by default. The list
    /// grows with the cluster: with 384 shards it makes a top ten 15 times as large.
    #[must_use]
    pub fn top_parts(mut self, wants_parts: bool) -> Options {
        self.top_parts = wants_parts;
        self
    }

    /// Accepts only servers of this cluster. By default the first server that replies decides.
    #[must_use]
    pub fn cluster(mut self, cluster: ClusterId) -> Options {
        self.cluster = Some(cluster);
        self
    }

    /// Uses TLS for every connection, and logs in if the credentials have a token. The client never falls back to plain
    /// text. It verifies that a server belongs to the cluster, and not its host name, so any address of a node will do.
    ///
    /// If the options have no endpoints, they take those of the credentials.
    ///
    /// If the credentials come from [`Credentials::read`], the client follows their file: it reads the CA and the token
    /// again before each new connection. While the client is in use, a short-lived thread also checks the file once per
    /// second. After a change the client reconnects. It ignores a missing or incomplete file, keeps a token that the
    /// application has set, and never changes clusters.
    ///
    /// ```no_run
    /// # use dkc::client::{Credentials, Options, blocking::Client};
    /// let options = Options::new(&[]).credentials(&Credentials::read("web.pem")?)?;
    /// let count = Client::with_options(&options).increment("apples", 1)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// A certificate in the credentials is damaged.
    #[cfg(feature = "tls")]
    pub fn credentials(mut self, credentials: &Credentials) -> Result<Options, CredentialsError> {
        let connector = Connector::new(&credentials.ca);
        let connector = connector.map_err(|error| CredentialsError::Invalid { reason: error.to_string() })?;
        self.ca = Some(TrustedCa { pem: credentials.ca.clone(), connector });
        self.token = credentials.token.or(self.token);
        self.file = credentials.followed_file();
        if self.config.endpoints.is_empty() {
            self.config.endpoints.clone_from(&credentials.endpoints);
        }
        Ok(self)
    }

    /// Logs in with this token. Without credentials there is no TLS, so everybody who sees the connection can read it.
    #[must_use]
    pub fn token(mut self, token: Token) -> Options {
        self.token = Some(token);
        #[cfg(feature = "tls")]
        if let Some(file) = &mut self.file {
            file.supplies_token = false;
        }
        self
    }

    /// Reads the credentials file again, if there is one. Returns whether the CA or the token has changed. Clients do
    /// this by themselves.
    pub fn reload_credentials(&mut self) -> bool {
        #[cfg(feature = "tls")]
        if let Some((file, ca)) = self.file.as_ref().zip(self.ca())
            && let Some(new) = file.changed(ca, self.token)
            && let Ok(connector) = Connector::new(&new.ca)
        {
            self.ca = Some(TrustedCa { pem: new.ca, connector });
            self.token = new.token;
            return true;
        }
        false
    }

    /// Begins to find out, off this thread, whether the credentials file has changed. `None` if there is no file, or
    /// no thread can be started.
    pub(super) fn check_credentials(&self) -> Option<Arc<OnceLock<bool>>> {
        #[cfg(feature = "tls")]
        if let Some((file, ca)) = self.file.as_ref().zip(self.ca()) {
            let check = Arc::default();
            return file.start_check(ca, self.token, &check).is_ok().then_some(check);
        }
        None
    }

    /// The token that the client logs in with.
    #[must_use]
    pub fn login(&self) -> Option<Token> {
        self.token
    }

    /// The certificates of the credentials, in PEM.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn ca(&self) -> Option<&str> {
        self.ca.as_ref().map(|ca| ca.pem.as_str())
    }

    /// The servers to connect to first.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.config.endpoints
    }
}

/// Parses a host and an optional port. Whether the host exists is only known when connecting.
///
/// # Errors
/// The text is not an address.
pub fn parse_endpoint(text: &str) -> Result<String, String> {
    const EXPECTED: &str = "expected HOST or HOST:PORT, with an IPv6 address in brackets";
    let text = text.trim();
    let has_port = text.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    let text = if has_port { text.to_owned() } else { format!("{text}:{CLIENT_PORT_DEFAULT}") };
    let (host, port) = text.rsplit_once(':').ok_or(EXPECTED)?;

    let is_port = port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|port| port > 0);
    let inside = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_host = match inside {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || "[]:/@".contains(c)),
    };
    if is_port && is_host { Ok(text) } else { Err(EXPECTED.to_owned()) }
}

impl From<Config> for Options {
    fn from(config: Config) -> Options {
        let name = config.client_name.clone();
        let options = Options {
            config,
            timeout: TIMEOUT_DEFAULT,
            cluster: None,
            token: None,
            top_parts: true,
            has_default_limits: false,
            #[cfg(feature = "tls")]
            ca: None,
            #[cfg(feature = "tls")]
            file: None,
        };
        options.client_name(&name)
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the tests write files")]
mod tests {
    use super::*;
    use dkc_tls::Authority;
    use dkc_types::operator::OperatorKey;
    use std::fs;

    fn token(number: u8) -> Token {
        OperatorKey(number.into()).into()
    }

    fn credentials(number: u8) -> Credentials {
        let ca = Authority::derive(ClusterId(1), &[number; 16]).certificate_pem();
        Credentials::new(ca).with_login("web", token(number))
    }

    #[test]
    fn a_new_file_is_followed_only_when_it_is_complete() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let (old, new) = (credentials(1), credentials(2));
        fs::write(&file, old.to_text()).expect("written");
        let read = Credentials::read(&file).expect("valid");
        assert_eq!(read, old);
        let mut options = Options::new(&[]).credentials(&read).expect("valid");
        assert!(!options.reload_credentials());

        let text = new.to_text();
        let damaged = text.replace("MII", "AAA");
        for incomplete in (0..text.trim_end().len()).map(|length| &text[..length]).chain([damaged.as_str()]) {
            fs::write(&file, incomplete).expect("written");
            assert!(!options.reload_credentials(), "{incomplete}");
        }
        fs::remove_file(&file).expect("removed");
        assert!(!options.reload_credentials());
        assert_eq!((options.login(), options.ca()), (old.token, Some(old.ca.as_str())));

        fs::write(&file, text).expect("written");
        assert!(options.reload_credentials());
        assert_eq!((options.login(), options.ca()), (new.token, Some(new.ca.as_str())));
    }

    #[test]
    fn what_the_application_has_set_is_kept() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, credentials(1).to_text()).expect("written");
        let read = Credentials::read(&file).expect("valid");
        let with = |credentials: &Credentials| Options::new(&[]).credentials(credentials).expect("valid");
        let own_tokens = [with(&read).token(token(9)), with(&read.clone().with_login("other", token(9)))];
        let mut own_ca = read;
        own_ca.ca = credentials(9).ca;

        let new = credentials(2);
        fs::write(&file, new.to_text()).expect("written");
        for mut options in own_tokens {
            assert!(options.reload_credentials());
            assert_eq!((options.login(), options.ca()), (Some(token(9)), Some(new.ca.as_str())));
        }
        assert!(!with(&own_ca).reload_credentials());
    }
}
