//! Damaged files, lost disks and forged replicas, and the ways back: scrubbing, rebuild, salvage and backups.

pub(super) mod backups;
mod drills;
pub(super) mod forgery;
mod lost_disks;
mod rebuilds;
mod scrubbing;
