//! Whether a store may pass its time on to other stores.
//!
//! A paused virtual machine can stop its monotonic clock together with its wall clock, and a faulty clock source makes
//! both jump. The node then sees no step, and its samples of other clocks are off by the same amount. So the controller
//! withholds its time until it has new samples whenever that may have happened:
//!
//! - in a new term, after a step of its own clock, and after a gap between two turns, which is how a jump looks;
//! - when a request is *out of step*. Each request carries the sender's monotonic time, so two requests from one store
//!   show whether the two monotonic clocks have kept pace. This covers a pause or a jump without an election.
//!
//! Meanwhile the other stores keep running on the time that they have. A store that is not the controller, or no longer,
//! withholds a time that is in doubt until the controller has confirmed it.

use std::collections::{BTreeMap, BTreeSet};

use super::Sample;
use dkc_cluster::control::ClockProbe;
use dkc_mutant::mutant;
use dkc_types::clock::{ClockBounds, WallClock};
use dkc_types::cluster::since;
use dkc_types::ids::Micros;
use dkc_types::limits::CLOCK_SKEW_MICROS_MAX;
use dkc_types::location::StoreLocation;

/// How long a round of samples waits for missing nodes. A later reply would be too imprecise to confirm a time.
const ROUND_MICROS_MAX: u64 = CLOCK_SKEW_MICROS_MAX;
/// A request is out of step if the two monotonic clocks have moved apart by more than this. A delayed message looks
/// the same, and costs only a round of samples.
const OUT_OF_STEP_MICROS_MIN: u64 = CLOCK_SKEW_MICROS_MAX / 2;

/// What the new samples say about the controller's time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A majority confirms it, or the round has ended and nothing contradicts it (holdover).
    #[default]
    Trusted,
    /// The round has not ended yet.
    Pending,
    /// The median contradicts it, so it is about to step.
    Contradicted,
    /// Too few nodes reply to tell, and most of them have another plausible time, or half have a later one: a pause
    /// leaves a clock behind. They keep their time. It is not adopted either, because a wrong one would delete keys.
    Disputed,
}

/// The controller's check of its own time.
#[derive(Default)]
pub(super) struct Confirmation {
    verdict: Verdict,
    /// When the latest round began. Samples that were requested earlier confirm nothing.
    began: Micros,
    /// The latest request from each store, and when it arrived.
    requests: BTreeMap<StoreLocation, (ClockProbe, Micros)>,
    /// The stores that have asked while the time was withheld.
    waiting: BTreeSet<StoreLocation>,
}

impl Confirmation {
    pub(super) fn verdict(&self) -> Verdict {
        self.verdict
    }

    pub(super) fn is_trusted(&self) -> bool {
        self.verdict == Verdict::Trusted
    }

    /// Whether nodes still have time to reply to the present round.
    pub(super) fn awaits_replies(&self, now: Micros) -> bool {
        self.verdict == Verdict::Pending && since(now, self.began) < ROUND_MICROS_MAX
    }

    /// Withholds the time until there are new samples.
    pub(super) fn begin_round(&mut self, now: Micros) {
        self.verdict = Verdict::Pending;
        self.began = now;
    }

    /// Whether the reply to a request that was `sent` at this time can confirm anything.
    pub(super) fn is_fresh(&self, sent: Micros) -> bool {
        sent >= self.began
    }

    /// Whether a store has asked this controller for the time before.
    pub(super) fn knows(&self, store: StoreLocation) -> bool {
        self.requests.contains_key(&store)
    }

    /// Whether a request is in step with the previous one from its store. `None` if there was none.
    pub(super) fn is_in_step(&self, now: Micros, from: StoreLocation, probe: ClockProbe) -> Option<bool> {
        let (previous, arrived) = self.requests.get(&from).filter(|(previous, _)| previous.epoch == probe.epoch)?;
        let expected = previous.sent.saturating_add(since(now, *arrived));
        Some(probe.sent.abs_diff(expected) <= OUT_OF_STEP_MICROS_MIN || mutant!("pause-within-a-term-not-noticed"))
    }

    /// As the controller: notes a request for the time. Returns whether it begins a round. It never prolongs one, so
    /// that a store on an erratic link cannot keep the time from the others.
    pub(super) fn note_request(&mut self, now: Micros, from: StoreLocation, probe: ClockProbe) -> bool {
        let begins_round = self.is_trusted() && self.is_in_step(now, from, probe) == Some(false);
        if begins_round {
            self.begin_round(now);
        }
        self.requests.insert(from, (probe, now));
        if !self.is_trusted() {
            self.waiting.insert(from);
        }
        begins_round
    }

    /// Compares the controller's clock with the samples of `voters` nodes. Returns the stores that should ask again.
    pub(super) fn judge(
        &mut self,
        now: Micros,
        clock: WallClock,
        samples: &[Sample],
        voters: usize,
    ) -> BTreeSet<StoreLocation> {
        let fresh = || samples.iter().filter(|sample| self.is_fresh(sample.sent));
        let bounds: Vec<ClockBounds> = fresh().map(|sample| sample.bounds).collect();
        let median = ClockBounds::of_median(&bounds, voters);
        let is_plausible =
            |time: ClockBounds| median.is_none_or(|median| median.gap_micros(time) <= CLOCK_SKEW_MICROS_MAX);

        // Without a majority, the nodes that reply vote with the time that they have. The later time wins a tie.
        // But the controller wins none until most nodes have voted, because a late reply may still outvote it.
        let times = fresh().filter_map(|sample| sample.cluster).filter(|time| is_plausible(*time));
        let (agreeing, rivals): (Vec<i64>, Vec<i64>) = times
            .map(|time| time.nearest(clock).micros_ahead_of(clock))
            .partition(|micros_ahead| micros_ahead.unsigned_abs() <= CLOCK_SKEW_MICROS_MAX);
        let has_later_rival = rivals.iter().any(|micros_ahead| *micros_ahead > 0);
        let votes = 1 + agreeing.len() + rivals.len();
        let lacks_votes = votes <= voters / 2 && !mutant!("tie-won-before-most-have-voted");
        let is_outvoted = rivals.len() + usize::from(has_later_rival || lacks_votes) > agreeing.len() + 1;

        // A round does not end before some other node has replied. Any node that asks for the time can do that.
        let is_alone = bounds.len() < 2 && !mutant!("new-controller-trusts-its-time");
        let is_round_open = self.awaits_replies(now) || is_alone || mutant!("holdover-time-withheld");

        self.verdict = if !is_plausible(ClockBounds::exactly(clock)) {
            Verdict::Contradicted
        } else if median.and_then(|median| median.middle(CLOCK_SKEW_MICROS_MAX)).is_some() {
            Verdict::Trusted
        } else if bounds.len() < voters && is_round_open {
            Verdict::Pending
        } else if is_outvoted && !mutant!("holdover-sets-clocks-back") {
            Verdict::Disputed
        } else {
            Verdict::Trusted
        };
        if self.is_trusted() { std::mem::take(&mut self.waiting) } else { BTreeSet::new() }
    }
}
