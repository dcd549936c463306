//! The options of a client.

use super::TIMEOUT_MAX;
use crate::types::ids::ClusterId;
use crate::types::limits::{CLIENT_NAME_BYTES_MAX, CLIENT_REQUEST_BYTES_DEFAULT, CLIENT_REQUESTS_DEFAULT};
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
    /// Operations in flight, at most.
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
}

impl Options {
    /// The default options, with these servers (`host:port`). One server of a cluster is enough: the client learns the
    /// others from it.
    #[must_use]
    pub fn new(endpoints: &[String]) -> Options {
        Config::new(endpoints).into()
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

    /// Accepts only servers of this cluster. By default the first server that replies decides.
    #[must_use]
    pub fn cluster(mut self, cluster: ClusterId) -> Options {
        self.cluster = Some(cluster);
        self
    }

    /// The servers to connect to first.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.config.endpoints
    }
}

impl From<Config> for Options {
    fn from(config: Config) -> Options {
        let name = config.client_name.clone();
        Options { config, timeout: TIMEOUT_DEFAULT, cluster: None }.client_name(&name)
    }
}
