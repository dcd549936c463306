//! Commands that are typed at the prompt or read from a pipe, and advice for usage errors.

pub(crate) mod batch;
pub(crate) mod interpreter;
pub(crate) mod prompt;
pub(crate) mod usage;
