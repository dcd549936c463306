//! Cluster upgrade (`dkc cluster finalize`): raises the cluster's format level once no node can go back to an older
//! program.
//!
//! ```text
//! gateway ── AskLevel ────► every node: does its program know the level?
//!         ── AdoptLevel ──► every node, if all do: save durably that no older program may start there
//!         ── RaiseLevel ──► the meta shard, if all have saved it
//! ```
//!
//! It is not enough that every node runs the new program now. An operator could start the old one again, and it could
//! not read the first entry of a new kind. All nodes are asked before any of them saves anything, so if one node is not
//! ready, the others can still be downgraded.
//!
//! An operator can name lost nodes. The level then rises although they are unreachable. Should one return with its old
//! program, the other nodes refuse it in the handshake (`store/peer/handshake/`). A named node that replies is treated
//! like any other. Links open only when they are needed, so the first attempt to ask a node may fail although it runs.
//! It is asked again and again, and counts as lost only after [`LOST_AFTER_MICROS`].
//!
//! The gateway keeps no state between two requests, so a request may fail at any step: what nodes have saved stays, and
//! the next request continues from there.

use crate::gateway::connections::Responder;
use crate::gateway::routing::PartSender;
use crate::store::part::{PartBody, PartResult};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, NodeId, StoreId};
use dkc_types::limits::LINK_HANDSHAKE_MICROS_MAX;
use dkc_types::location::StoreLocation;
use dkc_wire::client::{FinalizeReply, NodeReadiness, Readiness};

/// How long a named node must be unreachable to count as lost: enough to connect, and for the handshake.
pub(crate) const LOST_AFTER_MICROS: u64 = 2 * LINK_HANDSHAKE_MICROS_MAX;
/// Pause before an unreachable node is asked again.
const RETRY_MICROS: u64 = 100_000;

/// The current step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FinalizeStep {
    Ask,
    Adopt,
    Raise,
}

/// The answers of the nodes so far, in the order of their parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finalization {
    step: FinalizeStep,
    reply: FinalizeReply,
    /// The nodes that may be unreachable. After the first step, only those that are.
    lost: Vec<NodeId>,
}

impl Finalization {
    /// Asks every node, through its first store, whether its program knows the newest level. A node without an address
    /// is asked as well: it does not answer, so the level does not rise without it.
    pub(crate) fn start(sender: &mut PartSender<'_>, nodes: Vec<NodeId>, lost: Vec<NodeId>) -> Finalization {
        let finalization = Finalization { lost, ..Finalization::new(FormatLevel::NEWEST, nodes) };
        finalization.parts().for_each(|(part, to, body)| sender.send_to_store(part, to, body));
        finalization
    }

    fn new(level: FormatLevel, nodes: impl IntoIterator<Item = NodeId>) -> Finalization {
        let silent = |node| NodeReadiness { node, readiness: Readiness::Silent };
        let nodes = nodes.into_iter().map(silent).collect();
        Finalization {
            step: FinalizeStep::Ask,
            reply: FinalizeReply { level, is_raised: false, nodes },
            lost: Vec::new(),
        }
    }

    /// Handles the answer to one part: from the meta shard in the last step, else from a node.
    pub(crate) fn merge(&mut self, part: usize, answer: &PartResult) {
        let level = self.reply.level;
        if self.step == FinalizeStep::Raise {
            self.reply.is_raised = matches!(answer, PartResult::Level(raised) if *raised >= level);
        } else if let Some(node) = self.reply.nodes.get_mut(part) {
            let is_enough = self.step == FinalizeStep::Ask || mutant!("level-shown-is-enough");
            node.readiness = match answer {
                PartResult::Level(adopted) if *adopted >= level || is_enough => Readiness::Ready,
                PartResult::Level(_) => Readiness::Writing,
                PartResult::Refused { code: ErrorCode::Unsupported } => Readiness::OlderProgram,
                _ => Readiness::Silent,
            };
        }
    }

    /// Moves to the next step if all nodes are ready. Returns it, or `None` if there is nothing more to do.
    fn advance(&mut self) -> Option<FinalizeStep> {
        let is_ready = |node: &NodeReadiness| match node.readiness {
            Readiness::Ready => true,
            Readiness::Silent => self.lost.contains(&node.node),
            Readiness::Writing | Readiness::OlderProgram => false,
        };
        if self.step == FinalizeStep::Raise || !self.reply.nodes.iter().all(is_ready) {
            return None;
        }

        if self.step == FinalizeStep::Ask {
            let is_unreachable = |node: &NodeReadiness| node.readiness == Readiness::Silent;
            if self.reply.nodes.iter().all(is_unreachable) {
                return None;
            }
            self.step = FinalizeStep::Adopt;
            // A named node that has replied is not lost. Every node is silent again until it answers the next step.
            self.lost = self.reply.nodes.iter().filter(|node| is_unreachable(node)).map(|node| node.node).collect();
            self.reply.nodes.iter_mut().for_each(|node| node.readiness = Readiness::Silent);
        } else {
            self.step = FinalizeStep::Raise;
        }
        Some(self.step)
    }

    /// Whether it is still open which of the named nodes are lost.
    pub(crate) fn seeks_lost_nodes(&self) -> bool {
        self.step == FinalizeStep::Ask && !self.lost.is_empty()
    }

    /// The parts of this step, each with its number. Lost nodes get none.
    fn parts(&self) -> impl Iterator<Item = (u16, StoreLocation, PartBody)> {
        let level = self.reply.level;
        let body = if self.step == FinalizeStep::Ask { PartBody::AskLevel(level) } else { PartBody::AdoptLevel(level) };
        let nodes = self.reply.nodes.iter().enumerate();
        nodes
            .filter(|(_, node)| self.step == FinalizeStep::Ask || !self.lost.contains(&node.node))
            .map(move |(part, node)| (part as u16, StoreLocation { node: node.node, store: StoreId(0) }, body.clone()))
    }

    pub(crate) fn next_step(&mut self, sender: &mut PartSender<'_>) -> bool {
        match self.advance() {
            None => return false,
            Some(FinalizeStep::Raise) => sender.send_to_meta(PartBody::RaiseLevel(self.reply.level)),
            Some(_) => self.parts().for_each(|(part, to, body)| sender.send_to_store(part, to, body)),
        }
        true
    }

    /// The pause before a retry, if a part has not reached its node while nodes may still be left out.
    pub(crate) fn retry_micros(&self, answer: &PartResult) -> Option<u64> {
        let has_replied = matches!(answer, PartResult::Level(_) | PartResult::Refused { code: ErrorCode::Unsupported });
        (self.seeks_lost_nodes() && !has_replied).then_some(RETRY_MICROS)
    }

    pub(crate) fn retry(&self, sender: &mut PartSender<'_>, part: u16) {
        if let Some((_, to, body)) = self.parts().find(|(number, ..)| *number == part) {
            sender.send_to_store(part, to, body);
        }
    }

    pub(crate) fn reply(self, to: &mut Responder<'_>) {
        to.send(|encoder, out, id| encoder.finalize_reply(out, id, &self.reply));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const NODES: usize = 3;
    const LEVEL: FormatLevel = FormatLevel(1);

    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    enum Program {
        Off,
        Old,
        New,
    }

    /// One node: the program that runs there, the level that its node file has, and whether a higher one is being
    /// written.
    type Node = (Program, FormatLevel, bool);

    /// A finalize request in progress: its step, and which nodes are ready. It ends at the first node that is not.
    type Round = Option<(FinalizeStep, [bool; NODES])>;

    /// The whole state: all nodes, two requests at a time, and the cluster's level.
    type World = ([Node; NODES], [Round; 2], FormatLevel);

    /// All states that can follow. Each differs by one event; a process may end between any two.
    fn next((nodes, rounds, level): World) -> Vec<World> {
        let mut worlds = Vec::new();
        for node in 0..NODES {
            let (program, written, is_writing) = nodes[node];
            let mut advance = |changed: Node| {
                let mut nodes = nodes;
                nodes[node] = changed;
                worlds.push((nodes, rounds, level));
            };
            match program {
                Program::Off => {
                    advance((Program::New, written, false));
                    // The old program checks the format level before it starts.
                    if written < LEVEL {
                        advance((Program::Old, written, false));
                    }
                }
                _ => advance((Program::Off, written, false)),
            }
            if is_writing {
                advance((program, LEVEL, false));
            }
        }
        for round in 0..rounds.len() {
            let mut advance = |nodes, changed: Round, level| {
                let mut rounds = rounds;
                rounds[round] = changed;
                worlds.push((nodes, rounds, level));
            };
            match rounds[round] {
                None => advance(nodes, Some((FinalizeStep::Ask, [false; NODES])), level),
                Some((FinalizeStep::Raise, _)) => {
                    advance(nodes, None, LEVEL);
                    advance(nodes, None, level);
                }
                Some((step, ready)) => {
                    for node in (0..NODES).filter(|node| !ready[*node]) {
                        let (mut nodes, mut ready) = (nodes, ready);
                        let answer = match nodes[node].0 {
                            Program::Off => PartResult::Refused { code: ErrorCode::Unavailable },
                            Program::Old => PartResult::Refused { code: ErrorCode::Unsupported },
                            Program::New => {
                                nodes[node].2 |= step == FinalizeStep::Adopt && nodes[node].1 < LEVEL;
                                PartResult::Level(nodes[node].1)
                            }
                        };
                        let mut one = Finalization { step, ..Finalization::new(LEVEL, [NodeId(1)]) };
                        one.merge(0, &answer);
                        ready[node] = one.advance().is_some();
                        advance(nodes, ready[node].then_some((step, ready)), level);
                    }
                    if ready == [true; NODES] {
                        let next = if step == FinalizeStep::Ask {
                            (FinalizeStep::Adopt, [false; NODES])
                        } else {
                            (FinalizeStep::Raise, ready)
                        };
                        advance(nodes, Some(next), level);
                    }
                }
            }
        }
        worlds
    }

    /// Explores every reachable state. Returns whether the level was ever raised.
    fn explore() -> bool {
        let first = ([(Program::Old, FormatLevel::FIRST, false); NODES], [None; 2], FormatLevel::FIRST);
        let (mut known, mut open) = (BTreeSet::from([first]), vec![first]);
        while let Some(world) = open.pop() {
            let (nodes, _, level) = world;
            let may_be_old = |node: &Node| node.0 == Program::Old || node.1 < LEVEL;
            assert!(level < LEVEL || !nodes.iter().any(may_be_old), "N4: {world:?}");
            open.extend(next(world).into_iter().filter(|next| known.insert(*next)));
        }
        known.iter().any(|(_, _, level)| *level == LEVEL)
    }

    #[test]
    fn the_level_never_rises_while_an_old_program_may_start() {
        assert!(explore(), "it can be reached");
        dkc_testkit::mutant::assert_caught("level-shown-is-enough", || assert!(explore()));
    }

    #[test]
    fn no_node_saves_the_level_before_all_know_it() {
        let mut finalizing = Finalization::new(LEVEL, [1, 2].map(NodeId));
        let asked = |finalizing: &Finalization| finalizing.parts().map(|(.., body)| body).collect::<Vec<_>>();
        assert_eq!(asked(&finalizing), [PartBody::AskLevel(LEVEL), PartBody::AskLevel(LEVEL)]);
        finalizing.merge(0, &PartResult::Level(FormatLevel::FIRST));
        finalizing.merge(1, &PartResult::Refused { code: ErrorCode::Unsupported });
        assert_eq!(finalizing.advance(), None);
        finalizing.merge(1, &PartResult::Level(FormatLevel::FIRST));
        assert_eq!(finalizing.advance(), Some(FinalizeStep::Adopt));
        assert_eq!(asked(&finalizing), [PartBody::AdoptLevel(LEVEL), PartBody::AdoptLevel(LEVEL)]);
        assert_eq!(finalizing.advance(), None, "nobody has answered that");
    }

    #[test]
    fn only_a_named_node_that_is_unreachable_is_left_out() {
        let steps = |lost, code| {
            let mut finalizing =
                Finalization { lost: vec![NodeId(lost)], ..Finalization::new(LEVEL, [1, 2].map(NodeId)) };
            [(); 2].map(|()| {
                finalizing.merge(0, &PartResult::Level(LEVEL));
                finalizing.merge(1, &PartResult::Refused { code });
                finalizing.advance()
            })
        };
        assert_eq!(steps(2, ErrorCode::Unavailable), [Some(FinalizeStep::Adopt), Some(FinalizeStep::Raise)]);
        assert_eq!(steps(1, ErrorCode::Unavailable), [None; 2], "another node is unreachable");
        assert_eq!(steps(2, ErrorCode::Unsupported), [None; 2], "it runs an older program");
    }

    #[test]
    fn a_reply_lists_the_nodes_that_are_not_ready() {
        let mut finalizing =
            Finalization { step: FinalizeStep::Adopt, ..Finalization::new(LEVEL, [1, 2, 3, 4].map(NodeId)) };
        finalizing.merge(0, &PartResult::Level(LEVEL));
        finalizing.merge(1, &PartResult::Level(FormatLevel::FIRST));
        finalizing.merge(2, &PartResult::Refused { code: ErrorCode::Unsupported });
        assert_eq!(finalizing.advance(), None);
        let said = finalizing.reply.nodes.into_iter().map(|node| node.readiness);
        let expected = [Readiness::Ready, Readiness::Writing, Readiness::OlderProgram, Readiness::Silent];
        assert_eq!(said.collect::<Vec<_>>(), expected);
    }
}
