//! Who may use the admin port.
//!
//! The port needs a token if the client port is secure. It also needs TLS if other machines can reach it.
//!
//! | request | open | needs a token | needs a token and TLS |
//! |---|---|---|---|
//! | `/livez` or `/readyz` without `verbose` | answered | without a login only `ok` or `failed` | the same |
//! | any other, without a token | answered, and counted as anonymous | refused | refused |
//! | with a token, in plain text | as over TLS, and counted as anonymous | as over TLS | refused |
//! | with a token, over TLS | needs the right `monitor` | the same | the same |
//!
//! The routes of the [console](super::console) have policies of their own.
//!
//! Each request is checked against the node's newest cluster state, so no login outlasts its user.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use super::connections::Client;
use super::http::{Bearer, HttpRequest, Response};
use crate::cluster::state::ClusterState;
use crate::gateway::audit::{AuditEvent, AuditKind, AuditTrail};
use crate::gateway::login::{Identity, LoginError, NO_MAJORITY, authenticate, operator_token};
use crate::runtime::config::audit;
use crate::runtime::net::Security;
use crate::sessions::token::SessionSecret;
use crate::store::peer::handshake::PortSecurity;
use crate::types::ids::Micros;
use crate::types::user::{Right, Token};

/// Whether an admin port at this address accepts tokens only over TLS.
#[must_use]
pub fn needs_tls(client_port: PortSecurity, address: SocketAddr) -> bool {
    client_port == PortSecurity::Secure && !address.ip().is_loopback()
}

/// What the admin port checks tokens against. The main thread keeps it up to date.
#[derive(Debug)]
pub struct Logins {
    operator_secrets: Vec<SessionSecret>,
    cluster: Mutex<Arc<ClusterState>>,
}

impl Logins {
    /// The users of this cluster state, and the built-in user of these secrets.
    #[must_use]
    pub fn new(operator_secrets: Vec<SessionSecret>, cluster: Arc<ClusterState>) -> Logins {
        Logins { operator_secrets, cluster: Mutex::new(cluster) }
    }

    /// Takes a newer state. Call it before the state is saved: `dkc user drop` returns once all nodes have saved it.
    pub fn set_cluster(&self, cluster: Arc<ClusterState>) {
        *self.cluster.lock().unwrap_or_else(PoisonError::into_inner) = cluster;
    }

    /// The node's newest cluster state.
    pub(super) fn cluster(&self) -> Arc<ClusterState> {
        Arc::clone(&self.cluster.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The present token of the built-in user. The first secret signs, so all nodes accept it also during a rotation.
    pub(super) fn operator_token(&self) -> Option<Token> {
        Some(operator_token(self.operator_secrets.first()?, &self.cluster()))
    }

    fn authenticate(&self, token: Token) -> Result<Identity, LoginError> {
        authenticate(&self.operator_secrets, &self.cluster(), token)
    }
}

/// Who may use a route.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    /// Whether a request without a token is refused.
    pub(super) needs_token: bool,
    /// The right that the user of a token needs.
    pub(super) right: Option<Right>,
}

/// What a request may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Grant {
    /// Everything.
    Monitor,
    /// Only whether a health check has passed.
    Probe,
}

/// Why a request is refused.
#[derive(Debug, PartialEq, Eq)]
enum Refusal {
    /// It came in plain text; with the token of this user, if any.
    PlainText(Option<String>),
    NoToken,
    Login(LoginError),
    /// The login is provisional.
    NoMajority,
    /// This user lacks the right.
    Forbidden(String, Right),
}

/// Decides about the requests of the admin port.
#[derive(Debug)]
pub struct AccessControl {
    needs_tls: bool,
    logins: Arc<Logins>,
    audit_trail: RefCell<AuditTrail>,
    security: Arc<Security>,
}

impl AccessControl {
    /// For a port that accepts tokens only over TLS, or also in plain text.
    #[must_use]
    pub fn new(needs_tls: bool, logins: Arc<Logins>, security: Arc<Security>) -> AccessControl {
        AccessControl { needs_tls, logins, audit_trail: RefCell::default(), security }
    }

    /// Whether the port accepts only TLS.
    pub(super) fn needs_tls(&self) -> bool {
        self.needs_tls
    }

    /// Whether the port shows names only after a login. Other users of the machine can reach loopback, too.
    pub(super) fn needs_token(&self) -> bool {
        self.security.client_port == PortSecurity::Secure
    }

    /// Checks a request for metrics, status or health. The error is its response.
    pub(super) fn check(&self, now: Micros, request: &HttpRequest, client: &Client) -> Result<Grant, Response> {
        let policy = Policy { needs_token: self.needs_token(), right: Some(Right::Monitor) };
        if !matches!(&request.path[..], "/livez" | "/readyz") || request.is_verbose {
            return self.authorize(now, request, client, policy).map(|_| Grant::Monitor);
        }
        let refusal = match self.check_login(request, client, policy) {
            Ok(user) => {
                self.audit_login(now, user.as_ref(), client);
                return Ok(Grant::Monitor);
            }
            Err(refusal) => refusal,
        };
        if !matches!(refusal, Refusal::PlainText(None) | Refusal::NoToken) {
            self.audit(now, &refusal, client);
        }
        Ok(if self.needs_token() { Grant::Probe } else { Grant::Monitor })
    }

    /// Checks a request against a policy, and returns its user, if it has one. The error is its response.
    pub(super) fn authorize(
        &self,
        now: Micros,
        request: &HttpRequest,
        client: &Client,
        policy: Policy,
    ) -> Result<Option<Identity>, Response> {
        let user = self.check_login(request, client, policy).map_err(|refusal| {
            self.audit(now, &refusal, client);
            refusal.response(policy.right.unwrap_or(Right::Monitor), self.needs_tls)
        })?;
        self.audit_login(now, user.as_ref(), client);
        if !self.needs_token() && (user.is_none() || !client.is_encrypted) {
            self.security.count_anonymous();
        }
        Ok(user)
    }

    fn check_login(&self, request: &HttpRequest, client: &Client, policy: Policy) -> Result<Option<Identity>, Refusal> {
        let login = match request.bearer {
            Bearer::Absent => None,
            Bearer::Token(token) => Some(self.logins.authenticate(token)),
            // A proxy in front of an open port may pass on tokens of its own.
            Bearer::Foreign(key) => match key.ok_or(LoginError::Wrong).and_then(|key| self.logins.authenticate(key)) {
                Err(_) if !policy.needs_token => None,
                login => Some(login),
            },
        };
        match login {
            _ if self.needs_tls && !client.is_encrypted => {
                Err(Refusal::PlainText(login.and_then(Result::ok).map(|user| user.name)))
            }
            None if policy.needs_token => Err(Refusal::NoToken),
            None => Ok(None),
            Some(Err(error)) => Err(Refusal::Login(error)),
            Some(Ok(user)) => match policy.right.filter(|right| !user.rights.has(*right)) {
                None => Ok(Some(user)),
                // Its rights are known once the node has the cluster state.
                Some(_) if user.is_provisional => Err(Refusal::NoMajority),
                Some(right) => Err(Refusal::Forbidden(user.name, right)),
            },
        }
    }

    fn audit_login(&self, now: Micros, user: Option<&Identity>, client: &Client) {
        let Some(user) = user else { return };
        self.audit_trail.borrow_mut().admit_login(now, user, &client.address, "admin port").iter().for_each(audit::log);
    }

    fn audit(&self, now: Micros, refusal: &Refusal, client: &Client) {
        self.audit_trail.borrow_mut().admit(now, refusal.audit_event(client)).iter().for_each(audit::log);
    }
}

impl Refusal {
    /// `right` is what the route needs.
    fn response(&self, right: Right, needs_tls: bool) -> Response {
        let right = right.name();
        let scheme = if needs_tls { "https:// and " } else { "" };
        let remedy = format!(
            "use {scheme}the header `Authorization: Bearer TOKEN`. `dkc user create NAME --may {right}` prints a token \
             and the CA certificate. Only /livez and /readyz need no login"
        );
        let (code, text) = match self {
            Refusal::PlainText(_) => (403, format!("this port needs TLS and a login: {remedy}")),
            Refusal::NoMajority => (503, NO_MAJORITY.into()),
            Refusal::NoToken => (401, format!("this port needs a login: {remedy}")),
            Refusal::Login(LoginError::Wrong) => {
                (401, "the token is wrong, or its user was dropped; see `dkc user list`".into())
            }
            Refusal::Login(error @ LoginError::NotYetKnown) => (503, error.to_string()),
            Refusal::Forbidden(user, _) => (
                403,
                format!("user {user} does not have the `{right}` permission; run `dkc user create NAME --may {right}`"),
            ),
        };
        Response::text(code, text + "\n")
    }

    fn audit_event(&self, client: &Client) -> AuditEvent {
        let (kind, user, detail) = match self {
            Refusal::PlainText(Some(user)) => {
                (AuditKind::FailedLogin, Some(user), "the token came in plain text, and has leaked; drop this user")
            }
            Refusal::PlainText(None) => (AuditKind::Refusal, None, "plain text"),
            Refusal::NoMajority => (AuditKind::Refusal, None, "this node has not reached a majority yet"),
            Refusal::NoToken => (AuditKind::Refusal, None, "no token"),
            Refusal::Login(LoginError::Wrong) => (AuditKind::FailedLogin, None, "wrong token"),
            Refusal::Login(LoginError::NotYetKnown) => {
                (AuditKind::FailedLogin, None, "a token that this node does not know yet")
            }
            Refusal::Forbidden(user, right) => {
                (AuditKind::Refusal, Some(user), &format!("the user does not have the {} permission", right.name())[..])
            }
        };
        AuditEvent::new(kind, user.map(String::as_str), &client.address, format!("admin port: {detail}"))
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::admin::access::*;
    use crate::runtime::admin::http::parse;

    const SECRET: SessionSecret = SessionSecret([7; 16]);

    /// What a request may see, or the status code of its refusal; and whether it was counted as anonymous.
    fn check(port: PortSecurity, is_encrypted: bool, path: &str, token: &str) -> (Result<Grant, u16>, bool) {
        check_at("0.0.0.0:9400", port, is_encrypted, path, token)
    }

    fn check_at(
        address: &str,
        port: PortSecurity,
        is_encrypted: bool,
        path: &str,
        token: &str,
    ) -> (Result<Grant, u16>, bool) {
        let needs_tls = needs_tls(port, address.parse().expect("an address"));
        let logins = Logins::new(vec![SECRET], ClusterState::of_one_node());
        let security = Security::for_tests(port);
        let access = AccessControl::new(needs_tls, Arc::new(logins), Arc::clone(&security));
        let header = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
        let request =
            parse(format!("GET {path} HTTP/1.1\r\n{header}\r\n").as_bytes()).expect("valid").expect("complete");
        let result = access.check(Micros(0), &request, &Client { address: String::new(), is_encrypted });
        (result.map_err(|response| response.code), security.anonymous_connections() > 0)
    }

    /// A valid token, the same as a bare key, a wrong token, and one of a later cluster state.
    fn tokens() -> [String; 4] {
        let valid = operator_token(&SECRET, &ClusterState::default());
        let other = "ab".repeat(16);
        [valid.to_string(), format!("{:032x}", valid.secret), format!("dkc_0_{other}"), format!("dkc_9_{other}")]
    }

    #[test]
    fn a_secure_port_needs_tls_and_a_token_for_all_but_bare_health_checks() {
        let [valid, key, wrong, unknown] = tokens();
        let check = |is_encrypted, path, token: &str| {
            let (result, is_counted) = check(PortSecurity::Secure, is_encrypted, path, token);
            assert!(!is_counted);
            result
        };
        for path in
            ["/", "/metrics", "/status", "/%6Detrics", "/livez?verbose", "/readyz?verbose=1", "/livez/../metrics"]
        {
            let over_tls = [&valid[..], &key, "", &wrong, "junk", &unknown].map(|token| check(true, path, token));
            assert_eq!(
                over_tls,
                [Ok(Grant::Monitor), Ok(Grant::Monitor), Err(401), Err(401), Err(401), Err(503)],
                "{path}"
            );
            assert_eq!([check(false, path, ""), check(false, path, &valid)], [Err(403); 2], "{path}");
        }
        for path in ["/livez", "/readyz", "/readyz?balancer"] {
            for (is_encrypted, token) in [(false, ""), (false, &valid[..]), (true, ""), (true, &wrong[..])] {
                assert_eq!(check(is_encrypted, path, token), Ok(Grant::Probe));
            }
            assert_eq!(check(true, path, &valid), Ok(Grant::Monitor));
        }
    }

    #[test]
    fn on_loopback_a_secure_server_needs_a_token_but_no_tls() {
        let [valid, _, wrong, _] = tokens();
        for (address, is_encrypted) in [("127.0.0.1:9400", false), ("127.0.0.1:9400", true), ("[::1]:9400", false)] {
            let check = |path, token: &str| check_at(address, PortSecurity::Secure, is_encrypted, path, token);
            for path in ["/", "/metrics", "/status", "/livez?verbose", "/readyz?verbose"] {
                let results = [&valid[..], "", &wrong, "of-a-proxy"].map(|token| check(path, token));
                assert_eq!(
                    results,
                    [Ok(Grant::Monitor), Err(401), Err(401), Err(401)].map(|one| (one, false)),
                    "{path}"
                );
            }
            for path in ["/livez", "/readyz", "/readyz?balancer"] {
                assert_eq!([check(path, "").0, check(path, &valid).0], [Ok(Grant::Probe), Ok(Grant::Monitor)]);
            }
        }
    }

    #[test]
    fn an_open_port_counts_what_a_secure_one_would_refuse() {
        let [valid, _, wrong, _] = tokens();
        let check = |is_encrypted, path, token: &str| check(PortSecurity::Open, is_encrypted, path, token);
        for (is_encrypted, token) in [(false, ""), (true, ""), (false, &valid[..]), (true, "of-a-proxy")] {
            assert_eq!(check(is_encrypted, "/metrics", token), (Ok(Grant::Monitor), true), "{token}");
            assert_eq!(check(is_encrypted, "/livez", token), (Ok(Grant::Monitor), false), "{token}");
        }
        assert_eq!(check(true, "/metrics", &valid), (Ok(Grant::Monitor), false));
        assert_eq!(check(true, "/metrics", &wrong), (Err(401), false));
    }
}
