//! When to send a hedged request: a second attempt at another server, while the first one is still in flight.
//!
//! A server may hang, or be cut off from the nodes that it needs, and still accept requests. A client can tell only by
//! the time that passes. So it measures the latency of answers, with a smoothed mean and deviation as in TCP (RFC
//! 6298), and if an answer takes much longer, it also sends the request to another server. It still counts once.
//!
//! If the whole cluster is slow, this must not double its load. So hedged requests have a budget: a client earns one by
//! a certain number of answers. Long transfers have such a budget in bytes, too.

use dkc_types::limits::{CLIENT_ANSWERS_PER_HEDGE, CLIENT_HEDGE_MICROS_MIN, CLIENT_HEDGES_MAX};

/// The first budget for hedged long transfers, bytes.
const BUDGET_BYTES_FIRST: usize = 128 << 10;
/// The largest such budget, bytes.
const BUDGET_BYTES_MAX: usize = 4 << 20;

/// The measured latency, and the budget for hedged requests.
#[derive(Debug)]
pub(super) struct HedgePolicy {
    mean_micros: u64,
    deviation_micros: u64,
    /// The budget, in answers.
    budget: u32,
    budget_bytes: usize,
}

impl HedgePolicy {
    /// Starts without measurements, and with a full budget.
    pub(super) fn new() -> HedgePolicy {
        let budget = CLIENT_HEDGES_MAX * CLIENT_ANSWERS_PER_HEDGE;
        HedgePolicy { mean_micros: 0, deviation_micros: 0, budget, budget_bytes: BUDGET_BYTES_FIRST }
    }

    /// Records the latency of an answer.
    pub(super) fn answered(&mut self, micros: u64) {
        let off = micros.abs_diff(self.mean_micros);
        self.deviation_micros = self.deviation_micros - self.deviation_micros / 4 + off / 4;
        self.mean_micros = self.mean_micros - self.mean_micros / 8 + micros / 8;
        self.budget = (self.budget + 1).min(CLIENT_HEDGES_MAX * CLIENT_ANSWERS_PER_HEDGE);
    }

    /// Records the size of an operation that has got its reply.
    pub(super) fn earn_bytes(&mut self, bytes: usize) {
        self.budget_bytes = (self.budget_bytes + bytes / CLIENT_ANSWERS_PER_HEDGE as usize).min(BUDGET_BYTES_MAX);
    }

    /// Whether the budget in bytes allows a hedged request of this size.
    pub(super) fn can_afford(&self, transfer_bytes: usize) -> bool {
        transfer_bytes <= self.budget_bytes
    }

    /// How long to wait for an answer before sending a hedged request.
    pub(super) fn hedge_delay_micros(&self) -> u64 {
        self.mean_micros.saturating_add(4 * self.deviation_micros).max(CLIENT_HEDGE_MICROS_MIN)
    }

    /// Takes a hedged request from the budget. Returns whether there was one left.
    pub(super) fn take_hedge(&mut self, transfer_bytes: usize) -> bool {
        let is_left = self.budget >= CLIENT_ANSWERS_PER_HEDGE && self.can_afford(transfer_bytes);
        if is_left {
            self.budget -= CLIENT_ANSWERS_PER_HEDGE;
            self.budget_bytes -= transfer_bytes;
        }
        is_left
    }
}

#[cfg(test)]
mod tests {
    use crate::core::hedging::*;

    #[test]
    fn answers_are_late_when_they_take_much_longer_than_usual() {
        let mut hedging = HedgePolicy::new();
        (0..100).for_each(|_| hedging.answered(1_000));
        assert_eq!(hedging.hedge_delay_micros(), CLIENT_HEDGE_MICROS_MIN, "never at once");
        (0..100).for_each(|_| hedging.answered(2_000_000));
        assert!((1_900_000..3_000_000).contains(&hedging.hedge_delay_micros()), "{hedging:?}");
    }

    #[test]
    fn hedged_requests_have_a_budget() {
        let mut hedging = HedgePolicy::new();
        let count = |hedging: &mut HedgePolicy| (0..1_000).filter(|_| hedging.take_hedge(0)).count() as u32;
        assert_eq!(count(&mut hedging), CLIENT_HEDGES_MAX);
        (0..3 * CLIENT_ANSWERS_PER_HEDGE).for_each(|_| hedging.answered(1));
        assert_eq!(count(&mut hedging), 3);
    }
}
