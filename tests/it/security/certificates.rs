//! A certificate from another CA than the cluster's.

use std::fs;
use std::net::TcpStream;
use std::sync::Arc;

use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use rustls::ClientConnection;

use crate::harness::applications::tls_config;
use crate::harness::cluster::Cluster;
use crate::harness::operator::SECURE;
use crate::harness::server::{Server, await_that, command, stdout};
use crate::harness::tls::{Keys, metrics, sum};

/// Whether a client that trusts only this certificate can connect to `db1` at the address.
fn is_served(address: &str, certificate: &Certificate) -> bool {
    let config = Arc::new(tls_config(&certificate.pem()));
    let mut connection = ClientConnection::new(config, "db1".try_into().unwrap()).unwrap();
    connection.complete_io(&mut TcpStream::connect(address).unwrap()).is_ok()
}

/// The steps of "Your own certificate" in docs/SECURITY.md.
#[test]
#[ignore = "takes a rolling restart"]
fn the_nodes_get_their_own_certificates_while_applications_count() {
    let mut cluster = Cluster::with_admin(3, SECURE);
    let mut applications = cluster.start_applications();
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "the organization");
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let own = CertificateParams::new(["localhost".to_owned()]).unwrap().signed_by(&key, &authority).unwrap();
    let [certificate_file, key_file] = ["node.crt", "node.key"].map(|name| cluster.path(name));
    fs::write(&certificate_file, own.pem()).and_then(|()| fs::write(&key_file, key.serialize_pem())).unwrap();

    // Step 1. The native application keeps its file, and keeps running.
    applications.redis.settings.credentials = Some(cluster.path("redis.pem"));
    fs::copy(cluster.path("web.pem"), cluster.path("redis.pem")).unwrap();
    cluster.edit_credentials("redis.pem", |redis| redis.ca = authority.pem() + &stdout(&cluster.run(0, &["ca"])));
    applications.redis.restart();

    // Step 2.
    let _servers = [0, 1, 2].map(|node| {
        cluster.terminate(node);
        let mut command = cluster.command(node);
        command.arg("--tls-certificate").arg(&certificate_file).arg("--tls-key").arg(&key_file);
        let server = Server::await_ready(&mut command);
        applications.await_counts();
        server
    });

    // Step 3.
    cluster.edit_credentials("redis.pem", |redis| redis.ca = authority.pem());
    applications.redis.restart();
    stdout(&cluster.dkc_as("web.pem", &["get", "native"]));
    applications.finish(&mut cluster.admin());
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
    assert!(ports.iter().all(|port| is_served(port, &first) && !is_served(port, &second)));

    fs::write(&key_file, second_key).unwrap();
    await_that("the new certificate is served", || seconds_left() > before);
    assert!(ports.iter().all(|port| is_served(port, &second) && !is_served(port, &first)));
    assert_eq!([user.ask("INCR a"), keys.log_in(&server.address).ask("INCR a")], [":1", ":2"]);
}
