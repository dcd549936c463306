//! The commands of `dkc-server` that do not serve by themselves.

pub mod invite;
pub mod local;
pub mod salvage;
pub mod verify;
