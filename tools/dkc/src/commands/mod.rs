//! The commands that send a few requests. `count`, `import`, `export`, `backup` and `inspect` have folders of their
//! own.

pub(crate) mod change;
pub(crate) mod cluster;
mod disk_io;
pub(crate) mod event;
pub(crate) mod expiry;
pub(crate) mod hot;
pub(crate) mod namespace;
mod open_nodes;
pub(crate) mod operator;
pub(crate) mod programs;
mod quotas;
pub(crate) mod rates;
pub(crate) mod read;
pub(crate) mod resolve;
mod rotation;
pub(crate) mod session;
pub(crate) mod status;
mod status_shards;
pub(crate) mod throttle;
pub(crate) mod user;
pub(crate) mod watch;
