//! Divides an encoded part of increments, for the children of a shard that was split.

use super::events::without_events;
use super::{
    Batch, CommandPart, Original, PartEvents, Stamped, begin_part, push_action, push_event_times, push_events,
    push_increment, push_links,
};
use dkc_mutant::mutant;
use dkc_types::event::EventDigest;
use dkc_types::namespace::PartScope;
use dkc_types::update::Update;

/// A decoded part of increments.
pub struct IncrementPart<'a> {
    /// Its counters.
    pub scope: PartScope,
    /// Its keys and deltas.
    pub increments: Vec<(&'a [u8], i64)>,
    /// The bytes that apply to all its increments alike, such as the scope and the bounds.
    prefix: &'a [u8],
    events: Option<PartEvents<'a>>,
    stamped: Option<Stamped<'a>>,
    /// The position of each increment in the request. `None` if the part is the whole request, or has no stamp.
    positions: Option<Box<[u32]>>,
}

impl<'a> IncrementPart<'a> {
    /// Decodes a part that a gateway has encoded. `None` for any other bytes.
    #[must_use]
    pub fn decode(encoded: &'a [u8]) -> Option<IncrementPart<'a>> {
        let mut batch = Batch::of_part(encoded);
        let CommandPart::Increments { scope, count, stamped, events, .. } = batch.next_part().ok()?? else {
            return None;
        };
        let positions = stamped.as_ref().map_or(Ok(None), Stamped::positions).ok()?;

        // The prefix is what lies between the event ids and the header. Encoding the header again shows where it
        // begins.
        let mut header = Vec::new();
        push_header(&mut header, count, stamped.as_ref(), positions.as_deref());
        let prefix = without_events(&encoded[..encoded.len() - batch.rest.0.len()])?.strip_suffix(&header[..])?;

        let increments: Vec<_> = (0..count).map(|_| batch.next_pair().ok()).collect::<Option<_>>()?;
        let is_valid = positions.as_ref().is_none_or(|positions| positions.len() == increments.len());
        is_valid.then_some(IncrementPart { scope, increments, prefix, events, stamped, positions })
    }

    /// Encodes the increments at these ascending offsets as a part of their own. They keep their positions in the
    /// request, so that a child can answer a retry from the record that it has inherited.
    ///
    /// # Panics
    /// An offset is beyond the increments.
    #[must_use]
    pub fn select(&self, offsets: &[u32]) -> Vec<u8> {
        let positions: Option<Vec<u32>> = match &self.positions {
            Some(positions) if !mutant!("positions-lost-in-a-split") => {
                Some(offsets.iter().map(|&offset| positions[offset as usize]).collect())
            }
            _ => (offsets.len() < self.increments.len()).then(|| offsets.to_vec()),
        };

        let mut encoded = Vec::new();
        if let Some(events @ PartEvents { ttl_seconds, digests, .. }) = self.events {
            // The keys of a call have one group, so they stay together.
            push_links(
                &mut encoded,
                offsets.iter().map(|&offset| events.links.get(offset as usize).map_or(0, |link| *link)),
            );
            if mutant!("links-lost-in-a-split") {
                encoded.clear();
            }
            push_action(&mut encoded, events.action);
            match events.times().len() {
                0 | 1 => push_event_times(&mut encoded, events.rule, events.times()),
                _ => {
                    let times = offsets.iter().map(|&offset| events.time(offset as usize).unwrap_or_default());
                    push_event_times(&mut encoded, events.rule, times);
                }
            }
            push_events(&mut encoded, ttl_seconds, offsets.iter().map(|&offset| EventDigest(digests[offset as usize])));
        }
        encoded.extend_from_slice(self.prefix);
        push_header(&mut encoded, offsets.len() as u32, self.stamped.as_ref(), positions.as_deref());
        for &offset in offsets {
            let (key, delta) = self.increments[offset as usize];
            push_increment(&mut encoded, key, delta);
        }
        encoded
    }
}

/// Writes the bytes between the prefix and the increments.
fn push_header(out: &mut Vec<u8>, count: u32, stamped: Option<&Stamped<'_>>, positions: Option<&[u32]>) {
    let original =
        |stamped: &Stamped<'_>| Original { digest: stamped.digest, want_values: stamped.want_values, positions };
    begin_part(out, Update::Add, count, stamped.map(|stamped| (&stamped.stamp, original(stamped))));
}
