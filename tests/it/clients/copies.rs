//! A copy of a single server runs beside the original, and advertises its address.

use std::process::Command;

use crate::harness::server::{ReservedAddress, STORES, Server, TEST_TIMEOUT};
use dkc::client::blocking::{Client, Connection};
use dkc::client::core::Config;

#[test]
fn requests_for_a_copy_do_not_change_the_original() {
    let folder = tempfile::tempdir().unwrap();
    let directories = ["original", "copy"].map(|name| folder.path().join(name));
    assert!(Server::start(&directories[0], &[]).terminate().success());
    assert!(Command::new("cp").arg("-a").args(&directories).status().unwrap().success());
    // The copy advertises consecutive ports.
    let reserved = ReservedAddress::new();
    let original = Server::start_again(&directories[0], &reserved.address.to_string(), &[]);
    let copy = Server::start(&directories[1], &["--advertise", &original.address]);

    let mut client = Client::new(Config::new(std::slice::from_ref(&copy.address)), TEST_TIMEOUT);
    for count in 1..=20 {
        assert_eq!(client.increment("a", 1), Ok(count));
    }
    assert_eq!(original.connect().get(&["a"]), Ok(vec![None]));

    // `dkc-bench` opens its own connections.
    assert_eq!(copy.connect().store_addresses(TEST_TIMEOUT), [copy.address.as_str()]);
    let by_alias = Connection::connect(&[original.address.replace("127.0.0.1", "localhost")], TEST_TIMEOUT).unwrap();
    let stores = Vec::from_iter((0..STORES).map(|store| reserved.of_store(store).to_string()));
    assert_eq!(by_alias.store_addresses(TEST_TIMEOUT), stores);
}
