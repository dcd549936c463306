//! Secure clusters of real processes: the change from open ports, and that no secret leaves a node.

use std::fs;
use std::path::Path;

use dkc::types::user::Token;

use crate::harness::applications::Applications;
use crate::harness::cluster::Cluster;
use crate::harness::operator::SECURE;
use crate::harness::server::{await_that, bare_command, bare_command_of, dkc, stdout};
use crate::harness::tls::{Keys, forms, metrics, occurrences};

/// The steps of docs/SECURITY.md from `--insecure` to secure. `upgrade::secure` begins with an earlier release.
#[test]
fn a_cluster_becomes_secure_node_by_node_while_applications_count() {
    let mut cluster = Cluster::with_admin(3, &["--member", "--insecure"]);
    let mut applications = Applications::start(&cluster.endpoints(), None);

    // Step 2. A Redis login would select the user's only namespace, where neither its counts nor its event ids are.
    stdout(&cluster.dkc(&["namespace", "create", "views"]));
    let create = |name: &str, flags: &[&str]| {
        let output = cluster.dkc(&[&["user", "create", name, "--may", "count"], flags].concat());
        Some(cluster.save(&format!("{name}.pem"), &output))
    };
    applications.native.settings.credentials = create("web", &[]);
    applications.redis.settings.credentials = create("cache", &["--namespace", "views", "--default-namespace"]);
    applications.restart();

    // Step 3.
    cluster.flags = SECURE;
    for number in 0..3 {
        cluster.terminate(number);
        // While the second node is down, the first secure node and an open one have to form a majority.
        applications.await_counts();
        cluster.start_node(number);
        if number == 0 {
            let status = cluster.dkc(&["status"]);
            let names_open_nodes =
                String::from_utf8_lossy(&status.stdout).contains("connect to node 2, node 3 can change");
            assert!(status.status.code() == Some(1) && names_open_nodes, "{status:?}");
        }
    }
    await_that("the status is good", || cluster.dkc(&["status"]).status.success());

    // Step 4.
    stdout(&cluster.dkc(&["user", "drop", "operator"]));
    cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
    applications.finish(&mut cluster.admin());
}

/// The content of all files in a directory, without the zeros of unused log segments.
fn content(path: &Path) -> Vec<u8> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| content(&entry.unwrap().path())).collect(),
        Err(_) => fs::read(path).unwrap().chunks(4_096).filter(|page| *page != [0; 4_096]).flatten().copied().collect(),
    }
}

fn token_in(credentials: &str) -> Token {
    let table: toml::Table = credentials.parse().unwrap();
    table["token"].as_str().unwrap().parse().unwrap()
}

#[test]
fn no_token_and_no_secret_is_logged_printed_or_exported() {
    let mut cluster = Cluster::with_admin(3, &["--member", "--tls=always", "--log-level=trace"]);
    let (keys, first) = (Keys::of(&cluster.data_dir(0)), cluster.servers()[0].address.clone());
    let web = stdout(&cluster.dkc(&["user", "create", "web", "--may", "count"]));
    fs::write(cluster.path("web.pem"), &web).unwrap();
    assert_eq!(stdout(&cluster.dkc_as("web.pem", &["incr", "canary"])).trim(), "1");
    let token = token_in(&web);
    let mut redis = keys.log_in(&first);
    // Mistakes put a token where a name or a command belongs.
    for command in [format!("AUTH {token} web"), format!("{token}"), format!("HELLO 2 AUTH web {token}")] {
        redis.ask(&command);
    }
    crate::harness::redis_client::RedisClient::connect(&first).ask(&format!("AUTH {token}"));

    let config = stdout(&cluster.command(0).arg("--print-config").output().unwrap());
    let mut texts = vec![config, stdout(&cluster.run(0, &["invite"])), metrics(cluster.servers()[0], &keys)];
    texts.extend(cluster.terminate_all());
    let stored = content(&cluster.data_dir(0));
    assert!(texts[3].contains("DEBUG") && occurrences(&stored, b"canary") > 0, "the search can find something");
    for form in [keys.token.secret, token.secret].into_iter().flat_map(forms) {
        assert_eq!(occurrences(&stored, &form), 0, "a token is in the data directory");
    }
    for form in [keys.token.secret, token.secret, u128::from_be_bytes(keys.secret)].into_iter().flat_map(forms) {
        let leak = texts.iter().flat_map(|text| text.lines()).find(|line| occurrences(line.as_bytes(), &form) > 0);
        assert_eq!(leak, None);
    }
}

/// What `capture.sh` has seen on the network: how often the canary key, the user's token and the cluster's secret.
fn captured(flag: &str) -> [usize; 3] {
    let folder = tempfile::tempdir().unwrap();
    let mut command = bare_command_of(Path::new("unshare"));
    // The end of the script ends all its processes, and with them its networks.
    command.args([
        "--net",
        "--mount",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "bash",
        "-c",
        include_str!("capture.sh"),
    ]);
    command.arg("capture.sh").arg(bare_command().get_program()).arg(dkc()).arg(flag).current_dir(folder.path());
    stdout(&command.output().unwrap());
    let capture = fs::read(folder.path().join("capture")).unwrap();
    let token = token_in(&fs::read_to_string(folder.path().join("web.pem")).unwrap());
    let secret = u128::from_be_bytes(Keys::of(&folder.path().join("db4")).secret);
    let count = |secret| forms(secret).iter().map(|form| occurrences(&capture, form)).sum();
    println!("{flag}: {} bytes captured", capture.len());
    [occurrences(&capture, b"canary-key"), count(token.secret), count(secret)]
}

#[test]
#[ignore = "needs root, ip and tcpdump"]
fn the_network_shows_no_key_no_token_and_no_secret_at_full_size() {
    assert_eq!(captured("--member"), [0; 3]);
    assert!(captured("--insecure")[0] > 0);
}
