//! The commands of `dkc-server` that do not serve by themselves.

pub mod credentials;
pub mod doctor;
pub mod format;
pub mod invite;
pub mod local;
mod output;
pub mod rebuild;
pub mod salvage;
pub mod secret;
pub mod verify;
