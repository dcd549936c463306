//! A circuit breaker for Redis clients: a hung shard costs them one wait.
//!
//! Many libraries give a whole pipeline a few seconds, and then send it again. The server cannot see where a pipeline
//! ends, so the rule is about the shard:
//!
//! ```text
//! healthy ── a request waits 1 s ──► probed ── a request gives up ──► hung: its parts are refused at once
//!    ▲                                 │                                │
//!    └──────── a probe is answered ────┴────────────────────────────────┘
//! ```
//!
//! The probes tell a hung shard from a slow request, and from the healthy shards of a TopK. They have no keys. The one
//! for writes goes through the log, because a shard with hung disks still answers most reads. Its reads are refused
//! too once one has given up, as that of an expired key does: it waits for the key's deletion. Native clients retry
//! safely, so they go on waiting.

use std::collections::BTreeMap;

use super::Gateway;
use super::requests::RequestState;
use super::routing::Router;
use super::wait::Wait;
use crate::store::command;
use crate::store::part::{PartBody, PartRequest, PartResult, RequestClass, Target, Ticket};
use dkc_mutant::mutant;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, ShardId};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{REDIS_REPLY_MICROS_MAX, REQUEST_WAIT_MICROS_MAX};
use dkc_types::update::Update;

/// The shards of a request are probed when it has waited this long.
const PROBE_AFTER_MICROS: u64 = 1_000_000;
/// The interval of checks and probes.
const CHECK_MICROS: u64 = 100_000;
/// A request gives up after this time. That is before its Redis session does, which knows nothing of single keys.
const GIVE_UP_MICROS: u64 = REDIS_REPLY_MICROS_MAX - 3 * CHECK_MICROS / 2;
/// A shard can be hung only if its probes have had no answer for this long.
const SILENCE_MICROS_MIN: u64 = 800_000;
/// A shard that no Redis client has asked for in this time is forgotten, and no longer probed.
const UNUSED_MICROS_MAX: u64 = 30_000_000;

const READ_PROBE: u16 = 0;
const WRITE_PROBE: u16 = 1;
const REDIRECTED_PROBE: u16 = 2;

/// A shard that is being probed.
struct Suspect {
    since: Micros,
    /// When a request last needed it.
    used_at: Micros,
    /// Which probes have had no answer.
    owes_read: bool,
    owes_write: bool,
    is_hung: bool,
    /// Whether a read has given up.
    has_held_read: bool,
}

/// The shards that keep Redis clients waiting.
#[derive(Default)]
pub(super) struct HungShards {
    /// Whether a Redis client has ever connected. Otherwise nothing is checked.
    pub(super) is_watching: bool,
    suspects: BTreeMap<ShardId, Suspect>,
    checked_at: Micros,
    /// Tells the tickets of probes apart.
    probes: u64,
}

impl HungShards {
    #[inline]
    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// When the next check is due. `next_timeout` is that of the oldest request.
    #[inline]
    pub(super) fn deadline(&self, next_timeout: Option<Micros>) -> Option<Micros> {
        let next_check = self.checked_at.plus(CHECK_MICROS);
        if self.has_suspects() {
            return Some(next_check);
        }
        let timeout = next_timeout.filter(|_| self.is_watching)?;
        Some(Micros(timeout.0.saturating_sub(REQUEST_WAIT_MICROS_MAX - PROBE_AFTER_MICROS)).max(next_check))
    }

    fn suspect(&mut self, now: Micros, shard: ShardId, is_read: bool) {
        let owes_write = shard != ShardId::META;
        let fresh =
            Suspect { since: now, used_at: now, owes_read: true, owes_write, is_hung: false, has_held_read: false };
        self.suspects.entry(shard).or_insert(fresh).owes_read |= is_read;
    }

    /// A request of a Redis client has given up.
    pub(super) fn note_timeout(&mut self, now: Micros) {
        for suspect in self.suspects.values_mut() {
            suspect.is_hung |= suspect.since.plus(SILENCE_MICROS_MIN) <= now && !mutant!("hung-shards-waited-for");
        }
    }

    fn note_held_read(&mut self, shard: ShardId) {
        self.suspects.entry(shard).and_modify(|suspect| suspect.has_held_read = true);
    }

    /// Whether a part of a Redis client is refused.
    fn refuses(&mut self, now: Micros, part: &PartRequest) -> bool {
        // The store answers some parts for the meta shard itself, such as those of `INFO`.
        let is_for_shard = || part.body.spec().target != Target::Store;
        self.suspects.get_mut(&part.shard).is_some_and(|suspect| {
            suspect.used_at = now;
            suspect.is_hung && (suspect.owes_read || suspect.has_held_read || !part.body.is_read()) && is_for_shard()
        })
    }

    /// Probes a shard now, if it is a suspect.
    pub(super) fn probe(&mut self, now: Micros, router: &mut Router, shard: ShardId) {
        let Some(suspect) = self.suspects.get(&shard) else { return };
        let read = suspect.owes_read.then(|| match shard {
            ShardId::META => PartBody::ListSessions { after: Vec::new(), limit: 1 },
            _ => PartBody::get(PackedKeys::default(), ReadConsistency::Linearizable),
        });
        let write = suspect.owes_write.then(|| {
            let mut encoded = Vec::new();
            command::begin_part(&mut encoded, Update::Add, 0, None);
            PartBody::Increment { count: 0, encoded, want_values: false, stamp: None }
        });

        self.probes += 1;
        for (part, body) in [(READ_PROBE, read), (WRITE_PROBE, write)] {
            let Some(body) = body else { continue };
            let ticket = Ticket { origin: router.routes.here, slot: Ticket::PROBE_SLOT, generation: self.probes, part };
            router.send(now, PartRequest { ticket, shard, body, class: RequestClass::Light });
        }
    }

    /// Takes the answer to a probe. Even a refusal shows that nobody would wait, unless the links have given it.
    #[cold]
    pub(super) fn take_answer(&mut self, shard: ShardId, probe: u16, answer: &PartResult) {
        let is_lost = matches!(answer, PartResult::Refused { code: ErrorCode::Unknown | ErrorCode::Unavailable });
        let Some(suspect) = self.suspects.get_mut(&shard).filter(|_| !is_lost) else { return };
        suspect.owes_read = false;
        if probe == WRITE_PROBE || !suspect.owes_write {
            self.suspects.remove(&shard);
        }
    }
}

impl Gateway {
    /// Probes the shards of Redis requests that have waited long, and ends the requests that have waited too long.
    #[cold]
    pub(super) fn check_hung_shards(&mut self) {
        let now = self.now;
        let before = std::mem::replace(&mut self.hung.checked_at, now);
        let map = self.router.routes.map();
        self.hung.suspects.retain(|shard, suspect| {
            (*shard == ShardId::META || map.contains(*shard)) && now < suspect.used_at.plus(UNUSED_MICROS_MAX)
        });

        // After a suspension of this process, the answers may be waiting in its sockets.
        let may_give_up = !self.in_flight.are_timeouts_extended(now);
        let mut overdue = Vec::new();
        for (ticket, pending) in self.in_flight.iter() {
            let probe_at = pending.started.plus(PROBE_AFTER_MICROS);
            if now < probe_at || pending.parts_outstanding == 0 || !self.connections.is_translated(&pending.context) {
                continue;
            }
            if before < probe_at {
                let shards = pending.state.awaited_shards(map);
                shards.into_iter().for_each(|shard| self.hung.suspect(now, shard, pending.context.is_read));
            }
            let give_up_at = pending.started.plus(GIVE_UP_MICROS);
            if may_give_up && before < give_up_at && give_up_at <= now {
                overdue.push(ticket);
                if pending.context.is_read {
                    pending.state.awaited_shards(map).into_iter().for_each(|shard| self.hung.note_held_read(shard));
                }
            }
        }

        for shard in Vec::from_iter(self.hung.suspects.keys().copied()) {
            self.hung.probe(now, &mut self.router, shard);
        }
        if !overdue.is_empty() {
            self.hung.note_timeout(now);
        }
        overdue.into_iter().for_each(|ticket| self.give_up_keys(ticket));
    }

    /// A Redis session has given up its requests. It may do so first, because its time runs from its last reply.
    pub fn redis_timed_out(&mut self, now: Micros) {
        self.hung.note_timeout(now);
    }

    /// Sends a read probe on to the leader, as a client's read would be: the nearest replica may be out of service.
    pub(super) fn redirect_probe(&mut self, mut part: PartRequest) {
        if part.ticket.slot == Ticket::PROBE_SLOT && part.ticket.part == READ_PROBE {
            part.ticket.part = REDIRECTED_PROBE;
            self.router.send_to(self.router.routes.leader(part.shard), part);
        }
    }

    /// Replies to a request with keys, so that those in other shards get their results.
    fn give_up_keys(&mut self, ticket: Ticket) {
        let Some(pending) = self.in_flight.get(ticket) else { return };
        match &mut pending.state {
            RequestState::Increment(write) => write.give_up(),
            RequestState::Get(get) => get.give_up(),
            _ => return,
        }
        pending.context.info.wait = Wait::Timeout;
        self.finish(ticket);
    }

    /// Refuses the parts of Redis clients for hung shards, before they leave.
    #[cold]
    pub(super) fn refuse_for_hung_shards(&mut self) {
        // A refusal may end a step, and the next step may send further parts.
        loop {
            let refused = self.router.recall(self.router.unsent(), |part| {
                let context = self.in_flight.get(part.ticket).map(|pending| &pending.context);
                context.is_some_and(|context| self.connections.is_translated(context))
                    && self.hung.refuses(self.now, part)
            });
            if refused.is_empty() {
                return;
            }
            for part in refused {
                self.merge(part.ticket, part.shard, PartResult::Refused { code: ErrorCode::Unavailable });
            }
        }
    }
}
