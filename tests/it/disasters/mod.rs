//! Backups, and ways back from damaged or lost disks.

mod backups;
mod replica_checks;
mod salvage;
mod scrubbing;
