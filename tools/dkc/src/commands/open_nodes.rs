//! The line of `dkc status` about nodes that accept plain text.

use dkc::client::blocking::NodeReport;
use dkc::client::blocking::health::is_protection_undone;
use dkc::types::status::{PortsStatus, StoreStatus};
use std::io::{self, Write};

/// What the reachable nodes accept.
pub(super) struct OpenNodes {
    /// Such as `node 2`.
    names: Vec<String>,
    has_secure_nodes: bool,
    has_insecure_nodes: bool,
    is_problem: bool,
}

impl OpenNodes {
    pub(super) fn of(nodes: &[NodeReport]) -> OpenNodes {
        let stores = nodes.iter().filter_map(|node| Some((node, node.status.as_ref().ok()?.stores.first()?)));
        let any = |test: fn(&StoreStatus) -> bool| stores.clone().any(|(_, store)| test(store));
        let open = stores.clone().filter(|(_, store)| store.ports != PortsStatus::Secure);
        OpenNodes {
            names: open.map(|(node, _)| format!("node {}", node.number)).collect(),
            has_secure_nodes: any(|store| store.ports == PortsStatus::Secure),
            has_insecure_nodes: any(|store| store.ports == PortsStatus::Insecure),
            is_problem: is_protection_undone(nodes),
        }
    }

    /// Whether open nodes undo a protection that the operator has set up.
    pub(super) fn is_problem(&self) -> bool {
        self.is_problem
    }

    /// Prints nothing for a cluster on loopback.
    pub(super) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let names = self.names.join(", ");
        if self.is_problem() {
            writeln!(
                out,
                "OPEN: anyone who can connect to {names} can change the whole cluster without a login; restart \
                 without --insecure, or with --tls always on loopback"
            )
        } else if self.has_insecure_nodes {
            writeln!(out, "security   open, without a login: {names}")
        } else if self.has_secure_nodes {
            writeln!(out, "security   TLS and logins")
        } else {
            Ok(())
        }
    }
}
