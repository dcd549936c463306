//! Event ids in backups. **A key has exactly the ids whose events are in its count.** Then all events can be delivered
//! again after a restore: a missing id would count twice, and an id without its count would never count.
//!
//! | step | rule | file |
//! |---|---|---|
//! | backup | after each range read, the ids of its hashes are read, up to the log index of that read | `walk` |
//! | file | ids follow their key's block and name the key, because another cluster has other hashes | `block` |
//! | restore | ids follow the restored counts. They get the hashes and log indexes of the new cluster | `queue` |
//! | gone keys | their ids are saved without a key, and every shard of the restored table gets them | `keyless` |
//!
//! The marker of a key that has lost ids travels as one of them. It follows the key's ids and is read at any log index, so
//! an id that is swept during a backup is saved either itself or as the marker.
//!
//! A shard knows only the hash of an id's key. So keys with the same hash all get the same ids. That does no harm,
//! because the digest of an id includes its key.

mod block;
mod keyless;
mod queue;
mod walk;

use dkc_types::metering::Metering;

pub use block::IdBlock;
pub use keyless::KeylessIds;
pub use queue::IdQueue;
pub use walk::{IdWalk, Row};

/// A hash with more keys is *crowded*, and its ids are left out. Only keys that were chosen to collide do that. Without
/// a limit, they could multiply the size of a backup by thousands.
pub const HASH_KEYS_MAX: usize = 4;
/// The same in a metered namespace or a companion. Only 29 bits tell the keys of a group apart, so five can share a hash
/// by chance. In a group of 100 million keys, the chance that any hash has more than this many is below 10⁻¹⁸.
pub const GROUPED_HASH_KEYS_MAX: usize = 16;

/// The most keys that a hash can have without being crowded.
pub(crate) fn hash_keys_max(metering: Metering) -> usize {
    if metering == Metering::Off { HASH_KEYS_MAX } else { GROUPED_HASH_KEYS_MAX }
}

/// The event ids that a backup or a salvage could not save.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdsLeftOut {
    /// Whether any have a crowded hash.
    pub has_crowded: bool,
}

impl IdsLeftOut {
    /// Notes an id whose hash has this many keys. Returns whether it is left out.
    pub fn note(&mut self, keys: usize, keys_max: usize) -> bool {
        self.has_crowded |= keys > keys_max;
        keys > keys_max
    }

    /// The lines of the report.
    pub fn lines(self) -> impl Iterator<Item = String> {
        let crowded =
            format!("event ids left out: more than {HASH_KEYS_MAX} keys have one hash, which a client has forced");
        self.has_crowded.then_some(crowded).into_iter()
    }
}
