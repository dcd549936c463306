//! A store's copy of the marks of sick nodes. A new controller begins with the copy of its own store.

use dkc_cluster::health::{Mark, Sickness};
use dkc_types::cluster::since;
use dkc_types::ids::{Micros, NodeId};

/// No mark lasts longer without a renewal.
pub(crate) const MARK_MICROS_MAX: u64 = 120_000_000;

/// The controller's last list of marks.
#[derive(Default)]
pub(crate) struct Marks {
    received_at: Micros,
    marks: Vec<Mark>,
}

impl Marks {
    pub(crate) fn new(received_at: Micros, marks: Vec<Mark>) -> Marks {
        Marks { received_at, marks }
    }

    /// The marks that have not expired.
    pub(crate) fn at(&self, now: Micros) -> impl Iterator<Item = Mark> {
        self.marks.iter().filter_map(move |mark| {
            let micros_left = mark.micros_left.min(MARK_MICROS_MAX).checked_sub(since(now, self.received_at))?;
            Some(Mark { micros_left, ..*mark })
        })
    }

    pub(crate) fn of(&self, now: Micros, node: NodeId) -> Option<Sickness> {
        self.at(now).find(|mark| mark.node == node).map(|mark| mark.sickness)
    }
}
