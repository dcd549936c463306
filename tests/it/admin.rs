//! The operators' HTTP port of a real server: `/metrics`, `/livez`, `/readyz` and `/status`.

use std::io::{Read, Write};
use std::net::TcpStream;

use dkc::types::limits::ADMIN_CONNECTIONS_MAX;

use crate::harness::server::{ReservedAddress, Server, await_that, bare_command_of, dkc};

/// Sends a request and returns the status code and the body.
pub(crate) fn ask(address: &str, request: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.write_all(request.as_bytes()).expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it answers in text");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    let code = head.split(' ').nth(1).expect("a code").parse().expect("a number");
    assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())) || request.starts_with("HEAD"), "{head}");
    (code, body.to_owned())
}

pub(crate) fn get(address: &str, path: &str) -> (u16, String) {
    ask(address, &format!("GET {path} HTTP/1.1\r\nHost: dkc\r\n\r\n"))
}

/// The sum of the samples of a metric.
pub(crate) fn metric(address: &str, name: &str) -> f64 {
    samples(address, name).iter().sum()
}

/// The values of a metric, one for each set of labels.
pub(crate) fn samples(address: &str, name: &str) -> Vec<f64> {
    let (_, metrics) = get(address, "/metrics");
    let samples = metrics.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).collect()
}

#[test]
fn idle_connections_do_not_make_health_checks_fail() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    let address = server.admin.clone().expect("it has an admin port");
    let mut idle = Vec::new();
    for number in 0..4 * ADMIN_CONNECTIONS_MAX {
        let mut stream = TcpStream::connect(&address).unwrap();
        // It sends nothing, half of a request, or a whole one without closing afterwards.
        stream.write_all(["", "GET /livez HT", "GET / HTTP/1.1\r\n\r\n"][number % 3].as_bytes()).unwrap();
        idle.push(stream);
        if number >= ADMIN_CONNECTIONS_MAX {
            assert_eq!(get(&address, "/livez"), (200, "ok\n".into()), "beside {number} idle connections");
        }
    }
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0, "the oldest one was closed");
    assert_eq!(metric(&address, "dkc_stores_unresponsive"), 0.0);
    assert!(server.terminate().success(), "open connections do not keep it from stopping");
}

#[test]
fn metrics_health_checks_and_status_are_served() {
    let folder = tempfile::tempdir().unwrap();
    let claim = ReservedAddress::new();
    let address = claim.address.to_string();
    let server = Server::start(folder.path(), &["--stores", "2", "--shards", "3", "--admin-listen", &address]);
    let mut connection = server.connect();
    connection.increment(&[("a", 1), ("b", 2)]).unwrap();
    connection.get(&["a"]).unwrap();

    let (code, metrics) = get(&address, "/metrics");
    assert_eq!(code, 200);
    let of_one = |name: &str, labels: &str| {
        let found = metrics.lines().filter(|line| line.starts_with(name) && line.contains(labels));
        found.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum::<f64>()
    };
    let value = |name: &str| of_one(name, "");
    assert_eq!(value("dkc_stores_unresponsive"), 0.0);
    assert_eq!(value("dkc_shard_keys{"), 2.0, "{metrics}");
    assert_eq!(of_one("dkc_request_keys_total", "kind=\"increment\""), 2.0, "{metrics}");
    assert_eq!(of_one("dkc_requests_total", "kind=\"get\",code=\"Ok\""), 1.0, "{metrics}");
    assert_eq!(of_one("dkc_request_duration_seconds_count", "kind=\"increment\""), 1.0);
    assert!(value("dkc_log_write_duration_seconds_count") >= 1.0, "an increment was written");
    for calls in ["event_loop_waits", "socket_receives", "socket_sends", "disk_submissions"] {
        assert!(value(&format!("dkc_{calls}_total")) >= 2.0, "{calls}: {metrics}");
    }

    assert!(0.0 < value("dkc_disk_free_bytes") && value("dkc_disk_free_bytes") <= value("dkc_disk_size_bytes"));
    assert!(3.0 < value("process_open_fds") && value("process_open_fds") < value("process_max_fds"), "{metrics}");
    assert!(value("process_resident_memory_bytes") > 1e6 && value("process_start_time_seconds") > 1e9, "{metrics}");

    assert_eq!(get(&address, "/livez"), (200, "ok\n".into()));
    assert_eq!(get(&address, "/readyz"), (200, "ok\n".into()));
    let (code, checks) = get(&address, "/readyz?verbose");
    assert!(code == 200 && checks.contains("[+] log of store 1\n"), "{checks}");
    await_that("load balancers may use it", || get(&address, "/readyz?balancer") == (200, "ok\n".into()));
    assert!(get(&address, "/readyz?balancer&verbose").1.ends_with("[+] store 1\n[+] cluster\nok\n"));
    let (code, status) = get(&address, "/status");
    assert!(
        code == 200 && status.contains("\"role\":\"leader\"") && status.starts_with("{\"server_version\""),
        "{status}"
    );

    assert_eq!(ask(&address, "HEAD /metrics HTTP/1.1\r\n\r\n"), (200, String::new()));
    assert_eq!(get(&address, "/nothing").0, 404);
    assert_eq!(ask(&address, "POST /status HTTP/1.1\r\n\r\n").0, 405);
    assert_eq!(ask(&address, "no request\r\n\r\n").0, 400);
    assert_eq!(ask(&address, &format!("GET /{} HTTP/1.1\r\n", "x".repeat(9_000))).0, 431);
    let (code, text) = ask(&address, &format!("GET /console HTTP/1.1\r\nCookie: {}\r\n\r\n", "x".repeat(9_000)));
    assert!(code == 431 && text.contains("more than 8 KiB") && text.contains("cookies"), "{text}");
}

#[test]
fn the_doctor_changes_nothing_and_works_beside_a_server() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let doctor = |flag: &str| {
        let mut command = bare_command_of(dkc());
        let output = command.args(["server", "doctor", flag, "--data-dir"]).arg(folder.path()).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(i32::from(text.contains("FAIL"))), "{text}");
        assert!(text.contains("durable writes  p50 "), "{text}");
        assert!(text.contains(concat!("  build           ", env!("CARGO_PKG_VERSION"))), "{text}");
        text
    };
    assert!(doctor("--member").contains("FAIL  data directory"), "a node of a cluster needs a formatted one");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "no file is left");
    let server = Server::start(folder.path(), &["--stores", "2"]);
    assert!(doctor("--stores=2").contains("is formatted; stores: 2"));
    server.connect().increment(&[("a", 1)]).unwrap();
    let (_, metrics) = get(server.admin.as_ref().unwrap(), "/metrics");
    assert!(metrics.contains("dkc_shard_is_leader") && !metrics.contains("dkc_shard_leads"), "{metrics}");
}
