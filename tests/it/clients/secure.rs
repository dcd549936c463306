//! The Rust clients, `dkc` and `dkc-bench` with TLS and a login, against a real server.

use std::io::Read;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use dkc::client::blocking::{Client, Connection};
use dkc::client::{ClientError, Credentials, Options};
use dkc::tls::Authority;
use dkc::types::error::ErrorCode;
use dkc::types::ids::ClusterId;
use dkc::types::user::Token;

use crate::harness::server::{Server, TEST_TIMEOUT, bare_command, bare_command_of, bench, dkc, stdout};

const FLAGS: [&str; 4] = ["--tls", "always", "--stores", "2"];

/// A secure server with two stores, and a folder with `admin.pem`.
pub(super) struct Secure {
    pub(super) server: Server,
    pub(super) admin: Credentials,
    folder: tempfile::TempDir,
}

impl Secure {
    pub(super) fn start() -> Secure {
        Secure::start_at("127.0.0.1:0")
    }

    pub(super) fn start_at(address: &str) -> Secure {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let data = folder.path().join("data");
        let server = Server::start_again(&data, address, &FLAGS);
        let printed = stdout(&bare_command().args(["credentials", "--data-dir"]).arg(&data).output().expect("it runs"));
        let admin = Credentials::parse(&printed).expect("valid").with_endpoints(vec![server.address.clone()]);
        let secure = Secure { server, admin, folder };
        secure.write("admin.pem", &secure.admin.to_text());
        secure
    }

    /// Restarts the server so that other nodes can connect to it.
    pub(super) fn open_to_nodes(&mut self, peers: &str) {
        self.server.kill();
        let flags = [&FLAGS[..], &["--peer-listen", peers]].concat();
        self.server = Server::start_again(&self.folder.path().join("data"), &self.server.address, &flags);
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// Writes a file, and returns its path.
    pub(super) fn write(&self, name: &str, text: &str) -> String {
        std::fs::write(self.path(name), text).expect("written");
        self.path(name)
    }

    /// Creates a user with one right, and writes `NAME.pem`.
    pub(super) fn create_user(&self, name: &str, right: &str) -> Credentials {
        let printed = stdout(&self.dkc(&format!("--credentials admin.pem user create {name} --may {right}")));
        Credentials::read(self.write(&format!("{name}.pem"), &printed)).expect("valid")
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = bare_command_of(program);
        // Only an early error can end a call.
        command.current_dir(&self.folder).env("DKC_TIMEOUT", "24h");
        command
    }

    fn dkc(&self, line: &str) -> Output {
        self.command(dkc()).args(line.split(' ')).output().expect("dkc runs")
    }

    #[track_caller]
    fn assert_fails(&self, line: &str, code: i32, expected: &str) {
        let output = self.dkc(line);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && said.contains(expected), "{line}: {output:?}");
    }

    /// The admin's credentials, with the CA of another cluster.
    pub(super) fn with_foreign_ca(&self) -> Credentials {
        let mut credentials = self.admin.clone();
        credentials.ca = Authority::derive(ClusterId(1), &[1; 16]).certificate_pem();
        credentials
    }

    fn with_wrong_token(&self) -> Credentials {
        let token = self.admin.token.expect("a token");
        self.admin.clone().with_login("operator", Token { secret: token.secret ^ 1, ..token })
    }
}

/// With a timeout so long that only an early error can end a call.
fn options(credentials: &Credentials) -> Options {
    Options::new(&[]).timeout(Duration::from_secs(1 << 30)).credentials(credentials).expect("a CA")
}

/// Adds 1 to a key with each kind of client.
fn increment_with_each(options: &Options) -> [Result<i64, ClientError>; 3] {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    [
        Client::with_options(options).increment("a", 1),
        runtime.block_on(async { dkc::client::tokio::Client::with_options(options).increment("a", 1).await }),
        Connection::open(options).and_then(|mut one| one.increment(&[("a", 1)])).map(|reply| reply.values[0]),
    ]
}

#[test]
fn libraries_count_with_credentials_and_fail_at_once_with_wrong_ones() {
    let secure = Secure::start();
    let no_token = Credentials::new(&secure.admin.ca).with_endpoints(secure.admin.endpoints.clone());
    for credentials in [no_token, secure.with_wrong_token()] {
        for result in increment_with_each(&options(&credentials)) {
            assert!(matches!(result, Err(ClientError::Refused { code: ErrorCode::Unauthenticated, .. })), "{result:?}");
        }
    }
    for result in increment_with_each(&options(&secure.with_foreign_ca())) {
        assert!(matches!(result, Err(ClientError::Tls { .. })), "{result:?}");
    }
    assert_eq!(increment_with_each(&options(&secure.admin)), [Ok(1), Ok(2), Ok(3)]);

    // Requests and replies of many TLS records.
    let mut client = Client::with_options(&options(&secure.create_user("web", "count")));
    let increments: Vec<_> = (0..900).map(|number| (format!("{number:01000}"), 5)).collect();
    assert_eq!(client.increment_many(&increments).expect("counted").values, [5; 900]);
    assert_eq!(client.top_k(900).expect("read").counts, [5; 900]);

    stdout(&secure.dkc("--credentials admin.pem user drop web"));
    assert_eq!(client.increment("a", 1).map_err(|error| error.code()), Err(Some(ErrorCode::Unauthenticated)));
    assert_eq!(Client::with_options(&options(&secure.admin)).get(&["a"]), Ok(vec![Some(3)]));
}

#[test]
fn dkc_names_the_remedy_for_each_mistake() {
    let secure = Secure::start();
    let at = format!("--endpoints {}", secure.server.address);
    secure.create_user("reader", "read");
    secure.write("foreign.pem", &secure.with_foreign_ca().to_text());
    secure.write("wrong.pem", &secure.with_wrong_token().to_text());
    secure.write("ca.pem", &secure.admin.ca);
    secure.write("key", &secure.admin.token.expect("a token").operator_key().to_string());
    secure.assert_fails(&format!("{at} incr a"), 3, "--credentials FILE");
    secure.assert_fails("--credentials missing.pem incr a", 1, "cannot read the credentials file missing.pem");
    secure.assert_fails("--credentials key incr a", 1, "use what `dkc-server credentials` or");
    for command in ["incr a", "status"] {
        secure.assert_fails(&format!("--credentials foreign.pem {command}"), 3, "not signed by the CA");
        secure.assert_fails(&format!("--credentials wrong.pem {command}"), 4, "token");
        secure.assert_fails(&format!("--credentials ca.pem {at} {command}"), 4, "credentials");
    }
    secure.assert_fails("--credentials reader.pem incr a", 4, "the increment was not applied: refused: ");
    secure.assert_fails("--credentials reader.pem cluster set --balance off", 4, "reader");

    let counted = secure.command(dkc()).env("DKC_CREDENTIALS", "admin.pem").args(["incr", "a"]).output();
    assert_eq!(stdout(&counted.expect("dkc runs")), "1\n");
    stdout(&secure.dkc("--credentials admin.pem cluster finalize"));
    stdout(&secure.dkc("--credentials admin.pem cluster set --balance off"));
    stdout(&secure.dkc(&format!("--credentials ca.pem {at} cluster set --balance on --operator-key key")));
    // The flag wins over the file. The admin port is no client port.
    let admin = secure.server.admin.as_ref().expect("an admin port");
    secure.assert_fails(&format!("--credentials admin.pem --endpoints {admin} --timeout 0.2 get a"), 3, admin);
}

#[test]
fn the_load_generator_logs_in_with_both_protocols() {
    let secure = Secure::start();
    let (admin, wrong) = (secure.path("admin.pem"), secure.write("wrong.pem", &secure.with_wrong_token().to_text()));
    let run = ["run", "--requests", "20", "--warmup", "0", "--keys", "1000", "--validate", "--credentials"];
    stdout(&bench(&secure.server, &[&run[..], &[&admin]].concat()));
    assert_eq!(bench(&secure.server, &[&run[..], &[&wrong]].concat()).status.code(), Some(1));

    let (folder, address) = (secure.path(""), &secure.server.address);
    let compare = ["compare", "--fresh", "--loads", "batches", "--batch", "8", "--rounds", "1", "--seconds", "0.5"];
    let compare = [&compare[..], &["--dir", &folder, "--credentials", &admin, "--redis", address]].concat();
    assert!(
        stdout(&bench(&secure.server, &[&compare[..], &["--redis-credentials", &admin]].concat())).contains("redis")
    );
    let plain = bench(&secure.server, &compare);
    assert!(
        String::from_utf8_lossy(&plain.stderr).contains("NOAUTH"),
        "each server gets its own credentials: {plain:?}"
    );
}

/// A server of version 0.0.1 closes the connection at the first byte of TLS.
#[test]
fn a_client_with_credentials_never_sends_plain_text() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let ca = Authority::derive(ClusterId(1), &[1; 16]).certificate_pem();
    let credentials = Credentials::new(ca).with_endpoints(vec![listener.local_addr().expect("bound").to_string()]);
    let mut client = Client::with_options(&options(&credentials).timeout(TEST_TIMEOUT));
    let server = Arc::new(std::thread::spawn(move || {
        for stream in listener.incoming().take(3) {
            let mut first = [0; 3];
            stream.expect("a client").read_exact(&mut first).expect("it sends");
            assert_eq!(dkc::tls::is_tls(&first), Some(true));
        }
    }));
    let watched = Arc::clone(&server);
    client.stop_when(move || watched.is_finished());
    assert!(matches!(client.increment("a", 1), Err(ClientError::Unreachable { .. })));
    drop(client);
    Arc::into_inner(server).expect("the last owner").join().expect("each attempt began with TLS");
}

#[test]
fn an_import_of_deadlines_needs_no_right_in_the_default_namespace() {
    let secure = Secure::start();
    for line in ["namespace create shop", "-n shop incr a 5 --ttl 9d", "export --all folder", "namespace drop shop"] {
        stdout(&secure.dkc(&format!("--credentials admin.pem {line}")));
    }
    secure.create_user("shop", "manage --namespace shop");
    stdout(&secure.dkc("--credentials shop.pem import --all folder"));
    assert_eq!(stdout(&secure.dkc("--credentials shop.pem -n shop get a")), "5\n");
    assert!(stdout(&secure.dkc("--credentials shop.pem -n shop ttl a")).trim().parse::<u64>().is_ok());
}
