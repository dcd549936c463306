//! What the connections that speak the Redis protocol share: within a store, and within the node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::cut_off::CutOffDetector;
use crate::gateway::{ConnectionId, Gateway, Unencoded};
use crate::redis::facts::Statistics;
use crate::redis::{self, Next, Scratch, Scripts, Session, Shed, unsupported};
use crate::types::calendar::Calendar;
use crate::types::ids::{Micros, StoreId, UnixSeconds};
use crate::types::load::Load;
use crate::types::namespace::Namespace;
use crate::types::user::{LoginError, Right, Token};

/// Capacity that the buffer for replies keeps, bytes.
const REPLY_BYTES_KEPT: usize = 64 << 10;

/// What all stores of a node share, because a client may be served by any of them: scripts, and statistics for `INFO`.
#[derive(Debug)]
pub struct RedisShared {
    scripts: Scripts,
    stores: Vec<StoreCounts>,
    refused: Mutex<BTreeMap<&'static str, u64>>,
}

/// Only its own store writes it. It has a cache line of its own, because it changes with each request.
#[derive(Debug, Default)]
#[repr(align(128))]
struct StoreCounts {
    commands: AtomicU64,
    connections: AtomicU64,
}

impl RedisShared {
    /// For a node with this many stores.
    #[must_use]
    pub fn new(stores: usize) -> RedisShared {
        let stores = (0..stores).map(|_| StoreCounts::default()).collect();
        RedisShared { scripts: Scripts::default(), stores, refused: Mutex::default() }
    }

    fn refused(&self) -> MutexGuard<'_, BTreeMap<&'static str, u64>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[inline]
    fn take_refused(&self, session: &mut Session) {
        let names = session.take_refused();
        if !names.is_empty() {
            self.count_refused(names.into_iter());
        }
    }

    /// Counts refused commands. Libraries may hide the error, so the first of each name is logged.
    fn count_refused(&self, names: impl Iterator<Item = &'static str>) {
        let mut refused = self.refused();
        for command in names {
            let count = refused.entry(command).or_default();
            *count += 1;
            if *count > 1 {
                continue;
            }
            let advice = unsupported::advice(command).unwrap_or("the client's error says why");
            let text =
                format!("refused a Redis command: {advice}; dkc_redis_commands_refused_total counts further ones");
            match unsupported::is_probe(command) {
                true => tracing::info!(command, "{text}"),
                false => tracing::warn!(command, "{text}"),
            }
        }
    }

    fn statistics(&self) -> Statistics {
        let sum =
            |of: fn(&StoreCounts) -> &AtomicU64| self.stores.iter().map(|one| of(one).load(Ordering::Relaxed)).sum();
        let refused = self.refused().clone();
        Statistics { commands: sum(|store| &store.commands), connections: sum(|store| &store.connections), refused }
    }
}

/// Adds to a count that no other thread writes.
fn add(count: &AtomicU64, more: u64) {
    count.store(count.load(Ordering::Relaxed) + more, Ordering::Relaxed);
}

/// What the Redis connections of a store share.
pub(super) struct RedisFront {
    /// Whether they are served. Otherwise they get an error in frames, like any other protocol.
    pub(super) is_enabled: bool,
    /// It also runs if they are not served, for the health check of load balancers.
    pub(super) cut_off: CutOffDetector,
    scratch: Scratch,
    replies: Vec<u8>,
    shared: Arc<RedisShared>,
    store: usize,
}

impl RedisFront {
    pub(super) fn new(is_enabled: bool, store: StoreId, shared: Arc<RedisShared>) -> RedisFront {
        let (cut_off, replies) = Default::default();
        let scratch = Scratch::new(shared.scripts.clone());
        RedisFront { is_enabled, cut_off, scratch, replies, shared, store: store.0.into() }
    }

    pub(super) fn count_connection(&self) {
        add(&self.shared.stores[self.store].connections, 1);
    }

    /// The refused commands of the whole node, by name.
    pub(super) fn refused(&self) -> BTreeMap<&'static str, u64> {
        self.shared.refused().clone()
    }

    /// Calls [`Session::next`], appends its replies to `out`, and counts its commands. A reply that needs no shard may
    /// have `room_bytes`.
    pub(super) fn next(
        &mut self,
        now: Micros,
        (connection, session): (ConnectionId, &mut Session),
        bytes: &[u8],
        (gateway, room_bytes): (&mut Gateway, usize),
        out: &mut Vec<u8>,
    ) -> (usize, Next<'_>) {
        let mut node =
            NodeView { gateway, connection, is_cut_off: self.cut_off.is_cut_off(), room_bytes, shared: &self.shared };
        let commands_before = session.commands();
        let next = session.next(now, bytes, &mut node, &mut self.scratch, &mut self.replies);
        add(&self.shared.stores[self.store].commands, session.commands() - commands_before);
        if !self.replies.is_empty() {
            out.append(&mut self.replies);
            self.replies.shrink_to(REPLY_BYTES_KEPT);
        }
        self.shared.take_refused(session);
        next
    }

    /// Calls [`Session::shed`], and counts its commands.
    pub(super) fn shed(&mut self, session: &mut Session, bytes: &[u8]) -> Shed {
        let commands_before = session.commands();
        let shed = session.shed(bytes, &mut self.scratch);
        add(&self.shared.stores[self.store].commands, session.commands() - commands_before);
        shed
    }

    /// Counts the commands that the gateway's replies have made a session refuse.
    #[inline]
    pub(super) fn take_refused(&self, session: &mut Session) {
        self.shared.take_refused(session);
    }
}

/// Gives a session an answer of the gateway that has no frame.
#[inline]
pub(super) fn deliver(session: &mut Session, now: Micros, request_id: u64, reply: &Unencoded, out: &mut Vec<u8>) {
    match reply {
        Unencoded::Increment(reply) => session.incremented(now, request_id, reply, out),
        Unencoded::Read(reply) => session.read_answered(now, request_id, reply, out),
        Unencoded::PartlyRead(reply, unavailable) => session.partly_read(now, request_id, reply, unavailable, out),
        Unencoded::Rows(rows) => session.rows_read(now, request_id, rows, out),
        Unencoded::Rankings(list) => session.rankings_read(now, request_id, list, out),
    }
}

struct NodeView<'a> {
    gateway: &'a mut Gateway,
    connection: ConnectionId,
    is_cut_off: bool,
    room_bytes: usize,
    shared: &'a RedisShared,
}

impl redis::Node for NodeView<'_> {
    fn namespace(&self, name: &str) -> Option<&Namespace> {
        self.gateway.namespace_named(name)
    }

    fn knows_all_namespaces(&self) -> bool {
        self.gateway.knows_all_namespaces()
    }

    fn calendar(&self, namespace: &Namespace) -> Option<&Calendar> {
        self.gateway.calendar(namespace)
    }

    fn time(&self, now: Micros) -> Option<UnixSeconds> {
        self.gateway.cluster_time(now)
    }

    fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    fn has_room_for(&self, reply_bytes: usize) -> bool {
        reply_bytes <= self.room_bytes
    }

    fn statistics(&self) -> Statistics {
        self.shared.statistics()
    }

    fn requires_login(&self) -> bool {
        self.gateway.requires_login()
    }

    fn knows(&self, token: Token) -> bool {
        self.gateway.authenticate(token).is_ok()
    }

    fn log_in(&mut self, name: Option<&[u8]>, token: Option<Token>) -> Result<(), LoginError> {
        self.gateway.log_in(self.connection, name, token)
    }

    fn add_load(&mut self, load: Load) {
        self.gateway.add_load(self.connection, load);
    }

    fn log_out(&mut self) {
        self.gateway.log_out(self.connection);
    }

    fn login_namespace(&self) -> Option<&str> {
        self.gateway.user_of(self.connection)?.home.as_deref()
    }

    fn has_one_namespace(&self) -> bool {
        self.gateway.user_of(self.connection).is_some_and(|user| user.rights.sole_namespace().is_some())
    }

    fn may(&self, right: Right, set: Option<&str>) -> bool {
        self.gateway.may(self.connection, right, set)
    }
}

#[cfg(test)]
mod tests;
