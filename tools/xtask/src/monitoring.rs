//! `cargo xtask monitoring`: checks the files in `tools/monitoring`, and the metrics of a server, with promtool.

use crate::process::{cargo, output, run as run_program};
use crate::reserved_address::ReservedAddress;
use crate::server::{STORES, Server, empty_folder};
use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const ALERTS: &str = "tools/monitoring/alerts.yml";
const ALERT_TESTS: &str = "tools/monitoring/alerts_test.yml";
const DASHBOARD: &str = "tools/monitoring/dashboard.json";
/// How long the server may take for a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Use promtool to check the alerts and their tests, the dashboard's queries, and a server's metrics.
#[derive(Args)]
pub(crate) struct Flags {
    /// Use this `dkc-server` binary instead of building one.
    #[arg(long, value_name = "FILE")]
    server: Option<PathBuf>,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    output("promtool", &["--version"]).context("install promtool: apt-get install prometheus")?;
    let folder = empty_folder("monitoring")?;
    run_program("promtool", &["check", "rules", "--lint-fatal", ALERTS], &[])?;
    run_program("promtool", &["test", "rules", ALERT_TESTS], &[])?;
    check_dashboard(&folder)?;
    let server = flags.server.clone().map_or_else(build_server, Ok)?;
    check_metrics(&server, &folder)?;
    fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))
}

/// promtool parses only rules, so each query becomes a recording rule. JSON is YAML, too.
fn check_dashboard(folder: &Path) -> Result<()> {
    let dashboard: Value = serde_json::from_slice(&fs::read(DASHBOARD)?).context(DASHBOARD)?;
    let mut rules = Vec::new();
    for panel in dashboard["panels"].as_array().into_iter().flatten() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let query =
                target["expr"].as_str().with_context(|| format!("the panel {} has no query", panel["title"]))?;
            let name = format!("panel_{}:{}", panel["id"], target["refId"].as_str().unwrap_or_default());
            rules.push(json!({"record": name, "expr": query.replace("$__rate_interval", "1m")}));
        }
    }
    ensure!(!rules.is_empty(), "{DASHBOARD} has no queries");
    let file = folder.join("dashboard.yml");
    fs::write(&file, json!({"groups": [{"name": "dashboard", "rules": rules}]}).to_string())?;
    run_program("promtool", &["check", "rules", "--lint-fatal", &file.to_string_lossy()], &[])
}

fn build_server() -> Result<PathBuf> {
    // With all of the workspace, the dependencies have the features with which `cargo test` has compiled them.
    cargo(&["build", "--locked", "--workspace", "--bin", "dkc-server", "--test", "tidy"])?;
    Ok(Path::new(&std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into())).join("debug/dkc-server"))
}

/// Lints the metrics of a server that has had some requests, with the old names.
fn check_metrics(program: &Path, folder: &Path) -> Result<()> {
    let reserved = [ReservedAddress::for_stores(STORES)?, ReservedAddress::new()?];
    let (address, admin) = (reserved[0].address, reserved[1].address);
    let mut command = Command::new(program);
    command.arg("--data-dir").arg(folder.join("data")).args([&format!("--stores={STORES}"), "--wal-segment=16MiB"]);
    command.args([format!("--listen={address}"), format!("--admin-listen={admin}")]);
    let server = Server::start(&mut command, address, &folder.join("server.log"))?;
    let mut redis = BufReader::new(connect(server.address)?);
    // An increment, one in a namespace, and a refused command. Their replies have one, two and one line.
    redis.get_mut().write_all(b"INCR page\r\nZINCRBY views 1 page\r\nLPUSH list a\r\n")?;
    redis.lines().take(4).try_for_each(|line| line.map(drop)).context("the server does not reply")?;

    let (mut http, mut response) = (connect(admin)?, String::new());
    http.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    http.read_to_string(&mut response).context("the admin port does not reply")?;
    let (head, metrics) = response.split_once("\r\n\r\n").unwrap_or_default();
    ensure!(metrics.contains("\nprocess_open_fds "), "these are not the metrics: {head}");
    let file = folder.join("metrics.txt");
    fs::write(&file, metrics)?;
    println!("$ promtool check metrics < {}", file.display());
    let status = Command::new("promtool").args(["check", "metrics"]).stdin(File::open(&file)?).status()?;
    ensure!(status.success(), "promtool check metrics failed: {status}");
    Ok(())
}

fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    Ok(stream)
}
