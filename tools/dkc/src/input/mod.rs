//! Connects the reader of `dkc count` and `dkc import` to files and to the cluster: `source` opens the input, `sink`
//! receives its keys, and `progress` says how far it was read. `backups` opens and checks backup files.

pub(crate) mod backups;
pub(crate) mod progress;
pub(crate) mod sink;
pub(crate) mod source;
