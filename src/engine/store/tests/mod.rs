//! Tests of whole stores.

mod bounds;
mod budget;
mod calls;
mod checkpoint;
mod checks;
mod compression;
mod deposed;
mod expiry;
pub(super) mod fixtures;
mod flow;
mod follower;
mod idle;
mod idle_sessions;
mod indexes;
mod install;
mod leaders;
mod moved_node;
mod scan;
mod scrub;
mod session;
mod sick_nodes;
mod split;
mod store;
mod top;
