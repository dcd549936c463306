//! Processes that die, disks that fail, networks that split, and clients that break the rules.

pub(crate) mod balancer_check;
pub(crate) mod catch_up;
pub(crate) mod chaos;
pub(crate) mod connections;
pub(crate) mod degraded;
pub(crate) mod exact;
pub(crate) mod exit;
mod full_nodes;
pub(crate) mod full_shutdown;
pub(crate) mod hostile;
mod hung_shards;
pub(crate) mod killed_checkpoints;
pub(crate) mod local_reads;
pub(crate) mod lost_shards;
pub(crate) mod no_majority;
pub(crate) mod old_copies;
pub(crate) mod outage;
pub(crate) mod restarts;
pub(crate) mod stalled_disks;
pub(crate) mod wrong_disks;
