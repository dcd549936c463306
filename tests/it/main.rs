//! The integration tests beyond the quick tier, in one binary: real processes, sockets and disks.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests start processes and read clocks")]

mod admin;
mod back_ends;
mod clients;
mod console;
mod defaults;
mod deployment;
mod disasters;
#[path = "../environment.rs"]
mod environment;
mod faults;
mod freed_memory;
mod harness;
mod inspect;
mod many_stores;
mod memory_limit;
mod migration;
mod network;
mod permissions;
mod readme;
mod released;
mod released_metering;
mod resizing;
mod security;
mod start;
mod upgrade;
