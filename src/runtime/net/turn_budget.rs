//! Limits the input that a store takes in one turn, and the share of each connection.

/// How many inputs a store handles in one loop iteration, so that no kind of input starves another.
const TURN_INPUTS_MAX: usize = 512;
/// How many bytes a store receives, parses and replies by itself in one loop iteration, give or take one request. The
/// log is written and heartbeats leave at the end of an iteration, so it must not last long.
const TURN_BYTES_MAX: usize = 1 << 20;
/// Fairness: how many requests of one connection are handled before the others get their turn. If a hundred connections
/// have a thousand requests waiting on each, a new one waits for a few loop iterations and not for a hundred.
const VISIT_INPUTS_MAX: usize = 16;
/// Fairness: how many bytes of one connection's requests are read before the others get their turn, give or take one
/// request.
pub(super) const VISIT_BYTES_MAX: usize = 256 << 10;

/// A budget of inputs and bytes: how much a turn may still take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TurnBudget {
    inputs: usize,
    bytes: usize,
    /// What was spent beyond the budget. The turn pays for the overdraft of a share.
    overdraft_bytes: usize,
}

impl TurnBudget {
    /// The budget of a whole turn.
    #[must_use]
    pub fn of_a_turn() -> TurnBudget {
        TurnBudget { inputs: TURN_INPUTS_MAX, bytes: TURN_BYTES_MAX, overdraft_bytes: 0 }
    }

    /// Whether another input may be taken.
    #[must_use]
    pub fn is_left(self) -> bool {
        self.inputs > 0 && self.bytes > 0
    }

    /// What is left, but at least the share of one connection.
    #[must_use]
    pub fn or_a_share(self) -> TurnBudget {
        TurnBudget {
            inputs: self.inputs.max(VISIT_INPUTS_MAX),
            bytes: self.bytes.max(VISIT_BYTES_MAX),
            overdraft_bytes: 0,
        }
    }

    /// The share of one connection.
    pub(super) fn share(self) -> TurnBudget {
        TurnBudget {
            inputs: self.inputs.min(VISIT_INPUTS_MAX),
            bytes: self.bytes.min(VISIT_BYTES_MAX),
            overdraft_bytes: 0,
        }
    }

    /// Subtracts what was used of a share.
    pub(super) fn settle(&mut self, share: TurnBudget, left: TurnBudget) {
        self.inputs -= share.inputs - left.inputs;
        self.spend_bytes(share.bytes - left.bytes + left.overdraft_bytes);
    }

    /// Uses the budget for one input of this many bytes.
    pub fn spend(&mut self, bytes: usize) {
        self.inputs = self.inputs.saturating_sub(1);
        self.spend_bytes(bytes);
    }

    /// Uses the budget for bytes that were received, parsed or encoded.
    pub(super) fn spend_bytes(&mut self, bytes: usize) {
        self.overdraft_bytes += bytes.saturating_sub(self.bytes);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}
