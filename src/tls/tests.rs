//! Handshakes and records between two tunnels in memory.

use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use crate::*;
use dkc_types::ids::{ClusterId, UnixSeconds};
use dkc_types::prng::Prng;

const CLUSTER: ClusterId = ClusterId(7);
const OLD: [u8; 16] = [1; 16];
const NEW: [u8; 16] = [2; 16];

fn node(signing: [u8; 16], accepted: &[[u8; 16]]) -> NodeTls {
    NodeTls::new(CLUSTER, &signing, accepted, &["db1".into(), "::1".into()]).expect("valid names")
}

fn client(secret: [u8; 16]) -> Connector {
    Connector::new(&Authority::derive(CLUSTER, &secret).certificate_pem()).expect("a certificate")
}

/// Runs a handshake to its end. On failure, returns what the client and the server have found.
fn shake_hands(
    mut client: Tunnel,
    mut wire: Vec<u8>,
    acceptor: &Acceptor,
) -> Result<[Tunnel; 2], [Option<TlsError>; 2]> {
    let (mut server, mut errors) = (acceptor.accept().expect("a tunnel"), [None, None]);
    while !wire.is_empty() {
        let mut answer = Vec::new();
        errors[1] = errors[1].take().or(server.open(&std::mem::take(&mut wire), &mut Vec::new(), &mut answer).err());
        errors[0] = errors[0].take().or(client.open(&answer, &mut Vec::new(), &mut wire).err());
    }
    if errors == [None, None] { Ok([client, server]) } else { Err(errors) }
}

fn connect(connector: &Connector, acceptor: &Acceptor) -> Result<[Tunnel; 2], [Option<TlsError>; 2]> {
    let mut wire = Vec::new();
    let client = connector.connect(&mut wire).expect("a tunnel");
    assert_eq!(is_tls(&wire), Some(true));
    shake_hands(client, wire, acceptor)
}

/// The fingerprint was computed with Python's `cryptography`.
#[test]
fn the_key_and_the_subject_of_the_ca_never_change() {
    let authority = Authority::derive(CLUSTER, &OLD);
    assert_eq!(authority.fingerprint().to_string(), "78edd16bad791f16");
    let subject = format!("dkc CA {}", authority.fingerprint());
    assert!(authority.certificate_der().windows(subject.len()).any(|bytes| bytes == subject.as_bytes()));
    assert_ne!(Authority::derive(ClusterId(8), &OLD).fingerprint(), authority.fingerprint());
}

#[test]
fn the_first_bytes_tell_tls_from_frames() {
    let first: [&[u8]; 6] = [b"", b"\x16", b"\x16\x03", b"\x16\x03\x01", b"\x16\x03\x00", b"*1"];
    assert_eq!(first.map(is_tls), [None, None, None, Some(true), Some(false), Some(false)]);
}

#[test]
fn a_large_message_arrives_whole_however_it_is_cut() {
    let [mut client, mut server] = connect(&client(OLD), node(OLD, &[]).client_acceptor()).expect("trusted");
    let mut prng = Prng::new(1);
    let message: Vec<u8> = (0..300_000).map(|_| prng.bits() as u8).collect();
    let (mut wire, mut received) = (Vec::new(), Vec::new());
    server.seal(&message, &mut wire).expect("sealed");
    server.close(&mut wire);
    wire.extend(b"ignored");
    let mut rest = &wire[..];
    while !rest.is_empty() {
        let limit = if prng.chance(1, 8) { 100_000 } else { 50 };
        let (chunk, later) = rest.split_at((prng.below(limit) as usize).min(rest.len()));
        client.open(chunk, &mut received, &mut Vec::new()).expect("undamaged");
        rest = later;
    }
    assert!(received == message && client.is_closed());
}

#[test]
fn data_written_during_the_handshake_is_sent_after_it() {
    let (mut wire, mut answer, mut received) = (Vec::new(), Vec::new(), Vec::new());
    let mut client = client(OLD).connect(&mut wire).expect("a tunnel");
    let mut server = node(OLD, &[]).client_acceptor().accept().expect("a tunnel");
    let from = wire.len();
    wire.extend(b"secret");
    client.seal_in_place(&mut wire, from).expect("held back");
    assert_eq!(wire.len(), from);
    server.open(&std::mem::take(&mut wire), &mut received, &mut answer).expect("a hello");
    client.open(&answer, &mut Vec::new(), &mut wire).expect("trusted");
    server.open(&wire, &mut received, &mut answer).expect("finished");
    assert!(received == b"secret" && !server.is_handshaking());
}

#[test]
fn damage_and_plain_text_are_errors() {
    let [mut sender, mut server] = connect(&client(OLD), node(OLD, &[]).client_acceptor()).expect("trusted");
    let (mut wire, mut received) = (Vec::new(), Vec::new());
    sender.seal(b"INCR key", &mut wire).expect("sealed");
    wire[7] ^= 1;
    assert!(matches!(server.open(&wire, &mut received, &mut Vec::new()), Err(TlsError::Protocol(_))));
    assert!(received.is_empty());
    let mut tunnel = client(OLD).connect(&mut Vec::new()).expect("a tunnel");
    assert_eq!(tunnel.open(b"-ERR unknown command\r\n", &mut received, &mut wire), Err(TlsError::NotTls));
}

#[test]
fn clients_trust_only_their_ca() {
    let refused = connect(&client(NEW), node(OLD, &[NEW]).client_acceptor()).expect_err("another CA");
    assert!(matches!(refused, [Some(TlsError::UntrustedCertificate(_)), Some(TlsError::CertificateRefused)]));
    let [old, new] = [OLD, NEW].map(|secret| Authority::derive(CLUSTER, &secret).certificate_pem());
    let both = Connector::new(&format!("user = \"web\"\nca = \"\"\"\n{old}{new}\"\"\"\n")).expect("a credentials file");
    assert!([OLD, NEW].iter().all(|secret| connect(&both, node(*secret, &[]).client_acceptor()).is_ok()));
    assert!(matches!(Connector::new("user = \"web\""), Err(TlsError::Configuration(_))));
}

#[test]
fn the_peer_port_accepts_only_nodes_with_an_accepted_secret() {
    let link = |from: &NodeTls, to: &NodeTls| connect(from.peer_connector(), to.peer_acceptor());
    // The steps of a rotation: nodes of neighbouring steps accept each other.
    let steps = [node(OLD, &[]), node(OLD, &[OLD, NEW]), node(NEW, &[OLD, NEW]), node(NEW, &[])];
    assert!(steps.windows(2).all(|pair| link(&pair[0], &pair[1]).is_ok() && link(&pair[1], &pair[0]).is_ok()));
    for refused in [link(&steps[1], &steps[3]), connect(&client(OLD), steps[0].peer_acceptor())] {
        assert!(matches!(refused, Err([Some(TlsError::CertificateRefused), Some(TlsError::UntrustedCertificate(_))])));
    }
    let other_cluster = NodeTls::new(ClusterId(8), &OLD, &[], &[]).expect("no names");
    assert!(link(&other_cluster, &steps[0]).is_err() && link(&steps[0], &other_cluster).is_err());
}

#[test]
fn a_public_certificate_is_served_to_all_who_do_not_ask_for_the_cluster() {
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(["db1".to_owned()]).expect("a name");
    params.not_after = date_time_ymd(3000, 1, 1);
    let pem = params.self_signed(&key).expect("signed").pem();
    let (node, company) = (node(OLD, &[]), Connector::new(&pem).expect("a certificate"));
    let by_name = |connector: &Connector| {
        let name = ServerName::try_from("db1").expect("a name");
        let (mut tunnel, mut wire) =
            (Tunnel::new(ClientConnection::new(connector.0.clone(), name).expect("valid").into()), Vec::new());
        tunnel.take_records(&mut wire);
        shake_hands(tunnel, wire, node.client_acceptor()).is_ok()
    };
    assert!(by_name(&client(OLD)) && !by_name(&company));
    node.serve(PublicCertificate::parse(pem.as_bytes(), key.serialize_pem().as_bytes()).expect("they fit"));
    assert!(by_name(&company) && !by_name(&client(OLD)));
    assert!(connect(&client(OLD), node.client_acceptor()).is_ok());
    assert_eq!(node.public_certificate_expiry(), Some(UnixSeconds(32_503_680_000)));
    let other_key = KeyPair::generate().expect("a key").serialize_pem();
    let error = PublicCertificate::parse(pem.as_bytes(), other_key.as_bytes()).expect_err("another key");
    assert_eq!(error.to_string(), "the key does not belong to the certificate");
}

#[test]
fn names_are_host_names_or_addresses() {
    assert!(["db1", "db.example.com", "*.example.com", "10.0.0.1", "::1"].iter().all(|name| check_name(name).is_ok()));
    assert!(["", "db1:7400", "a b", "é", "*", "*.10.0.0.1"].iter().all(|name| check_name(name).is_err()));
}
