//! Runs the rules that admit peers (`store/peer/handshake/`), and tells the main thread what follows from them.

use std::sync::Arc;
use std::sync::mpsc::Sender;

use super::peer_identities::PeerIdentities;
use crate::runtime::net::Security;
use crate::runtime::reactor::lifecycle::ServerEvent;
use crate::store::peer::handshake::{Handshake, KnownPeers, Refusal, RefusalKind, TlsChoice};
use crate::tls::Connector;

/// What this store needs for handshakes with other stores.
pub struct Greeter {
    /// This store's side of the rules.
    pub handshake: Handshake,
    /// What the node knows of other nodes.
    pub identities: Arc<PeerIdentities>,
    /// The node's certificate, and what its peer ports accept.
    pub security: Arc<Security>,
    /// To the main thread.
    pub events: Sender<ServerEvent>,
}

impl Greeter {
    /// Applies a rule. After a refusal the main thread may have to save an identity, or to stop the node.
    pub(super) fn check<T>(
        &self,
        rule: impl FnOnce(&Handshake, &mut KnownPeers) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.identities.with(|known| rule(&self.handshake, known)).inspect_err(|refusal| match *refusal {
            Refusal::FirstContact { node, incarnation } => self.notify(ServerEvent::NewPeer(node, incarnation)),
            _ if refusal.is_fatal() => {
                self.notify(ServerEvent::Failed(self.handshake.here.from.store, refusal.to_string()));
            }
            _ => {}
        })
    }

    /// The connector for a new connection, if that has to use TLS.
    pub(super) fn connector(&self, choice: TlsChoice) -> Option<&Connector> {
        choice.uses_tls(self.security.peer_port).then(|| self.security.tls.peer_connector())
    }

    pub(super) fn notify(&self, event: ServerEvent) {
        // The receiver is gone only when the main thread has ended, and the process with it.
        let _ = self.events.send(event);
    }
}

/// Why a connection has ended. The texts are for the log.
pub(super) enum LinkError {
    Broken(String),
    /// The acceptor has refused the dialer, or the dialer refuses the acceptor permanently.
    Refused(RefusalKind, String),
}

impl From<String> for LinkError {
    fn from(why: String) -> LinkError {
        LinkError::Broken(why)
    }
}

impl From<Refusal> for LinkError {
    fn from(refusal: Refusal) -> LinkError {
        LinkError::Refused(refusal.kind(), refusal.to_string())
    }
}
