//! The routes of the console, on a real server. `cargo xtask console` tests the page in a browser.

use std::io::{self, Write};
use std::net::TcpStream;
use std::time::Duration;

use dkc::client::blocking::{Client, Surveyor};
use dkc::client::{Credentials, Options};
use dkc::types::user::Token;
use dkc::wire::calls::hot_keys::SampleKeys;

use crate::admin::{get, metric};
use crate::harness::server::{Server, await_that, bare_command, run_dkc, stdout};

/// The status code, and the whole response.
fn request(server: &Server, host: &str, path: &str, token: Option<Token>) -> (u16, String) {
    let mut stream = TcpStream::connect(server.admin.as_ref().expect("an admin port")).expect("it listens");
    let login = token.map_or_else(String::new, |token| format!("Authorization: Bearer {token}\r\n"));
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{login}\r\n").as_bytes()).expect("it reads");
    let response = io::read_to_string(stream).expect("it replies with text");
    (response.split(' ').nth(1).expect("a status line").parse().expect("a number"), response)
}

/// Polls a route as the page does, until its response has this text.
fn await_text(server: &Server, path: &str, token: Option<Token>, text: &str) -> String {
    let mut response = String::new();
    await_that(&format!("{path} has {text}"), || {
        response = request(server, "localhost", path, token).1;
        response.contains(text)
    });
    response
}

const DEFAULT_KEYS: &str = "/console/keys?namespace=0&last=300";

#[test]
fn ten_tabs_share_one_view_and_foreign_hosts_get_none() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--shards=1"]);
    let admin = server.admin.as_ref().expect("an admin port");
    server.connect().increment(&[(&b"<b>\xff\x1b\xe2\x80\xae"[..], i64::MAX)]).unwrap();

    let (code, page) = request(&server, admin, "/console", None);
    assert!(code == 200 && page.len() <= 60_000, "{code}, {} bytes", page.len());
    assert!(page.contains("Content-Security-Policy: default-src 'none'; script-src 'sha256-"));
    for path in ["/console", "/console/cluster", "/console/namespaces", DEFAULT_KEYS, "/%63onsole/cluster"] {
        assert_eq!(request(&server, "other.example:9400", path, None).0, 403, "{path}");
    }
    for path in ["/", "/metrics", "/status", "/livez", "/readyz"] {
        assert_eq!(request(&server, "other.example:9400", path, None).0, 200, "{path}");
    }
    for (path, code) in [("/console/keys", 400), ("/console/keys?namespace=0&last=7", 400), ("/console/other", 404)] {
        assert_eq!(request(&server, admin, path, None).0, code, "{path}");
    }

    await_text(&server, "/console/cluster", None, "All 2 shards have a leader");
    await_text(
        &server,
        DEFAULT_KEYS,
        None,
        r#""count":"9223372036854775807","error":"0","key":"<b>\\xff\\x1b\\xe2\\x80\\xae""#,
    );
    await_text(&server, DEFAULT_KEYS, None, r#""unlisted_max":"0""#);
    for _ in 0..100 {
        for path in ["/console/cluster", DEFAULT_KEYS] {
            request(&server, admin, path, None);
        }
    }
    // However slow the machine is, the console reads at most once a second.
    let (_, metrics) = get(admin, "/metrics");
    let rounds_max = metric(admin, "dkc_uptime_seconds").ceil();
    // Each round reads the highest and the trending keys.
    for (kind, per_round) in [("status", 1.0), ("top", 2.0)] {
        let label = format!("kind=\"{kind}\"");
        let lines = metrics.lines().filter(|line| line.starts_with("dkc_requests_total") && line.contains(&label));
        let requests: f64 = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum();
        assert!((1.0..=per_round * rounds_max).contains(&requests), "{requests} of {kind} in {rounds_max} s");
    }
}

#[test]
fn reads_include_queries_but_not_those_of_the_console() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--shards=1"]);
    let dkc = |line: &str| stdout(&run_dkc(&server, &Vec::from_iter(line.split(' '))));
    for line in ["namespace create tokens --metered --max 700", "-n tokens incr acme 412", "incr ann"] {
        dkc(line);
    }
    let mut client = Client::with_options(&Options::new(std::slice::from_ref(&server.address)));
    let reads = || {
        let options = Options::new(std::slice::from_ref(&server.address));
        let survey = Surveyor::new(options).survey().unwrap();
        survey.statuses().flat_map(|status| &status.stores).map(|store| store.keys_read).sum::<u64>()
    };
    let before = reads();

    client.control(SampleKeys::begin(60)).unwrap();
    await_text(&server, "/console/keys?namespace=1&last=300", None, r#""limit":"700""#);
    assert_eq!(client.control(SampleKeys::READ).unwrap().keys, []);
    assert_eq!(reads(), before);

    client.top_k(10).unwrap();
    client.top_recent(10, Duration::from_secs(60)).unwrap();
    client.rank("ann").unwrap();
    client.get(&["ann", "bob"]).unwrap();
    assert_eq!(reads(), before + 5);
}

#[test]
fn keys_need_the_right_read_in_their_namespace() {
    let folder = tempfile::tempdir().unwrap();
    let [data, admin_file] = ["data", "admin.pem"].map(|name| folder.path().join(name));
    let server = Server::start(&data, &["--shards=1", "--tls=always", "--tls-name=console.example"]);
    let credentials = stdout(&bare_command().args(["credentials", "--data-dir"]).arg(&data).output().unwrap());
    std::fs::write(&admin_file, &credentials).unwrap();
    let dkc = |line: &str| {
        let args: Vec<&str> =
            ["--credentials", admin_file.to_str().unwrap()].into_iter().chain(line.split(' ')).collect();
        stdout(&run_dkc(&server, &args))
    };
    let token = |credentials: &str| Credentials::parse(credentials).unwrap().token;
    for line in ["namespace create views", "namespace create salaries", "-n salaries incr ada"] {
        dkc(line);
    }
    let (admin, monitor) = (token(&credentials), token(&dkc("user create prometheus --may monitor")));
    let reader = token(&dkc("user create web --may read --namespace views"));
    let [views, salaries, missing] = [1, 2, 3].map(|id| format!("/console/keys?namespace={id}&last=300"));
    let code = |path: &str, token| request(&server, "console.example", path, token).0;

    // What an admin has made the node read must not reach others.
    await_text(&server, &salaries, admin, "ada");
    for path in ["/console/namespaces", &salaries, DEFAULT_KEYS] {
        assert_eq!([code(path, None), code(path, monitor)], [401, 403], "{path}");
    }
    assert_eq!([&salaries, &missing, DEFAULT_KEYS].map(|path| code(path, reader)), [404; 3]);
    await_text(&server, "/console/namespaces", reader, "\r\n\r\n[{\"id\":1,\"name\":\"views\"}]");
    await_text(&server, &views, reader, "\"highest\"");
    await_text(&server, "/console/permissions", reader, r#""user":"web""#);
    assert_eq!([None, reader].map(|token| code("/console/cluster", token)), [401, 403]);
    let cluster = await_text(&server, "/console/cluster", monitor, "All 2 shards have a leader");
    assert!(!cluster.contains("salaries"), "{cluster}");
    dkc("user drop web");
    assert_eq!(code(&views, reader), 401);
}
