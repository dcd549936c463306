//! The server of one measurement: a local dkc cluster, or Redis.

use super::loads::Load;
use super::{LatencyArgs, POLL_PAUSE, TIMEOUT, repeat_until};
use crate::args::options_for;
use crate::compare::pipeline::Pipeline;
use crate::compare::redis::product_of;
use crate::local_cluster::LocalCluster;
use crate::plan::Plan;
use crate::process::{Folder, Process, start_durable_redis};
use crate::reserved_address::ReservedAddress;
use anyhow::{Context, ensure};
use dkc::client::Options;
use dkc::client::blocking::Client;
use dkc::types::limits::CHECKPOINT_LOG_BYTES_MIN;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

/// Where distributions install libfaketime.
const FAKETIME_FOLDERS: [&str; 5] = [
    "/usr/lib/x86_64-linux-gnu/faketime",
    "/usr/lib/aarch64-linux-gnu/faketime",
    "/usr/lib64/faketime",
    "/usr/lib/faketime",
    "/usr/local/lib/faketime",
];
const NO_FAKETIME: &str = "libfaketime is missing; install it, or name it with --faketime";
/// The file from which libfaketime reads the offset of the servers' clocks.
const CLOCK_FILE: &str = "clock";
/// The TTL of the key that shows the cluster's time. It outlasts all steps of the clock.
const CLOCK_TTL_SECONDS: u64 = 86_400;

/// A server program that is measured.
pub(super) struct Contestant {
    pub(super) name: String,
    pub(super) program: PathBuf,
    pub(super) is_redis: bool,
}

impl Contestant {
    pub(super) fn dkc(name: &str, program: PathBuf) -> Contestant {
        Contestant { name: name.to_owned(), program, is_redis: false }
    }

    /// Starts the program once, to learn its product and version.
    pub(super) fn redis(program: PathBuf, dir: &Path) -> anyhow::Result<Contestant> {
        let info = Server::start_redis(&program, dir)?.pipeline()?.call(&["INFO", "server"])?;
        let (product, version) = product_of(&info);
        Ok(Contestant { name: format!("{product} {version}"), program, is_redis: true })
    }

    pub(super) fn takes_part(&self, load: Load, nodes: u8) -> bool {
        !self.is_redis || (nodes == 1 && load.exists_in_redis())
    }

    /// What this machine lacks for a load, if anything.
    pub(super) fn lacks(&self, args: &LatencyArgs, load: Load) -> Option<String> {
        let dkc = self.command_line();
        if matches!(load, Load::Count | Load::Delete) && !dkc.is_file() {
            return Some(format!("there is no {}; build it with the server", dkc.display()));
        }
        (load.sets_clock() && faketime(args).is_none()).then(|| NO_FAKETIME.to_owned())
    }

    /// The `dkc` of the same build: how a client sends its load is a part of the result.
    fn command_line(&self) -> PathBuf {
        self.program.with_file_name("dkc")
    }
}

fn faketime(args: &LatencyArgs) -> Option<PathBuf> {
    let mut installed = FAKETIME_FOLDERS.iter().map(|folder| Path::new(folder).join("libfaketimeMT.so.1"));
    args.faketime.clone().or_else(|| installed.find(|path| path.is_file()))
}

/// The time since 1970, by this machine's clock.
pub(super) fn unix_time() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

enum Product {
    Dkc { cluster: LocalCluster, command_line: PathBuf },
    Redis { _process: Process, _folder: Folder },
}

/// A running server. Dropping it ends its processes, and removes its data.
pub(super) struct Server {
    pub(super) endpoint: String,
    product: Product,
}

impl Server {
    pub(super) fn start(args: &LatencyArgs, contestant: &Contestant, load: Load, nodes: u8) -> anyhow::Result<Server> {
        if contestant.is_redis {
            return Server::start_redis(&contestant.program, &args.dir);
        }
        let folder = Folder::create(&args.dir)?;
        let mut command = Command::new(&contestant.program);
        if load.sets_clock() {
            // Only the time of day is changed, so timeouts keep their length.
            let clock = folder.0.join(CLOCK_FILE);
            fs::write(&clock, "+0\n").with_context(|| format!("cannot write {}", clock.display()))?;
            command.env("LD_PRELOAD", faketime(args).context(NO_FAKETIME)?).env("FAKETIME_TIMESTAMP_FILE", clock);
            command.env("FAKETIME_NO_CACHE", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env_remove("FAKETIME");
        }
        if load == Load::Checkpoints {
            command.env("DKC_CHECKPOINT_LOG", format!("{}MiB", CHECKPOINT_LOG_BYTES_MIN >> 20));
        }

        let cluster = LocalCluster::start(command, folder, nodes, &[format!("--shards={}", args.shards)])?;
        let endpoint = cluster.endpoint.clone();
        Ok(Server { endpoint, product: Product::Dkc { cluster, command_line: contestant.command_line() } })
    }

    fn start_redis(program: &Path, dir: &Path) -> anyhow::Result<Server> {
        let folder = Folder::create(dir)?;
        let reserved = ReservedAddress::new()?;
        let address = reserved.address;
        let process = start_durable_redis(program, &folder, address)?;
        Ok(Server { endpoint: address.to_string(), product: Product::Redis { _process: process, _folder: folder } })
    }

    pub(super) fn is_redis(&self) -> bool {
        matches!(self.product, Product::Redis { .. })
    }

    /// The plan of `dkc-bench run` with these flags.
    pub(super) fn plan(&self, flags: &str) -> anyhow::Result<Plan> {
        let plan = Plan::for_own_server(&self.endpoint, &flags.split_whitespace().collect::<Vec<_>>())?;
        Ok(Plan { timeout: TIMEOUT, warmup: Duration::ZERO, ..plan })
    }

    pub(super) fn options(&self) -> Options {
        options_for(std::slice::from_ref(&self.endpoint), None).timeout(TIMEOUT)
    }

    pub(super) fn client(&self) -> Client {
        Client::with_options(&self.options())
    }

    pub(super) fn pipeline(&self) -> anyhow::Result<Pipeline> {
        Pipeline::connect(&options_for(&[], None), &self.endpoint, TIMEOUT)
    }

    /// The path of a file that is removed with the cluster.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        let Product::Dkc { cluster, .. } = &self.product else { unreachable!("no load of Redis needs a file") };
        cluster.folder.0.join(name)
    }

    /// Runs `dkc` to its end.
    pub(super) fn run_dkc(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let Product::Dkc { command_line, .. } = &self.product else { unreachable!("no load of Redis runs dkc") };
        let log = self.file("dkc.log");
        let mut command = Command::new(command_line);
        // The user's variables, such as DKC_CREDENTIALS, are for another cluster.
        command.env_clear().args(arguments).args(["--endpoints", &self.endpoint]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(fs::File::create(&log)?);
        let mut child = command.spawn().with_context(|| format!("cannot run {}", command_line.display()))?;

        let ended = repeat_until("dkc ended", POLL_PAUSE, || Ok(child.try_wait()?.is_some()));
        let _ = child.kill();
        let status = child.wait()?;
        ended?;
        ensure!(status.success(), "dkc {} failed ({status}): {}", arguments[0], fs::read_to_string(log)?.trim());
        Ok(())
    }

    /// Moves the clocks of all nodes forward to a time in seconds since 1970, and waits until the cluster has it.
    pub(super) fn set_clock(&self, unix_seconds: u64) -> anyhow::Result<()> {
        // The nodes must never read a file that is half written.
        let next = self.file("clock.next");
        fs::write(&next, format!("+{}\n", unix_seconds.saturating_sub(unix_time().as_secs())))?;
        fs::rename(next, self.file(CLOCK_FILE))?;

        // The deadline of a new TTL shows the cluster's time. TTLs are refused while the clocks disagree.
        let mut pipeline = self.pipeline()?;
        let ttl = CLOCK_TTL_SECONDS.to_string();
        let deadline = Instant::now() + TIMEOUT;
        repeat_until("the cluster's clock moved", POLL_PAUSE, || {
            ensure!(Instant::now() < deadline, "the server's clock does not move; does libfaketime work with it?");
            let expires =
                pipeline.call(&["SET", "clock", "0", "EX", &ttl]).and_then(|_| pipeline.call(&["EXPIRETIME", "clock"]));
            Ok(expires.is_ok_and(|text| text.parse().is_ok_and(|at: u64| at >= unix_seconds + CLOCK_TTL_SECONDS)))
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // libfaketime cannot remove its shared memory when its process is killed.
        if let Product::Dkc { cluster, .. } = &self.product {
            for name in ["faketime_shm", "sem.faketime_sem"] {
                let _ = fs::remove_file(format!("/dev/shm/{name}_{}", cluster.process.id()));
            }
        }
    }
}
