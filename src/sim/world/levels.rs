//! Format levels and rolling upgrades.
//!
//! Some worlds begin at a lower level, with older programs. During the faults an operator restarts node after node with
//! the new program, sometimes goes back, and asks gateways to finalize, also too early.
//!
//! An older program is this engine with links that know only its level. As on a server, they carry no newer message or
//! part. The law: no node gets or applies an entry, or learns a cluster state, above the level of the oldest program that
//! may still start there.

use super::World;
use super::node::{Event, OwnedFrame};
use super::raw_clients::hello;
use crate::cluster::codec::Encode;
use crate::cluster::state::ClusterCommand;
use crate::gateway::ConnectionId;
use crate::raft::{Entry, Message};
use crate::store::command::{self, Command, CommandError, CommandPart, MetaPart};
use crate::store::peer::PeerMessage;
use crate::types::ids::FormatLevel;
use crate::types::namespace::NamespaceList;
use crate::types::operation::Operation;
use crate::types::prng::Prng;
use crate::types::update::Update;
use crate::wire::calls::{self, AnyControl};
use crate::wire::client::{FinalizeReply, Readiness};

/// The levels of a world.
#[derive(Clone, Copy, Debug)]
pub(super) struct Levels {
    /// The level that it was founded with, until an operator is told that it has risen.
    pub(super) present: FormatLevel,
    /// The level at the end of the run.
    pub(super) last: FormatLevel,
    /// Whether the operator has begun the upgrade.
    pub(super) has_begun: bool,
}

impl Levels {
    /// Of eight worlds, five begin at the newest level, two are upgraded to it, and one stays below it.
    pub(super) fn new(prng: &mut Prng) -> Levels {
        // The first level differs most, and most upgrades begin at the previous level. Both are more likely than the others.
        let previous = FormatLevel::NEWEST.0 - 1;
        let lower = FormatLevel((prng.below(u64::from(previous) + 4).saturating_sub(1) as u32).min(previous));
        let (present, last) = match prng.below(8) {
            0 => (lower, lower),
            1..=2 => (lower, FormatLevel::NEWEST),
            _ => (FormatLevel::NEWEST, FormatLevel::NEWEST),
        };
        Levels { present, last, has_begun: false }
    }

    pub(super) fn is_upgrading(self) -> bool {
        self.present < self.last
    }
}

/// The levels of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeLevels {
    /// The newest one that its program knows.
    pub(super) program: FormatLevel,
    /// It has saved that no older program may start.
    pub(super) adopted: FormatLevel,
    /// What its process is about to save.
    pub(super) adopting: FormatLevel,
}

impl NodeLevels {
    pub(super) fn new(level: FormatLevel) -> NodeLevels {
        NodeLevels { program: level, adopted: level, adopting: level }
    }
}

impl World {
    /// Chooses the program with which a node starts. One that is older than the node has saved would refuse to.
    pub(super) fn choose_program(&mut self, node: usize) {
        let NodeLevels { program: before, adopted, .. } = self.nodes[node].levels;
        if !self.levels.has_begun || adopted == self.levels.last {
            return;
        }
        let program = if self.is_healed || self.prng.chance(3, 4) { self.levels.last } else { adopted };
        self.nodes[node].levels = NodeLevels { program, ..NodeLevels::new(adopted) };
        self.report.nodes_upgraded += u64::from(program > before);
        self.report.nodes_downgraded += u64::from(program < before);
        self.note(&format!("node {node} starts a program of level {program}"));
    }

    /// The next step of an upgrade: nodes save the level, and the operator restarts one or asks a gateway to finalize.
    pub(super) fn continue_upgrade(&mut self) -> Result<(), String> {
        if !self.levels.has_begun || !self.levels.is_upgrading() {
            return Ok(());
        }
        for node in self.nodes.iter_mut().filter(|node| node.process.is_some()) {
            if self.prng.chance(1, 2) {
                node.levels.adopted = node.levels.adopting;
            }
        }
        let is_old =
            |node: &usize| self.nodes[*node].process.is_some() && self.nodes[*node].levels.program < self.levels.last;
        let site = self.prng.below(self.sites() as u64) as usize;
        let (old, knows_level) = ((0..self.nodes.len()).find(is_old), !is_old(&(site / self.stores)));
        if let Some(node) = old.filter(|_| self.prng.chance(1, 2)) {
            return self.crash(node, false);
        }
        if knows_level {
            self.ask_to_finalize(site);
        }
        Ok(())
    }

    fn ask_to_finalize(&mut self, site: usize) {
        self.next_connection += 1;
        let connection = ConnectionId(self.next_connection);
        let mut frames = [hello(&mut self.encoder), Vec::new()];
        self.encoder.finalize(&mut frames[1], 1);
        let Some(core) = self.core(site) else { return };
        core.inbox.extend(frames.map(|frame| Event::Frame(connection, OwnedFrame::of_bytes(&frame))));
        self.note(&format!("an operator asks store {site} to finalize"));
    }

    /// A gateway answers the operator.
    pub(super) fn finalize_answered(&mut self, reply: &FinalizeReply) {
        self.note(&format!("an operator is answered: {reply:?}"));
        let is_early = reply.nodes.iter().any(|node| node.readiness == Readiness::OlderProgram);
        self.report.finalized_too_early += u64::from(is_early);
        if reply.is_raised && self.levels.is_upgrading() {
            self.levels.present = reply.level;
            self.report.finalized += 1;
            self.report.finalized_during_faults += u64::from(!self.is_healed);
        }
    }

    /// A node meets something of this level. Every program that may start there must know it. An upgrade does not wait
    /// for nodes that were removed.
    pub(super) fn check_level(&self, node: usize, level: FormatLevel, what: &str) -> Result<(), String> {
        let NodeLevels { program, adopted, .. } = self.nodes[node].levels;
        if level <= adopted || self.was_removed(node) {
            return Ok(());
        }
        Err(format!(
            "node {node} meets {what} of level {level}; its program has level {program}, and one of level {adopted} may start"
        ))
    }

    /// A node gets or applies an entry.
    pub(super) fn check_entry_level(&self, node: usize, entry: &Entry) -> Result<(), String> {
        if self.nodes[node].levels.adopted == FormatLevel::NEWEST {
            return Ok(());
        }
        self.check_level(node, level_of_entry(&entry.payload).map_err(|error| error.to_string())?, "an entry")
    }

    /// A node gets a message.
    pub(super) fn check_message_level(&self, node: usize, message: &PeerMessage) -> Result<(), String> {
        let PeerMessage::Raft(envelope) = message else { return Ok(()) };
        let Message::Append { entries, .. } = &envelope.message else { return Ok(()) };
        entries.iter().try_for_each(|entry| self.check_entry_level(node, entry))
    }
}

/// The level of the oldest program that can apply an entry.
fn level_of_entry(payload: &[u8]) -> Result<FormatLevel, CommandError> {
    let mut level = FormatLevel::FIRST;
    match command::decode(payload)? {
        // Only the simulator changes configurations at the first level.
        Command::NoOp | Command::Map(_) | Command::Expire(_) | Command::Configuration => {}
        Command::Ended(_) => level = FormatLevel::CLUSTERS,
        Command::Periods(_) => level = FormatLevel::RETENTION,
        Command::IdSweep(_) => level = FormatLevel::EVENT_IDS,
        Command::Check(command::CheckEntry::Range(range)) if range.ids.is_some() => level = FormatLevel::EVENT_IDS,
        Command::Check(_) => level = FormatLevel::CALLS,
        Command::Split => level = FormatLevel::SPLITS,
        Command::Batch(mut batch) => {
            level = batch.time.map_or(level, |_| FormatLevel::TIMES);
            level = batch.millis.map_or(level, |_| FormatLevel::DEADLINES);
            if batch.applies_operations && batch.millis.is_none() {
                level = FormatLevel::UNTIMED_OPERATIONS;
            }
            while let Some(part) = batch.next_part()? {
                level = level.max(match part {
                    CommandPart::Namespaces(list)
                        if NamespaceList::decode(list).is_ok_and(|list| list.settings.is_some()) =>
                    {
                        FormatLevel::NAMESPACE_SETTINGS
                    }
                    CommandPart::Increments { events: Some(_), .. } => FormatLevel::EVENT_IDS,
                    CommandPart::Increments { cases: Some(_), .. } => FormatLevel::DEADLINES,
                    CommandPart::Increments { update, .. } if update.own_bound().is_some() => {
                        FormatLevel::INHERITED_BOUNDS
                    }
                    CommandPart::Increments { bounds_from, .. } if bounds_from != command::BoundsFrom::Gateway => {
                        FormatLevel::RECORDED_BOUNDS
                    }
                    CommandPart::Call(call) => {
                        calls::Payload::decode(call).map_or(FormatLevel::CALLS, |call: AnyControl| call.spec().level)
                    }
                    CommandPart::Namespaces(_) => FormatLevel::TIMES,
                    CommandPart::Increments { scope, .. } if !scope.is_default() => FormatLevel::TIMES,
                    CommandPart::Increments { update, .. } if update != Update::Add => FormatLevel::UPDATES,
                    CommandPart::Increments { .. } | CommandPart::Attach { .. } | CommandPart::Resolve(_) => {
                        FormatLevel::FIRST
                    }
                });
                if let CommandPart::Increments { count, cases: Some(lists), .. } = part {
                    let mut lists = lists.reader();
                    for _ in 0..count {
                        if let Operation::Throttle(_) = lists.read(batch.next_increment(0)?.delta)? {
                            level = level.max(FormatLevel::THROTTLES);
                        }
                    }
                } else if let CommandPart::Increments { count, .. } = part {
                    batch.skip_increments(count)?;
                }
            }
        }
        Command::Meta(mut batch) => {
            while let Some(part) = batch.next_part()? {
                level = level.max(match part {
                    MetaPart::Open { tracks_input: false, .. } | MetaPart::Close { .. } | MetaPart::Expire(_) => {
                        FormatLevel::FIRST
                    }
                    MetaPart::Level(raised) => raised,
                    MetaPart::Call(call) => <AnyControl as calls::Payload>::decode(call)
                        .map_or(FormatLevel::CALLS, |call| call.spec().level),
                    MetaPart::Cluster(bytes)
                        if let Ok(ClusterCommand::Change(change)) = ClusterCommand::decode(bytes) =>
                    {
                        change.namespaces_level().unwrap_or(FormatLevel::CLUSTERS)
                    }
                    MetaPart::Open { .. }
                    | MetaPart::Leave { .. }
                    | MetaPart::Evict(_)
                    | MetaPart::Forget { .. }
                    | MetaPart::Cluster(_) => FormatLevel::CLUSTERS,
                });
            }
        }
    }
    Ok(level)
}
