//! What the seeded tests of the client, peer and admin ports share.

pub(super) mod remote;
pub(super) mod seeds;
