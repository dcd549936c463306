//! Tests of the `dkc` program. They are one binary, because each further one has to be compiled and linked.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests start processes")]

mod backups;
mod commands;
mod databases;
#[path = "../../../../tests/environment.rs"]
mod environment;
mod files;
mod holds;
mod image;
mod imports;
mod interrupt;
mod loads;
mod merging;
mod metered;
mod named;
mod namespaces;
mod nodes;
mod options;
mod quotas;
mod reader;
mod stalls;
