//! The request of a new node to be admitted to the cluster, for `join` and for `rebuild`.

use std::net::ToSocketAddrs;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use crate::client::blocking::Connection;
use crate::client::{ClientError, Credentials, Options};
use crate::cluster::codec::Encode;
use crate::cluster::state::ClusterState;
use crate::runtime::os::clock::Clock;
use crate::runtime::reactor::lifecycle::ServerEvent;
use crate::sessions::secrets::Secrets;
use crate::sessions::token::SessionSecret;
use crate::types::ids::{ClusterId, Micros, NodeNumber};
use crate::types::limits::{CLIENT_SILENCE_MICROS_MAX, STORES_MAX};
use crate::wire::calls::admission::{Admit, Admitted};

/// The pause before the request is sent again. It doubles each time, from the first value to the second.
pub(super) const RETRY_MICROS_MIN: u64 = 250_000;
pub(super) const RETRY_MICROS_MAX: u64 = 2_000_000;

/// Waits for the given time. Returns false if the process is to end instead.
pub(super) type Pause<'a> = &'a mut dyn FnMut(Duration) -> bool;

/// A [`Pause`] of a starting server, which a signal ends.
pub(super) fn pause_until_signal(events: &Receiver<ServerEvent>, time: Duration) -> bool {
    let Ok(ServerEvent::Signal(signal)) = events.recv_timeout(time) else { return true };
    tracing::info!(signal, "stopped before the cluster admitted this node; joining continues at the next startup");
    false
}

/// A node that wants to be admitted.
pub(super) struct Applicant<'a> {
    pub(super) cluster: ClusterId,
    /// Addresses of the cluster for clients.
    pub(super) contacts: &'a [String],
    /// The certificates of the cluster's CA, as PEM.
    pub(super) ca: String,
    pub(super) request: Admit,
}

/// The cluster's reply.
pub(super) struct JoinReply {
    pub(super) number: NodeNumber,
    /// The stores with which it was admitted, perhaps by an earlier request.
    pub(super) stores: u16,
    /// It has the new node.
    pub(super) state: ClusterState,
    /// `None` if the node has them already.
    pub(super) secrets: Option<Secrets>,
}

/// Why a node was not admitted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The cluster refuses it.
    #[error("{0}")]
    Refused(String),
    /// No server has replied, or none can decide. The text names the servers.
    #[error("no majority of the cluster has replied ({0})")]
    NoReply(String),
    /// A server has taken the request, but has no result yet.
    #[error("{0}")]
    Undecided(String),
}

impl Applicant<'_> {
    /// Repeats the request until the node is admitted. Without a timeout a refusal is final. With one it is not: the
    /// cluster replaces a node only after it was unreachable for some seconds. `None` if `pause` has ended the wait.
    pub(super) fn await_admission(
        &self,
        timeout_micros: Option<u64>,
        pause: Pause<'_>,
    ) -> Result<Option<JoinReply>, Failure> {
        let clock = Clock::start();
        let deadline = Micros(timeout_micros.unwrap_or(u64::MAX));
        let mut pause_micros = RETRY_MICROS_MIN;
        let mut logged = String::new();
        let send = |contact: &str| {
            let left = deadline.0.saturating_sub(clock.now().0);
            self.send(contact, left.clamp(RETRY_MICROS_MIN, CLIENT_SILENCE_MICROS_MAX))
        };

        loop {
            let failure = match self.request_from_all(send) {
                Ok(admission) => return Ok(Some(admission)),
                Err(failure @ Failure::Refused(_)) if timeout_micros.is_none() => return Err(failure),
                Err(failure) if deadline <= clock.now().plus(pause_micros) => return Err(failure),
                Err(failure) => failure.to_string(),
            };

            if logged != failure {
                tracing::warn!(why = failure, "the cluster has not admitted this node yet; will retry");
                logged = failure;
            }
            if !pause(Duration::from_micros(pause_micros)) {
                return Ok(None);
            }
            pause_micros = (2 * pause_micros).min(RETRY_MICROS_MAX);
        }
    }

    /// Sends the request to one contact after another, until one admits the node. During a rotation, only some nodes
    /// accept an invitation. So only a refusal of the first contact, usually the inviting node, counts at once. Any
    /// other counts if no contact admits the node or is undecided.
    fn request_from_all(&self, send: impl Fn(&str) -> Result<JoinReply, Failure>) -> Result<JoinReply, Failure> {
        let mut problems = Vec::new();
        let mut is_undecided = false;
        let mut is_refused = false;
        // The node may have the address of the one that it replaces. Nobody replies there yet.
        let contacts =
            self.contacts.iter().filter(|contact| !is_same_address(contact, &self.request.description.clients));
        for (position, contact) in contacts.enumerate() {
            match send(contact) {
                Ok(admission) => return Ok(admission),
                Err(Failure::Refused(why)) if position == 0 => return Err(Failure::Refused(why)),
                Err(Failure::Refused(why)) => {
                    is_refused = true;
                    problems.push(format!("{contact}: {why}"));
                }
                Err(Failure::NoReply(why)) => problems.push(why),
                Err(Failure::Undecided(why)) => {
                    is_undecided = true;
                    problems.push(why);
                }
            }
        }

        let problems = problems.join("; ");
        Err(if is_refused && !is_undecided { Failure::Refused(problems) } else { Failure::NoReply(problems) })
    }

    /// Sends the request to the member at `contact`, once. The failure tells a final refusal from one that may pass.
    fn send(&self, contact: &str, timeout_micros: u64) -> Result<JoinReply, Failure> {
        let no_reply = |why: &dyn std::fmt::Display| Failure::NoReply(format!("{contact}: {why}"));
        let options = Options::new(&[contact.to_owned()])
            .timeout(Duration::from_micros(timeout_micros))
            .client_name("dkc-server join")
            .cluster(self.cluster)
            .credentials(&Credentials::new(self.ca.clone()))
            .map_err(|error| no_reply(&error))?;
        // A refusal of the connection is not final: the address may belong to another cluster by now.
        let mut connection = Connection::open(&options).map_err(|error| Failure::NoReply(error.to_string()))?;

        let reply = connection.admit(self.request.clone());
        let Admitted { number, state, secrets } = reply.map_err(|error| match error {
            ClientError::Refused { code, text } if !code.is_transient() => Failure::Refused(text),
            ClientError::Refused { .. } | ClientError::Unavailable { .. } => {
                Failure::Undecided(format!("{contact}: {error}"))
            }
            ClientError::InDoubt { reason, .. } => Failure::Undecided(reason),
            error => no_reply(&error),
        })?;

        let state = ClusterState::decode(&state).unwrap_or_default();
        let stores = state.find(self.request.description.node).map(|(_, record)| record.description.stores);
        let stores = stores.filter(|stores| (1..=STORES_MAX).contains(&usize::from(*stores)));
        let stores = stores.ok_or_else(|| no_reply(&"its reply does not name this node"))?;
        let secrets =
            secrets.map(|granted| Secrets::of(SessionSecret(granted.session), SessionSecret(granted.signing), None));
        Ok(JoinReply { number, stores, state, secrets })
    }
}

/// Whether two HOST:PORT name the same server.
fn is_same_address(one: &str, other: &str) -> bool {
    let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
    let resolve = |address: &str| address.to_socket_addrs().into_iter().flatten().collect::<Vec<_>>();
    let has_same_host = || {
        let others = resolve(other);
        resolve(one).iter().any(|address| others.contains(address))
    };
    one == other || (port(one) == port(other) && has_same_host())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::cluster::NodeDescription;
    use crate::types::operator::{Invitation, InvitationPurpose, JoinProof};

    /// The result of one round. The name of each contact says how it replies.
    fn round(contacts: &str) -> Result<(), Failure> {
        let contacts: Vec<_> = contacts.split(' ').map(str::to_owned).collect();
        let description = NodeDescription { clients: "new:7400".to_owned(), ..NodeDescription::default() };
        let invitation = Invitation { number: 1, replaces: None, mac: 0 };
        let request = Admit { invitation, purpose: InvitationPurpose::Rebuild, proof: JoinProof(1), description };
        let applicant = Applicant { cluster: ClusterId(1), contacts: &contacts, ca: String::new(), request };
        let send = |contact: &str| match contact {
            "admits" => {
                Ok(JoinReply { number: NodeNumber(4), stores: 1, state: ClusterState::default(), secrets: None })
            }
            "refuses" => Err(Failure::Refused("no".to_owned())),
            "waits" => Err(Failure::Undecided(contact.to_owned())),
            _ => Err(Failure::NoReply(contact.to_owned())),
        };
        applicant.request_from_all(send).map(drop)
    }

    #[test]
    fn all_contacts_are_tried_if_the_inviting_node_is_down() {
        assert!(round("down refuses admits").is_ok());
        assert!(matches!(round("down refuses waits"), Err(Failure::NoReply(_))));
        assert!(matches!(round("waits refuses"), Err(Failure::NoReply(_))));
        assert!(matches!(round("down refuses"), Err(Failure::Refused(why)) if why == "down; refuses: no"));
        assert!(matches!(round("refuses admits"), Err(Failure::Refused(why)) if why == "no"));
    }
}
