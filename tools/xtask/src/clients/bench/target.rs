//! The servers that the clients are measured against.

use super::Bench;
use crate::server::Server;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(120);
const LOGIN_PAUSE: Duration = Duration::from_millis(200);
/// Prints the sum of the benchmark's counters. The argument is the address of a server.
const SUM_OF_COUNTS: &str =
    "import dkc, sys; print(sum(count for _, count in dkc.Client(sys.argv[1]).items('bench:')))";

/// A server or a cluster.
pub(super) struct Target {
    pub(super) title: String,
    pub(super) server: Server,
    /// The credentials file of an admin, if clients need TLS.
    pub(super) credentials: Option<PathBuf>,
}

impl Target {
    /// Starts one server, without TLS. Its directory and its log are named after `name`.
    pub(super) fn start_single(bench: &Bench, name: &str, stores: u16) -> Result<Target> {
        let mut command = Command::new(bench.programs.join("dkc-server"));
        command.args(["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"]);
        command.args(["--stores", &stores.to_string(), "--data-dir"]).arg(bench.folder.join(name));
        let server = Server::start_local(&mut command, &bench.folder.join(format!("{name}.log")))?;
        Ok(Target { title: format!("One server, stores: {stores}"), server, credentials: None })
    }

    /// Starts three nodes of four stores, with TLS.
    pub(super) fn start_cluster(bench: &Bench) -> Result<Target> {
        let (program, data) = (bench.programs.join("dkc-server"), bench.folder.join("cluster"));
        let mut local = Command::new(&program);
        local.args(["local", "--nodes", "3", "--stores", "4", "--tls", "always", "--listen", "127.0.0.1:0"]);
        let server = Server::start_local(local.arg("--data-dir").arg(&data), &bench.folder.join("cluster.log"))?;

        let printed = Command::new(&program).args(["credentials", "--data-dir"]).arg(data.join("node-1")).output()?;
        ensure!(printed.status.success(), "cannot get the credentials: {}", String::from_utf8_lossy(&printed.stderr));
        let credentials = bench.folder.join("admin.pem");
        fs::write(&credentials, printed.stdout).with_context(|| format!("cannot write {}", credentials.display()))?;
        let title = "Three nodes of four stores, with TLS".to_owned();
        let target = Target { title, server, credentials: Some(credentials) };

        // A store refuses the admin's token until it has the cluster state.
        let since = Instant::now();
        while let Err(error) = target.sum_of_counts(bench) {
            ensure!(since.elapsed() < LOGIN_TIMEOUT, "the cluster does not serve: {error:#}");
            std::thread::sleep(LOGIN_PAUSE);
        }
        Ok(target)
    }

    /// Checks that the servers have counted this many increments, and stops them.
    pub(super) fn finish(self, bench: &Bench, sent: u64) -> Result<()> {
        let counted = self.sum_of_counts(bench)?;
        ensure!(counted == sent, "the clients should have sent {sent} increments, but servers have counted {counted}");
        self.server.stop()
    }

    fn sum_of_counts(&self, bench: &Bench) -> Result<u64> {
        let script = [bench.python.clone(), "-I".into(), "-c".into(), SUM_OF_COUNTS.into()];
        let [sum] = bench.measure(self, &script, &[self.server.address.to_string()])?;
        Ok(sum as u64)
    }
}
