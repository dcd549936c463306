//! Commands that run the tests which are too long for the default suite, or need other programs.
//!
//! - [`chaos`]: injects faults into clusters of real processes.
//! - [`fuzz`]: runs the fuzzers.
//! - [`long`]: runs every ignored test, the long forms of other tests, and the instruction counts.
//! - [`mutants`]: checks that the simulator finds injected bugs.
//! - [`upgrade`]: upgrades a cluster of an earlier version under load.

pub(crate) mod chaos;
pub(crate) mod fuzz;
pub(crate) mod long;
pub(crate) mod mutants;
pub(crate) mod upgrade;
