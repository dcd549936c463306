//! Backups, and ways back from damaged or lost disks.

mod backups;
mod salvage;
mod scrubbing;
