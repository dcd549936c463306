//! When to dial which endpoint, while a client has no link that works.
//!
//! A server may be silent, so the next dial does not wait for a failure, as in Happy Eyeballs (RFC 8305).

use super::{Endpoint, Health, Link, LinkId, Links, Phase, REDIAL_MICROS_MIN};
use crate::Transport;
use crate::pipeline::Pipeline;
use dkc_types::ids::{Micros, NodeId};
use dkc_types::limits::{
    CLIENT_AVOIDED_NODES_MAX, CLIENT_DIAL_MICROS_MAX, CLIENT_DIAL_STAGGER_MICROS, CLIENT_LINKS_MAX,
};
use dkc_types::ring_map::RingMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A client without a link begins this many dials within its timeout. A host name gets no more at once.
const DIALS_PER_TIMEOUT: u64 = 4;
/// The shortest time between two such dials.
const STAGGER_MICROS_MIN: u64 = 10_000;

impl Links {
    /// The host name of a link has this many addresses.
    pub(in crate::core) fn note_addresses(&mut self, id: LinkId, addresses: usize) {
        if let Some(endpoint) = self.links.get(&id).and_then(|link| self.endpoints.get_mut(&link.endpoint)) {
            endpoint.has_other_addresses = addresses > 1;
        }
    }

    /// Dials an endpoint, unless it has a link or a back-off, or the client has no room.
    pub(super) fn dial_if_possible(&mut self, now: Micros, address: &Arc<str>) {
        let is_ready = |endpoint: &Endpoint| endpoint.may_be_dialled(now);
        if self.endpoints.get(address).is_some_and(is_ready) && self.links.len() < CLIENT_LINKS_MAX {
            self.dial(now, address);
        }
    }

    /// When requests will have waited long enough for a link, or a stalled link is to be replaced.
    pub(in crate::core) fn failover_deadline(&self, now: Micros) -> Option<Micros> {
        let coming = self.links.values().filter_map(Link::worth_waiting_until).filter(|until| *until > now);
        coming.chain(self.replacement_deadline(now)).min()
    }

    /// Dials the next endpoint if no link is up, or all of them are avoided. Returns when another one is to be dialled,
    /// unless something else happens first.
    pub(in crate::core) fn dial_next(&mut self, now: Micros) -> Option<Micros> {
        let up = || self.links.values().filter(|link| link.phase == Phase::Up);
        if up().any(|link| !link.is_avoided(now)) || self.links.len() >= CLIENT_LINKS_MAX {
            return None;
        }
        let avoided: BTreeSet<NodeId> = up().filter_map(|link| link.node).collect();
        if avoided.len() >= CLIENT_AVOIDED_NODES_MAX {
            return None;
        }

        // The candidates have no link, and their node is not avoided. The one whose back-off ends first is next.
        let is_avoided = |endpoint: &Endpoint| endpoint.node.is_some_and(|node| avoided.contains(&node));
        let is_idle = |endpoint: &Endpoint| endpoint.link.is_none() && !is_avoided(endpoint);
        let idle = |address: &&Arc<str>| self.endpoints.get(*address).is_some_and(is_idle);
        let dial_after = |address: &Arc<str>| self.endpoints.get(address).map_or(Micros(u64::MAX), |e| e.not_before);
        let next = self.order.iter().filter(idle).min_by_key(|address| dial_after(address));
        let next = next.or_else(|| self.name_with_other_addresses()).cloned()?;

        // While there are links, dials are staggered: the last one may still succeed.
        let stagger = if self.links.is_empty() { None } else { self.last_dial };
        let at = stagger.map_or(Micros(0), |dial| dial.plus(self.stagger_micros())).max(dial_after(&next));
        if at > now {
            return Some(at);
        }
        self.dial(now, &next);
        Some(now.plus(self.stagger_micros()))
    }

    pub(super) fn dial(&mut self, now: Micros, address: &Arc<str>) {
        self.last_link += 1;
        let id = LinkId(self.last_link);
        let link = Link {
            endpoint: Arc::clone(address),
            remote: None,
            node: None,
            phase: Phase::Dialling { until: now.plus(CLIENT_DIAL_MICROS_MAX) },
            dialled: now,
            // It is replaced before anything is sent.
            pipeline: Pipeline::new(Transport::plain()),
            operations: RingMap::default(),
            greeting: None,
            rejection: None,
            last_progress: now,
            silent_since: now,
            avoided_until: Micros(0),
            times_avoided: 0,
            health: Health::default(),
            is_spare: self.endpoints.get(address).is_some_and(|endpoint| endpoint.link.is_some()),
            last_turn: 0,
        };
        self.links.insert(id, link);

        // An endpoint that has a link keeps it. The new link is then spare (see `replacement`).
        if let Some(endpoint) = self.endpoints.get_mut(address) {
            endpoint.parallel_dials = if endpoint.link.is_some() { endpoint.parallel_dials + 1 } else { 1 };
            endpoint.link.get_or_insert(id);
            endpoint.redial_at = endpoint.redial_at.max(now.plus(REDIAL_MICROS_MIN));
            endpoint.wanted = 0;
        }

        self.last_dial = Some(now);
        self.dials.push((id, Arc::clone(address)));
    }

    /// A host name to dial once more, while no link is up. The new link begins with another of its addresses.
    fn name_with_other_addresses(&self) -> Option<&Arc<str>> {
        let has_others = |address: &&Arc<str>| {
            self.endpoints
                .get(*address)
                .is_some_and(|endpoint| endpoint.has_other_addresses && endpoint.parallel_dials < DIALS_PER_TIMEOUT)
        };
        if self.is_any_up() { None } else { self.order.iter().find(has_others) }
    }

    fn stagger_micros(&self) -> u64 {
        let share = if self.is_any_up() { u64::MAX } else { self.timeout_micros_min / DIALS_PER_TIMEOUT };
        share.clamp(STAGGER_MICROS_MIN, CLIENT_DIAL_STAGGER_MICROS)
    }
}
