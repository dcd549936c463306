//! Thin layers over the operating system: clocks, threads, memory, signals, systemd and file systems.

pub mod affinity;
pub(crate) mod c_library;
pub mod clock;
pub mod cores;
pub mod disk_space;
pub(crate) mod durable_directory;
pub mod executors;
pub(crate) mod file_reader;
pub mod file_system;

pub(crate) mod helper_thread;
pub mod journal;
pub mod memory;
pub(crate) mod owner;
pub(crate) mod prefault;
pub mod process_usage;
pub(crate) mod read_ahead;
pub(crate) mod sd_notify;
pub(crate) mod signals;
pub mod tasks;
pub(crate) mod tcp;
pub(crate) mod time_zones;
