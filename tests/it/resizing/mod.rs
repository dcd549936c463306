//! Nodes that join, drain and leave.

mod addresses;
mod busy_namespaces;
pub(crate) mod drain;
pub(crate) mod grow;
pub(crate) mod idle;
pub(crate) mod moves;
mod single_server;
mod splits;
mod stores;
mod zones;
