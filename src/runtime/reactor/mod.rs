//! What wakes a store, and in which order it is served: sockets, messages of other threads, and the phase of the
//! server.

pub(crate) mod epoll;
pub mod inbox;
pub mod lifecycle;
pub mod mailbox;
pub mod mesh;
pub mod metrics;
pub(crate) mod phase;
pub mod places;
pub mod source;
