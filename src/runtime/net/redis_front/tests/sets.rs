//! `DEL` drops only the namespaces that Redis clients have created.

use super::*;
use crate::types::cluster::NodeDescription;
use crate::types::ids::NodeId;
use crate::types::namespace::NamespaceChange;
use dkc_testkit::mutant::assert_caught;

fn create(name: &str) -> ClusterChange {
    ClusterChange::CreateNamespace(Namespace { name: name.into(), ..Namespace::default() })
}

/// Fills and deletes a set twice in one pipeline. Returns whether it is still the same namespace.
fn survives_del(server: &mut Server, name: &str) -> bool {
    let before = server.namespace(name).expect("it exists").id;
    let round = format!("ZADD {name} 1 x,DEL {name},EXISTS {name},ZCARD {name}");
    assert_eq!(server.run(&format!("{round},{round}")), ":1 :1 :0 :0 :1 :1 :0 :0");
    let after = server.namespace(name).map(|namespace| namespace.id);
    assert!(after.is_none_or(|id| id == before));
    after.is_some()
}

#[test]
fn del_clears_an_operators_namespace_and_drops_a_set() {
    let check = || {
        let mut server = Server::start(false, Rights::of(Right::Read));
        server.change(create("shop"));
        assert!(survives_del(&mut server, "shop"));
        assert!(!survives_del(&mut server, "own"));
    };
    check();
    assert_caught("del-drops-any-namespace", check);
}

#[test]
fn a_set_becomes_permanent_when_it_is_created_again_or_configured_or_a_home() {
    let filter = NamespaceFilter { patterns: vec!["own".into()], has_default: false };
    let mut server = Server::start(false, Rights { may: vec![Right::Read], namespaces: Some(filter) });
    server.run("ZADD created 1 m,ZADD configured 1 m");
    server.change(create("created"));
    let id = server.namespace("configured").expect("it exists").id;
    server.change(ClusterChange::SetNamespace { id, change: NamespaceChange::default(), nonce: 1 });
    let names = ["created", "configured", "own", "foreign"];
    assert_eq!(names.map(|name| survives_del(&mut server, name)), [true, true, true, false]);
}

#[test]
fn a_single_server_needs_no_lookup_until_another_node_joins() {
    let mut server = Server::start(false, Rights::of(Right::Read));
    let knows_all = |server: &Server| server.cluster.hosts[0].gateway.knows_all_namespaces();
    assert!(!knows_all(&server));
    let core = &mut *server.cluster.hosts[0];
    core.gateway.share_latest_state(&mut core.store, Arc::default());
    server.change(create("shop"));
    assert!(knows_all(&server));
    assert_eq!(server.run("EXISTS new,ZADD new 1 m,EXISTS new x,DEL new x,EXISTS new,ZCARD new"), ":0 :1 :1 :1 :0 :0");
    assert!(survives_del(&mut server, "shop") && !survives_del(&mut server, "own") && knows_all(&server));

    let (clients, peers) = ("db2:7400".into(), "db2:7500".into());
    let description =
        NodeDescription { node: NodeId(9), incarnation: 1, stores: 1, clients, peers, ..NodeDescription::default() };
    server.change(ClusterChange::Join { invitation: 1, replaces: None, description });
    assert!(!knows_all(&server));
}
