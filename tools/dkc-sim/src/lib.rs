//! The simulator: runs the engine in one thread, with simulated time, disks, networks and clients, all from one seed.
//!
//! The library may not do I/O, read a clock or depend on the runtime. Only the program `dkc-sim` starts threads and prints.
//!
//! | file | what it is |
//! |---|---|
//! | `disk` | a disk that separates what reads see from what survives a power failure, and that injects faults |
//! | `physics` | how long links and disks take: bandwidth, delay, queues, syncs |
//! | `world` | nodes, networks and clients, and a scheduler that picks the next event; any step may crash |
//! | `workload` | the requests that clients send |
//! | `ledger` | every entry that was ever in the log, also those in segments that have been freed |
//! | `lineage` | how shards that were split relate to their children |
//! | `replay` | what a log means, implemented a second time and as simply as possible |
//! | `model` | checks every answer against the replayed log |
//! | `deadlines` | conditional operations, implemented a second time, and checks of expiry against the clocks |
//! | `events` | event ids, implemented a second time, and a broker that delivers events again |
//! | `holds` | holds, implemented a second time, and workers that reserve, settle and release |
//! | `metering` | worlds with a metered namespace: stored limits, linked calls and billing, implemented a second time |
//! | `trending` | checks answers about windows of time |
//! | `disasters` | salvages damaged copies of some nodes' disks, and checks counts and reports |
//! | `ranges` | checks replies to range reads |
//! | `audit` | the same checks for clients of real processes |
//! | `consensus` | a second simulator, for the Raft core alone: several replicas of several groups |
//! | `flow` | loads that never pause, to check what light requests wait for, and that bulk loads get their share |
//! | `scans` | scans of many pieces, while leaders change |
//! | `sabotage` | faults of the simulated runtime that can be switched on, to test the checks |
//! | `args` | the command line of `dkc-sim` |
//! | `report` | what a run did and what it found wrong |
//!
//! A run depends on its seed alone, so the seed reproduces a failure: `dkc-sim SEED` runs it again and prints every
//! event. [`Sabotage`] breaks one guarantee of the runtime on purpose; a test shows that the checks notice each of
//! them.

pub mod args;
pub mod audit;
pub mod consensus;
mod deadlines;
mod disasters;
mod disk;
#[cfg(test)]
#[path = "../../../tests/environment.rs"]
mod environment;
mod events;
#[cfg(test)]
mod flow;
mod hashes;
mod holds;
mod ledger;
mod lineage;
mod metering;
mod model;
mod namespace_changes;
mod physics;
mod ranges;
mod replay;
mod report;
mod sabotage;
#[cfg(test)]
mod scans;
mod tables;
mod trending;
mod workload;
mod world;

pub use disk::Faults;
pub use metering::metered_seed;
pub use report::{Report, Violation};
pub use sabotage::Sabotage;
pub use world::{
    Tracer, World, one_shard_seed, run, run_sabotaged, run_traced, search, seed_with_splits, sick_seed, slow_seed,
};
