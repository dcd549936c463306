//! The search for a scan whose shard has another leader now.
//!
//! Only the replica that began a scan has its snapshot, and it serves further pieces also as a follower. So if the
//! leader does not know a scan, the gateway asks the other replicas that it knows for the piece. The search keeps
//! nothing between two pieces, so a client may continue at another gateway.

use crate::gateway::routing::{Router, SEARCH_PARTS};
use crate::gateway::timers::{Timer, Timers};
use crate::store::part::{PartRequest, PartResult, Ticket};
use dkc_types::ids::Micros;
use dkc_types::location::StoreLocation;

/// The first pause before a replica is asked again. It doubles with each retry.
const RETRY_MICROS_MIN: u64 = 1_000;
const RETRY_MICROS_MAX: u64 = 100_000;

/// One piece that is requested from several replicas.
pub(crate) struct ScanSearch {
    part: PartRequest,
    /// By part number. `None` for a replica that does not have the scan.
    asked: Vec<Option<AskedReplica>>,
}

struct AskedReplica {
    location: StoreLocation,
    retry_micros: u64,
}

/// The state of a search after an answer.
pub(super) enum SearchResult {
    Pending,
    FoundAt(StoreLocation),
    NotFound,
}

impl ScanSearch {
    /// Sends a part to all replicas of its shard but `except`. `None` if there is no other replica.
    pub(super) fn start(router: &mut Router, part: PartRequest, except: StoreLocation) -> Option<ScanSearch> {
        let others = router.routes.replicas(part.shard).filter(|location| *location != except);
        let ask = |location| Some(AskedReplica { location, retry_micros: RETRY_MICROS_MIN });
        let search = ScanSearch { asked: others.take(SEARCH_PARTS.len()).map(ask).collect(), part };
        SEARCH_PARTS.for_each(|number| search.send(router, number));
        (!search.asked.is_empty()).then_some(search)
    }

    /// Sends the part with this number, if its replica may have the scan.
    pub(crate) fn send(&self, router: &mut Router, number: u16) {
        if let Some(Some(replica)) = self.asked.get(usize::from(number - SEARCH_PARTS.start)) {
            let ticket = Ticket { part: number, ..self.part.ticket };
            router.send_to(replica.location, PartRequest { ticket, ..self.part.clone() });
        }
    }

    /// Notes the answer to the part with this number.
    pub(super) fn note(&mut self, now: Micros, number: u16, answer: &PartResult, timers: &mut Timers) -> SearchResult {
        let position = usize::from(number - SEARCH_PARTS.start);
        let Some(Some(replica)) = self.asked.get_mut(position) else { return SearchResult::Pending };
        let should_retry = match answer {
            PartResult::Scanned(_) => return SearchResult::FoundAt(replica.location),
            // The part has come back because the connection to the replica is about to open.
            PartResult::Redirect { leader, .. } => *leader == Some(replica.location),
            PartResult::Refused { code } => code.is_transient(),
            _ => false,
        };

        if should_retry {
            timers.set(now.plus(replica.retry_micros), Timer::Repeat(Ticket { part: number, ..self.part.ticket }));
            replica.retry_micros = (2 * replica.retry_micros).min(RETRY_MICROS_MAX);
        } else {
            self.asked[position] = None;
        }
        if self.asked.iter().all(Option::is_none) { SearchResult::NotFound } else { SearchResult::Pending }
    }
}
