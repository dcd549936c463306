//! Finds a port that still works, when a firewall begins to drop the ports of most stores.
//!
//! An idle link looks healthy until it is used. So all copies of a request may go to dropped ports, and after the last
//! one it waits for a long time. The seeds are most likely to work, because the user has named them. But they may be
//! down too, and then the last copy must not go there.
//!
//! So when two copies are late, the client *probes* the seeds: it asks them for the shard map, or connects to them. The
//! last copy prefers a link that has received something since the first copy was sent.

use super::{Link, LinkId, Links, Phase};
use crate::TOO_LATE;
use crate::core::flow::CLIENT_ATTEMPTS_MAX;
use crate::core::operation::Attempt;
use dkc_mutant::mutant;
use dkc_types::ids::Micros;
use dkc_types::limits::CLIENT_LINKS_MAX;
use std::sync::Arc;

/// The seeds are probed when this many copies are late. Then their replies can arrive before the last copy is due.
const PROBE_AFTER_ATTEMPTS: usize = CLIENT_ATTEMPTS_MAX - 2;
/// A probe dials seeds until this many have a link. More would add handshakes to a cluster that is only slow.
const PROBED_SEEDS: usize = 3;

impl Link {
    fn is_silent_since(&self, attempt: &Attempt) -> bool {
        self.last_progress <= attempt.sent
    }
}

impl Links {
    /// Probes the seeds, if enough attempts of a request are late.
    pub(in crate::core) fn probe_seeds(&mut self, now: Micros, attempts: &[Attempt]) {
        if attempts.len() < PROBE_AFTER_ATTEMPTS || mutant!("seeds-not-probed") {
            return;
        }

        let seeds = self.endpoints.values().filter(|endpoint| endpoint.seed);
        let linked: Vec<LinkId> = seeds.filter_map(|endpoint| endpoint.link).collect();

        // A link that awaits a reply needs no probe.
        for id in &linked {
            if let Some(link) = self.links.get_mut(id)
                && link.is_idle()
                && link.is_silent_since(&attempts[0])
            {
                link.note_request(now);
                link.greet(&self.options, self.cluster);
            }
        }

        // The last copy is due before a probe times out, so several seeds are probed at once.
        let has_replied = |link: &Link| link.phase == Phase::Up && !link.is_silent_since(&attempts[0]);
        if !linked.iter().any(|id| self.links.get(id).is_some_and(has_replied)) {
            let wanted = if mutant!("one-seed-probed") { 1 } else { PROBED_SEEDS };
            (linked.len()..wanted).for_each(|_| self.dial_seed(now));
        }
    }

    /// Dials the seed that has failed least, unless each has a link or a back-off. Closes an idle link to make room.
    fn dial_seed(&mut self, now: Micros) {
        let unlinked = self.endpoints.iter().filter(|(_, endpoint)| endpoint.seed && endpoint.link.is_none());
        let ready = unlinked.filter(|(_, endpoint)| endpoint.not_before <= now);
        let Some((seed, _)) = ready.min_by_key(|(_, endpoint)| endpoint.failures) else { return };
        let seed = Arc::clone(seed);

        if self.links.len() >= CLIENT_LINKS_MAX
            && let Some((&idle, _)) = self.links.iter().find(|(_, link)| link.is_idle())
        {
            self.remove(now, idle, TOO_LATE);
            self.closes.push(idle);
        }
        self.dial_if_possible(now, &seed);
    }

    /// Whether the next attempt is the last copy of a request, and nothing shows that this link still works.
    pub(super) fn is_risky_for_last_copy(&self, link: &Link, attempts: &[Attempt]) -> bool {
        let is_trusted = mutant!("silent-seeds-preferred") && self.is_seed(&link.endpoint);
        attempts.len() >= CLIENT_ATTEMPTS_MAX - 1 && link.is_silent_since(&attempts[0]) && !is_trusted
    }
}
