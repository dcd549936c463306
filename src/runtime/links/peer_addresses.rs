//! The addresses of other stores, and a cache of resolved host names.
//!
//! The addresses come from the node's own file at first, and later from the cluster's log. So they change while the
//! server runs.
//!
//! A name server may be slow, or not answer at all. So names are resolved on separate threads, one query at a time for
//! each name, and the last good result is kept: a name server that is down must not separate stores that have found
//! each other before. A name is resolved again when nobody can be reached at its addresses, because nodes may move.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use crate::cluster::state::ClusterState;
use crate::runtime::os::helper_thread;
use crate::types::cluster::{NodeDescription, NodeState};
use crate::types::ids::{Micros, Revision};
use crate::types::limits::LINK_BACK_OFF_MICROS_MAX;
use crate::types::location::{StoreAddress, StoreLocation};

/// How long the result of a name lookup is cached, even if the lookup failed.
const LINK_LOOKUP_CACHE_MICROS: u64 = 5_000_000;

/// The stores of a cluster and their addresses, shared by all stores of this node.
pub struct PeerAddresses {
    addresses: Mutex<Addresses>,
    hosts: Mutex<BTreeMap<String, Host>>,
    resolve: Box<Resolver>,
}

/// `host:port` of each store.
#[derive(Debug, Default)]
struct Addresses {
    /// As the cluster state has them, and its revision; at first those of the node's own file.
    noted: BTreeMap<StoreLocation, String>,
    revision: Revision,
    /// As nodes have said when they connected.
    told: BTreeMap<StoreLocation, String>,
    /// Where the noted address is used, although the store has told another one. Nobody can say which one is newer, so
    /// if nobody is reached at one, the other is tried.
    prefers_noted: BTreeSet<StoreLocation>,
}

impl Addresses {
    fn of(&self, location: StoreLocation) -> Option<&String> {
        let noted = self.noted.get(&location);
        let told = self.told.get(&location);
        if self.prefers_noted.contains(&location) { noted.or(told) } else { told.or(noted) }
    }

    /// Nobody was reached at the address of a store.
    fn try_other(&mut self, location: StoreLocation) {
        if self.told.contains_key(&location) && !self.prefers_noted.remove(&location) {
            self.prefers_noted.insert(location);
        }
    }
}

/// Resolves a host name. The ports of the result do not matter.
type Resolver = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

#[derive(Debug, Default)]
struct Host {
    /// Its addresses, or why there are none. `None` until the first query has ended.
    found: Option<Result<Vec<SocketAddr>, String>>,
    is_asked: bool,
    asked_at: Micros,
}

impl PeerAddresses {
    /// Uses the system's resolver for host names.
    #[must_use]
    pub fn new(addresses: BTreeMap<StoreLocation, String>) -> PeerAddresses {
        let resolve = |name: &str| Ok((name, 0).to_socket_addrs()?.collect());
        PeerAddresses {
            addresses: Mutex::new(Addresses { noted: addresses, ..Addresses::default() }),
            hosts: Mutex::default(),
            resolve: Box::new(resolve),
        }
    }

    /// The nodes of the cluster have changed. All stores of this node may say so, in any order.
    pub fn learn_cluster(&self, nodes: &ClusterState) {
        let mut addresses = self.addresses();
        if nodes.nodes_revision() > addresses.revision {
            let present = nodes.nodes().filter(|(_, record)| record.state != NodeState::Removed);
            let stores = present.flat_map(|(_, record)| record.description.peer_addresses());
            let stores =
                stores.map(|StoreAddress { node, store, address }| (StoreLocation { node, store }, address)).collect();
            let before = std::mem::replace(&mut addresses.noted, stores);
            let Addresses { noted, told, prefers_noted, .. } = &mut *addresses;
            // A node may have moved again, and be unable to connect to this one.
            prefers_noted.extend(told.keys().filter(|store| before.get(store) != noted.get(store)));
            addresses.revision = nodes.nodes_revision();
        }
    }

    /// A node has connected, and says where it is now. The cluster may not have noted that yet.
    pub(super) fn learn_description(&self, description: &NodeDescription) {
        let stores = description.peer_addresses();
        let stores = stores.map(|StoreAddress { node, store, address }| (StoreLocation { node, store }, address));
        let mut addresses = self.addresses();
        for (store, address) in stores {
            addresses.prefers_noted.remove(&store);
            addresses.told.insert(store, address);
        }
    }

    /// The latest known address of a store.
    pub(super) fn address(&self, location: StoreLocation) -> Option<String> {
        self.addresses().of(location).cloned()
    }

    fn addresses(&self) -> MutexGuard<'_, Addresses> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The socket addresses of a store. With `again`, nobody was reached there, so the name may be resolved again.
    /// `None` while it is resolved for the first time.
    ///
    /// # Errors
    /// The resolver's error, if the name was never resolved.
    pub(super) fn find(
        self: &Arc<PeerAddresses>,
        now: Micros,
        location: StoreLocation,
        again: bool,
    ) -> Option<io::Result<Vec<SocketAddr>>> {
        if again {
            self.addresses().try_other(location);
        }

        let address = self.address(location)?;
        if let Ok(address) = address.parse() {
            return Some(Ok(vec![address]));
        }

        // The address has a host name. It is looked up on another thread, so this call returns the last result.
        let (name, port) = address.rsplit_once(':')?;
        let port = port.parse().ok()?;
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        let host = hosts.entry(name.to_owned()).or_default();
        let pause_micros = match &host.found {
            None => Some(0),
            // Nodes that are started together may get their names only now.
            Some(Err(_)) => Some(LINK_BACK_OFF_MICROS_MAX),
            Some(Ok(_)) => again.then_some(LINK_LOOKUP_CACHE_MICROS),
        };
        let is_due = pause_micros.is_some_and(|pause| host.asked_at.plus(pause) <= now);
        if is_due && !host.is_asked {
            host.asked_at = now;
            host.is_asked = self.look_up(name).is_ok();
        }

        Some(match host.found.as_ref()? {
            Ok(found) => Ok(found.iter().map(|address| with_port(*address, port)).collect()),
            Err(why) => Err(io::Error::other(why.clone())),
        })
    }

    /// Resolves a name on a thread of its own, which may outlive the caller.
    fn look_up(self: &Arc<PeerAddresses>, name: &str) -> io::Result<()> {
        let shared = Arc::clone(self);
        let name = name.to_owned();
        let look = move || {
            let found = (shared.resolve)(&name);
            let mut hosts = shared.hosts.lock().unwrap_or_else(PoisonError::into_inner);
            hosts.entry(name).or_default().take(found);
        };
        helper_thread::spawn("resolver", look).map(drop)
    }
}

impl fmt::Debug for PeerAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerAddresses")
            .field("addresses", &self.addresses)
            .field("hosts", &self.hosts)
            .finish_non_exhaustive()
    }
}

impl Host {
    /// A query has ended. An earlier result is better than none.
    fn take(&mut self, found: io::Result<Vec<SocketAddr>>) {
        self.is_asked = false;
        match found {
            Ok(found) if !found.is_empty() => self.found = Some(Ok(found)),
            _ if matches!(self.found, Some(Ok(_))) => {}
            Ok(_) => self.found = Some(Err("the host name has no address".to_owned())),
            Err(error) => self.found = Some(Err(error.to_string())),
        }
    }
}

fn with_port(mut address: SocketAddr, port: u16) -> SocketAddr {
    address.set_port(port);
    address
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use crate::cluster::state::ClusterCommand;
    use crate::runtime::links::peer_addresses::*;
    use crate::types::cluster::ClusterChange;
    use crate::types::ids::{NodeId, StoreId};

    const HERE: StoreLocation = StoreLocation { node: NodeId(1), store: StoreId(0) };

    /// Addresses with a resolver that answers what the test sends.
    fn names(address: &str) -> (Arc<PeerAddresses>, Sender<io::Result<Vec<SocketAddr>>>) {
        let (say, said) = channel();
        let said = Mutex::new(said);
        let resolve = move |_: &str| said.lock().expect("sound").recv().expect("the test goes on");
        let names = PeerAddresses::new(BTreeMap::from([(HERE, address.to_owned())]));
        (Arc::new(PeerAddresses { resolve: Box::new(resolve), ..names }), say)
    }

    /// Waits until the query has ended.
    fn settle(names: &PeerAddresses) {
        while names.hosts.lock().expect("sound").values().any(|host| host.is_asked) {
            std::thread::yield_now();
        }
    }

    fn found(names: &Arc<PeerAddresses>, now: u64, again: bool) -> Option<Result<Vec<String>, String>> {
        let found = names.find(Micros(now), HERE, again)?;
        Some(found.map(|found| found.iter().map(SocketAddr::to_string).collect()).map_err(|error| error.to_string()))
    }

    #[test]
    fn an_address_needs_no_resolver() {
        let (names, _) = names("[::1]:7");
        assert_eq!(found(&names, 0, true), Some(Ok(vec!["[::1]:7".to_owned()])));
        assert_eq!(names.find(Micros(0), StoreLocation::default(), false).map(|found| found.is_ok()), None);
    }

    #[test]
    fn the_newest_addresses_count_in_whatever_order_they_come() {
        let (names, _) = names("[::1]:7");
        let node = |node, peers: &str| NodeDescription {
            node: NodeId(node),
            stores: 1,
            peers: peers.into(),
            ..NodeDescription::default()
        };
        let mut first = ClusterState::default();
        first.apply(&ClusterCommand::Found(vec![node(1, "[::1]:8"), node(2, "")], 1)).expect("the first nodes");
        let mut second = first.clone();
        second.apply(&ClusterCommand::Describe(node(2, "[::1]:9"))).expect("it moved");
        let there = StoreLocation { node: NodeId(2), store: StoreId(0) };
        names.learn_cluster(&first);
        assert_eq!((names.address(HERE).as_deref(), names.address(there)), (Some("[::1]:8"), None));
        names.learn_cluster(&second);
        names.learn_cluster(&first);
        assert_eq!(names.address(there).as_deref(), Some("[::1]:9"));
        names.learn_description(&node(2, "[::1]:10"));
        // Another node has moved, and then the same one again.
        second.apply(&ClusterCommand::Describe(node(1, "[::1]:11"))).expect("it moved");
        names.learn_cluster(&second);
        assert_eq!(names.address(there).as_deref(), Some("[::1]:10"));
        second.apply(&ClusterCommand::Describe(node(2, "[::1]:12"))).expect("it moved");
        names.learn_cluster(&second);
        assert_eq!(names.address(there).as_deref(), Some("[::1]:12"));
        // A new node connects, moves, and only then does this node hear that it has joined.
        let third = StoreLocation { node: NodeId(3), store: StoreId(0) };
        names.learn_description(&node(3, "[::1]:13"));
        let join = ClusterChange::Join { invitation: 1, replaces: None, description: node(3, "[::1]:14") };
        second.apply(&ClusterCommand::Change(join)).expect("it joins");
        names.learn_cluster(&second);
        assert_eq!(names.address(third).as_deref(), Some("[::1]:14"));
        // What the cluster has noted may also be older than what the node has told.
        let found = |again| names.find(Micros(0), third, again).expect("no name").expect("an address")[0].port();
        assert_eq!([found(false), found(true), found(false), found(true)], [14, 13, 13, 14]);
    }

    /// An answer that takes longer than two seconds must not be thrown away, or a node that has moved is never found
    /// again.
    #[test]
    fn a_slow_dns_reply_is_used_and_a_failed_lookup_keeps_the_last_address() {
        let (names, say) = names("db:7");
        let ip = |last| SocketAddr::from(([10, 0, 0, last], 0));
        assert_eq!((found(&names, 0, false), found(&names, 0, true)), (None, None));
        say.send(Err(io::Error::other("no such name"))).expect("asked");
        settle(&names);
        assert_eq!(found(&names, 1, true), Some(Err("no such name".to_owned())));
        let mut now = LINK_BACK_OFF_MICROS_MAX;
        for (answer, expected) in [
            (Ok(vec![ip(1)]), "10.0.0.1:7"),
            (Err(io::Error::other("out of order")), "10.0.0.1:7"),
            (Ok(vec![]), "10.0.0.1:7"),
            (Ok(vec![ip(2)]), "10.0.0.2:7"),
        ] {
            // The first call starts the query, and does not wait for it.
            let _ = found(&names, now, true);
            say.send(answer).expect("asked");
            settle(&names);
            assert_eq!(found(&names, now, true), Some(Ok(vec![expected.to_owned()])));
            assert_eq!(found(&names, now + LINK_LOOKUP_CACHE_MICROS, false), Some(Ok(vec![expected.to_owned()])));
            now += LINK_LOOKUP_CACHE_MICROS;
        }
    }
}
