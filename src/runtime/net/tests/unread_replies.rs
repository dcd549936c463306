//! The stores of a node share 76 MiB for unread replies.

use super::redis::sockets;
use super::*;
use crate::gateway::{ConnectionId, GatewayOutput, ReplyFrame, RequestInfo};

/// An output with this many MiB for one connection.
pub(super) fn replies_for(connection: ConnectionId, mebibytes: usize) -> GatewayOutput {
    let frame = ReplyFrame {
        connection,
        range: 0..1 << 20,
        unencoded: None,
        answers: false,
        asked: RequestInfo::default(),
        refused: None,
        released: 0,
        close: false,
    };
    GatewayOutput { bytes: vec![0; 1 << 20], frames: vec![frame; mebibytes], ..Default::default() }
}

struct TestStore {
    clients: Clients,
    gateway: Gateway,
    /// The client's end of each connection, by its id.
    streams: Vec<TcpStream>,
}

impl TestStore {
    fn two() -> [TestStore; 2] {
        let (memory, redis_shared) = (ReplyMemory::new(76 << 20, 2), Arc::new(RedisShared::new(2)));
        [0, 1].map(StoreId).map(|store| {
            let (inbox, security) =
                (Rc::new(Inbox::new().expect("a descriptor")), Security::for_tests(PortSecurity::Open));
            let clients =
                Clients::new(inbox, PATIENT, places(9, 9), memory.clone(), store, redis_shared.clone(), security);
            TestStore { clients, gateway: gateway(Micros(0)), streams: Vec::new() }
        })
    }

    /// Connects a client, and queues this many MiB for it.
    fn add_reader(&mut self, mebibytes: usize) {
        let (client, server) = sockets();
        self.clients.admit(Micros(0), server, &mut self.gateway);
        self.clients.queue(Micros(0), &replies_for(ConnectionId(self.streams.len() as u64), mebibytes));
        self.streams.push(client);
    }

    /// Frees the closed connections. Returns how many are left.
    fn flush(&mut self) -> usize {
        self.clients.flush(Micros(0), false, &mut self.gateway);
        self.clients.count()
    }
}

#[test]
fn the_largest_reader_is_closed_and_not_the_one_that_exceeds_the_budget() {
    let [mut store, _] = TestStore::two();
    store.add_reader(16);
    store.add_reader(60);
    assert_eq!(store.flush(), 2);

    store.add_reader(2);
    assert_eq!(store.flush(), 2);
    assert!(store.streams[1].read_to_end(&mut Vec::new()).is_ok_and(|bytes| bytes < 1 << 20));
}

#[test]
fn a_store_with_small_queues_names_the_store_with_the_largest() {
    let [mut one, mut other] = TestStore::two();
    other.add_reader(70);
    one.add_reader(7);
    assert_eq!((one.clients.close_largest_readers(), one.flush()), (Some(StoreId(1)), 1));
    assert_eq!((other.clients.close_largest_readers(), other.flush()), (None, 0));

    // The memory of the closed connection is free again.
    one.add_reader(69);
    assert_eq!((one.clients.close_largest_readers(), one.flush()), (None, 2));
}

#[test]
fn replies_that_were_read_leave_the_budget() {
    let [mut store, _] = TestStore::two();
    store.add_reader(40);
    store.streams[0].set_nonblocking(true).expect("set");
    while !store.clients.is_flushed() {
        store.clients.visit(Micros(0), ConnectionId(0), &mut store.gateway, &mut TurnBudget::of_a_turn());
        let ended = std::io::copy(&mut store.streams[0], &mut std::io::sink());
        assert_eq!(ended.map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    }
    store.add_reader(76);
    assert_eq!(store.flush(), 2);
}
