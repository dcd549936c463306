//! A certificate from another CA than the cluster's.

use std::fs;
use std::net::TcpStream;
use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::harness::server::{Server, await_that, command};
use crate::harness::tls::{Keys, metrics, sum};

/// Whether a client that trusts only this certificate can connect to `db1` at the address.
fn is_served(address: &str, certificate: &CertificateDer<'static>) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let config =
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth();
    let mut connection = ClientConnection::new(Arc::new(config), "db1".try_into().unwrap()).unwrap();
    connection.complete_io(&mut TcpStream::connect(address).unwrap()).is_ok()
}

#[test]
#[ignore = "waits twice for the reload, 10 seconds each"]
fn a_renewed_certificate_is_served_without_a_restart_and_a_mismatched_one_is_not_at_full_size() {
    let folder = tempfile::tempdir().unwrap();
    let [data, certificate_file, key_file] = ["data", "cert.pem", "key.pem"].map(|name| folder.path().join(name));
    let [(first, first_key), (second, second_key)] = [2100, 2200].map(|year| {
        let (mut params, key) = (CertificateParams::new(["db1".to_owned()]).unwrap(), KeyPair::generate().unwrap());
        params.not_after = date_time_ymd(year, 1, 1);
        (params.self_signed(&key).unwrap(), key.serialize_pem())
    });
    let mut command = command(&data);
    command.args(["--tls=always", "--tls-certificate"]).arg(&certificate_file).arg("--tls-key").arg(&key_file);
    fs::write(&certificate_file, first.pem()).and_then(|()| fs::write(&key_file, &second_key)).unwrap();
    assert!(Server::await_ready_or_end(&mut command).is_err_and(|log| log.contains("does not belong")));

    fs::write(&key_file, first_key).unwrap();
    let (server, keys) = (Server::await_ready(&mut command), Keys::of(&data));
    let ports = [&server.address, server.admin.as_ref().unwrap()];
    let seconds_left = || sum(&metrics(&server, &keys), "dkc_certificate_expires_seconds");
    let (mut user, before) = (keys.log_in(&server.address), seconds_left());
    fs::write(&certificate_file, second.pem()).unwrap();
    await_that("the server has read the new certificate", || server.log().contains("does not belong"));
    assert!(ports.iter().all(|port| is_served(port, first.der()) && !is_served(port, second.der())));

    fs::write(&key_file, second_key).unwrap();
    await_that("the new certificate is served", || seconds_left() > before);
    assert!(ports.iter().all(|port| is_served(port, second.der()) && !is_served(port, first.der())));
    assert_eq!([user.ask("INCR a"), keys.log_in(&server.address).ask("INCR a")], [":1", ":2"]);
}
