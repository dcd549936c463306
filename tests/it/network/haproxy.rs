//! Redis clients behind `haproxy`, with the configuration of the manual. They have no short timeout, and connect again
//! only when their connection was closed.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::namespace::Namespace;
use super::report::Report;
use super::sick::Transport;
use crate::admin::get;
use crate::faults::balancer_check::{CHECK, WATCH};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::SECURE;
use crate::harness::server::{TEST_TIMEOUT, await_that, stdout};
use crate::harness::tls::{Keys, TlsStream};

const GUIDE: &str = include_str!("../../../docs/redis.md");
const PROXY: &str = "127.0.0.1:6379";
/// The nodes that the configuration lists. The cluster has two more.
const LISTED: [usize; 3] = [0, 1, 2];
/// Enough for each store of these nodes, although the proxy does not spread them quite evenly.
const CLIENTS: usize = 9;
const FIRST_GROUP: u32 = 61_000;
/// The manual promises about 10 seconds.
const FAILOVER_MAX: Duration = Duration::from_secs(12);

/// The address of a node's admin port in the test's own network. On loopback, that port would need no login.
fn admin_host(node: usize) -> String {
    format!("192.0.2.{}", node + 1)
}

fn status_of(node: usize, path: &str) -> u16 {
    get(&format!("{}:9400", admin_host(node)), path).0
}

fn connections_to(port: u16) -> usize {
    let listed = Command::new("ss").args(["-Htn", "state", "established", &format!("dport = :{port}")]).output();
    stdout(&listed.expect("this case needs ss")).lines().count()
}

struct Haproxy(Child);

impl Haproxy {
    fn start(cluster: &Cluster) -> Haproxy {
        let (_, block) = GUIDE.split_once("```haproxy\n").expect("the configuration");
        let mut config = block.split_once("```").expect("its end").0.to_owned();
        for node in LISTED {
            let addresses = format!("{} addr {}", cluster.endpoints()[node], admin_host(node));
            config = config.replace(&format!("db{}:7400", node + 1), &addresses);
        }
        assert!(!config.contains(":7400"), "{config}");
        std::fs::write(cluster.path("haproxy.cfg"), config).expect("written");

        let child = Command::new("haproxy").args(["-db", "-f"]).arg(cluster.path("haproxy.cfg")).spawn();
        let proxy = Haproxy(child.expect("this case needs haproxy"));
        await_that("HAProxy listens", || TcpStream::connect(PROXY).is_ok());
        proxy
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

trait Stream: Read + Write {}
impl<S: Read + Write> Stream for S {}

struct Client<'a> {
    keys: Option<&'a Keys>,
    stream: Option<BufReader<Box<dyn Stream>>>,
    disconnects: usize,
}

impl Client<'_> {
    /// The first line of the reply. Empty if the connection has ended.
    fn ask(&mut self, command: &str) -> String {
        if self.stream.is_none() {
            self.connect();
        }
        let mut reply = String::new();
        let Some(stream) = &mut self.stream else { return reply };
        let sent = stream.get_mut().write_all(format!("{command}\r\n").as_bytes());
        if sent.and_then(|()| stream.read_line(&mut reply)).unwrap_or(0) == 0 {
            self.stream = None;
            self.disconnects += 1;
        }
        reply
    }

    fn connect(&mut self) {
        if let Some(keys) = self.keys {
            self.stream = Some(BufReader::new(Box::new(TlsStream::connect(PROXY, &keys.connector))));
            self.ask(&format!("AUTH {}", keys.token));
        } else {
            let stream = TcpStream::connect(PROXY).expect("it listens");
            stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("set");
            self.stream = Some(BufReader::new(Box::new(stream)));
        }
    }

    fn counts(&mut self, key: usize) -> bool {
        self.ask(&format!("INCR {key}")).starts_with(':')
    }
}

fn await_counts(clients: &mut [Client<'_>]) {
    for (key, client) in clients.iter_mut().enumerate() {
        await_that("the client counts", || client.counts(key));
    }
}

/// Five nodes with two stores each.
fn start_cluster(namespace: &Namespace, flags: &'static [&'static str]) -> Cluster {
    let first_group = Some(FIRST_GROUP);
    let mut cluster = Cluster::start(Setup { nodes: 5, stores: 2, shards: 20, first_group, flags, ..Setup::default() });
    for node in LISTED {
        namespace.run(&format!("ip address add {}/32 dev lo", admin_host(node)));
        cluster.flags = [flags, &[&*format!("--admin-listen={}:9400", admin_host(node)).leak()]].concat().leak();
        cluster.terminate(node);
        cluster.start_node(node);
    }
    cluster
}

/// A new proxy, and clients that it has spread over the listed nodes.
fn connect<'a>(cluster: &Cluster, keys: Option<&'a Keys>) -> (Haproxy, [Client<'a>; CLIENTS]) {
    for node in LISTED {
        await_that("the node is ready", || status_of(node, "/readyz") == 200 && status_of(node, CHECK) == 200);
    }
    let proxy = Haproxy::start(cluster);
    let mut clients = [(); CLIENTS].map(|()| Client { keys, stream: None, disconnects: 0 });
    await_counts(&mut clients);
    (proxy, clients)
}

/// A node loses its peers, drops all packets, or hangs. Then two other nodes are killed.
pub(super) fn failover(report: &mut Report, transport: Transport) {
    let Some(namespace) = Namespace::enter(report) else { return };
    let is_secure = matches!(transport, Transport::Tls);
    let mut cluster = start_cluster(&namespace, if is_secure { SECURE } else { &[] });
    let keys = is_secure.then(|| Keys::of(&cluster.data_dir(0)));
    assert_eq!(status_of(0, "/metrics") != 200, is_secure, "other routes need a login");

    namespace.run("nft add table ip dkc");
    namespace.run("nft add chain ip dkc drops { type filter hook output priority 0 ; }");
    let drop_packets = |rule: String| namespace.run(&format!("nft add rule ip dkc drops {rule} drop"));
    let [client_port, peer_port] =
        cluster.addresses(0).map(|address| address.rsplit(':').next().unwrap().parse::<u16>().unwrap());
    let cut_off = || {
        drop_packets(format!("tcp dport {peer_port}-{}", peer_port + 1));
        drop_packets(format!("skgid {FIRST_GROUP} tcp sport != {{ {client_port}, 9400 }}"));
    };
    let silence = || {
        cut_off();
        drop_packets(format!("tcp dport {client_port}"));
        drop_packets(format!("ip daddr {}", admin_host(0)));
    };
    let signal = |signal| cluster.node(0).expect("it runs").send(signal);

    let faults: [(&str, &dyn Fn()); 3] =
        [("cut off", &cut_off), ("silent", &silence), ("hung", &|| signal(Signal::STOP))];
    for (name, begin) in faults {
        let (_proxy, mut clients) = connect(&cluster, keys.as_ref());
        let affected = connections_to(client_port);
        begin();
        let began = Instant::now();
        await_counts(&mut clients);
        report.at_most(&format!("a node is {name}: all clients count after"), began.elapsed(), FAILOVER_MAX);
        let moved = clients.iter().filter(|client| client.disconnects > 0).count();
        report.check("clients that have moved", format!("{moved}; it had {affected}"), moved > 0 && moved == affected);
        if name == "cut off" {
            await_that("the node fails the check", || status_of(0, CHECK) == 503);
        }
        namespace.run("nft flush chain ip dkc drops");
        signal(Signal::CONT);
    }
    lose_shards(report, &mut cluster, keys.as_ref());
}

fn lose_shards(report: &mut Report, cluster: &mut Cluster, keys: Option<&Keys>) {
    let (_proxy, mut clients) = connect(cluster, keys);
    cluster.kill(3);
    cluster.kill(4);
    await_that("a shard is lost", || LISTED.into_iter().any(|node| status_of(node, "/readyz") == 503));
    let key = (0..100).find(|&key| clients[0].counts(key)).expect("most shards have a majority");

    let (began, mut failed_checks, mut errors) = (Instant::now(), 0, 0);
    await_that("the time is over", || {
        failed_checks += LISTED.into_iter().filter(|&node| status_of(node, CHECK) != 200).count();
        errors += clients.iter_mut().map(|client| usize::from(!client.counts(key))).sum::<usize>();
        began.elapsed() > WATCH
    });
    report.at_most("two of five nodes are down: failed checks", failed_checks, 0);
    report.at_most("errors for a key of a healthy shard", errors, 0);
    report.at_most("closed connections", clients.iter().map(|client| client.disconnects).sum(), 0_usize);
}
