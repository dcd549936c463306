//! Format levels and rolling upgrades.
//!
//! Some worlds begin at a lower level, with older programs. During the faults an operator restarts node after node with
//! the new program, sometimes goes back, and asks gateways to finalize, also too early.
//!
//! An older program is this engine with links that know only [`FormatLevel::OLDEST`]. As on a server, they carry no newer
//! message or part. The law: no node gets or applies an entry, or learns a cluster state, above the level of the oldest
//! program that may still start there.
//!
//! A world that begins below that level is migrated. The older program serves it at any level, and the new one adopts
//! the oldest level when it starts. The operator ignores the advice to restart all nodes together, so crashes, new
//! leaders and older programs meet each step of the migration.

use super::World;
use super::node::{Event, OwnedFrame};
use super::raw_clients::hello;
use dkc_cluster::codec::Encode;
use dkc_cluster::state::ClusterCommand;
use dkc_engine::gateway::ConnectionId;
use dkc_engine::store::command::{self, Command, CommandError, CommandPart, MetaPart};
use dkc_engine::store::peer::PeerMessage;
use dkc_raft::{Entry, Message};
use dkc_types::ids::FormatLevel;
use dkc_types::prng::Prng;
use dkc_wire::calls::{self, AnyControl};
use dkc_wire::client::{FinalizeReply, Readiness};

/// Below this level, the engine cannot stand in for the older programs, because the meta shard refuses its entries.
const FOUNDING_LEVEL_MIN: FormatLevel = FormatLevel::CLEAR_ENDS_NAMES;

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
    /// Of eight worlds, five begin at the newest level, one is upgraded to it, one is migrated first, and one stays at
    /// the oldest level.
    pub(super) fn new(prng: &mut Prng) -> Levels {
        let below = FOUNDING_LEVEL_MIN.0 + prng.below((FormatLevel::OLDEST.0 - FOUNDING_LEVEL_MIN.0).into()) as u32;
        let (present, last) = match prng.below(8) {
            0 => (FormatLevel::OLDEST, FormatLevel::OLDEST),
            1 => (FormatLevel::OLDEST, FormatLevel::NEWEST),
            2 => (FormatLevel(below), FormatLevel::NEWEST),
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
        NodeLevels { program: level.max(FormatLevel::OLDEST), adopted: level, adopting: level }
    }
}

impl World {
    /// Chooses the program with which a node starts. One that is older than the node has saved would refuse to.
    pub(super) fn choose_program(&mut self, node: usize) {
        let NodeLevels { program: before, adopted, .. } = self.nodes[node].levels;
        if !self.levels.has_begun || adopted == self.levels.last {
            return;
        }
        let is_new = self.is_healed || self.prng.chance(3, 4);
        self.nodes[node].levels = match is_new {
            true => NodeLevels { program: self.levels.last, ..NodeLevels::new(adopted.max(FormatLevel::OLDEST)) },
            false => NodeLevels::new(adopted),
        };
        let program = self.nodes[node].levels.program;
        self.report.nodes_migrated += u64::from(is_new && adopted < FormatLevel::OLDEST);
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

    /// The level with which the gateways of a node start. The older program has no lowest level.
    pub(super) fn gateway_level(&self, node: usize) -> FormatLevel {
        let is_old = self.nodes[node].levels.program < FormatLevel::NEWEST;
        if is_old { self.config.level.max(FormatLevel::OLDEST) } else { self.config.level }
    }

    /// A node meets something of this level. Every program that may start there must know it. An upgrade does not wait
    /// for nodes that were removed.
    pub(super) fn check_level(&self, node: usize, level: FormatLevel, what: &str) -> Result<(), String> {
        let NodeLevels { program, adopted, .. } = self.nodes[node].levels;
        if level <= adopted.max(FormatLevel::OLDEST) || self.was_removed(node) {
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
        let level = level_of_entry(&entry.payload).map_err(|error| error.to_string())?;
        self.check_level(node, level, "an entry").map_err(|error| format!("{error}: {entry:?}"))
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
    let mut level = FormatLevel::OLDEST;
    let of_call = |call| calls::Payload::decode(call).map_or(FormatLevel::OLDEST, |call: AnyControl| call.spec().level);
    match command::decode(payload)? {
        Command::NoOp
        | Command::Map(_)
        | Command::Expire(_)
        | Command::Configuration
        | Command::Ended(_)
        | Command::Periods(_)
        | Command::IdSweep(_)
        | Command::HoldSweep(_)
        | Command::Check(_)
        | Command::Split => {}
        Command::Batch(mut batch) => {
            while let Some(part) = batch.next_part()? {
                level = level.max(match part {
                    CommandPart::Call(call) => of_call(call),
                    CommandPart::Increments { rule, .. } => rule.level,
                    CommandPart::Namespaces(_) | CommandPart::Attach { .. } | CommandPart::Resolve(_) => {
                        FormatLevel::OLDEST
                    }
                });
                if let CommandPart::Increments { count, .. } = part {
                    batch.skip_increments(count)?;
                }
            }
        }
        Command::Meta(mut batch) => {
            while let Some(part) = batch.next_part()? {
                level = level.max(match part {
                    MetaPart::Level(raised) => raised,
                    MetaPart::Call(call) => of_call(call),
                    MetaPart::Cluster(bytes)
                        if let Ok(ClusterCommand::Change(change)) = ClusterCommand::decode(bytes) =>
                    {
                        change.level()
                    }
                    MetaPart::Open { .. }
                    | MetaPart::Close { .. }
                    | MetaPart::Expire(_)
                    | MetaPart::Leave { .. }
                    | MetaPart::Evict(_)
                    | MetaPart::Forget { .. }
                    | MetaPart::Cluster(_) => FormatLevel::OLDEST,
                });
            }
        }
    }
    Ok(level)
}
