//! TLS and tokens on the admin port.

use std::io::{self, Write};
use std::process::Command;

use dkc::client::Credentials;

use crate::admin::{ask, get};
use crate::harness::server::{Server, await_that, bare_command, dkc, run_dkc, stdout};
use crate::harness::tls::{Keys, TlsStream, metrics, sum};

#[test]
fn a_token_needs_the_right_monitor_and_ends_with_its_user() {
    let folder = tempfile::tempdir().unwrap();
    let [data, admin_file] = ["data", "admin.pem"].map(|name| folder.path().join(name));
    let (server, keys) = (Server::start(&data, &["--tls=always"]), Keys::of(&data));
    let address = server.admin.as_ref().expect("an admin port");
    let credentials = bare_command().args(["credentials", "--data-dir"]).arg(&data).output().unwrap();
    std::fs::write(&admin_file, stdout(&credentials)).unwrap();
    let user = |args: &[&str]| {
        stdout(&run_dkc(&server, &[&["--credentials", admin_file.to_str().unwrap(), "user"], args].concat()))
    };
    let [monitor, reader] = ["monitor", "read"].map(|right| {
        let credentials = Credentials::parse(&user(&["create", right, "--may", right])).unwrap();
        credentials.token.expect("the file has a token")
    });
    let status_code = |token| {
        let mut stream = TlsStream::connect(address, &keys.connector);
        stream.write_all(format!("GET /status HTTP/1.1\r\nAuthorization: Bearer {token}\r\n\r\n").as_bytes()).unwrap();
        io::read_to_string(stream).unwrap().split(' ').nth(1).expect("a status line").to_owned()
    };
    let anonymous = || sum(&metrics(&server, &keys), "dkc_connections_anonymous_total");

    assert_eq!([status_code(monitor), status_code(reader)], ["200", "403"]);
    // Loopback needs a token, but no TLS.
    let codes = ["/livez", "/readyz", "/metrics", "/status", "/readyz?verbose"].map(|path| get(address, path).0);
    assert_eq!(codes, [200, 200, 401, 401, 401]);
    let (code, text) = ask(address, &format!("GET /metrics HTTP/1.1\r\nAuthorization: Bearer {monitor}\r\n\r\n"));
    assert!(code == 200 && text.contains("user=\"operator\""), "{text}");
    assert_eq!(anonymous(), 0.0);
    user(&["drop", "monitor"]);
    assert_eq!(status_code(monitor), "401");
    await_that("the failed login is in the audit log", || server.log().contains("admin port: wrong token"));
    assert!(!server.log().contains(&format!("{:032x}", monitor.secret)));
}

#[test]
#[ignore = "needs curl, ip and network namespaces"]
fn off_loopback_only_health_checks_need_no_login_at_full_size() {
    let folder = tempfile::tempdir().unwrap();
    let mut script = Command::new("unshare");
    script.args([
        "--map-root-user",
        "--net",
        "--pid",
        "--kill-child",
        "bash",
        "-c",
        include_str!("admin_port.sh"),
        "script",
    ]);
    stdout(&script.arg(bare_command().get_program()).arg(dkc()).current_dir(folder.path()).output().unwrap());
}
