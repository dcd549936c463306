//! The results of a run, and the machine that they were measured on.

pub(crate) mod environment;
pub(crate) mod hgrm;
pub(crate) mod output;
pub(crate) mod processor;
pub(crate) mod ratio;
pub(crate) mod report;
pub(crate) mod steal;
