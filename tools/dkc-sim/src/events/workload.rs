//! A broker with at-least-once delivery. All clients of a world share it, so a copy may come from any client and session,
//! in another batch, with other bounds, and for another table.

use crate::workload::ClientRequest;
use dkc_types::limits::EVENT_TTL_SECONDS_MAX;
use dkc_types::prng::Prng;
use dkc_types::update::Update;

/// Some end within a run even if no clock leaps.
const TTLS_SECONDS: [Option<u32>; 5] = [Some(1), Some(1), Some(60), None, Some(EVENT_TTL_SECONDS_MAX)];

/// Key and delta, and the id.
type Event = ((Vec<u8>, i64), Vec<u8>);

/// Remembers each event that it has delivered.
#[derive(Debug, Default)]
pub(crate) struct Broker {
    delivered: Vec<Event>,
}

impl Broker {
    /// Makes events of new increments. About half of them are replaced by copies of earlier events.
    pub(crate) fn deliver(&mut self, prng: &mut Prng, new: Vec<(Vec<u8>, i64)>) -> ClientRequest {
        let minimum = prng.chance(1, 4).then(|| -(prng.below(100) as i64));
        let maximum = prng.chance(1, 2).then(|| prng.below(2 * self.delivered.len() as u64 + 100) as i64);
        let ttl_seconds = TTLS_SECONDS[prng.below(TTLS_SECONDS.len() as u64) as usize];
        let (items, ids) = new.into_iter().map(|item| self.next(prng, item)).unzip();
        ClientRequest::Events { items, ids, update: Update::adding(minimum, maximum), ttl_seconds }
    }

    fn next(&mut self, prng: &mut Prng, new: (Vec<u8>, i64)) -> Event {
        // Recent events are more likely: many of the others were never applied.
        let among = if prng.chance(1, 2) { 8 } else { self.delivered.len() as u64 + 1 };
        let earlier = self.delivered.iter().nth_back(prng.below(among) as usize).cloned();
        let event = match (earlier, prng.below(16)) {
            // An application reuses an id by mistake.
            (Some(((key, delta), id)), 0) => return ((key, delta ^ 1), id),
            // An event has two keys.
            (Some(((_, delta), id)), 1) => ((new.0, delta), id),
            (Some(copy), 2..10) => copy,
            _ => (new.clone(), new.1.to_string().into_bytes()),
        };
        self.delivered.push(event.clone());
        event
    }
}
