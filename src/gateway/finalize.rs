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
//! program, the other nodes refuse it in the handshake (`store/peer/admission/`). A named node that replies is treated
//! like any other. Links open only when they are needed, so the first attempt to ask a node may fail although it runs. It
//! is asked again and again, and counts as lost only after [`LOST_AFTER_MICROS`].
//!
//! The gateway keeps no state between two requests, so a request may fail at any step: what nodes have saved stays, and
//! the next request continues from there.

use super::Gateway;
use crate::mutant::mutant;
use crate::store::part::{PartAnswer, PartBody, PartRequest, Ticket};
use crate::types::error::ErrorCode;
use crate::types::ids::{FormatLevel, Micros, NodeId, ShardId, StoreId};
use crate::types::limits::{LINK_HANDSHAKE_MICROS_MAX, REQUEST_WAIT_MICROS_MAX};
use crate::types::location::StoreLocation;
use crate::wire::client::{FinalizeReply, NodeReadiness, Readiness};

/// How long a named node must be unreachable to count as lost: enough to connect, and for the handshake.
pub(super) const LOST_AFTER_MICROS: u64 = 2 * LINK_HANDSHAKE_MICROS_MAX;
/// Pause before an unreachable node is asked again.
const ASK_AGAIN_MICROS: u64 = 100_000;

/// The current step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FinalizeStep {
    Ask,
    Adopt,
    Raise,
}

/// What the nodes have answered so far, in the order of their parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finalization {
    step: FinalizeStep,
    reply: FinalizeReply,
    /// The nodes that may be unreachable. After the first step, only those that are.
    lost: Vec<NodeId>,
}

impl Finalization {
    pub(super) fn new(level: FormatLevel, nodes: impl IntoIterator<Item = NodeId>) -> Finalization {
        let silent = |node| NodeReadiness { node, readiness: Readiness::Silent };
        let nodes = nodes.into_iter().map(silent).collect();
        Finalization {
            step: FinalizeStep::Ask,
            reply: FinalizeReply { level, is_raised: false, nodes },
            lost: Vec::new(),
        }
    }

    /// Handles the answer to one part: from the meta shard in the last step, else from a node.
    pub(super) fn take(&mut self, part: usize, answer: &PartAnswer) {
        let level = self.reply.level;
        if self.step == FinalizeStep::Raise {
            self.reply.is_raised = matches!(answer, PartAnswer::Level(raised) if *raised >= level);
        } else if let Some(node) = self.reply.nodes.get_mut(part) {
            let is_enough = self.step == FinalizeStep::Ask || mutant!("level-shown-is-enough");
            node.readiness = match answer {
                PartAnswer::Level(adopted) if *adopted >= level || is_enough => Readiness::Ready,
                PartAnswer::Level(_) => Readiness::Writing,
                PartAnswer::Refused { code: ErrorCode::Unsupported } => Readiness::OlderProgram,
                _ => Readiness::Silent,
            };
        }
    }

    /// Moves to the next step if all nodes are ready. Returns it, or `None` if there is nothing more to do.
    pub(super) fn advance(&mut self) -> Option<FinalizeStep> {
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
            self.lost = self.reply.nodes.iter().filter(|node| is_unreachable(node)).map(|node| node.node).collect();
            self.reply.nodes.iter_mut().for_each(|node| node.readiness = Readiness::Silent);
        } else {
            self.step = FinalizeStep::Raise;
        }
        Some(self.step)
    }

    /// Whether it is still open which of the named nodes are lost.
    fn seeks_lost_nodes(&self) -> bool {
        self.step == FinalizeStep::Ask && !self.lost.is_empty()
    }

    /// The questions of this step, each with the number of its part. Lost nodes get none.
    fn questions(&self) -> impl Iterator<Item = (u16, NodeId, PartBody)> {
        let level = self.reply.level;
        let body = if self.step == FinalizeStep::Ask { PartBody::AskLevel(level) } else { PartBody::AdoptLevel(level) };
        let nodes = self.reply.nodes.iter().enumerate();
        nodes
            .filter(|(_, node)| self.step == FinalizeStep::Ask || !self.lost.contains(&node.node))
            .map(move |(part, node)| (part as u16, node.node, body.clone()))
    }

    pub(super) fn into_reply(self) -> FinalizeReply {
        self.reply
    }
}

impl Gateway {
    /// Asks every node that was not removed, through its first store, whether its program knows the newest level. A node
    /// without an address is asked as well: it does not answer, so the level does not rise without it.
    pub(super) fn begin_finalizing(&mut self, ticket: Ticket, lost: Vec<NodeId>) -> (Finalization, usize) {
        let finalizing = Finalization { lost, ..Finalization::new(FormatLevel::NEWEST, self.present_nodes()) };
        let asked = self.ask_nodes(ticket, finalizing.questions());
        if finalizing.seeks_lost_nodes() {
            self.add_deadline(ticket, LOST_AFTER_MICROS);
        }
        (finalizing, asked)
    }

    /// Lets a request time out after this time, unless it does earlier.
    fn add_deadline(&mut self, ticket: Ticket, micros: u64) {
        let deadline = self.now.plus(micros);
        let position = self.deadlines.partition_point(|(other, ..)| *other <= deadline);
        self.deadlines.insert(position, (deadline, ticket.slot, ticket.generation));
    }

    /// Plans to repeat a question that has not reached its node, if that node or another one may be left out. Returns
    /// whether it did.
    pub(super) fn postpone_question(&mut self, ticket: Ticket, answer: &PartAnswer) -> bool {
        let Some(finalizing) = self.finalization(ticket) else {
            return false;
        };
        let has_replied = matches!(answer, PartAnswer::Level(_) | PartAnswer::Refused { code: ErrorCode::Unsupported });
        let is_postponed = finalizing.seeks_lost_nodes() && !has_replied;
        if is_postponed {
            self.postponed_questions.push_back((self.now.plus(ASK_AGAIN_MICROS), ticket));
        }
        is_postponed
    }

    /// Repeats the questions whose pause is over.
    pub(super) fn repeat_questions(&mut self, now: Micros) {
        while let Some((_, ticket)) = self.postponed_questions.pop_front_if(|(due, _)| *due <= now) {
            if let Some(finalizing) = self.finalization(ticket) {
                let question = finalizing.questions().find(|(part, ..)| *part == ticket.part);
                self.ask_nodes(ticket, question);
            }
        }
    }

    /// A request has timed out. Returns false if it is no `finalize`. That goes on if only named nodes are unreachable;
    /// otherwise its reply lists the nodes.
    pub(super) fn time_out_finalizing(&mut self, ticket: Ticket) -> bool {
        let Some(finalizing) = self.finalization(ticket) else { return false };
        let Some(step) = finalizing.seeks_lost_nodes().then(|| finalizing.advance()).flatten() else {
            self.finish(ticket.slot);
            return true;
        };
        // A late answer of a lost node must not be taken for an answer in a later step.
        let ticket = Ticket { generation: ticket.generation.wrapping_add(1), ..ticket };
        self.slots[ticket.slot as usize].generation = ticket.generation;
        self.add_deadline(ticket, REQUEST_WAIT_MICROS_MAX - LOST_AFTER_MICROS);
        let missing = self.continue_finalizing(ticket, step);
        if let Some(pending) = self.pending(ticket) {
            pending.missing = missing;
        }
        true
    }

    /// All nodes are ready: starts the next step. Returns the number of its parts.
    pub(super) fn continue_finalizing(&mut self, ticket: Ticket, step: FinalizeStep) -> usize {
        let ticket = Ticket { part: 0, ..ticket };
        match step {
            FinalizeStep::Ask | FinalizeStep::Adopt => {
                let questions: Vec<_> = self.finalization(ticket).iter().flat_map(|one| one.questions()).collect();
                self.ask_nodes(ticket, questions)
            }
            FinalizeStep::Raise => self.ask_meta(ticket, PartBody::RaiseLevel(FormatLevel::NEWEST)),
        }
    }

    fn ask_nodes(&mut self, ticket: Ticket, questions: impl IntoIterator<Item = (u16, NodeId, PartBody)>) -> usize {
        let before = self.output.parts.len();
        for (part, node, body) in questions {
            let (ticket, location) = (Ticket { part, ..ticket }, StoreLocation { node, store: StoreId(0) });
            self.output.parts.push((location, PartRequest { ticket, shard: ShardId::META, body }));
        }
        self.output.parts.len() - before
    }
}

#[cfg(test)]
mod tests {
    use crate::gateway::finalize::*;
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
                            Program::Off => PartAnswer::Refused { code: ErrorCode::Unavailable },
                            Program::Old => PartAnswer::Refused { code: ErrorCode::Unsupported },
                            Program::New => {
                                nodes[node].2 |= step == FinalizeStep::Adopt && nodes[node].1 < LEVEL;
                                PartAnswer::Level(nodes[node].1)
                            }
                        };
                        let mut one = Finalization { step, ..Finalization::new(LEVEL, [NodeId(1)]) };
                        one.take(0, &answer);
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
        crate::mutant::assert_caught("level-shown-is-enough", || assert!(explore()));
    }

    #[test]
    fn no_node_saves_the_level_before_all_know_it() {
        let mut finalizing = Finalization::new(LEVEL, [1, 2].map(NodeId));
        let asked = |finalizing: &Finalization| finalizing.questions().map(|(.., body)| body).collect::<Vec<_>>();
        assert_eq!(asked(&finalizing), [PartBody::AskLevel(LEVEL), PartBody::AskLevel(LEVEL)]);
        finalizing.take(0, &PartAnswer::Level(FormatLevel::FIRST));
        finalizing.take(1, &PartAnswer::Refused { code: ErrorCode::Unsupported });
        assert_eq!(finalizing.advance(), None);
        finalizing.take(1, &PartAnswer::Level(FormatLevel::FIRST));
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
                finalizing.take(0, &PartAnswer::Level(LEVEL));
                finalizing.take(1, &PartAnswer::Refused { code });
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
        finalizing.take(0, &PartAnswer::Level(LEVEL));
        finalizing.take(1, &PartAnswer::Level(FormatLevel::FIRST));
        finalizing.take(2, &PartAnswer::Refused { code: ErrorCode::Unsupported });
        assert_eq!(finalizing.advance(), None);
        let said = finalizing.into_reply().nodes.into_iter().map(|node| node.readiness);
        let expected = [Readiness::Ready, Readiness::Writing, Readiness::OlderProgram, Readiness::Silent];
        assert_eq!(said.collect::<Vec<_>>(), expected);
    }
}
