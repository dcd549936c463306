//! Shared TopK rounds: requests that wait together are answered from one read of all shards.
//!
//! A *round* is that read, including any shards that are asked again (`merge`). It is *open* until its parts are sent,
//! and *running* from then on. **A request joins only an open round** (rule T5). So every shard is read after each
//! request of the round has arrived, and notes its time for deadlines after that, too. That keeps the read
//! linearizable.
//!
//! ```text
//! requests   a  b │    c     d  e │
//! rounds     open │ running ──────────► replies to a, b
//!                      open       │ running ──────────► replies to c, d, e
//! ```
//!
//! An open round begins when the gateway's output is taken, so a request that is alone waits for nothing. If
//! [`RUNNING_ROUNDS_MAX`] rounds of its kind are running, it stays open until one ends, but at most for
//! [`OPEN_MICROS_MAX`]. So the load of many dashboards on the shards does not grow with their number.
//!
//! Each request has passed the checks of rights and limits by itself, and keeps its own slot and timeout. The parts of
//! a round carry the ticket of its newest request, which times out last.
//!
//! **The stores of a node share their rounds.** One store, the *runner*, reads the shards for all rounds of a kind.
//! Other gateways *pass* their round to it instead of sending parts. A passed round joins the runner's open round like
//! a single request, so rule T5 holds for all its requests. Each gateway cuts its own replies from the result.

use std::collections::{BTreeMap, VecDeque};

use super::kind::RoundKind;
use super::round::{Asker, Member, TopRound};
use crate::gateway::in_flight::InFlight;
use crate::gateway::requests::RequestState;
use crate::gateway::routing::Router;
use crate::store::part::Ticket;
use dkc_mutant::mutant;
use dkc_types::ids::Micros;

/// With this many running rounds of one kind, the next one waits. With fewer, a few clients would wait for each other.
pub(crate) const RUNNING_ROUNDS_MAX: usize = 4;
/// How long a round waits for that. The running ones may be stuck at a replica that is no longer used.
pub(crate) const OPEN_MICROS_MAX: u64 = 10_000;
/// All replies of a round are made in one turn. So a round with this many requests begins when one more arrives.
pub(crate) const ROUND_REQUESTS_MAX: usize = 1_024;
/// So does a round whose replies may have this many keys together.
pub(crate) const ROUND_KEYS_MAX: usize = 32_768;

/// The rounds of one kind.
#[derive(Default)]
struct Rounds {
    running: usize,
    /// The requests of the open round, the oldest first. Empty if no round is open.
    open: Vec<Member>,
}

/// When an open round begins at the latest.
#[derive(Clone, Copy)]
struct DueRound {
    at: Micros,
    kind: RoundKind,
    /// The ticket of its first request.
    first: Ticket,
}

/// The rounds of a gateway.
#[derive(Default)]
pub(crate) struct TopRounds {
    /// `GatewayConfig::top_margin`.
    margin: usize,
    /// Only kinds that have a round.
    by_kind: BTreeMap<RoundKind, Rounds>,
    /// Kinds whose open round may be able to begin.
    changed: VecDeque<RoundKind>,
    /// The earliest first. Some of these rounds may have begun already.
    due: VecDeque<DueRound>,
    /// How many rounds have read the shards from here.
    pub(crate) run_here: u64,
}

impl TopRounds {
    pub(crate) fn new(margin: usize) -> TopRounds {
        TopRounds { margin, ..TopRounds::default() }
    }

    /// When the next open round has to begin.
    #[inline]
    pub(crate) fn deadline(&self) -> Option<Micros> {
        self.due.front().map(|due| due.at)
    }

    /// A running round has been answered, or has timed out.
    pub(crate) fn ended(&mut self, kind: RoundKind) {
        let rounds = self.by_kind.get_mut(&kind).expect("a running round is counted");
        rounds.running -= 1;
        if !rounds.open.is_empty() {
            self.changed.push_back(kind);
        } else if rounds.running == 0 {
            self.by_kind.remove(&kind);
        }
    }

    /// Number of kinds in memory.
    #[cfg(test)]
    pub(crate) fn kinds(&self) -> usize {
        self.by_kind.len()
    }

    /// Adds a request to the open round of its kind.
    pub(crate) fn join(
        &mut self,
        now: Micros,
        in_flight: &mut InFlight,
        router: &mut Router,
        kind: RoundKind,
        member: Member,
    ) {
        let is_passed = matches!(member.asker, Asker::Gateway(_));
        if (mutant!("top-joins-a-running-round") || (is_passed && mutant!("passed-round-joins-a-running-round")))
            && let Some(running) = running_round(in_flight, kind, member.k)
        {
            return running.others.push(member);
        }

        // All replies of a round are made in one turn. So a full round begins now, and this request opens the next.
        let requests_max = (ROUND_KEYS_MAX / kind.k_max as usize).min(ROUND_REQUESTS_MAX);
        if self.by_kind.get(&kind).is_some_and(|rounds| rounds.open.len() >= requests_max) {
            self.begin(now, in_flight, router, kind);
        }

        // The first request opens the round, and starts the bound on its wait.
        let open = &mut self.by_kind.entry(kind).or_default().open;
        if open.is_empty() {
            self.changed.push_back(kind);
            self.due.push_back(DueRound { at: now.plus(OPEN_MICROS_MAX), kind, first: member.ticket });
        }
        open.push(member);
    }

    /// Begins the open rounds that need not wait, or have waited long enough.
    pub(crate) fn begin_due(&mut self, now: Micros, in_flight: &mut InFlight, router: &mut Router) {
        // A kind is queued when a round of it opens or ends. Only then can its open round find room.
        while let Some(kind) = self.changed.pop_front() {
            if self.by_kind.get(&kind).is_some_and(|rounds| rounds.running < RUNNING_ROUNDS_MAX) {
                self.begin(now, in_flight, router, kind);
            }
        }

        // The other rounds begin when they are due. If the first ticket differs, the round has begun already.
        while let Some(&DueRound { at, kind, first }) = self.due.front() {
            let oldest = self.by_kind.get(&kind).and_then(|rounds| rounds.open.first());
            match oldest.is_some_and(|oldest| oldest.ticket == first) {
                true if now < at => return,
                true => self.begin(now, in_flight, router, kind),
                false => {}
            }
            self.due.pop_front();
        }
    }

    /// Begins the open round, if there is one.
    fn begin(&mut self, now: Micros, in_flight: &mut InFlight, router: &mut Router, kind: RoundKind) {
        let Some(rounds) = self.by_kind.get_mut(&kind) else { return };
        let mut others = std::mem::take(&mut rounds.open);

        // Requests time out in an open round if the process was suspended.
        others.retain(|member| in_flight.get(member.ticket).is_some());
        let Some(newest) = others.pop() else {
            if rounds.running == 0 {
                self.by_kind.remove(&kind);
            }
            return;
        };

        // The newest request times out last, so the round lives in its slot.
        rounds.running += 1;
        let pending = in_flight.get(newest.ticket).expect("it was retained");
        let (round, answers) = TopRound::start(now, router, kind, newest, &pending.context, others, self.margin);
        self.run_here += u64::from(!round.is_passed());
        pending.state = RequestState::TopK(Box::new(round));
        pending.parts_outstanding = answers;
    }
}

/// A running round that reads at least `k` keys. Only for the injected bugs.
fn running_round(in_flight: &mut InFlight, kind: RoundKind, k: u32) -> Option<&mut TopRound> {
    in_flight.iter_mut().find_map(|pending| match &mut pending.state {
        RequestState::TopK(round) if round.kind == kind && round.k >= k => Some(&mut **round),
        _ => None,
    })
}
