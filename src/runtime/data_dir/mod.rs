//! The files that identify a node and its cluster, and the lock of the data directory.

pub(crate) mod checksummed_file;
pub mod clock_file;
pub mod cluster_file;
pub(crate) mod invitation_file;
pub mod lock;
pub mod node;
pub(crate) mod nodes_file;
pub mod permissions;
pub(crate) mod rebuild_file;
mod sealed_secrets;
pub(crate) mod secret_file;
pub(crate) mod zone_file;
