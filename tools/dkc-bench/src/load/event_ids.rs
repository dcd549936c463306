//! The ids of a run's events. Like keys they are computed, so an event can be sent again without being stored.

use dkc::types::keys::PackedKeys;
use dkc::types::limits::BATCH_KEYS_MAX;

/// The length of an id, as of a binary UUID.
pub(crate) const ID_BYTES: usize = size_of::<u128>();

/// The ids of one run, and their TTL.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EventIds {
    /// Random, and not from the seed. Otherwise a second run with the same prefix would measure duplicates.
    first: u128,
    pub(crate) ttl_seconds: u32,
}

impl EventIds {
    /// # Errors
    /// The system has no random numbers.
    pub(crate) fn random(ttl_seconds: u32) -> Result<EventIds, String> {
        let mut bytes = [0; ID_BYTES];
        getrandom::fill(&mut bytes).map_err(|error| format!("cannot get random numbers for event ids: {error}"))?;
        Ok(EventIds { first: u128::from_le_bytes(bytes), ttl_seconds })
    }

    /// The id of the event at a position of a connection's request.
    #[inline]
    pub(crate) fn id(self, connection: usize, request: u64, position: usize) -> [u8; ID_BYTES] {
        let request = (connection as u128) << u64::BITS | u128::from(request);
        self.first.wrapping_add(request * BATCH_KEYS_MAX as u128 + position as u128).to_le_bytes()
    }

    /// Replaces `column` with the ids of a request that has `count` events.
    pub(crate) fn fill(self, column: &mut PackedKeys, connection: usize, request: u64, count: usize) {
        column.clear();
        column.ends.extend((1..=count).map(|ids| (ids * ID_BYTES) as u32));
        (0..count).for_each(|position| column.bytes.extend_from_slice(&self.id(connection, request, position)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn ids_differ_between_runs_connections_requests_and_positions() {
        let (mut column, mut distinct) = (PackedKeys::default(), BTreeSet::new());
        for run in [(); 2].map(|()| EventIds::random(1).expect("random numbers")) {
            for (connection, request) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
                run.fill(&mut column, connection, request, BATCH_KEYS_MAX);
                assert_eq!(column.key(7), run.id(connection, request, 7));
                distinct.extend(column.iter().map(<[u8]>::to_vec));
            }
        }
        assert_eq!(distinct.len(), 2 * 4 * BATCH_KEYS_MAX);
    }
}
