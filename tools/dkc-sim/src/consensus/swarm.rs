//! The parameters of a run: how many stores and groups there are, and how often each event happens. They are drawn again
//! for each run (*swarm testing*). So runs differ more than they would with fixed probabilities: some never lose a
//! packet, some lose every third.

use super::entropy::Entropy;

/// The events of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// A packet arrives.
    Deliver,
    /// A packet arrives, and will arrive again.
    Repeat,
    /// A packet is lost.
    Lose,
    /// A store's disk makes progress.
    Write,
    /// Time passes until the next timeout.
    Tick,
    /// An entry is proposed.
    Propose,
    /// A read is requested.
    Read,
    /// A store crashes.
    Crash,
    /// A store starts.
    Start,
    /// All stores crash and start again.
    Outage,
    /// Links between stores are cut.
    Cut,
    /// All links work again.
    Heal,
    /// A disk hangs, or recovers.
    HangDisk,
    /// The clock jumps forward.
    JumpClock,
    /// A checkpoint is begun or completed.
    Checkpoint,
    /// A replica drops applied entries from memory.
    Forget,
    /// A configuration change is requested.
    Change,
    /// A leadership transfer is requested.
    Transfer,
    /// Stores stop applying committed entries, or apply them again.
    PauseApply,
    /// A store's clock stops, or runs again.
    StopClock,
}

#[derive(Clone, Debug)]
pub(super) struct Swarm {
    pub(super) stores: usize,
    pub(super) groups: usize,
    pub(super) voters: usize,
    /// Whether packets are reordered.
    pub(super) reorders: bool,
    /// Whether stores have stopped applying committed entries.
    pub(super) apply_paused: bool,
    /// Stores that stay down at first when everything is healed, at most.
    pub(super) absent: usize,
    /// Proposals in a step, at most.
    pub(super) burst: usize,
    /// Entries in one message, at most.
    pub(super) batch: usize,
    /// Whether commit updates wait for entries, as in a real store.
    pub(super) coalesces: bool,
    /// The event for each choice. An event is listed as often as its share.
    actions: Vec<Action>,
}

/// Events that happen in every run, with their usual shares.
const USUAL: &[(Action, usize)] =
    &[(Action::Deliver, 90), (Action::Write, 50), (Action::Tick, 9), (Action::Propose, 12), (Action::Start, 3)];

/// Events that only some runs have, with their largest shares.
const HOSTILE: &[(Action, usize)] = &[
    (Action::Repeat, 16),
    (Action::Lose, 24),
    (Action::Read, 12),
    (Action::Crash, 4),
    (Action::Outage, 3),
    (Action::Cut, 4),
    (Action::HangDisk, 3),
    (Action::JumpClock, 2),
    (Action::Checkpoint, 8),
    (Action::Forget, 8),
    (Action::Change, 30),
    (Action::Transfer, 4),
    (Action::PauseApply, 3),
    (Action::StopClock, 4),
];

impl Swarm {
    pub(super) fn draw(entropy: &mut Entropy) -> Swarm {
        let mut below = |bound: u64| entropy.below(bound).unwrap_or(0) as usize;
        let stores = 3 + [0, 0, 0, 1, 2, 2, 3, 4][below(8)];
        let groups = [1, 1, 1, 1, 1, 2, 3, 4][below(8)];
        let voters = [3, 3, 3, 2, 1, 4, 5, 5][below(8)].min(stores);
        let reorders = below(3) > 0;
        let burst = [1, 1, 3, 12][below(4)];
        let choice = below(32);
        let (batch, coalesces) = ([1_024, 1, 2, 5][choice % 4], choice % 8 >= 4);
        let absent = [0, 0, 1, 2][choice / 8];
        let mut actions = Vec::new();
        for &(action, share) in USUAL {
            actions.extend(std::iter::repeat_n(action, share));
        }
        for &(action, most) in HOSTILE {
            // Half of the runs do not have this event.
            let share = below(16);
            let share = if share < 8 { 0 } else { (most * (share - 7)).div_ceil(8) };
            actions.extend(std::iter::repeat_n(action, share));
            if action == Action::Cut && share > 0 {
                actions.extend([Action::Heal; 3]);
            }
        }
        Swarm { stores, groups, voters, reorders, apply_paused: false, absent, burst, batch, coalesces, actions }
    }

    /// Only the given events, in equal shares: for trying every sequence.
    pub(super) fn plain(stores: usize, actions: &[Action]) -> Swarm {
        let actions = actions.to_vec();
        Swarm {
            stores,
            groups: 1,
            voters: stores,
            reorders: true,
            apply_paused: false,
            absent: 0,
            burst: 1,
            batch: 2,
            coalesces: false,
            actions,
        }
    }

    pub(super) fn choices(&self) -> u64 {
        self.actions.len() as u64
    }

    pub(super) fn action(&self, choice: u64) -> Action {
        self.actions[choice as usize]
    }
}
