//! The integration tests, in one binary: real processes, sockets and disks, and short runs of the simulator.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests start processes and read clocks")]

mod admin;
mod bench;
mod bounds;
mod catch_up;
mod chaos;
mod cluster;
mod count;
mod exact;
mod exports;
mod failover;
mod faulty_disk;
mod fork;
mod freed_memory;
mod grow;
mod hostile;
mod inspect;
mod kill;
mod killed_checkpoints;
mod local_reads;
mod moves;
mod namespaces;
mod old_copies;
mod outsiders;
mod probe;
mod proxy;
mod raw;
mod readme;
mod released;
mod restarts;
mod server;
mod sim;
mod start;
mod upgrade;
mod writers;
mod wrong_disks;
