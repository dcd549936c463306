//! Backups, and ways back from damaged or lost disks.

mod backups;
mod event_ids;
mod groups;
mod large_group;
mod one_shard;
mod rebuild;
mod replica_checks;
mod salvage;
mod scrubbing;
