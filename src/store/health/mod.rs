//! What a store observes about disks, the network and other replicas.
//!
//! | file | what it decides |
//! |---|---|
//! | `disks` | whether disks hang or are full, here and at other stores |
//! | `elections` | whether leaders time out too often |
//! | `latencies` | which timeouts fit network and disk |
//! | `followers` | which followers keep up, and which of them should lead next |

pub(super) mod disks;
pub(super) mod elections;
pub(super) mod followers;
pub(super) mod latencies;
