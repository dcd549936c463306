//! Decides when a stopping store hands over the leadership of its shards.
//!
//! From that moment its replicas take no writes. If all nodes stop together, no other replica does either, and the
//! pipelines that Redis clients are finishing on any node would fail. So a busy store keeps leading for a moment.

use crate::types::ids::Micros;

/// How long a busy store keeps leading. A store is busy if it has written its log within the same time before the stop.
const DELAY_MICROS: u64 = 250_000;

/// The timer for the handover.
#[derive(Default)]
pub(super) struct Handover {
    busy_until: Micros,
    due_at: Option<Micros>,
}

impl Handover {
    pub(super) fn note_log_write(&mut self, now: Micros) {
        self.busy_until = now.plus(DELAY_MICROS);
    }

    /// The stop begins. A store without peers takes writes until it exits, so it needs no delay.
    pub(super) fn schedule(&mut self, now: Micros, has_peers: bool) {
        self.due_at = Some(if has_peers && now < self.busy_until { now.plus(DELAY_MICROS) } else { now });
    }

    /// When the handover is due, if it is scheduled and has not begun.
    pub(super) fn deadline(&self) -> Option<Micros> {
        self.due_at
    }

    /// Whether to begin the handover now. This is true only once.
    pub(super) fn take_due(&mut self, now: Micros) -> bool {
        self.due_at.take_if(|due_at| *due_at <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::{DELAY_MICROS, Handover, Micros};

    #[test]
    fn only_a_busy_store_with_peers_delays_its_handover() {
        for (stop_at, has_peers, delay) in [(9, true, DELAY_MICROS), (9, false, 0), (DELAY_MICROS, true, 0)] {
            let mut handover = Handover::default();
            handover.note_log_write(Micros(0));
            handover.schedule(Micros(stop_at), has_peers);

            // Further writes do not extend the delay.
            let due_at = stop_at + delay;
            handover.note_log_write(Micros(due_at - 1));
            assert_eq!([due_at - 1, due_at, due_at].map(|now| handover.take_due(Micros(now))), [false, true, false]);
        }
    }
}
