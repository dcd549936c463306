//! Commands that run the tests which are too long for the default suite, or need other programs.
//!
//! - [`acceptance`]: runs the tests that are too large for the default suite.
//! - [`chaos`]: injects faults into clusters of real processes; also measures failover, catch-up and growth.
//! - [`freed_memory`]: measures the end of a large period, the drop of a large namespace, and many deletes.
//! - [`fuzz`]: runs the fuzzers.
//! - [`kill`]: kills a server under load many times.
//! - [`mutants`]: checks that the simulator finds injected bugs.
//! - [`network`]: checks that clusters stay up on slow links and disks, and under overload.
//! - [`outsiders`]: counts with unmodified Redis clients.
//! - [`upgrade`]: upgrades a cluster of an earlier version under load.

pub(crate) mod acceptance;
pub(crate) mod chaos;
pub(crate) mod freed_memory;
pub(crate) mod fuzz;
pub(crate) mod kill;
pub(crate) mod mutants;
pub(crate) mod network;
pub(crate) mod outsiders;
pub(crate) mod upgrade;
