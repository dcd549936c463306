//! What a node remembers of heartbeats, and which of them take the lock that its stores share.

use std::sync::mpsc::channel;

use super::*;
use crate::store::peer::starts::Start;

#[test]
fn every_new_durable_position_is_remembered_and_an_unchanged_one_takes_no_lock() {
    let [own, other] = [listener(), listener()];
    let mut stream = TcpStream::connect(own.local_addr().expect("bound")).expect("it listens");
    let mut nodes = ClusterState::default();
    nodes.apply(&ClusterCommand::Found(vec![describe(1, &own), describe(2, &other)], 1)).expect("the first nodes");
    let mut peer = Peer::new(1, own, &Arc::new(nodes));
    peer.links.start();
    let identities = Arc::clone(&peer.links.greeter.identities);

    let from = StoreLocation { node: NodeId(2), store: StoreId(0) };
    let start = Start { number: 1, id: 7, position: Lsn(0) };
    let mut bytes = Vec::new();
    Encoder::default().hello(&mut bytes, &PeerHello { to: peer.at, start, ..PeerHello::new(ClusterId(1), from, 2, 0) });
    let mut deliver_heartbeat = |durable| {
        Encoder::default().message_with_durable(&mut bytes, &heartbeat(), durable);
        stream.write_all(&std::mem::take(&mut bytes)).expect("there is room");
        while peer.arrived.pop_front().is_none() {
            peer.turn(Micros(1));
        }
    };
    for durable in [5, 5, 6, 7].map(Lsn) {
        deliver_heartbeat(durable);
        assert_eq!(identities.memory().last_start(from).position, durable);
    }

    // Another store holds the lock until the heartbeat has arrived.
    let (tell_locked, locked) = channel();
    let (tell_arrived, arrived) = channel();
    let other_store = std::thread::spawn(move || {
        identities.with(|_| tell_locked.send(()).is_ok() && arrived.recv_timeout(TEST_TIMEOUT).is_ok())
    });
    locked.recv().expect("it has the lock");
    deliver_heartbeat(Lsn(7));
    tell_arrived.send(()).expect("the heartbeat has not waited for the lock");
    assert!(other_store.join().expect("no panic"));
}
