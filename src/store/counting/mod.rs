//! What only counting shards have: tables of counters, their namespaces and their scans.

pub(super) mod memory_use;
pub(super) mod namespaces;
pub(crate) mod scans;
pub(super) mod tables;
