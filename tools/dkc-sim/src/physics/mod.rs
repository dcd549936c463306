//! How long networks and disks take. Sizes are real bytes, because the engine's limits are.

mod disk_queue;
mod link;

pub(super) use disk_queue::{DiskQueue, DiskSpeed};
pub(super) use link::{Link, LinkSpeed};

use dkc_types::prng::Prng;

/// The slowest link that is supported: round trips of 300 ms, at 20 Mbit/s.
const SLOWEST_LINK: LinkSpeed = LinkSpeed { delay_micros: 150_000, nanos_per_byte: 400, queue_micros: 50_000 };
/// The slowest disk that is supported: syncs of 300 ms, at 20 MB/s.
const SLOWEST_DISK: DiskSpeed = DiskSpeed { sync_micros: 300_000, nanos_per_byte: 50 };

/// The speed of a node. The default takes no time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Hardware {
    /// A link is as slow as the slower one of its nodes.
    pub(super) link: LinkSpeed,
    pub(super) disk: DiskSpeed,
}

impl Hardware {
    /// Hardware that is at least `speedup` times as fast as the slowest that is supported. Each property is often at
    /// that limit.
    pub(super) fn random(prng: &mut Prng, speedup: u64) -> Hardware {
        let mut up_to = |slowest: u64| (slowest / speedup) >> prng.below(9).saturating_sub(2);
        Hardware {
            link: LinkSpeed {
                delay_micros: up_to(SLOWEST_LINK.delay_micros),
                nanos_per_byte: up_to(SLOWEST_LINK.nanos_per_byte),
                queue_micros: up_to(SLOWEST_LINK.queue_micros),
            },
            disk: DiskSpeed {
                sync_micros: up_to(SLOWEST_DISK.sync_micros),
                nanos_per_byte: up_to(SLOWEST_DISK.nanos_per_byte),
            },
        }
    }

    /// The hardware of a cluster. Mostly all nodes have the same.
    pub(super) fn of_nodes(prng: &mut Prng, nodes: usize, speedup: u64) -> Vec<Hardware> {
        match prng.chance(2, 3) {
            true => vec![Hardware::random(prng, speedup); nodes],
            false => (0..nodes).map(|_| Hardware::random(prng, speedup)).collect(),
        }
    }
}
