//! The calls that back up and restore what a namespace has forgotten.

use flatbuffers::FlatBufferBuilder;

use super::{Control, Payload, fb, finish};
use crate::payload::{PayloadError, root};
use dkc_types::event_time::EventTimes;
use dkc_types::ids::{NamespaceId, Revision};

/// What the shards have forgotten of a namespace with periods. Without it, a restored namespace would take deleted
/// periods for empty, and old events for new.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The namespace.
    pub namespace: NamespaceId,
    /// Its last clear, with which the history begins.
    pub cleared: Revision,
    /// The period after the newest one that was deleted; 0 if none was.
    pub deleted_below: u64,
    /// The times of its events.
    pub event_times: EventTimes,
}

impl History {
    /// Maximum size when encoded.
    pub const BYTES_MAX: usize =
        (EventTimes::SPANS_MAX * EventTimes::SPAN_NUMBERS + EventTimes::REFINEMENT_NUMBERS_MAX) * size_of::<u32>()
            + 256;

    /// Whether nothing was forgotten, or will be.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.deleted_below == 0 && self.event_times.is_empty()
    }

    /// Adds the history that another shard has of the namespace. A history from before a clear does not count.
    pub fn merge(&mut self, other: &History) {
        if other.cleared > self.cleared {
            self.clone_from(other);
        } else if other.cleared == self.cleared {
            self.deleted_below = self.deleted_below.max(other.deleted_below);
            self.event_times.merge(&other.event_times);
        }
    }
}

/// Reads the history of a namespace from all shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadHistory(pub NamespaceId);

/// Adds a history to all shards, unless its namespace was cleared since.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreHistory(pub History);

impl Control for ReadHistory {
    type Reply = History;

    fn combine(mut first: History, next: History) -> History {
        first.merge(&next);
        first
    }
}

impl Control for RestoreHistory {
    type Reply = ();
}

impl Payload for History {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let refinement = self.event_times.refinement_numbers();
        let args = fb::NamespaceHistoryArgs {
            refinement: (!refinement.is_empty()).then(|| builder.create_vector(&refinement)),
            namespace: self.namespace.0,
            cleared: self.cleared.0,
            deleted_below: self.deleted_below,
            event_times: Some(builder.create_vector(&self.event_times.to_numbers())),
        };
        let table = fb::NamespaceHistory::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<History, PayloadError> {
        let table: fb::NamespaceHistory<'_> = root(bytes, 1)?;
        let event_times = EventTimes::of_numbers(&Vec::from_iter(table.event_times().into_iter().flatten()));
        let refinement = Vec::from_iter(table.refinement().into_iter().flatten());
        let event_times = event_times.and_then(|times| times.with_refinement(&refinement));
        Ok(History {
            namespace: NamespaceId(table.namespace()),
            cleared: Revision(table.cleared()),
            deleted_below: table.deleted_below(),
            event_times: event_times.ok_or_else(|| PayloadError::malformed("the times of events are invalid"))?,
        })
    }
}

impl Payload for ReadHistory {
    fn encode(&self) -> Vec<u8> {
        History { namespace: self.0, ..History::default() }.encode()
    }

    fn decode(bytes: &[u8]) -> Result<ReadHistory, PayloadError> {
        History::decode(bytes).map(|history| ReadHistory(history.namespace))
    }
}

impl Payload for RestoreHistory {
    fn encode(&self) -> Vec<u8> {
        self.0.encode()
    }

    fn decode(bytes: &[u8]) -> Result<RestoreHistory, PayloadError> {
        History::decode(bytes).map(RestoreHistory)
    }
}
