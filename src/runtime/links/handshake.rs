//! The handshake between two stores. Before they exchange anything else, it checks that both belong to one cluster,
//! that neither node has lost its disk, and that neither data directory is an old copy (`store/peer/starts.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use super::peer_identities::{IdentityCheck, PeerIdentities};
use crate::mutant::mutant;
use crate::peer_wire::{PEER_VERSION, PeerHello, PeerWelcome};
use crate::runtime::reactor::lifecycle::ServerEvent;
use crate::store::peer::starts::{Start, StartHistory};
use crate::types::error::ErrorCode;
use crate::types::ids::{FormatLevel, Micros, NodeId};
use crate::types::location::StoreLocation;

/// While a store has sent something within this time, another process that claims to be the same store is refused.
const DUPLICATE_START_MICROS: u64 = 1_000_000;

/// For each store, which start of it last sent something here, and when. Without those whose links have ended.
#[derive(Default)]
pub(super) struct RecentStarts(BTreeMap<StoreLocation, (u64, Micros)>);

impl RecentStarts {
    pub(super) fn note(&mut self, now: Micros, from: StoreLocation, start: Start) {
        self.0.insert(from, (start.id, now));
    }

    pub(super) fn forget(&mut self, from: StoreLocation, start: Start) {
        if self.0.get(&from).is_some_and(|(id, _)| *id == start.id) {
            self.0.remove(&from);
        }
    }

    fn answers(&self, now: Micros, from: StoreLocation, start: Start) -> bool {
        self.0.get(&from).is_some_and(|(id, at)| *id == start.id && now < at.plus(DUPLICATE_START_MICROS))
    }
}

/// What this store needs for handshakes with others.
pub(super) struct Handshake {
    /// The hello of this store, without the destination.
    pub(super) here: PeerHello,
    /// All starts of this store.
    pub(super) starts: StartHistory,
    pub(super) peer_identities: Arc<PeerIdentities>,
    pub(super) recent_starts: RecentStarts,
    pub(super) events: Sender<ServerEvent>,
}

/// Why a node with another incarnation is refused.
const FORMATTED_AGAIN: &str =
    "was formatted again since it joined the cluster, and has lost its votes and acknowledged entries";

/// How the refusal of a copy ends. It has no error code of its own, so all versions must use these words.
pub(super) const STOP_THE_COPY: &str = "stop the copy";

/// Why a copy is refused while the original runs.
pub(super) fn runs_twice(StoreLocation { node, store }: StoreLocation) -> String {
    format!("another process is running with the identity of store {store} of node {node}; {STOP_THE_COPY}")
}

/// Why a store is refused.
#[derive(Debug)]
pub(super) enum Refusal {
    /// Something is wrong, until an operator changes it.
    ForGood(String),
    /// For the moment. It connects again.
    ForNow(String),
    /// This node does not know that node yet. It connects again, and may say which nodes there are.
    Unknown(String),
    /// Its node was removed from the cluster.
    Removed(String),
}

impl Refusal {
    /// The code that the other store gets, and the text.
    pub(super) fn parts(self) -> (ErrorCode, String) {
        match self {
            Refusal::ForGood(why) => (ErrorCode::Unsupported, why),
            Refusal::ForNow(why) | Refusal::Unknown(why) => (ErrorCode::Unavailable, why),
            Refusal::Removed(why) => (ErrorCode::NodeRemoved, why),
        }
    }
}

/// Why a connection has ended.
pub(super) enum LinkError {
    /// It broke; connect again.
    Broken(String),
    /// The other store refuses it, until an operator changes something.
    Refused(String),
    /// The other store refuses it for the moment. Perhaps it does not know this node yet.
    RefusedForNow(String),
    /// This node was removed from the cluster.
    Removed(String),
}

impl From<String> for LinkError {
    fn from(why: String) -> LinkError {
        LinkError::Broken(why)
    }
}

impl Handshake {
    /// The hello for another store.
    pub(super) fn hello(&self, to: StoreLocation) -> PeerHello {
        PeerHello {
            to,
            remembered: self.peer_identities.last_start(to),
            remembered_incarnation: self.peer_identities.incarnation(to.node).unwrap_or_default(),
            ..self.here
        }
    }

    /// Checks the hello of a store that has connected.
    pub(super) fn admit(&self, now: Micros, hello: &PeerHello) -> Result<PeerWelcome, Refusal> {
        check(&self.here, hello)?;
        let node = hello.from.node;
        match self.peer_identities.check_identity(node, hello.incarnation, &self.events) {
            IdentityCheck::Known => {}
            IdentityCheck::New => {
                let why = "first contact: the identity of the node is being saved; connect again in a moment";
                return Err(Refusal::ForNow(why.into()));
            }
            IdentityCheck::Unknown => {
                return Err(Refusal::Unknown(format!("node {node} is not known here yet; connect again")));
            }
            IdentityCheck::Removed => {
                return Err(Refusal::Removed(format!("node {node} was removed from the cluster for ever")));
            }
            IdentityCheck::Different => {
                return Err(Refusal::ForGood(format!("node {node} {FORMATTED_AGAIN}; keep it stopped")));
            }
        }
        self.check_level(node, hello.level).map_err(Refusal::ForGood)?;
        let is_formatted_again = ![0, self.here.incarnation].contains(&hello.remembered_incarnation);
        self.check_own(hello.from, hello.remembered, is_formatted_again).map_err(Refusal::ForNow)?;
        let remembered = self.on_hello(now, hello.from, hello.start).map_err(Refusal::ForNow)?;
        let PeerHello { incarnation, level, start, .. } = self.here;
        Ok(PeerWelcome { incarnation, level, start, remembered })
    }

    /// Checks the welcome of a store that this one has connected to. This store's hello has told it which start is
    /// remembered; since it still welcomes this one, it is no old copy.
    pub(super) fn welcomed(&self, now: Micros, by: StoreLocation, welcome: &PeerWelcome) -> Result<(), LinkError> {
        match self.peer_identities.check_identity(by.node, welcome.incarnation, &self.events) {
            IdentityCheck::Known => {}
            IdentityCheck::New => {
                return Err("first contact: the identity of the node is being saved".to_owned().into());
            }
            IdentityCheck::Unknown | IdentityCheck::Removed => {
                return Err("the cluster has no such node, as far as this one knows".to_owned().into());
            }
            IdentityCheck::Different => {
                return Err(LinkError::Refused(format!("it {FORMATTED_AGAIN}; keep it stopped")));
            }
        }
        self.check_level(by.node, welcome.level).map_err(LinkError::Refused)?;
        // A store that welcomes this one has compared the incarnation.
        self.check_own(by, welcome.remembered, false)?;
        self.on_hello(now, by, welcome.start)?;
        self.start_confirmed(by, welcome.start);
        // The receiver is gone only when the main thread has ended, and the process with it.
        let _ = self.events.send(ServerEvent::PeerWelcomes);
        Ok(())
    }

    /// Refuses a node whose program cannot read what the cluster writes. The upgrade was finalized without that node.
    fn check_level(&self, node: NodeId, known: FormatLevel) -> Result<(), String> {
        let level = self.peer_identities.nodes().level();
        if known < level {
            return Err(format!(
                "node {node} runs a version that does not know the cluster's format level {level}; upgrade it"
            ));
        }
        Ok(())
    }

    /// Whether a start is not remembered yet, and the process of an earlier one may still run (`probes.rs`).
    pub(super) fn needs_probe(&self, from: StoreLocation, start: Start) -> bool {
        start.number > self.peer_identities.last_start(from).number.max(1) && !mutant!("new-starts-not-probed")
    }

    /// Another store has sent something after it was told which of its starts is remembered, so it is no old copy.
    pub(super) fn start_confirmed(&self, from: StoreLocation, start: Start) {
        self.peer_identities.start_confirmed(from, start);
    }

    fn on_hello(&self, now: Micros, from: StoreLocation, start: Start) -> Result<Start, String> {
        let answers = |known| self.recent_starts.answers(now, from, known);
        let remembered = self.peer_identities.on_hello(from, start, answers);
        remembered.ok_or_else(|| runs_twice(from))
    }

    /// Compares this store's list of starts with the one that another store remembers. If this directory is an old
    /// copy, the process ends, because it would undo what was acknowledged since. The same is true of a node that was
    /// formatted again: it does not have the remembered start either.
    fn check_own(&self, by: StoreLocation, remembered: Start, is_formatted_again: bool) -> Result<(), String> {
        self.starts.check(remembered).map_err(|old| {
            let (node, by) = (self.here.from.node, by.node);
            let what = match is_formatted_again {
                true => format!("node {node} {FORMATTED_AGAIN}, as node {by} remembers."),
                false => format!("this data directory is an old copy of node {node}: {old}, as node {by} remembers."),
            };
            let mut why = format!(
                "{what} Start the node from the directory that was used last; if that is lost, keep this node stopped and \
                 replace it (dkc-server invite --replaces)"
            );
            if !is_formatted_again {
                why.push_str(
                    ". Only if all nodes were restored from the same backup: remove peers.toml from each data directory first",
                );
            }
            // The receiver is gone only when the main thread has ended, and the process with it.
            let _ = self.events.send(ServerEvent::Failed(self.here.from.store, why.clone()));
            why
        })
    }
}

/// Whether a store belongs to this cluster, and means this store.
fn check(here: &PeerHello, hello: &PeerHello) -> Result<(), Refusal> {
    let refused =
        |what: String| Err(Refusal::ForGood(format!("store {} of node {}: {what}", hello.from.store, hello.from.node)));
    if hello.protocol_min > PEER_VERSION || hello.protocol_max < PEER_VERSION {
        let (min, max) = (hello.protocol_min, hello.protocol_max);
        return refused(format!(
            "it supports versions {min} to {max} of the peer protocol, and this store version {PEER_VERSION}"
        ));
    }
    if hello.cluster != here.cluster {
        return refused(format!("it belongs to another cluster, {:032x}", hello.cluster.0));
    }
    if hello.to != here.from {
        return refused(format!(
            "it expected store {} of node {} at this address; check the addresses",
            hello.to.store, hello.to.node
        ));
    }
    if hello.map_digest != here.map_digest {
        return refused("its node was formatted from another cluster file".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{channel, sync_channel};

    use crate::cluster::state::{ClusterCommand, ClusterState};
    use crate::runtime::links::handshake::*;
    use crate::store::peer::starts::KnownStarts;
    use crate::types::cluster::NodeDescription;
    use crate::types::ids::{ClusterId, Lsn, StoreId};

    fn hello(from: u64, to: u64, incarnation: u64) -> PeerHello {
        let [from, to] = [from, to].map(|node| StoreLocation { node: NodeId(node), store: StoreId(0) });
        PeerHello {
            protocol_min: PEER_VERSION,
            protocol_max: PEER_VERSION,
            cluster: ClusterId(1),
            from,
            to,
            incarnation,
            map_digest: 0,
            level: FormatLevel::NEWEST,
            start: Start { number: 1, id: 5, position: Lsn(0) },
            remembered: Start::default(),
            remembered_incarnation: 0,
        }
    }

    /// The handshake of node 2, whose incarnation is 20, and which has met node 1.
    fn handshake(events: Sender<ServerEvent>) -> Handshake {
        let (save_requests, _saves) = sync_channel(1);
        let mut starts = StartHistory::default();
        starts.begin(7, Lsn(0));
        Handshake {
            here: hello(2, 0, 20),
            starts,
            peer_identities: Arc::new(PeerIdentities::new(
                [(NodeId(1), Some(10))],
                KnownStarts::default(),
                save_requests,
            )),
            recent_starts: RecentStarts::default(),
            events,
        }
    }

    #[test]
    fn a_node_that_missed_the_upgrade_is_refused_until_it_has_the_new_program() {
        let handshake = handshake(channel().0);
        let (new, old) = (hello(1, 2, 10), PeerHello { level: FormatLevel::TIMES, ..hello(1, 2, 10) });
        let welcome = PeerWelcome { incarnation: 10, level: old.level, start: old.start, remembered: old.remembered };
        assert!(handshake.admit(Micros(0), &old).is_ok() && handshake.welcomed(Micros(0), old.from, &welcome).is_ok());
        let mut nodes = ClusterState::default();
        nodes.apply(&ClusterCommand::Found(vec![NodeDescription::default()], 1)).expect("the first node");
        nodes.raise_level(FormatLevel::NEWEST);
        handshake.peer_identities.learn_cluster(&Arc::new(nodes));
        assert!(matches!(handshake.admit(Micros(0), &old), Err(Refusal::ForGood(_))));
        assert!(matches!(handshake.welcomed(Micros(0), old.from, &welcome), Err(LinkError::Refused(_))));
        assert!(handshake.admit(Micros(0), &new).is_ok());
    }

    /// What ends node 2 when node 1 remembers a start that is not in its list.
    fn last_error(remembered_incarnation: u64) -> String {
        let (events, reported) = channel();
        let handshake = handshake(events);
        let remembered = Start { number: 3, id: 9, position: Lsn(500) };
        let refused = handshake.admit(Micros(0), &PeerHello { remembered, remembered_incarnation, ..hello(1, 2, 10) });
        assert!(matches!(refused, Err(Refusal::ForNow(_))));
        match reported.try_recv() {
            Ok(ServerEvent::Failed(_, why)) => why,
            _ => panic!("the process must end"),
        }
    }

    #[test]
    fn a_node_that_was_formatted_again_is_not_called_an_old_copy() {
        let formatted_again = last_error(19);
        assert!(formatted_again.starts_with("node 2 was formatted again"), "{formatted_again}");
        assert!(!formatted_again.contains("copy") && !formatted_again.contains("peers.toml"), "{formatted_again}");
        // The first release does not say which incarnation it remembers.
        for incarnation in [0, 20] {
            let old_copy = last_error(incarnation);
            assert!(old_copy.starts_with("this data directory is an old copy of node 2"), "{old_copy}");
            assert!(old_copy.contains("peers.toml"), "{old_copy}");
        }
    }
}
