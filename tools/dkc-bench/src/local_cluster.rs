//! A `dkc-server local` that the benchmark starts.

use crate::crash;
use crate::process::Folder;
use anyhow::{Context, bail, ensure};
use dkc::types::limits::WAL_SEGMENTS_MIN;
use dkc::wal::parse_segment_file_name;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const START_MAX: Duration = Duration::from_secs(600);
const POLL_PAUSE: Duration = Duration::from_millis(10);
/// How long the nodes may take to end after their parent process was killed.
const END_MAX: Duration = Duration::from_secs(5);

/// A running cluster. Its nodes are children of one process, and end with it. Dropping it reports a crash.
pub(crate) struct LocalCluster {
    pub(crate) process: Child,
    /// The address of the first node.
    pub(crate) endpoint: String,
    /// The process ids of the nodes.
    pub(crate) nodes: Vec<u32>,
    /// The thread that returns what the process has printed.
    output: Option<JoinHandle<String>>,
    /// It is removed after the nodes have ended.
    pub(crate) folder: Folder,
}

impl LocalCluster {
    /// Starts a cluster in `folder`. The nodes inherit the environment of `server`, which has no arguments yet. `flags`
    /// are further flags of `dkc-server local`. Returns when the start no longer uses the disk.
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
        let mut cluster = LocalCluster { process, endpoint: String::new(), nodes: Vec::new(), output: None, folder };

        // The output has to be read to the end; otherwise the process would block on a full pipe.
        let stdout = cluster.process.stdout.take().context("its output is piped")?;
        let (sender, lines) = mpsc::channel();
        cluster.output = Some(thread::spawn(move || {
            let printed = BufReader::new(stdout).lines().map_while(Result::ok);
            printed.inspect(|line| _ = sender.send(line.clone())).map(|line| line + "\n").collect()
        }));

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

        // A new store fills its spare log segments with zeros. Log writes would wait behind those.
        while !has_spare_segments(&cluster.folder.0, nodes)? {
            ensure!(
                cluster.nodes.iter().all(is_running),
                "a node ended while it prepared its log; check the disk of --dir"
            );
            ensure!(
                Instant::now() < deadline,
                "the stores lack log segments after {} s; choose a faster disk with more space by --dir",
                START_MAX.as_secs()
            );
            thread::sleep(POLL_PAUSE);
        }
        Ok(cluster)
    }
}

/// Whether each store of the new cluster in `folder` has all its log segments. A segment gets its name when it is
/// filled and synced. The files tell that also of older servers.
fn has_spare_segments(folder: &Path, nodes: u8) -> anyhow::Result<bool> {
    let names = |folder: &Path| {
        let files = fs::read_dir(folder).with_context(|| format!("cannot list {}", folder.display()))?;
        anyhow::Ok(files.flatten().filter_map(|file| file.file_name().into_string().ok()))
    };
    for node in (1..=nodes).map(|node| folder.join(format!("node-{node}"))) {
        for store in names(&node)?.filter(|name| name.starts_with("store-")) {
            let segments = names(&node.join(store).join("wal"))?.filter_map(|name| parse_segment_file_name(&name));
            if (segments.count() as u64) < WAL_SEGMENTS_MIN {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn is_running(pid: &u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        let ended = crash::kill(&mut self.process);
        let since = Instant::now();
        let is_reading = || self.output.as_ref().is_some_and(|output| !output.is_finished());
        while (self.nodes.iter().any(is_running) || is_reading()) && since.elapsed() < END_MAX {
            thread::sleep(POLL_PAUSE);
        }

        // A failed start is an error already.
        let printed = self.output.take().filter(JoinHandle::is_finished).and_then(|output| output.join().ok());
        if !self.endpoint.is_empty()
            && let Some(crash) = crash::find(ended, &printed.unwrap_or_default(), None, &[])
        {
            crash::report(&crash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::ids::SegmentEpoch;
    use dkc::wal::{segment_file_name, unfinished_file_name};

    #[test]
    fn a_cluster_has_its_spare_segments_when_the_last_store_has_finished_its_last_one() {
        let folder = Folder::create(&std::env::temp_dir()).expect("a folder");
        let create = |store: &str, name: String| {
            let log = folder.0.join(store).join("wal");
            fs::create_dir_all(&log).and_then(|()| fs::write(log.join(name), "")).expect("written");
        };
        let (slowest, last) = ("node-2/store-001", SegmentEpoch(WAL_SEGMENTS_MIN));
        for store in ["node-1/store-000", "node-2/store-000", slowest] {
            (1..last.0).for_each(|epoch| create(store, segment_file_name(SegmentEpoch(epoch))));
            create(store, if store == slowest { unfinished_file_name(last) } else { segment_file_name(last) });
        }
        assert_eq!([1, 2].map(|nodes| has_spare_segments(&folder.0, nodes).ok()), [Some(true), Some(false)]);
        create(slowest, segment_file_name(last));
        assert_eq!([2, 3].map(|nodes| has_spare_segments(&folder.0, nodes).ok()), [Some(true), None]);
    }
}
