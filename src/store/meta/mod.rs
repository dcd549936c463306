//! What only the meta shard has: the cluster state and its controller, the list of sessions, and the cluster's clock.

pub(super) mod cluster_clock;
pub(super) mod controller;
pub(super) mod sessions;
