//! Runs the rules that admit peers (`store/peer/admission/`), and tells the main thread what follows from them.

use std::sync::Arc;
use std::sync::mpsc::Sender;

use super::peer_identities::PeerIdentities;
use crate::runtime::reactor::lifecycle::ServerEvent;
use crate::store::peer::admission::{Handshake, KnownPeers, Refusal, RefusalKind};

/// What this store needs for handshakes with other stores.
pub(super) struct Greeter {
    pub(super) handshake: Handshake,
    pub(super) identities: Arc<PeerIdentities>,
    pub(super) events: Sender<ServerEvent>,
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
