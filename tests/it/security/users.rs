//! Users of a secure cluster of real processes: their rights in `dkc`, and revocation.

use std::fs;
use std::process::Output;
use std::time::Duration;

use dkc::client::blocking::{Client, Connection};
use dkc::client::{Credentials, Options};
use dkc::types::error::ErrorCode;

use crate::harness::cluster::Cluster;
use crate::harness::operator::{SECURE, options};
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, stdout};
use crate::harness::tls::{Keys, TlsStream};

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

#[track_caller]
fn assert_fails(output: &Output, code: i32, text: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(text), "{:?}: {stderr}", output.status);
}

fn connect(server: &Server, credentials: &Credentials) -> Result<Connection, Option<ErrorCode>> {
    let options = Options::new(&[]).timeout(TEST_TIMEOUT).credentials(credentials).unwrap();
    Connection::open(&options.with_endpoints(std::slice::from_ref(&server.address))).map_err(|error| error.code())
}

fn redis(server: &Server, keys: &Keys) -> RedisClient<TlsStream> {
    RedisClient::over(TlsStream::connect(&server.address, &keys.connector))
}

#[track_caller]
fn assert_revoked(server: &Server, keys: &Keys, credentials: &Credentials) {
    assert_eq!(connect(server, credentials).err(), Some(Some(ErrorCode::Unauthenticated)));
    let mut client = redis(server, keys);
    assert!(client.ask(&format!("AUTH {}", credentials.token.unwrap())).starts_with("-WRONGPASS"));
    assert!(client.ask("ZINCRBY views 1 page").starts_with("-NOAUTH"));
}

#[test]
fn a_user_has_its_rights_until_it_is_dropped_on_every_node() {
    let mut cluster = Cluster::with_admin(3, SECURE);
    let run = |file, command: &str| cluster.dkc_as(file, &words(command));
    let admin = |command: &str| stdout(&run("admin.pem", command));
    admin("namespace create views");
    admin("namespace create orders");
    fs::write(cluster.path("web.pem"), admin("user create web --may count --namespace views --namespace t:*")).unwrap();
    assert_eq!(admin("user list"), "operator\tadmin\tbuilt in\nweb\tcount\tin views, t:*\n");
    assert_eq!(admin("user list -o csv"), "operator,admin,all,true\nweb,count,some,false,views,t:*\n");

    fs::write(cluster.path("pages"), "page\n").unwrap();
    let job = format!("count --session job {}", cluster.path("pages").display());
    admin(&format!("-n orders {job}"));
    stdout(&run("web.pem", &format!("-n views {job}")));
    assert_eq!(stdout(&run("web.pem", "-n views incr page")), "2\n");
    assert_eq!(stdout(&run("web.pem", "session list")), "job in namespace 1\tcomplete\n");
    assert_fails(&run("web.pem", "incr page"), 4, "does not have the `increment` permission in the default namespace");
    assert_fails(&run("web.pem", "-n orders get page"), 4, "orders");
    assert_fails(&run("web.pem", "user drop web"), 4, "does not have the `admin` permission");

    let (keys, web) = (Keys::of(&cluster.data_dir(0)), Credentials::read(cluster.path("web.pem")).unwrap());
    let log_in = |server| {
        let mut client = redis(server, &keys);
        assert_eq!(client.ask(&format!("AUTH web {}", web.token.unwrap())), "+OK");
        assert_eq!(client.ask("ZSCORE views page"), "$1 2");
        (client, connect(server, &web).expect("every node knows the user"))
    };
    let connections: Vec<_> = cluster.servers().into_iter().map(log_in).collect();
    admin("user drop web");
    for (server, (mut redis, mut native)) in cluster.servers().into_iter().zip(connections) {
        assert_eq!(redis.reply(), None, "the server has closed it");
        assert!(native.status().is_err());
        assert_revoked(server, &keys, &web);
    }
    let has_line =
        |server: &Server| server.log().lines().any(|line| line.contains("audit") && line.contains("drop user web"));
    await_that("the drop is in the audit log", || cluster.servers().into_iter().any(has_line));

    // Each node starts alone, so it cannot learn of the drop from another one.
    (0..3).for_each(|number| cluster.kill(number));
    for number in 0..3 {
        assert_revoked(&Server::await_ready(&mut cluster.command(number)), &keys, &web);
    }
}

#[test]
fn a_changed_user_keeps_its_token_its_home_and_its_connections() {
    let cluster = Cluster::with_admin(3, SECURE);
    let run = |file, command: &str| cluster.dkc_as(file, &words(command));
    let admin = |command: &str| stdout(&run("admin.pem", command));
    let listed = || admin("user list").replace("operator\tadmin\tbuilt in\n", "");
    admin("namespace create usage");
    fs::write(cluster.path("web.pem"), admin("user create web --may count --namespace usage")).unwrap();
    let (keys, web) = (Keys::of(&cluster.data_dir(0)), Credentials::read(cluster.path("web.pem")).unwrap());
    // Unlike a Redis command, this waits until the key's shard has a leader.
    admin("-n usage get k");
    let mut connections: Vec<_> = cluster.servers().into_iter().map(|server| redis(server, &keys)).collect();
    for (nth, client) in (1..).zip(&mut connections) {
        assert_eq!(client.ask(&format!("AUTH {}", web.token.unwrap())), "+OK");
        assert_eq!(client.ask("DECR k"), format!(":-{nth}"));
    }

    admin("user set web --may increment");
    assert_eq!(listed(), "web\tincrement\tin usage\thome usage\n");
    for client in &mut connections {
        assert!(client.ask("DECR k").starts_with("-NOPERM"));
        assert!(client.ask("INCRBY k 2").starts_with(':'));
    }
    fs::write(cluster.path("lines"), "k\n").unwrap();
    stdout(&run("web.pem", &format!("-n usage count --session job {}", cluster.path("lines").display())));
    assert_eq!(stdout(&run("web.pem", "-n usage incr k --max 9")), "5\n");
    for command in ["incr k -1", "incr k --ttl 1s", "set k 0", "expire k 1s", "delete k", "session forget job"] {
        assert_fails(&run("web.pem", &format!("-n usage {command}")), 4, "is needed to lower, cap, set, expire");
    }
    let has_line = |server: &Server| server.log().contains("set user web to increment");
    await_that("the change is in the audit log", || cluster.servers().into_iter().any(has_line));

    // Mistakes change nothing.
    for (arguments, code, text) in [
        ("web", 2, "nothing to change"),
        ("operator --may read", 2, "always an admin"),
        ("nobody --may read", 1, "there is no user nobody"),
        ("web --may admin", 2, "add --all-namespaces"),
        ("web --namespace other", 2, "keeps its Redis counters in usage"),
        ("web --home other", 2, "do not cover its home"),
        ("web --all-namespaces --default-namespace", 2, "cannot be combined"),
    ] {
        assert_fails(&run("admin.pem", &format!("user set {arguments}")), code, text);
    }
    assert_fails(&run("web.pem", "user set web --may count"), 4, "does not have the `admin` permission");

    admin("user set web --all-namespaces");
    assert_eq!(listed(), "web\tincrement\thome usage\n");
    assert!(connections.iter_mut().all(|client| client.ask("GET k") == "$1 5"));
    admin("user set web --home=");
    assert_eq!(listed(), "web\tincrement\n");
    assert!(connections.iter_mut().all(|client| client.reply().is_none()), "the servers have closed them");
    assert_fails(&run("admin.pem", "user set web -n usage"), 2, "in the default namespace");
}

/// "To change a token" in docs/SECURITY.md.
#[test]
fn a_token_is_changed_while_applications_count() {
    let cluster = Cluster::with_admin(1, SECURE);
    let mut applications = cluster.start_applications();
    let mut idle = Client::with_options(&options(&cluster.credentials("web.pem")));
    assert_eq!(idle.increment("idle", 1), Ok(1));

    cluster.save("web.pem", &cluster.dkc(&words("user create web2 --may count")));
    applications.redis.restart();
    stdout(&cluster.dkc(&words("user drop web")));
    assert_eq!(idle.increment("idle", 1), Ok(2));
    applications.finish(&mut idle);
}

#[test]
fn a_client_does_not_follow_its_file_into_another_cluster() {
    let (mut first, second) = (Cluster::with_admin(1, SECURE), Cluster::with_admin(1, SECURE));
    let both = [first.endpoints(), second.endpoints()].concat();
    let options = options(&first.credentials("admin.pem")).with_endpoints(&both);
    let mut client = Client::with_options(&options.timeout(Duration::from_millis(500)));
    await_that("the client counts", || client.increment("key", 1).is_ok());

    first.kill(0);
    fs::copy(second.path("admin.pem"), first.path("admin.pem")).unwrap();
    await_that("the other cluster refuses the client", || {
        client.increment("key", 1).unwrap_err().to_string().contains("belongs to cluster")
    });
    assert_eq!(second.admin().get(&["key"]), Ok(vec![None]));
}

#[test]
fn only_a_forbidden_command_is_audited_as_a_refusal() {
    let cluster = Cluster::with_admin(1, SECURE);
    stdout(&cluster.dkc(&words("namespace create views")));
    let created = cluster.dkc(&words("user create web --may count -n views -n v* -n veiws"));
    let notes = String::from_utf8_lossy(&created.stderr);
    assert!(notes.contains("no namespace matches veiws") && notes.lines().count() == 1, "{notes}");
    cluster.save("web.pem", &created);
    cluster.save("reader.pem", &cluster.dkc(&words("user create reader --may read")));

    stdout(&cluster.dkc_as("reader.pem", &["status"]));
    stdout(&cluster.dkc_as("reader.pem", &["backup", &cluster.path("night.dkc").display().to_string()]));
    assert_fails(&cluster.dkc_as("web.pem", &words("node list")), 4, "does not have the `monitor` permission");

    // The rate limit never suppresses the first refusal.
    let log = || cluster.node(0).expect("it runs").log();
    await_that("a refusal is audited", || log().contains("request refused"));
    assert!(
        log().contains(r#"request refused user="web""#) && !log().contains(r#"refused user="reader""#),
        "{}",
        log()
    );
}

#[test]
fn a_user_whose_login_would_move_counters_needs_a_home() {
    let cluster = Cluster::with_admin(1, SECURE);
    let create = |line: &str| cluster.dkc(&line.split(' ').map(|word| word.trim_matches('\'')).collect::<Vec<_>>());
    let hits_of = |user: &str, options: &str| {
        cluster.save(user, &create(&format!("user create {user} --may count {options}")));
        let mut client = Keys::of(&cluster.data_dir(0)).log_in(&cluster.endpoints()[0]);
        assert_eq!(client.ask(&format!("AUTH {}", cluster.credentials(user).token.unwrap())), "+OK");
        client.ask("INCRBY hits 0")
    };
    for line in ["namespace create views", "namespace create ads", "-n views incr hits 2"] {
        stdout(&create(line));
    }
    assert_eq!(hits_of("first", "-n ads"), ":0", "the default namespace is empty");

    stdout(&create("incr hits 5"));
    assert_fails(&create("user create web --may count -n views"), 2, "--default-namespace to keep using them");
    assert_eq!(hits_of("second", "-n ads"), ":0", "another user has that home");
    assert_eq!(hits_of("stays", "-n views --default-namespace"), ":5");
    assert_eq!(hits_of("moves", "-n views --home views"), ":2");

    // The other direction: more permissions for a user that has a home.
    let wider = "-n views -n ads --default-namespace";
    assert_fails(&create(&format!("user create web --may count {wider}")), 2, "add --home ads");
    assert_eq!(hits_of("wider", &format!("{wider} --home views")), ":2");
    assert_eq!(hits_of("plain", &format!("{wider} --home ''")), ":5");
    assert_eq!(hits_of("again", wider), ":5", "the operator has chosen this before");
    assert_eq!(hits_of("all", "--may read"), ":5");

    assert_fails(&create("user create web --may count -n ads --home views"), 2, "do not cover");
    assert_fails(&create("user create web --may count -n ads --home ''"), 2, "add --default-namespace");

    let backup = cluster.path("night.dkc").display().to_string();
    stdout(&cluster.dkc(&["backup", &backup]));
    let restored = Cluster::with_admin(1, SECURE);
    stdout(&restored.dkc(&["restore", &backup]));
    let listed = stdout(&restored.dkc(&words("user list")));
    assert!(listed.contains("wider\tcount\tin views, ads, the default namespace\thome views\n"), "{listed}");
    assert_eq!(listed, stdout(&create("user list")));
}

#[test]
fn the_status_names_a_namespace_only_for_its_users_and_for_monitors() {
    let cluster = Cluster::with_admin(1, &["--member", "--tls=always", "--memory-max=4MiB", "--compress-keys=false"]);
    let mut operator = Keys::of(&cluster.data_dir(0)).log_in(&cluster.endpoints()[0]);
    let is_refused = |batch: u32| {
        let increment = |key| format!("ZINCRBY secret-launch 1 {batch}:{key:0990}\r\n").into_bytes();
        operator.pipeline(&Vec::from_iter((0..100).map(increment))).iter().any(|reply| reply.starts_with("-OOM"))
    };
    assert!((0..100).any(is_refused));

    for (user, rights, sees_name) in [
        ("stranger", "--may manage --namespace invoices --default-namespace", false),
        ("owner", "--may read --namespace secret-*", true),
        ("monitor", "--may monitor", true),
    ] {
        cluster.save(user, &cluster.dkc(&words(&format!("user create {user} {rights}"))));
        for command in ["status", "status -o json"] {
            let text = String::from_utf8(cluster.dkc_as(user, &words(command)).stdout).unwrap();
            assert!(text.contains("memory is full"), "{user}: {text}");
            assert_eq!(text.contains("secret-launch"), sees_name, "{user}: {text}");
        }
    }
}

#[test]
#[ignore = "waits twice for a node that is down"]
fn a_change_of_users_names_the_node_that_lacks_it_at_full_size() {
    let mut cluster = Cluster::with_admin(3, SECURE);
    fs::write(cluster.path("web.pem"), stdout(&cluster.dkc(&words("user create web --may read")))).unwrap();
    cluster.kill(2);
    assert_fails(&cluster.dkc(&words("user drop web")), 5, "no confirmation from node 3,");
    let created = cluster.dkc(&words("user create app --may admin"));
    assert_fails(&created, 5, "no confirmation from node 3;");
    fs::write(cluster.path("app.pem"), created.stdout).unwrap();

    cluster.start_node(2);
    await_that("all nodes have the drop", || {
        cluster.dkc_as("app.pem", &words("user drop --if-exists web")).status.success()
    });
    let (keys, web) = (Keys::of(&cluster.data_dir(0)), Credentials::read(cluster.path("web.pem")).unwrap());
    cluster.servers().into_iter().for_each(|server| assert_revoked(server, &keys, &web));

    stdout(&cluster.dkc_as("app.pem", &words("user drop app")));
    stdout(&cluster.dkc(&words("user drop operator")));
    assert_fails(&cluster.dkc(&words("user list")), 4, "the token is wrong");
    cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
    assert_eq!(stdout(&cluster.dkc(&words("user list"))), "operator\tadmin\tbuilt in\n");
}
