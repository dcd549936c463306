//! What a store observes about disks, the network and other replicas.
//!
//! | file | what it decides |
//! |---|---|
//! | `disks` | whether disks hang or are full, here and at other stores |
//! | `elections` | whether leaders time out too often |
//! | `latencies` | which timeouts fit network and disk |
//! | `followers` | which followers keep up, and which of them should lead next |
//! | `commits` | whether a shard has stopped committing |
//! | `sick_nodes` | what the store reports about sick nodes, from `links` and its own `speed` |
//! | `marks` | which nodes should not lead. The controller decides that in `meta/controller/diagnosis.rs` |

pub(super) mod commits;
pub(super) mod disks;
pub(super) mod elections;
pub(super) mod followers;
pub(super) mod latencies;
mod links;
pub(super) mod marks;
pub(super) mod sick_nodes;
mod speed;
