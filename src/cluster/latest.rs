//! Lets the gateways of a single server tell that their cluster state is current, without asking the meta shard.
//!
//! A Redis command on a missing key must know that no sorted set has this name. Asking the meta shard would wake
//! another core for each such command.
//!
//! A single server decides every change itself. The store that applies a change notes its revision here before a reply
//! or a broadcast tells anybody of it. So a gateway that has this revision knows every change that a client can have
//! seen. A node that joins is such a change too, and ends the shortcut before that node can do anything.

use std::sync::atomic::{AtomicU64, Ordering};

use super::state::ClusterState;
use dkc_types::cluster::NodeState;

/// The newest cluster state that a store of this node has applied: twice its revision, plus 1 if no newer state can
/// be applied elsewhere first.
#[derive(Debug, Default)]
pub struct LatestState(AtomicU64);

impl LatestState {
    /// A replica of the meta shard has applied entries. Unless it `leads` and has applied its own term, it may be
    /// replaying the time before other nodes joined.
    pub fn note(&self, state: &ClusterState, leads: bool) {
        let mut present = state.nodes().filter(|(_, node)| node.state != NodeState::Removed);
        let is_alone = leads && present.next().is_some() && present.next().is_none();
        self.0.fetch_max(state.nodes_revision().0 << 1 | u64::from(is_alone), Ordering::SeqCst);
    }

    /// Whether a gateway's state is known to be the newest.
    #[inline]
    pub fn is(&self, state: &ClusterState) -> bool {
        self.0.load(Ordering::SeqCst) == state.nodes_revision().0 << 1 | 1
    }
}

#[cfg(test)]
mod tests {
    use crate::latest::*;
    use crate::state::ClusterCommand;
    use dkc_types::cluster::{ClusterChange, NodeDescription};
    use dkc_types::ids::{FormatLevel, NodeId};
    use dkc_types::namespace::Namespace;

    fn founded(nodes: u64) -> ClusterState {
        let node = |node| NodeDescription { node: NodeId(node), stores: 2, ..NodeDescription::default() };
        let mut state = ClusterState::default();
        state.raise_level(FormatLevel::NEWEST);
        state.apply(&ClusterCommand::Found((1..=nodes).map(node).collect(), 1)).expect("the first nodes");
        state
    }

    #[test]
    fn only_the_newest_state_of_a_single_leading_server_is_current() {
        let (latest, old) = (LatestState::default(), founded(1));
        assert!(!latest.is(&ClusterState::default()) && !latest.is(&old));
        latest.note(&old, false);
        assert!(!latest.is(&old), "the log may go on");
        latest.note(&old, true);
        assert!(latest.is(&old));

        let mut new = old.clone();
        let create = ClusterChange::CreateNamespace(Namespace { name: "a".into(), ..Namespace::default() });
        new.apply(&ClusterCommand::Change(create)).expect("a new name");
        for leads in [false, true] {
            latest.note(&new, leads);
            latest.note(&old, true);
            assert_eq!([latest.is(&old), latest.is(&new)], [false, leads]);
        }

        let (latest, pair) = (LatestState::default(), founded(2));
        latest.note(&pair, true);
        assert!(!latest.is(&pair));
    }
}
