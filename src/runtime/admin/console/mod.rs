//! The console: one page that shows the cluster, and changes nothing.
//!
//! | route | reply | needs |
//! |---|---|---|
//! | `/console` | the page, without any data | nothing; TLS if the port needs it |
//! | `/console/permissions` | which of the other routes the user may request | nothing, or a valid token |
//! | `/console/cluster` | health, load, nodes, shards, quotas and users (`cluster`) | on a secure server, the right `monitor` |
//! | `/console/namespaces` | the namespaces that the user may read | the right `read` |
//! | `/console/keys?namespace=ID&last=SECONDS` | highest and trending keys (`keys`) | `read` in that namespace |
//!
//! In a namespace with periods, `at=SECONDS` selects the period of that time (`periods`). `tab=NUMBER` tells the
//! requests of one page from those of others, so that a view which it has left makes room for its next one.
//!
//! The last two routes need no token only if the admin port is on loopback and the client port is open. Then every program
//! that reaches them could read the keys anyway. All routes check the header `Host` (`host`).
//!
//! The node gets the data as a client of its own cluster, on other threads (`feed`). A request only copies the latest
//! result, so it never waits for the cluster. Until there is a result, the status code is 202.

mod cluster;
mod feed;
mod host;
mod keys;
mod page;
mod periods;
mod users;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::access::{AccessControl, Logins, Policy};
use super::connections::Client;
use super::http::{HttpRequest, Response};
use crate::client::blocking::{self, Surveyor};
use crate::client::{Credentials, Options};
use crate::gateway::login::Identity;
use crate::runtime::net::Security;
use crate::runtime::os::clock::Clock;
use crate::runtime::reactor::lifecycle::{Lifecycle, Phase};
use crate::store::peer::handshake::PortSecurity;
use crate::types::escape::escape_for_display;
use crate::types::ids::{NamespaceId, NodeId, UnixSeconds};
use crate::types::user::{OPERATOR, Right, Token};
use feed::{Feeds, Update};
use keys::KeysView;

/// The path of the page. The other routes are below it.
pub const PATH: &str = "/console";

/// The time windows of trending keys that the page offers, seconds.
const WINDOWS_SECONDS: [u32; 4] = [60, 300, 3_600, 86_400];
/// How many views of keys a node reads at a time.
const KEY_FEEDS_MAX: usize = 8;
/// How long the console waits for a node or a shard.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How the console connects to its own node.
#[derive(Clone, Debug)]
pub struct OwnCluster {
    /// The address that the first client port is bound to.
    pub address: SocketAddr,
    /// The certificates of the cluster's CA, in PEM.
    pub ca: String,
    /// The node.
    pub node: NodeId,
    /// The users, and the node's copy of the cluster state.
    pub logins: Arc<Logins>,
    /// Which ports are secure, and the names of the node.
    pub security: Arc<Security>,
}

impl OwnCluster {
    fn options(&self, token: Option<Token>) -> Options {
        let options = Options::new(&[reachable(self.address).to_string()])
            .timeout(TIMEOUT)
            .client_name("console")
            .top_parts(false);
        let Some(token) = token else { return options };
        let credentials = Credentials::new(&self.ca).with_login(OPERATOR, token);
        options.credentials(&credentials).expect("this node has made the certificates")
    }

    /// A source for a feed. It calls `read` with the same client each time, and replaces that only if the token
    /// changes.
    fn source<C, R>(&self, connect: fn(Options) -> C, mut read: R) -> impl FnMut() -> Update + Send + use<C, R>
    where
        C: Send,
        R: FnMut(&mut C) -> Update + Send,
    {
        let own = self.clone();
        let mut kept = None;
        move || {
            let token = own.logins.operator_token();
            kept.take_if(|(known, _)| *known != token);
            read(&mut kept.get_or_insert_with(|| (token, connect(own.options(token)))).1)
        }
    }
}

/// The address at which this machine reaches a port that it has bound.
#[must_use]
pub fn reachable(bound: SocketAddr) -> SocketAddr {
    match bound {
        _ if !bound.ip().is_unspecified() => bound,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, bound.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, bound.port()).into(),
    }
}

/// Answers the routes of the console.
pub(super) struct Console {
    own: OwnCluster,
    lifecycle: Arc<Lifecycle>,
    clock: Clock,
    keys_need_token: bool,
    cluster: Feeds<()>,
    keys: Feeds<KeysView>,
}

impl Console {
    pub(super) fn new(own: OwnCluster, lifecycle: Arc<Lifecycle>, clock: Clock, is_on_loopback: bool) -> Console {
        let keys_need_token = !is_on_loopback || own.security.client_port == PortSecurity::Secure;
        let cluster = Feeds::new(clock, 1);
        let keys = Feeds::new(clock, KEY_FEEDS_MAX);
        Console { own, lifecycle, clock, keys_need_token, cluster, keys }
    }

    /// `None` if the path is not one of the console.
    pub(super) fn answer(&self, access: &AccessControl, request: &HttpRequest, client: &Client) -> Option<Response> {
        let route = request.path.strip_prefix(PATH).filter(|route| route.is_empty() || route.starts_with('/'))?;
        let mut response = self.route(route, access, request, client).unwrap_or_else(|refusal| refusal);
        response.headers = page::security_headers();
        Some(response)
    }

    /// Answers a request for `route`, the path below the console's. The error is the response that refuses it.
    fn route(
        &self,
        route: &str,
        access: &AccessControl,
        request: &HttpRequest,
        client: &Client,
    ) -> Result<Response, Response> {
        // This protects against DNS rebinding; see `host.rs`.
        if !request.host.as_ref().is_some_and(|host| host::is_own(host, &self.own.security.names)) {
            let text = "the console does not know this host name; use an IP address, or add the name with --tls-name\n";
            return Err(Response::text(403, text.into()));
        }

        // The page itself is public. Its data needs authorization, and a node that serves.
        let authorize = |policy| {
            let user = access.authorize(self.clock.now(), request, client, policy)?;
            match self.lifecycle.phase() {
                Phase::Serving => Ok(user),
                Phase::CreatingLogs | Phase::Starting => Err(Response::text(503, "the node is starting\n".into())),
                Phase::Draining | Phase::Stopped => Err(Response::text(503, "the node is stopping\n".into())),
            }
        };
        let reader = Policy { needs_token: self.keys_need_token, right: Some(Right::Read) };

        match route {
            // The page asks for a token, which must not travel in plain text.
            "" | "/" if access.needs_tls() && !client.is_encrypted => {
                Err(Response::text(403, "this port needs TLS: use https://\n".into()))
            }
            "" | "/" => Ok(page::response()),
            // With this, the page sends no request that would be refused, and audited.
            "/permissions" => {
                let user = authorize(Policy { needs_token: false, right: None })?;
                let has = |right| user.as_ref().is_some_and(|user| user.is_provisional || user.rights.has(right));
                let monitor = !access.needs_token() || has(Right::Monitor);
                let read = has(Right::Read) || (user.is_none() && !self.keys_need_token);
                Ok(Response::json(json!({ "monitor": monitor, "read": read }).to_string()))
            }
            "/cluster" => {
                let needs_token = access.needs_token();
                authorize(Policy { needs_token, right: needs_token.then_some(Right::Monitor) })?;
                Ok(self.cluster())
            }
            "/namespaces" => Ok(self.namespaces(authorize(reader)?.as_ref())),
            "/keys" => self.keys(authorize(reader)?.as_ref(), request),
            _ => Err(Response::text(404, format!("not found; the console is at {PATH}\n"))),
        }
    }

    fn cluster(&self) -> Response {
        self.cluster.latest((), None, || {
            let logins = Arc::clone(&self.own.logins);
            let mut viewer = cluster::Viewer::new(self.own.node);
            self.own.source(
                |options| Surveyor::new(options).with_user_load(),
                move |surveyor| {
                    let survey = surveyor.survey().map_err(|error| format!("the node did not reply: {error}"))?;
                    Ok(viewer.render(survey, surveyor.quotas(), surveyor.user_load(), &logins.cluster()))
                },
            )
        })
    }

    fn namespaces(&self, user: Option<&Identity>) -> Response {
        let state = self.own.logins.cluster();
        let default = may_read(user, None).then(|| json!({ "id": NamespaceId::DEFAULT, "name": "" }));
        let named = state.namespaces().staying().filter(|namespace| may_read(user, Some(namespace.owner_name())));
        let named = named.map(|namespace| {
            let mut object = json!({ "id": namespace.id, "name": escape_for_display(namespace.name.as_bytes()) });
            if namespace.periods.is_some() {
                object["has_periods"] = json!(true);
            }
            if namespace.is_one_shard {
                object["is_one_shard"] = json!(true);
            }
            if let Some(calendar) = state.namespaces().calendars().get(&namespace.id) {
                object["zone"] = json!(calendar.zone);
            }
            object
        });
        Response::json(default.into_iter().chain(named).collect::<Value>().to_string())
    }

    fn keys(&self, user: Option<&Identity>, request: &HttpRequest) -> Result<Response, Response> {
        let number = |name| request.parameter(name)?.parse::<u32>().ok();
        let wanted = number("namespace").zip(number("last").filter(|last| WINDOWS_SECONDS.contains(last)));
        let usage = || {
            Response::text(
                400,
                format!("expected ?namespace=ID&last=SECONDS[&at=SECONDS], with last in {WINDOWS_SECONDS:?}\n"),
            )
        };
        let (id, last_seconds) = wanted.map(|(id, last)| (NamespaceId(id), last)).ok_or_else(usage)?;
        let state = self.own.logins.cluster();
        let namespace = state.namespaces().staying().find(|namespace| namespace.id == id);
        let exists = namespace.is_some() || id == NamespaceId::DEFAULT;
        if !exists || !may_read(user, namespace.map(|namespace| namespace.owner_name())) {
            return Err(Response::text(404, "there is no such namespace\n".into()));
        }

        // A namespace with periods has no time windows.
        let view = match namespace.and_then(|namespace| periods::Schedule::of(state.namespaces(), namespace.id)) {
            None => KeysView::Trending(id, last_seconds),
            Some(schedule) => {
                let at = request.parameter("at").map(|_| number("at").ok_or_else(usage)).transpose()?;
                KeysView::Period(id, at.map(|at| schedule.start(UnixSeconds(at.into()))))
            }
        };
        Ok(self.keys.latest(view, number("tab"), || {
            let logins = Arc::clone(&self.own.logins);
            let connect = |options| blocking::Client::with_options(&options);
            self.own.source(connect, move |client| keys::read(client, view, logins.cluster().namespaces()))
        }))
    }
}

/// A request without a user has passed the policy of an open port. `None` as the name is the default namespace.
fn may_read(user: Option<&Identity>, name: Option<&str>) -> bool {
    user.is_none_or(|user| user.rights.has_in(Right::Read, name))
}
