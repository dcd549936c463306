//! TLS between nodes, on real sockets.

use super::relay_paths::Cluster;
use super::*;
use crate::store::peer::handshake::PortSecurity::{Open, Secure};
use crate::tls::NodeTls;

fn with_port(mut peer: Peer, port: PortSecurity) -> Peer {
    peer.links.greeter.security = Security::for_tests(port);
    peer
}

fn is_heartbeat(event: &LinkEvent) -> bool {
    matches!(event, LinkEvent::Message(_, PeerMessage::Heartbeats { .. }))
}

#[test]
fn open_and_secure_nodes_reach_each_other_directly_and_through_any_relay() {
    for [origin, destination, relay] in
        (0..8).map(|bits| [1, 2, 4].map(|bit| if bits & bit == 0 { Open } else { Secure }))
    {
        let [from, to, _] = witness_original_and_copy();
        let (mut from, mut to, clock) = (with_port(from, origin), with_port(to, destination), Clock::start());
        while !is_heartbeat(&next_arrival(&clock, &mut from, &mut to)) {}
        let (mut cluster, _black_hole) = Cluster::with_a_broken_link(3);
        for (peer, port) in cluster.peers.iter_mut().zip([origin, destination, relay]) {
            peer.links.greeter.security = Security::for_tests(port);
        }
        cluster.run_until(|cluster| cluster.peers[1].arrived.iter().any(is_heartbeat).then_some(()));
    }
}

#[test]
fn a_secure_port_refuses_a_hello_in_plain_text() {
    let (peer, address) = first_of_two();
    let mut peer = with_port(peer, Secure);
    let _socket = connect(Micros(1), &mut peer, address, StoreLocation { node: NodeId(2), store: StoreId(0) });
    assert!(peer.links.incoming.is_empty());
}

#[test]
fn plain_text_on_a_secure_port_is_noticed() {
    mutant::assert_caught("secure-port-takes-plain-text", a_secure_port_refuses_a_hello_in_plain_text);
}

#[test]
fn a_node_with_another_secret_gets_no_link_and_is_told() {
    // The second stranger trusts the node, so only the node's check of its certificate stops it.
    for accepted in [&[][..], &[[0; 16]]] {
        let [node, mut stranger, _] = witness_original_and_copy();
        let (mut node, clock) = (with_port(node, Secure), Clock::start());
        let tls = NodeTls::new(ClusterId(1), &[1; 16], accepted, &[]).expect("no names");
        stranger.links.greeter.security = Arc::new(Security::new(tls, Secure, Secure, false));
        while !stranger.events.try_iter().any(|event| matches!(event, ServerEvent::PeerRefuses)) {
            send_heartbeat(&clock, &mut stranger, &mut node);
            assert!(node.arrived.is_empty() && node.links.incoming.values().all(|link| link.from().is_none()));
        }
    }
}

/// The probe of an open node is refused at first, which must not count as "nothing runs there".
#[test]
fn a_probe_finds_an_original_that_needs_tls() {
    for port in [Open, Secure] {
        let [witness, original, copy] = witness_original_and_copy();
        refuses_the_copy([with_port(witness, port), with_port(original, Secure), with_port(copy, Secure)]);
    }
}
