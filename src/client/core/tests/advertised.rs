//! A client sends requests only to the server that it was given, whatever a copy of a server advertises.

use super::*;

/// A single server with two stores.
fn single(host: &str) -> Welcome {
    let mut welcome = welcome(2);
    welcome.stores.iter_mut().for_each(|store| store.address = format!("{host}:{}", 7_400 + store.store.0));
    welcome
}

/// A client whose seed has led to `remote`, and that has requests for all stores.
fn busy_client(seed: &str, remote: &str, welcome: &Welcome) -> (Script, LinkId) {
    let mut script = Script::new(&[seed]);
    script.submit("first", LONG).expect("room");
    script.client.note_remote_address(script.dials[0].0, remote.to_owned());
    let link = script.connect(welcome);
    let said = script.read(link);
    script.open(link, said[0].0);
    want_all_stores(&mut script);
    (script, link)
}

fn want_all_stores(script: &mut Script) {
    for number in 0..8 * CLIENT_DIAL_AFTER {
        script.submit(&format!("key {number}"), LONG).expect("room");
    }
}

/// Lets all pending connections reach `remote`. Returns on how many of them the client sends something.
fn greetings_to(script: &mut Script, remote: &str) -> usize {
    let mut greetings = 0;
    for (link, _) in std::mem::take(&mut script.dials) {
        script.client.note_remote_address(link, remote.to_owned());
        script.step(Event::Connected(link));
        greetings += usize::from(!script.client.unsent(link).is_empty());
    }
    greetings
}

/// The endpoints that the client tries after a link has broken.
fn failover(script: &mut Script, link: LinkId) -> BTreeSet<String> {
    script.step(Event::Disconnected(link, "reset".to_owned()));
    (0..10).for_each(|_| script.wait(CLIENT_DIAL_MICROS_MAX));
    script.dials.iter().map(|(_, address)| address.to_string()).collect()
}

#[test]
fn requests_for_a_cloned_server_never_reach_the_original() {
    for (seed, remote, advertised) in [
        ("db1:7500", "10.0.0.1:7500", "db1"),
        ("db1:7401", "10.0.0.1:7401", "db1"),
        ("staging:7400", "10.0.0.2:7400", "db1"),
        ("staging:7400", "10.0.0.2:7400", "10.0.0.1"),
    ] {
        let (mut script, link) = busy_client(seed, remote, &single(advertised));
        assert_eq!(greetings_to(&mut script, "10.0.0.1:7400"), 0, "{seed}");
        want_all_stores(&mut script);
        assert_eq!(failover(&mut script, link), [seed.to_owned()].into());
        assert!(script.done.is_empty(), "the requests wait for the copy");
    }
}

#[test]
fn an_alias_keeps_direct_routing() {
    for advertised in ["db1", "10.0.0.1"] {
        let (mut script, _) = busy_client("alias:7400", "10.0.0.1:7400", &single(advertised));
        assert_eq!(greetings_to(&mut script, "10.0.0.1:7400"), 2, "{advertised}");
    }
}

#[test]
fn a_client_follows_a_server_that_grows_into_a_cluster_and_shrinks_again() {
    let (mut script, link) = busy_client("tunnel:1", "127.0.0.1:1", &single("db1"));
    let mut grown = single("db1");
    grown.stores[1].node = NodeId(2);

    for welcome in [grown, single("db2")] {
        script.client.links.welcomed(script.now, link, welcome).expect("the same cluster");
    }
    assert!(failover(&mut script, link).contains("db2:7400"));
}
