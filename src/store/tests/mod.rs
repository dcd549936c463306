//! Tests of whole stores.

mod checkpoint;
mod follower;
mod install;
mod moved_node;
mod scan;
mod session;
mod store;
