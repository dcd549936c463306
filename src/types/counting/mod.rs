//! The data model: keys, namespaces, and the ways to change and read counters.

pub mod bounds;
pub mod calendar;
pub mod closing;
pub mod consistency;
pub mod event;
pub mod event_time;
pub mod hasher;
pub mod held_back;
pub mod keys;
pub mod metering;
pub mod namespace;
pub mod one_shard;
pub mod operation;
pub mod ranking;
pub mod reservation;
pub mod throttle;
pub mod totals;
pub mod update;
