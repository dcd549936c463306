//! What a server prints on standard output once it serves: its addresses, and a first command to try, which works from
//! the folder where the server was started.
//!
//! The last line is for scripts: `ready`, and the address of store 0.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use crate::cluster::state::ClusterState;
use crate::runtime::admin::access::needs_tls;
use crate::runtime::admin::console::{self, reachable};
use crate::runtime::config::Config;
use crate::runtime::data_dir::node::Node;
use crate::runtime::os::cores::Cores;
use crate::store::peer::handshake::PortSecurity;
use crate::types::cluster::NodeState;
use crate::types::disk_io::DiskIo;
use crate::types::limits::CLIENT_PORT_DEFAULT;

/// How the line with the address of the console begins.
pub(crate) const CONSOLE_LABEL: &str = "  console  ";

/// The addresses that a server listens on.
pub(crate) struct ListenAddresses<'a> {
    pub(crate) clients: &'a [SocketAddr],
    pub(crate) admin: Option<SocketAddr>,
}

/// Prints that the server serves: its addresses, its data directory, its shape, and commands to try.
pub(crate) fn print_startup_message(
    config: &Config,
    node: &Node,
    nodes: &ClusterState,
    is_new: bool,
    disk_io: DiskIo,
    listening: &ListenAddresses<'_>,
) {
    let first = listening.clients[0];
    let others = match &listening.clients[1..] {
        [] => String::new(),
        others => format!(" (and {})", others.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(", ")),
    };
    let member = match membership(node, nodes) {
        Some(Membership { number, count }) if count > 1 => {
            format!("  node     {number} in a cluster of {count}, which serves once a majority of them runs\n")
        }
        _ => String::new(),
    };

    let admin = listening.admin.map_or_else(
        || "none".into(),
        |admin| {
            let scheme = if needs_tls(config.security.of_port(first), admin) { "https" } else { "http" };
            format!("{scheme}://{admin}\n{CONSOLE_LABEL}{scheme}://{}{}", reachable(admin), console::PATH)
        },
    );
    let data_dir = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());

    // A member of a cluster must not be formatted again.
    let is_new_single_server = is_new && config.join.is_none() && node.nodes.is_empty();
    let advice = is_new_single_server.then(|| config.advice_on_stores(node.shape.stores)).flatten();
    let advice = advice.into_iter().chain(Cores::allowed().advice_on_isolated(node.shape.stores.into()));
    let advice = advice.map(|advice| format!("           {advice}\n")).collect::<Vec<_>>().concat();

    let shards = node.shape.shards as usize + nodes.splits().len();
    print_in_background(format!(
        "dkc-server {version}\n  address  {first}{others}\n  data     {data} ({state})\n  disk I/O {disk_io}\n  \
         stores   {stores}, shards {shards}\n{advice}{member}  \
         admin    {admin}\n{try_it}ready {first}\n",
        version = env!("CARGO_PKG_VERSION"),
        data = Path::display(&data_dir),
        state = if is_new { "new" } else { "opened" },
        stores = node.shape.stores,
        try_it = first_commands(&[first], config.security.of_port(first), &config.data_dir),
    ));
    tracing::info!(address = %first, stores = node.shape.stores, shards, %disk_io, "serving");
}

/// A number of stores, with the noun.
pub(crate) fn show_stores(stores: u16) -> String {
    format!("{stores} {}", if stores == 1 { "store" } else { "stores" })
}

/// The place of a node in its cluster.
struct Membership {
    /// The number of the node, from 1.
    number: usize,
    /// How many nodes the cluster has.
    count: usize,
}

/// The place of this node, as far as it knows. If the cluster state does not list it, the founding nodes count.
fn membership(node: &Node, nodes: &ClusterState) -> Option<Membership> {
    let present = nodes.nodes().filter(|(_, record)| record.state != NodeState::Removed).count();
    let founder = || node.nodes.iter().position(|member| member.node == node.node);
    match nodes.find(node.node) {
        Some((number, _)) => Some(Membership { number: number.0 as usize, count: present }),
        None => founder().map(|index| Membership { number: index + 1, count: node.nodes.len() }),
    }
}

/// Writes to standard output. An error is ignored, because the server serves even if nobody reads this.
pub(crate) fn print_to_stdout(text: &str) {
    let mut stdout = io::stdout().lock();
    let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
}

/// Prints on another thread, if one can be started. A pipe may be full, and the main thread must still handle signals.
fn print_in_background(text: String) {
    let copy = text.clone();
    if std::thread::Builder::new().name("stdout".into()).spawn(move || print_to_stdout(&text)).is_err() {
        print_to_stdout(&copy);
    }
}

/// Lines with the commands that increment a counter on the server with these addresses and this data directory.
pub(crate) fn first_commands(addresses: &[SocketAddr], port: PortSecurity, data_dir: &Path) -> String {
    let server = std::env::current_exe().unwrap_or_default();
    let here = std::env::current_dir().unwrap_or_default();
    let tool = tool(&server, &here, &std::env::var_os("PATH").unwrap_or_default());
    match port {
        PortSecurity::Open => format!("  try      {tool}{} incr hello\n", endpoints(addresses)),
        PortSecurity::Secure => format!(
            "  login    {} credentials --data-dir {} > admin.pem\n  \
             try      {tool}{} --credentials admin.pem incr hello\n",
            quoted(&server),
            quoted(data_dir),
            endpoints(addresses)
        ),
    }
}

/// How to call `dkc` from the folder `here`, if `server` is the server's executable.
fn tool(server: &Path, here: &Path, search_path: &OsStr) -> String {
    // target/PROFILE/dkc-server
    let checkout = server.ancestors().nth(3).filter(|root| root.join("tools/dkc/Cargo.toml").is_file());
    let beside = server.with_file_name("dkc");
    match checkout {
        Some(root) if here.starts_with(root) => "cargo run --release --bin dkc --".into(),
        _ if std::env::split_paths(search_path).any(|folder| folder.join("dkc").is_file()) => "dkc".into(),
        _ if beside.is_file() => quoted(&beside),
        Some(root) => format!("cargo run --release --manifest-path {} --bin dkc --", quoted(&root.join("Cargo.toml"))),
        None => "dkc".into(),
    }
}

/// A path, quoted for a shell if necessary.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|letter| letter.is_alphanumeric() || "/._-+".contains(letter));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// The `--endpoints` option for these addresses; empty if they are the default of `dkc`.
fn endpoints(addresses: &[SocketAddr]) -> String {
    let reached: Vec<SocketAddr> = addresses.iter().copied().map(reachable).collect();
    if reached == [SocketAddr::from((Ipv4Addr::LOCALHOST, CLIENT_PORT_DEFAULT))] {
        return String::new();
    }
    format!(" --endpoints {}", reached.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use crate::runtime::server::startup_message::*;
    use std::fs;

    #[test]
    fn the_first_command_names_the_server_unless_it_is_where_dkc_looks() {
        let said = |addresses: &[&str]| {
            let addresses: Vec<SocketAddr> = addresses.iter().map(|a| a.parse().expect("an address")).collect();
            endpoints(&addresses)
        };
        assert_eq!(said(&["127.0.0.1:7400"]), "");
        assert_eq!(said(&["0.0.0.0:7400"]), "");
        assert_eq!(said(&["127.0.0.1:7401"]), " --endpoints 127.0.0.1:7401");
        assert_eq!(said(&["127.0.0.11:7400"]), " --endpoints 127.0.0.11:7400");
        assert_eq!(said(&["[::1]:7400"]), " --endpoints [::1]:7400");
        assert_eq!(said(&["[::]:7400"]), " --endpoints [::1]:7400");
        assert_eq!(said(&["127.0.0.1:7400", "127.0.0.1:7401"]), " --endpoints 127.0.0.1:7400,127.0.0.1:7401");
    }

    #[test]
    fn the_first_command_runs_where_the_server_was_started() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let root = folder.path();
        let write = |path: &str| {
            let path = root.join(path);
            fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            fs::write(&path, "").expect("written");
            path
        };
        let nothing = OsStr::new("");
        let built = write("checkout/target/release/dkc-server");
        write("checkout/tools/dkc/Cargo.toml");
        assert_eq!(tool(&built, &root.join("checkout/src"), nothing), "cargo run --release --bin dkc --");
        let manifest = root.join("checkout/Cargo.toml");
        let elsewhere = format!("cargo run --release --manifest-path {} --bin dkc --", manifest.display());
        assert_eq!(tool(&built, root, nothing), elsewhere);
        let installed = write("home/.cargo/bin/dkc-server");
        assert_eq!(tool(&installed, root, nothing), "dkc", "it is not there; this is its name");
        let beside = write("home/.cargo/bin/dkc");
        assert_eq!(tool(&installed, root, nothing), beside.display().to_string());
        assert_eq!(tool(&installed, root, beside.parent().expect("a folder").as_os_str()), "dkc");
        assert_eq!(quoted(Path::new("/my server's/dkc")), r"'/my server'\''s/dkc'");
    }
}
