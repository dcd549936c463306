//! The timers of links: handshakes that time out, reconnects, pings, and the close of idle links.
//!
//! A store may have thousands of links, so a tick visits only those that are due. A timer may be out of date. Then its
//! link only gets a new one.
//!
//! An idle link is closed by the store that opened it. Only that store knows whether a part still waits for a reply.

use super::relay::RelayedLink;
use super::{Links, Timer};
use crate::runtime::net::TurnBudget;
use crate::runtime::reactor::source::{LinkId, Purpose, Route, Source};
use crate::types::ids::Micros;
use dkc_mutant::mutant;

impl Links {
    /// When to call [`Links::tick`] at the latest.
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        self.timers.first().map(|(at, _)| *at).into_iter().chain(self.wait_deadline).min()
    }

    /// Lets [`Links::tick`] be called for a wait that has no timer of its own.
    pub(super) fn schedule_tick(&mut self, at: Micros) {
        self.wait_deadline = Some(self.wait_deadline.map_or(at, |deadline| deadline.min(at)));
    }

    /// Sets the timer of an outgoing link.
    pub(super) fn watch(&mut self, route: Route) {
        if let Some(link) = self.outgoing.get(&route) {
            let at = link.deadline().map_or(link.idle_at(), |deadline| deadline.min(link.idle_at()));
            self.timers.insert((at, Timer::Outgoing(route)));
        }
    }

    /// Gives up handshakes and parts that have timed out, connects broken links again, and closes idle ones.
    pub fn tick(&mut self, now: Micros) {
        if self.wait_deadline.is_some_and(|deadline| deadline <= now) {
            self.end_waits(now);
        }
        let mut due = Vec::new();
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            due.extend(self.timers.pop_first());
        }
        for (_, timer) in due {
            match timer {
                Timer::Outgoing(route) => self.tick_outgoing(now, route),
                Timer::Relayed(id) => {
                    if self.relayed.get(&id).and_then(RelayedLink::deadline).is_some_and(|at| at <= now) {
                        self.inbox.wake(Source::LinkFrom(id));
                    }
                }
            }
        }
    }

    /// Ends the waits for former leaders and for hellos that have timed out.
    fn end_waits(&mut self, now: Micros) {
        self.check_former_leaders(now);
        let deadline_of = |id: &LinkId| self.incoming.get(id)?.deadline();
        let late = self.strangers.iter().filter(|id| deadline_of(id).is_none_or(|at| at <= now));
        late.copied().collect::<Vec<_>>().into_iter().for_each(|id| self.end(id));
        let hello = self.strangers.first().and_then(|id| self.incoming.get(id)?.deadline());
        let misdirected = self.misdirected.front().map(|(check_at, _)| *check_at);
        self.wait_deadline = hello.into_iter().chain(misdirected).chain(self.draining.values().copied()).min();
    }

    fn tick_outgoing(&mut self, now: Micros, route: Route) {
        let Some(link) = self.outgoing.get_mut(&route) else { return };
        if link.idle_at() <= now {
            let is_awaited = route.purpose == Purpose::Messages && self.remote_parts.waits_for(route.to);
            if !is_awaited || mutant!("links-closed-before-their-replies") {
                // This is no failure: nothing connects again, and no node is reported as down.
                self.outgoing.remove(&route);
                return;
            }
            link.note_use(now);
        }
        if link.deadline().is_some_and(|deadline| deadline <= now) {
            if link.may_dial(now) {
                self.dial(now, route);
            } else if link.is_open() {
                self.check_relay_path(now, route);
            } else if link.is_dialling() {
                self.visit_outgoing(now, route, &mut TurnBudget::of_a_turn());
            } else {
                self.reconnect(now, route);
            }
        }
        self.watch(route);
    }
}
