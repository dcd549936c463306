//! Replaces stalled links. A firewall may have dropped the connection, or a load balancer may know a better node by
//! now.
//!
//! The server may also just be slow. So the client dials the same endpoint again, and keeps the old link. The one that
//! serves first becomes the endpoint's link. The others are *spare*, and are closed when that repeats no long transfer.
//!
//! In an outage no replacement helps, and thousands of clients would flood the surviving nodes with handshakes. So the
//! redials back off, and a node that answers at its own address gets none.

use super::{Endpoint, Link, LinkId, Links, Phase, REDIAL_MICROS_MIN, ReplyKind};
use dkc_mutant::mutant;
use dkc_types::ids::Micros;
use dkc_types::limits::{CLIENT_DIAL_STAGGER_MICROS, CLIENT_LINKS_MAX, LEADER_WAIT_MICROS_MAX};
use std::sync::Arc;

/// How long a stalled link is kept after its replacement has served. After a stall of the server, both serve at once.
const GRACE_MICROS: u64 = 250_000;
/// This many redials in a row do not back off. A load balancer needs that long to notice that a node is not ready.
const FAST_REDIALS: u32 = 12;
/// Longest pause between two redials of a node.
const REDIAL_MICROS_MAX: u64 = 24_000_000;
/// A node without a leader refuses a request within this time. After a longer silence the connection may be lost.
const REFUSAL_MICROS_MAX: u64 = LEADER_WAIT_MICROS_MAX + 1_000_000;

impl Link {
    /// Whether it takes longer to connect than requests wait for it.
    pub(super) fn is_overdue(&self, now: Micros) -> bool {
        matches!(self.phase, Phase::Dialling { .. } | Phase::Greeting { .. }) && self.worth_waiting_until() <= Some(now)
    }

    fn is_failing(&self, now: Micros) -> bool {
        self.health.is_stalled || self.is_overdue(now)
    }

    fn is_working(&self) -> bool {
        self.phase == Phase::Up && !self.health.is_stalled
    }

    /// Whether it is stalled, and not even an error has come.
    fn is_silent(&self) -> bool {
        self.health.is_stalled && Some(self.last_progress) <= self.health.unserved_since
    }
}

impl Links {
    pub(in crate::core) fn is_stalled(&self, id: LinkId) -> bool {
        self.links.get(&id).is_some_and(|link| link.health.is_stalled)
    }

    /// Records a reply, whether or not an operation still waits for it.
    pub(in crate::core) fn note_reply(&mut self, now: Micros, id: LinkId, request_id: u64, kind: ReplyKind) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let has_served = link.health.note_reply(now, request_id, kind);
        if kind == ReplyKind::CutOff && link.health.is_cut_off {
            self.avoid(now, id);
        } else if has_served && link.is_spare && self.replaced_at(&self.links[&id]).is_none() {
            self.promote(id);
        }
    }

    /// A spare link is up. It takes over, unless the endpoint's link works again.
    pub(super) fn spare_welcomed(&mut self, now: Micros, id: LinkId) {
        let Some(link) = self.links.get(&id) else { return };
        if self.current_link(&link.endpoint).is_some_and(Link::is_working) {
            return;
        }

        // The node is at fault if it says that it is cut off, or if a new connection to its own address has stalled
        // too.
        let is_advertised = self.endpoints.get(&link.endpoint).is_some_and(|endpoint| endpoint.is_advertised);
        let may_be_lost = |old: &Link| {
            let was_futile = is_advertised && old.health.first_served.is_none();
            old.is_silent() && (!was_futile || mutant!("sick-nodes-tried-again"))
        };

        // Such a node gets no extra request while others serve. That request would stall, and cause the next trial.
        let others = || self.links.iter().filter(|(other, link)| **other != id && link.phase == Phase::Up);
        let is_on_trial = others().all(|(_, other)| other.endpoint != link.endpoint || may_be_lost(other))
            || others().all(|(_, other)| other.is_avoided(now));
        if is_on_trial {
            self.on_trial = Some(id);
        }
        self.promote(id);
    }

    /// Makes a link the one that its endpoint uses.
    pub(super) fn promote(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(endpoint) = self.endpoints.get_mut(&link.endpoint) else { return };
        link.is_spare = false;
        if let Some(former) = endpoint.link.replace(id).and_then(|former| self.links.get_mut(&former)) {
            former.is_spare = true;
        }
    }

    pub(super) fn current_link(&self, address: &str) -> Option<&Link> {
        self.links.get(&self.endpoints.get(address)?.link?)
    }

    /// When the grace period of a spare link ends. `None` while no other link of its endpoint serves.
    fn replaced_at(&self, link: &Link) -> Option<Micros> {
        let current = self.current_link(&link.endpoint).filter(|current| current.is_working())?;
        Some(current.health.first_served?.plus(GRACE_MICROS))
    }

    /// Marks the links that have served nothing for too long.
    pub(in crate::core) fn find_stalls(&mut self, now: Micros) {
        let is_due = |link: &Link| link.health.stalls_at().is_some_and(|at| at <= now);
        while let Some((&id, _)) = self.links.iter().find(|(_, link)| is_due(link)) {
            self.extend_avoidance(now, id);
            self.links.entry(id).and_modify(|link| link.health.is_stalled = true);
        }
    }

    /// The endpoint to dial again, and when. Seeds count if nothing works: the advertised addresses may be unreachable.
    fn next_redial(&self, now: Micros) -> Option<(Micros, &Arc<str>)> {
        if self.map.is_none() || !self.links.values().any(|link| link.is_failing(now)) {
            return None;
        }

        let needs_seed = !self.links.values().any(Link::is_working);
        let is_wanted = |(address, endpoint): &(&Arc<str>, &Endpoint)| {
            ((needs_seed && endpoint.seed) || endpoint.link.is_some_and(|id| self.is_stalled(id)))
                && self.links.values().all(|link| link.endpoint != **address || link.is_failing(now))
        };

        // A new link works until it stalls, but that proves nothing.
        let is_outage = !self.links.values().any(|link| link.is_working() && link.health.first_served.is_some());
        let wanted = self.endpoints.iter().filter(is_wanted);
        let due = |(address, endpoint)| Some((self.redial_due(endpoint, is_outage)?, address));
        let (at, address) = wanted.filter_map(due).min()?;
        Some((at.max(self.redial_at), address))
    }

    /// When an endpoint may be dialled again. `None` while its node says that it is cut off, and no node serves: a new
    /// connection to the node's own address would get the same answers.
    fn redial_due(&self, endpoint: &Endpoint, is_outage: bool) -> Option<Micros> {
        let is_cut_off = |link: &Link| link.node == endpoint.node && link.health.is_cut_off;
        let is_futile = is_outage && endpoint.is_advertised && self.links.values().any(is_cut_off);
        let link = endpoint.link.and_then(|id| self.links.get(&id));
        let Some(link) = link.filter(|link| is_futile && link.phase == Phase::Up) else {
            return Some(endpoint.redial_at);
        };

        // A firewall may still drop the connection. Then the refusals stop.
        link.pipeline.awaits_replies().then(|| endpoint.redial_at.max(link.silent_since.plus(REFUSAL_MICROS_MAX)))
    }

    /// Dials a replacement if one is due. If there is no room for it, returns the link to close first.
    pub(in crate::core) fn redial(&mut self, now: Micros) -> Option<LinkId> {
        let address = Arc::clone(self.next_redial(now).filter(|(at, _)| *at <= now)?.1);
        if self.links.len() >= CLIENT_LINKS_MAX {
            let rank = |link: &Link| (link.operations.len(), link.phase == Phase::Up, link.last_progress);
            return self.links.iter().min_by_key(|(_, link)| rank(link)).map(|(id, _)| *id);
        }

        // If no redial was needed for long, this is a new fault. A client with only local reads has no other sign of
        // that.
        let endpoint = self.endpoints.get(&address)?;
        let is_new_fault = endpoint.redial_at.plus(REDIAL_MICROS_MAX) <= now || mutant!("redials-never-back-off");
        let redials = if is_new_fault { 1 } else { endpoint.redials.saturating_add(1) };
        self.dial(now, &address);
        self.redial_at = now.plus(CLIENT_DIAL_STAGGER_MICROS);

        // Half of the pause is jitter, because all clients have noticed the outage at the same time.
        let doublings = redials.saturating_sub(FAST_REDIALS).min(16);
        let half = (REDIAL_MICROS_MIN << doublings).min(REDIAL_MICROS_MAX / 2);
        let next = now.plus(half + self.prng.below(half));
        self.set_redials(&address, redials, next);
        None
    }

    /// Sets the back-off of an endpoint and its node. One dial tells enough about a node, however many stores it has.
    pub(super) fn set_redials(&mut self, address: &Arc<str>, redials: u32, next: Micros) {
        let node = self.endpoints.get(address).and_then(|endpoint| endpoint.node);
        for (other, endpoint) in &mut self.endpoints {
            if other == address || (node.is_some() && endpoint.node == node) {
                endpoint.redials = redials;
                endpoint.redial_at = next;
            }
        }
    }

    /// When a link stalls, or is to be dialled again or closed.
    pub(super) fn replacement_deadline(&self, now: Micros) -> Option<Micros> {
        let stalls = self.links.values().filter_map(|link| link.health.stalls_at());
        let spares = self.links.values().filter(|link| link.is_spare);
        let closes = spares.filter_map(|link| self.replaced_at(link)).filter(|at| now < *at);
        stalls.chain(closes).chain(self.next_redial(now).map(|(at, _)| at)).min()
    }

    /// The links that others have replaced. `can_move` says whether the operations of a link are cheap and safe to
    /// repeat.
    pub(in crate::core) fn replaced(&self, now: Micros, can_move: impl Fn(&Link) -> bool) -> Vec<LinkId> {
        let mut replaced = Vec::new();
        for (&id, link) in self.links.iter().filter(|(_, link)| link.is_spare && link.phase == Phase::Up) {
            let is_dead = link.health.is_stalled && self.replaced_at(link).is_some_and(|at| at <= now);
            if !(is_dead && can_move(link)) {
                // Of the stalled links the oldest is kept, because a slow server answers it first.
                let has_older = self.links.range(..id).any(|(_, other)| other.endpoint == link.endpoint);
                if link.operations.is_empty() && (has_older || link.is_working()) {
                    replaced.push(id);
                }
                continue;
            }
            replaced.push(id);

            // A firewall drops all connections at once. To find them one by one would cost a request for each.
            if let Some(current) = self.current_link(&link.endpoint)
                && link.is_silent()
                && !mutant!("lost-connections-found-one-by-one")
            {
                let is_lost = |other: &Link| other.phase == Phase::Up && other.last_progress < current.dialled;
                let lost = self.links.iter().filter(|(_, other)| is_lost(other) && can_move(other));
                replaced.extend(lost.map(|(id, _)| *id));
            }
        }
        replaced
    }
}
