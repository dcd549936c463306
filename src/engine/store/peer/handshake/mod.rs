//! Which stores of other nodes may talk to this store. The server's links and the simulator both run these rules.
//!
//! ```text
//! dialer                                   acceptor
//! Handshake::hello    ── PeerHello ─────►  Handshake::admit
//! Handshake::welcomed ◄── PeerWelcome ───
//!                     ── first message ─►  KnownPeers::start_confirmed, after a probe if the start is new
//! ```
//!
//! Before two stores exchange anything else, they check that both belong to one cluster, that neither node was removed
//! or has lost its disk (`known_peers.rs`), and that neither data directory is an old copy (`store/peer/starts.rs`).
//! A node that knows that its directory is a copy waits for the verdict of all its peers (`copy_check.rs`).
//!
//! # Probes
//!
//! A restarted store and a copy that runs beside the original both connect with a start that is not remembered yet. If
//! the copy's start were remembered, the original would be refused as an old copy from then on. Silence does not show
//! that the original has ended: two stores may have nothing to say to each other. So such a connection is *held* until
//! a *probe*, a new connection to the store's known address, has shown who runs there.
//!
//! | at that address | the held connection |
//! |---|---|
//! | the same start | goes on |
//! | another start of the store | is closed |
//! | nothing, another node, or no reply in time | goes on: the node has moved |

mod copy_check;
mod encryption;
mod known_peers;
mod refusal;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use encryption::{PortSecurity, TlsChoice};
pub use known_peers::KnownPeers;
pub use refusal::{Refusal, RefusalKind};

use crate::store::peer::starts::{Start, StartHistory};
use dkc_mutant::mutant;
use dkc_types::ids::{ClusterId, FormatLevel, Micros, Revision};
use dkc_types::location::StoreLocation;

/// The version of the peer protocol that this program speaks.
pub const PEER_VERSION: u16 = 1;

/// While a store has sent something within this time, another process that claims to be the same store is refused.
const DUPLICATE_START_MICROS: u64 = 1_000_000;

/// The first message of a store that connects to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerHello {
    /// Lowest protocol version it speaks.
    pub protocol_min: u16,
    /// Highest protocol version it speaks.
    pub protocol_max: u16,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The store that connects.
    pub from: StoreLocation,
    /// The store that it wants to reach.
    pub to: StoreLocation,
    /// Incarnation of the connecting node: a random number, drawn when the node was formatted.
    pub incarnation: u64,
    /// Digest of the cluster map with which the node was formatted.
    pub map_digest: u64,
    /// The highest format level that its program knows.
    pub level: FormatLevel,
    /// This start of the connecting store.
    pub start: Start,
    /// The last start that it remembers of the store that it wants to reach.
    pub remembered: Start,
    /// The incarnation that it remembers of that store's node; 0 if it has not met the node.
    pub remembered_incarnation: u64,
}

impl PeerHello {
    /// The hello of a store that runs this program, without a start and without a destination.
    #[must_use]
    pub fn new(cluster: ClusterId, from: StoreLocation, incarnation: u64, map_digest: u64) -> PeerHello {
        PeerHello {
            protocol_min: PEER_VERSION,
            protocol_max: PEER_VERSION,
            cluster,
            from,
            to: StoreLocation::default(),
            incarnation,
            map_digest,
            level: FormatLevel::NEWEST,
            start: Start::default(),
            remembered: Start::default(),
            remembered_incarnation: 0,
        }
    }
}

/// The reply to [`PeerHello`] of a store that accepts the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerWelcome {
    /// Incarnation of the accepting node.
    pub incarnation: u64,
    /// The highest level that its program knows.
    pub level: FormatLevel,
    /// This start of the accepting store.
    pub start: Start,
    /// The last start that it remembers of the store that has connected.
    pub remembered: Start,
    /// The revision of the cluster state that its node knows.
    pub revision: Revision,
}

/// One store's side of all its handshakes.
#[derive(Clone, Debug)]
pub struct Handshake {
    /// The hello of this store, without the destination.
    pub here: PeerHello,
    /// All starts of this store.
    pub starts: StartHistory,
    /// For each store with a link, which start of it last sent something, and when.
    last_seen: BTreeMap<StoreLocation, (u64, Micros)>,
}

impl Handshake {
    /// For a store that has had these starts. `here` has the present one.
    #[must_use]
    pub fn new(here: PeerHello, starts: StartHistory) -> Handshake {
        Handshake { here, starts, last_seen: BTreeMap::new() }
    }

    /// The hello for another store.
    #[must_use]
    pub fn hello(&self, known: &KnownPeers, to: StoreLocation) -> PeerHello {
        let remembered_incarnation = known.incarnation(to.node).unwrap_or_default();
        let start = self.announced_start(known);
        PeerHello { to, start, remembered: known.starts().last_start(to), remembered_incarnation, ..self.here }
    }

    /// This start, as other stores are told it. They do not remember a start without a number.
    fn announced_start(&self, known: &KnownPeers) -> Start {
        if mutant!("waiting-copies-remembered") {
            return self.here.start;
        }
        if known.awaits_acceptance() { Start { id: self.here.start.id, ..Start::default() } } else { self.here.start }
    }

    /// Checks the hello of a store that has connected.
    ///
    /// # Errors
    /// Why the connection is refused.
    pub fn admit(&self, now: Micros, known: &mut KnownPeers, hello: &PeerHello) -> Result<PeerWelcome, Refusal> {
        self.check_cluster(hello)?;
        known.check_node(hello.from.node, hello.incarnation, hello.level)?;
        self.check_own(hello.from, hello.remembered, hello.remembered_incarnation)?;
        let remembered = self.check_duplicate(now, known, hello.from, hello.start)?;
        let PeerHello { incarnation, level, .. } = self.here;
        let start = self.announced_start(known);
        Ok(PeerWelcome { incarnation, level, start, remembered, revision: known.cluster().nodes_revision() })
    }

    /// Checks the welcome of a store that this store has connected to. The hello has told it which start is remembered,
    /// and it has not stopped, so it is no old copy: its start is confirmed.
    ///
    /// # Errors
    /// Why the connection has to be closed.
    pub fn welcomed(
        &self,
        now: Micros,
        known: &mut KnownPeers,
        by: StoreLocation,
        welcome: &PeerWelcome,
    ) -> Result<(), Refusal> {
        known.check_node(by.node, welcome.incarnation, welcome.level)?;
        // A store that sends a welcome has compared the incarnation.
        self.check_own(by, welcome.remembered, self.here.incarnation)?;
        self.check_duplicate(now, known, by, welcome.start)?;
        known.start_confirmed(by, welcome.start);
        // A service manager may restart a refused copy until its list no longer reaches back far enough.
        if self.starts.reaches_back_to(welcome.remembered) {
            known.update_copy_check(|check| check.note_accepted(self.here.from.store, by.node));
        }
        Ok(())
    }

    /// Checks that a store which requests a relay belongs to the cluster. The destination checks everything else.
    ///
    /// # Errors
    /// Why the connection is not relayed.
    pub fn admit_to_relay(&self, known: &KnownPeers, hello: &PeerHello) -> Result<(), Refusal> {
        if hello.cluster != self.here.cluster {
            return Err(Refusal::OtherCluster { from: hello.from, cluster: hello.cluster });
        }
        if [self.here.from.node, hello.from.node].contains(&hello.to.node) {
            return Err(Refusal::NeedlessRelay(hello.to));
        }
        known.check_identity(hello.from.node, hello.incarnation)
    }

    /// Decides about a held connection, after a probe has found this start, or none, at the store's address.
    ///
    /// # Errors
    /// The held connection comes from a copy.
    pub fn probed(
        &mut self,
        now: Micros,
        from: StoreLocation,
        held: Start,
        found: Option<Start>,
    ) -> Result<(), Refusal> {
        let Some(original) = found.filter(|found| found.id != held.id) else { return Ok(()) };
        // So the next hello of the copy is refused at once, with the reason.
        self.note_seen(now, from, original);
        Err(Refusal::Duplicate(from))
    }

    /// This start of a store has sent something.
    pub fn note_seen(&mut self, now: Micros, from: StoreLocation, start: Start) {
        self.last_seen.insert(from, (start.id, now));
    }

    /// A link of this start has ended. Its successor need not wait.
    pub fn note_closed(&mut self, from: StoreLocation, start: Start) {
        if self.last_seen.get(&from).is_some_and(|(id, _)| *id == start.id) {
            self.last_seen.remove(&from);
        }
    }

    /// Whether a store belongs to this cluster, and means this store.
    fn check_cluster(&self, hello: &PeerHello) -> Result<(), Refusal> {
        let PeerHello { from, to, cluster, protocol_min: min, protocol_max: max, .. } = *hello;
        if !(min..=max).contains(&PEER_VERSION) {
            Err(Refusal::Version { from, min, max })
        } else if cluster != self.here.cluster {
            Err(Refusal::OtherCluster { from, cluster })
        } else if to != self.here.from {
            Err(Refusal::WrongStore { from, to })
        } else if hello.map_digest != self.here.map_digest {
            Err(Refusal::OtherClusterFile(from))
        } else {
            Ok(())
        }
    }

    /// Compares this store's list of starts with the start that another store remembers. A node that was formatted
    /// again does not have that start either; the remembered incarnation tells the two cases apart, unless it is 0.
    fn check_own(&self, by: StoreLocation, remembered: Start, incarnation: u64) -> Result<(), Refusal> {
        let node = self.here.from.node;
        let by = by.node;
        self.starts.check(remembered).map_err(|why| match [0, self.here.incarnation].contains(&incarnation) {
            true => Refusal::SelfIsOldCopy { node, by, why },
            false => Refusal::SelfIsReformatted { node, by },
        })
    }

    /// Refuses a new start while the remembered one still sends. Otherwise returns the remembered one.
    fn check_duplicate(
        &self,
        now: Micros,
        known: &mut KnownPeers,
        from: StoreLocation,
        start: Start,
    ) -> Result<Start, Refusal> {
        let seen = self.last_seen.get(&from).filter(|(_, at)| now < at.plus(DUPLICATE_START_MICROS));
        let is_running = |remembered: Start| seen.is_some_and(|(id, _)| *id == remembered.id);
        known.starts_mut().on_hello(from, start, is_running).ok_or(Refusal::Duplicate(from))
    }
}
