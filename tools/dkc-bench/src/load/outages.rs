//! The times in which a node had broken connections. All generator threads share them, so a restart is named once,
//! however many connections it breaks.

use crate::plan::Plan;
use crate::warn;
use dkc::types::ids::NodeNumber;
use serde::{Deserialize, Serialize};
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

/// The time from the first broken connection of a node until all its connections are back.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Outage<N = u32> {
    /// Its number. `None` if the address belongs to no store, like that of a load balancer.
    pub(crate) node: Option<N>,
    /// The address of the first broken connection, and why it broke.
    pub(crate) address: String,
    pub(crate) reason: String,
    /// Seconds since the end of the warm-up; 0 within it.
    pub(crate) start_seconds: f64,
    /// `None` if a connection was still broken at the end of the run.
    pub(crate) end_seconds: Option<f64>,
    /// Why the last attempt to dial has failed.
    pub(crate) dial_error: Option<String>,
    /// Connections that are broken now.
    #[serde(skip)]
    broken: usize,
}

impl Outage {
    /// The node and its address.
    pub(crate) fn place(&self) -> String {
        place(self.node.map(NodeNumber), &self.address)
    }
}

/// An address, with the number of its node if that is known.
pub(crate) fn place(node: Option<NodeNumber>, address: &str) -> String {
    node.map_or_else(|| address.to_owned(), |node| format!("node {} at {address}", node.0))
}

/// The outages of a run.
pub(crate) struct Outages {
    measured_from: Instant,
    state: Mutex<State>,
}

struct State {
    list: Vec<Outage>,
    /// When any connection had its last answer, or the start of the run.
    last_answer: Instant,
}

impl State {
    /// The outage of the node at an address, if it has not ended.
    fn open(&mut self, plan: &Plan, address: &str) -> Option<&mut Outage> {
        let node = plan.node_at(address).map(|node| node.0);
        let is_of_node = |outage: &Outage| outage.node == node && (node.is_some() || outage.address == address);
        self.list.iter_mut().rfind(|outage| outage.broken > 0 && is_of_node(outage))
    }
}

impl Outages {
    pub(crate) fn new(plan: &Plan, start: Instant) -> Outages {
        let state = Mutex::new(State { list: Vec::new(), last_answer: start });
        Outages { measured_from: start + plan.warmup, state }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no generator panics")
    }

    fn seconds(&self) -> f64 {
        Instant::now().saturating_duration_since(self.measured_from).as_secs_f64()
    }

    pub(crate) fn note_answer(&self, at: Instant) {
        let mut state = self.state();
        state.last_answer = state.last_answer.max(at);
    }

    pub(crate) fn last_answer(&self) -> Instant {
        self.state().last_answer
    }

    /// Records a broken connection. The first one of a node is printed.
    pub(crate) fn note_break(&self, plan: &Plan, address: &str, reason: &str) {
        let mut state = self.state();
        if let Some(outage) = state.open(plan, address) {
            outage.broken += 1;
            return;
        }
        let outage = Outage {
            node: plan.node_at(address).map(|node| node.0),
            address: address.to_owned(),
            reason: reason.to_owned(),
            start_seconds: self.seconds(),
            end_seconds: None,
            dial_error: None,
            broken: 1,
        };
        warn(&format!("{:.1} s: lost {}: {reason}", outage.start_seconds, outage.place()));
        state.list.push(outage);
    }

    pub(crate) fn note_failed_dial(&self, plan: &Plan, address: &str, error: String) {
        if let Some(outage) = self.state().open(plan, address) {
            outage.dial_error = Some(error);
        }
    }

    /// Records a connection that is back. The last one of a node is printed.
    pub(crate) fn note_return(&self, plan: &Plan, address: &str) {
        let mut state = self.state();
        let Some(outage) = state.open(plan, address) else { return };
        outage.broken -= 1;
        if outage.broken == 0 {
            let seconds = self.seconds();
            (outage.end_seconds, outage.dial_error) = (Some(seconds), None);
            warn(&format!("{seconds:.1} s: {} is back", outage.place()));
        }
    }

    pub(crate) fn into_list(self) -> Vec<Outage> {
        std::mem::take(&mut self.state().list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_lasts_until_all_connections_of_its_node_are_back() {
        let mut plan = Plan::parse(&[]).expect("valid");
        plan.nodes = [("a:1", 1), ("a:2", 1), ("b:1", 7)].map(|(at, node)| (at.to_owned(), NodeNumber(node))).into();
        let outages = Outages::new(&plan, Instant::now());
        ["a:2", "b:1", "a:1", "b:1", "balancer:1"].iter().for_each(|at| outages.note_break(&plan, at, "reset"));
        ["a:1", "b:1"].iter().for_each(|at| outages.note_failed_dial(&plan, at, "refused".to_owned()));
        ["a:1", "a:2", "b:1"].iter().for_each(|at| outages.note_return(&plan, at));
        outages.note_break(&plan, "a:1", "reset");

        let list = outages.into_list();
        let places: Vec<String> = list.iter().map(Outage::place).collect();
        assert_eq!(places, ["node 1 at a:2", "node 7 at b:1", "balancer:1", "node 1 at a:1"]);
        let ends: Vec<_> = list.iter().map(|at| (at.end_seconds.is_some(), at.dial_error.as_deref())).collect();
        assert_eq!(ends, [(true, None), (false, Some("refused")), (false, None), (false, None)]);
    }
}
