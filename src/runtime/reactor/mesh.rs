//! The mesh: messages between the stores of one node, for parts of requests and their answers. They go through the
//! [`mailbox`](super::mailbox) of the receiving store.

use std::sync::Arc;

use crate::cluster::control::ControlMessage;
use crate::runtime::reactor::mailbox::{Mailbox, MeshMessage, MovedSocket};
use crate::store::output::Broadcast;
use crate::store::part::{PartReply, PartRequest};
use crate::types::ids::StoreId;

/// A store's way to the other stores of its node.
#[derive(Debug)]
pub struct Mesh {
    here: StoreId,
    /// By store id, its own among them.
    mailboxes: Vec<Arc<Mailbox>>,
    /// The store that got the last connection.
    dealt: usize,
}

impl Mesh {
    /// The mesh as this store sees it, with the mailboxes of all stores.
    #[must_use]
    pub fn new(here: StoreId, mailboxes: Vec<Arc<Mailbox>>) -> Mesh {
        Mesh { here, mailboxes, dealt: usize::from(here.0) }
    }

    /// Sends a part to another store. Gives it back if too many wait there already, or if there is no such store.
    #[allow(clippy::result_large_err, reason = "the part itself comes back")]
    pub fn request(&self, to: StoreId, part: PartRequest) -> Result<(), PartRequest> {
        match self.mailbox(to) {
            Some(mailbox) => mailbox.request(self.here, part),
            None => Err(part),
        }
    }

    /// Deals out connections: the store that should have the next one, or `None` if that is this one. Clients that route
    /// choose their store themselves, but Redis clients know only one port.
    pub fn next_store(&mut self) -> Option<StoreId> {
        self.dealt = (self.dealt + 1) % self.mailboxes.len();
        Some(StoreId(self.dealt as u16)).filter(|store| *store != self.here)
    }

    /// Gives a connection to another store.
    pub fn hand_over(&self, to: StoreId, client: MovedSocket, received: Vec<u8>) {
        if let Some(mailbox) = self.mailbox(to) {
            mailbox.send(self.here, MeshMessage::RedisClient(Box::new(client), received));
        }
    }

    /// Sends an answer to the store whose gateway sent the part.
    pub fn reply(&self, reply: PartReply) {
        let mailbox = self.mailbox(reply.ticket.origin.store);
        let mailbox = mailbox.expect("an answer goes back to the store its request came from");
        mailbox.send(self.here, MeshMessage::Reply(reply));
    }

    /// Sends another store a message from or to the cluster's controller.
    pub fn control(&self, to: StoreId, message: ControlMessage) {
        if let Some(mailbox) = self.mailbox(to) {
            mailbox.send(self.here, MeshMessage::Control(message));
        }
    }

    /// Sends a broadcast to all other stores.
    pub fn broadcast(&self, broadcast: &Broadcast) {
        let others = (0..).zip(&self.mailboxes).filter(|(store, _)| StoreId(*store) != self.here);
        others.for_each(|(_, mailbox)| mailbox.send(self.here, MeshMessage::Broadcast(broadcast.clone())));
    }

    /// That of another store.
    fn mailbox(&self, store: StoreId) -> Option<&Mailbox> {
        self.mailboxes.get(usize::from(store.0)).filter(|_| store != self.here).map(Arc::as_ref)
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::reactor::mailbox::{Mail, REQUESTS_MAX};
    use crate::runtime::reactor::mesh::*;
    use crate::store::part::{PartAnswer, PartBody, Ticket};
    use crate::types::consistency::ReadConsistency;
    use crate::types::error::ErrorCode;
    use crate::types::ids::ShardId;
    use crate::types::location::StoreLocation;

    fn ticket(origin: u16, slot: usize) -> Ticket {
        let origin = StoreLocation { store: StoreId(origin), ..StoreLocation::default() };
        Ticket { origin, slot: slot as u32, generation: 0, part: 0 }
    }

    fn request(slot: usize) -> PartRequest {
        let body = PartBody::TopK { k: 1, reading: ReadConsistency::Linearizable, floor: None };
        PartRequest { ticket: ticket(0, slot), shard: ShardId(1), body }
    }

    /// A store that is busy must get neither more and more requests, nor lose an answer.
    #[test]
    fn requests_are_refused_at_a_limit_and_answers_never() {
        let mailboxes = [(); 3].map(|()| Arc::new(Mailbox::new().expect("a descriptor"))).to_vec();
        let mesh = [0, 2].map(|store| Mesh::new(StoreId(store), mailboxes.clone()));
        assert!((0..REQUESTS_MAX).all(|slot| mesh[0].request(StoreId(1), request(slot)).is_ok()));
        assert!(mesh[0].request(StoreId(1), request(REQUESTS_MAX)).is_err());
        assert!(mesh[1].request(StoreId(1), request(0)).is_ok(), "the limit is for each store");
        let body = PartAnswer::Refused { code: ErrorCode::Unavailable };
        mesh[0].reply(PartReply { ticket: ticket(1, 7), shard: ShardId(1), body });
        let mut mail = Mail::default();
        mailboxes[1].take(&mut mail);
        let slots = mail.messages.iter().filter(|(from, _)| *from == StoreId(0)).map(|(_, message)| match message {
            MeshMessage::Request(part) => part.ticket.slot as usize,
            MeshMessage::Reply(reply) => reply.ticket.slot as usize + REQUESTS_MAX,
            other => unreachable!("nobody said {other:?}"),
        });
        assert!(slots.eq((0..REQUESTS_MAX).chain([REQUESTS_MAX + 7])), "in the order of sending");
        assert!(mesh[0].request(StoreId(1), request(0)).is_ok(), "there is room again");
    }

    #[test]
    fn connections_are_dealt_out_evenly() {
        let mailboxes = [(); 3].map(|()| Arc::new(Mailbox::new().expect("a descriptor"))).to_vec();
        let mut mesh = Mesh::new(StoreId(1), mailboxes);
        let dealt: Vec<_> = (0..6).map(|_| mesh.next_store()).collect();
        assert_eq!(dealt, [Some(StoreId(2)), Some(StoreId(0)), None, Some(StoreId(2)), Some(StoreId(0)), None]);
        let alone = vec![Arc::new(Mailbox::new().expect("a descriptor"))];
        assert_eq!(Mesh::new(StoreId(0), alone).next_store(), None);
    }

    #[test]
    fn a_store_has_no_way_to_itself_and_to_stores_that_do_not_exist() {
        let mesh = Mesh::new(StoreId(0), vec![Arc::new(Mailbox::new().expect("a descriptor"))]);
        assert!(mesh.request(StoreId(0), request(0)).is_err() && mesh.request(StoreId(9), request(0)).is_err());
    }
}
