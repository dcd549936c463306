//! Nodes that join, drain and leave.

pub(crate) mod drain;
pub(crate) mod grow;
pub(crate) mod idle;
pub(crate) mod moves;
mod splits;
