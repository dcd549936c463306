//! A simulator for the Raft core alone: replicas of several groups on several stores, with faults of networks, disks,
//! clocks and operators. All choices come from a finite string of bytes.
//!
//! | file | what it is |
//! |---|---|
//! | `entropy` | where choices come from: bytes that run out, or an enumeration of all sequences |
//! | `swarm` | the parameters of a run: its size, and how often each kind of event happens |
//! | `world`, `checks` | the stores, the events of a step, and the checks after it |
//! | `store`, `disk`, `network` | replicas that share a log; what survives a crash; lost and delayed messages |
//! | `group_model` | the reference model that the laws of Raft are checked against |
//! | `liveness` | the second part of a run: all faults are healed, and every group must make progress |
//! | `shrink` | makes a failing string of bytes small |
//!
//! After every step, these laws are checked for the replica that was touched:
//!
//! - election safety, log matching, leader completeness, state machine safety;
//! - a newly committed entry is durable on a quorum, by plain counting;
//! - no committed entry changes or is truncated;
//! - checkpoint ≤ applied ≤ committed ≤ last;
//! - term, commit index and applied index of a running replica never go back. After a crash it is in no earlier term
//!   than it had told others. It votes once per term, also across crashes;
//! - reads are linearizable;
//! - a refused proposal is in no log, and an accepted one is at a single index;
//! - a group never returns to an older placement;
//! - a leader hears from a quorum, and its disk makes progress.

mod checks;
mod disk;
mod entropy;
mod group_model;
mod liveness;
mod network;
mod report;
mod shrink;
mod store;
mod swarm;
#[cfg(test)]
mod tests;
mod world;

use dkc_testkit::mutant::{self, Mutant, Search};
pub use entropy::{Entropy, Odometer};
pub use report::{Report, Violation};
pub use shrink::shrink;
use swarm::{Action, Swarm};
pub use world::Tracer;
use world::World;

/// Bytes of entropy of a run that is made from a seed.
pub const RUN_BYTES: usize = 3_000;

/// Runs the bytes that a seed expands to.
///
/// # Errors
/// A law that was broken.
pub fn run(seed: u64) -> Result<Report, Violation> {
    run_bytes(bytes_of(seed), None).map_err(|violation| Violation { seed: Some(seed), ..violation })
}

/// Runs seeds with an injected bug until one notices it, `runs_max` at most.
#[must_use]
pub fn search(mutant: &Mutant, first: u64, runs_max: u64) -> Search {
    mutant::search(mutant, (first..).take(runs_max as usize), |seed| match run(seed) {
        Ok(report) => (report.steps, None),
        Err(violation) => (violation.step, Some(violation.what)),
    })
}

/// The bytes that a seed expands to.
#[must_use]
pub fn bytes_of(seed: u64) -> Vec<u8> {
    match Entropy::of_seed(seed, RUN_BYTES) {
        Entropy::Bytes(bytes, _) => bytes,
        Entropy::Every(_) => Vec::new(),
    }
}

/// Runs a string of bytes, and tells `tracer` every event.
///
/// # Errors
/// A law that was broken.
pub fn run_bytes(bytes: Vec<u8>, tracer: Option<Tracer>) -> Result<Report, Violation> {
    run_world(World::new(Entropy::Bytes(bytes, 0), tracer))
}

/// Runs *every* sequence of this many choices, and returns how many there were. Each run begins with three stores, a
/// leader, and an entry that it has just proposed. The possible events: a packet arrives or is lost, a disk completes a
/// write, a store crashes or starts, time passes, an entry is proposed. A step takes one or two choices.
///
/// # Errors
/// A law that was broken.
pub fn run_every(choices_max: usize) -> Result<u64, Violation> {
    let mut odometer = Odometer::new(choices_max);
    let violation = |world: &World, what| Violation { seed: None, step: world.report.steps, what };
    let mut runs = 0;
    loop {
        runs += 1;
        let mut world = World::of(Swarm::plain(3, EVERY), Entropy::Every(Odometer::new(0)), None);
        let drive = |world: &mut World| {
            begin(world)?;
            world.entropy = Entropy::Every(odometer.clone());
            while world.step()? {}
            Ok(())
        };
        drive(&mut world).map_err(|what| violation(&world, what))?;
        if let Entropy::Every(used) = world.entropy {
            odometer = used;
        }
        if !odometer.advance() {
            return Ok(runs);
        }
    }
}

/// The events of which all sequences are tried.
const EVERY: &[Action] =
    &[Action::Deliver, Action::Write, Action::Lose, Action::Crash, Action::Tick, Action::Start, Action::Propose];

fn begin(world: &mut World) -> Result<(), String> {
    for at in 0..world.stores.len() {
        world.start(at)?;
    }
    world.elect(0)?;
    for at in 0..world.stores.len() {
        world.propose_at(at, 0)?;
    }
    Ok(())
}

fn run_world(mut world: World) -> Result<Report, Violation> {
    let outcome = drive(&mut world);
    let step = world.report.steps;
    outcome.map(|()| world.report).map_err(|what| Violation { seed: None, step, what })
}

fn drive(world: &mut World) -> Result<(), String> {
    for at in 0..world.stores.len() {
        world.start(at)?;
    }
    while world.step()? {}
    world.recover()
}
