//! Unmodified clients verify the certificates of a secure cluster, and log in. Their CA file is a credentials file.

use std::process::{Command, Output};

use dkc::client::Credentials;

use super::{COUNTED, folder, port, python};
use crate::clients::secure::Secure;
use crate::harness::server::{ReservedAddress, Server, bare_command, stdout};

/// Adds a node with two stores.
fn join(secure: &Secure, [clients, peers]: &[ReservedAddress; 2]) -> Server {
    let invitation = bare_command().args(["invite", "--data-dir", &secure.path("data")]).output().expect("it runs");
    let invitation = secure.write("invitation.toml", &stdout(&invitation));
    let mut join = bare_command();
    join.args(["join", &invitation, "--at", &clients.address.to_string(), "--peers", &peers.address.to_string()]);
    join.args(["--stores", "2", "--data-dir", &secure.path("joined")]);
    Server::await_ready(join.args(["--", "--tls", "always", "--wal-segment", "16MiB", "--admin-listen", "127.0.0.1:0"]))
}

/// Runs every client once. Returns the name of each, its output, and the text that shows its success.
fn run_clients(host: &str, node: &Server, user: &Credentials, ca: &str) -> Vec<(&'static str, Output, &'static str)> {
    let (name, token) = (user.user.as_deref().expect("a name"), user.token.expect("a token").to_string());
    let address = format!("{host}:{}", port(node));
    let with = |program: &str, words: &[&str]| {
        let mut command = Command::new(program);
        command.args(words);
        command
    };
    let mut redis_py = python();
    redis_py.arg("secure.py");
    let libraries = [
        ("redis-py", redis_py),
        ("ioredis", with("node", &["secure_ioredis.mjs"])),
        ("node-redis", with("node", &["secure_node_redis.mjs"])),
        ("redigo", Command::new(folder().join("secure"))),
        ("Java", with("java", &["-cp", ".", "Secure"])),
    ];
    let mut commands = Vec::new();
    for (client, mut command) in libraries {
        command.args([host, port(node), name, &token, ca]);
        commands.push((client, command, COUNTED));
    }
    let mut cli =
        with("redis-cli", &["--tls", "--cacert", ca, "-h", host, "-p", port(node), "-e", "incrby", "cli", "0"]);
    cli.env("REDISCLI_AUTH", &token);
    let admin_port = node.admin.as_deref().and_then(|admin| admin.rsplit(':').next()).expect("an admin port");
    let (url, bearer) = (format!("https://{host}:{admin_port}/metrics"), format!("Authorization: Bearer {token}"));
    let curl = with("curl", &["--silent", "--fail", "--noproxy", "*", "--cacert", ca, "--header", &bearer, &url]);
    let mut openssl = with("openssl", &["s_client", "-x509_strict", "-verify_return_error", "-CAfile", ca]);
    let check = if host.parse::<std::net::IpAddr>().is_ok() { "-verify_ip" } else { "-verify_hostname" };
    openssl.args([check, host, "-connect", &address]);
    commands.extend([("redis-cli", cli, "0\n"), ("curl", curl, "dkc_"), ("openssl", openssl, "Verification: OK")]);
    let run = |(client, mut command, success): (_, Command, _)| {
        (client, command.current_dir(folder()).output().expect("it is installed"), success)
    };
    commands.into_iter().map(run).collect()
}

#[test]
#[ignore = "it needs Redis clients: cargo xtask long outsiders::"]
fn each_client_verifies_founders_and_joined_nodes_by_name_and_by_address() {
    let [clients, peers] = [(); 2].map(|()| ReservedAddress::new());
    let addresses = [(); 2].map(|()| ReservedAddress::new());
    let mut secure = Secure::start_at(&clients.address.to_string());
    secure.open_to_nodes(&peers.address.to_string());
    let joined = join(&secure, &addresses);
    let web = secure.create_user("web", "count --may monitor");
    for (node, host) in
        [&secure.server, &joined].into_iter().flat_map(|node| [(node, "localhost"), (node, "127.0.0.1")])
    {
        for (client, output, success) in run_clients(host, node, &web, &secure.path("web.pem")) {
            let is_right = output.status.success() && String::from_utf8_lossy(&output.stdout).contains(success);
            assert!(is_right, "{client} at {host}:{}: {output:?}", port(node));
        }
    }
    let foreign = secure.write("foreign.pem", &secure.with_foreign_ca().to_text());
    for (client, output, _) in run_clients("localhost", &joined, &web, &foreign) {
        assert!(!output.status.success(), "{client} accepts the CA of another cluster: {output:?}");
    }
}
