//! A `dkc-server local` that the benchmark starts.

use crate::process::Folder;
use anyhow::{Context, bail};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

const START_MAX: Duration = Duration::from_secs(600);
/// How long the nodes may take to end after their parent process was killed.
const END_MAX: Duration = Duration::from_secs(5);

/// A running cluster. Its nodes are children of one process, and end with it.
pub(crate) struct LocalCluster {
    pub(crate) process: Child,
    /// The address of the first node.
    pub(crate) endpoint: String,
    /// The process ids of the nodes.
    pub(crate) nodes: Vec<u32>,
    /// It is removed after the nodes have ended.
    pub(crate) folder: Folder,
}

impl LocalCluster {
    /// Starts a cluster in `folder`. The nodes inherit the environment of `server`, which has no arguments yet. `flags`
    /// are further flags of `dkc-server local`.
    ///
    /// # Errors
    /// The program cannot be run, ends, or does not get ready in time.
    pub(crate) fn start(
        mut server: Command,
        folder: Folder,
        nodes: u8,
        flags: &[String],
    ) -> anyhow::Result<LocalCluster> {
        server.args(["local", "--listen", "127.0.0.1:0", "--nodes", &nodes.to_string()]);
        server.args(flags).arg("--data-dir").arg(&folder.0);
        let spawned = server.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let program = server.get_program().display();
        let process = spawned.with_context(|| format!("cannot start {program}; name it with --server"))?;
        let mut cluster = LocalCluster { process, endpoint: String::new(), nodes: Vec::new(), folder };

        // The output has to be read to the end; otherwise the process would block on a full pipe.
        let stdout = cluster.process.stdout.take().context("its output is piped")?;
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            BufReader::new(stdout).lines().map_while(Result::ok).for_each(|line| _ = sender.send(line));
        });

        let deadline = Instant::now() + START_MAX;
        while cluster.endpoint.is_empty() {
            let line = match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) => line,
                Err(RecvTimeoutError::Disconnected) => bail!("the cluster ended before it was ready"),
                Err(RecvTimeoutError::Timeout) => bail!("the cluster is not ready after {} s", START_MAX.as_secs()),
            };
            if let Some((_, pid)) = line.rsplit_once("  pid ") {
                cluster.nodes.push(pid.parse()?);
            }
            cluster.endpoint = line.strip_prefix("ready ").unwrap_or_default().to_owned();
        }
        Ok(cluster)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let since = Instant::now();
        let is_running = |pid: &u32| Path::new(&format!("/proc/{pid}")).exists();
        while self.nodes.iter().any(is_running) && since.elapsed() < END_MAX {
            thread::sleep(Duration::from_millis(10));
        }
    }
}
