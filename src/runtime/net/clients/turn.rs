//! The clients' part of a store's turn: which connections are visited in which order, and how a Redis connection moves
//! to another store.

use super::{ClientTurn, Clients, TurnBudget, connection_mut, mark_dirty};
use crate::gateway::{ConnectionId, Gateway};
use crate::runtime::net::partial_frames::PartialFrame;
use crate::runtime::reactor::mailbox::{MeshMessage, MovedSocket};
use crate::runtime::reactor::source::Source;
use crate::types::ids::Micros;

/// While there are light clients, a turn that has lasted this long reads no further deferred connection.
const TURN_MICROS_MAX: u64 = 200;

impl Clients {
    /// Gives the gateway the requests of clients, as many as one turn may. Returns whether there is a light client.
    ///
    /// A connection that has sent a bulk request, or wants more than its share of a turn, is *deferred*: for a while it
    /// is served after all others. There is no rate limit per client: a client alone may use the whole store.
    pub fn visit_ready(&mut self, mut turn: ClientTurn<'_>) -> bool {
        // Light connections go first. The work of a bulk Get is done at once, so only this order protects them from it.
        let now = turn.now;
        let mut allowance = TurnBudget::of_a_turn();
        self.receive_ahead();
        while allowance.is_left() {
            match self.inbox.next() {
                Some(Source::Connection(id)) if self.defer_if_heavy(now, id) => {}
                Some(source) => self.handle_source(source, &mut allowance, &mut turn),
                None => break,
            }
        }

        // Some deferred connections are served in each turn, however much the light ones ask for.
        allowance = allowance.or_a_share();
        let is_short = turn.gateway.has_light_clients(now) && !self.is_catching_up(now);
        let turn_deadline = is_short.then(|| now.plus(TURN_MICROS_MAX));
        while let Some(source) = self.inbox.next_deferred() {
            self.handle_source(source, &mut allowance, &mut turn);
            if !allowance.is_left() || turn_deadline.is_some_and(|end| (turn.clock)() >= end) {
                break;
            }
        }

        self.advance_handshake(now, turn.gateway);
        is_short
    }

    /// Handles one ready source. A source that queues itself again must spend from `allowance`, or a client could keep
    /// the turn from ending.
    #[inline]
    fn handle_source(&mut self, source: Source, allowance: &mut TurnBudget, turn: &mut ClientTurn<'_>) {
        match source {
            Source::Connection(id) => {
                if self.visit(turn.now, id, turn.gateway, allowance).may_move {
                    self.hand_over(id, turn);
                }
            }
            Source::Lingering(id) => self.lingering.visit(turn.now, id, allowance),
            Source::ClientListener => self.accept(turn.now, turn.gateway, allowance),
            Source::PeerListener => (turn.accept_peers)(allowance),
            // Links have a queue of their own, and `Continue` only causes a turn.
            Source::LinkTo(_) | Source::LinkFrom(_) | Source::Continue => {}
        }
    }

    /// Accepts some of the connections that wait.
    fn accept(&mut self, now: Micros, gateway: &mut Gateway, allowance: &mut TurnBudget) {
        let Some(mut listener) = self.listener.take() else { return };
        listener.accept(now, &self.inbox.clone(), |stream| {
            allowance.spend(0);
            self.admit(now, stream, gateway);
        });
        self.listener = Some(listener);
    }

    /// Hands a new Redis connection to the next store, with the bytes that it has sent so far.
    #[cold]
    fn hand_over(&mut self, id: ConnectionId, turn: &mut ClientTurn<'_>) {
        if let Some(store) = turn.mesh.next_store()
            && let Some((socket, received)) = self.release(id, turn.gateway)
        {
            turn.mesh.send(store, MeshMessage::RedisClient(Box::new(socket), received));
        }
    }

    /// Gives up a connection that another store will serve. Returns the socket, and what the client has sent. A
    /// connection that is being closed stays: its bytes are gone, and the next store would not know that.
    pub fn release(&mut self, id: ConnectionId, gateway: &mut Gateway) -> Option<(MovedSocket, Vec<u8>)> {
        if connection_mut(&mut self.slots, id)?.is_ending() {
            return None;
        }
        let (connection, place) = self.free_slot(id, gateway)?;
        let received = connection.unfinished.bytes().to_vec();
        let accepted_at = Some(connection.accepted_at);
        Some((MovedSocket { place: Some(place), accepted_at, ..connection.into_socket().release().ok()? }, received))
    }

    /// Accepts a connection that another store has accepted, with what the client has sent.
    pub fn admit_redis(&mut self, now: Micros, socket: MovedSocket, received: &[u8], gateway: &mut Gateway) {
        let Some(id) = self.add(now, socket, gateway) else { return };
        let Some(connection) = connection_mut(&mut self.slots, id) else { return };

        // At the connection limit, this queues a refusal.
        connection.begin(id, true);
        if !connection.is_ending() {
            connection.unfinished = PartialFrame::of(received);
        }
        if !connection.awaits_login {
            self.evictable.remove(&(connection.accepted_at, id));
        }
        mark_dirty(&mut self.dirty, id, connection, false);
        self.inbox.wake(Source::Connection(id));

        // This store may have reported that it is done, so the process can end before a reply would be sent.
        if self.stop.is_some() {
            self.close_for_stop(id);
        }
    }
}
