//! Nodes that join, drain and leave.

pub(crate) mod drain;
pub(crate) mod grow;
mod joining;
pub(crate) mod moves;
mod rebuild;
mod rotation;
