//! What the seeded tests of the peer port and the admin port share.

pub(super) mod remote;
pub(super) mod seeds;
