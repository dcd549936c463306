//! The training of an instrumented server: the loads from which the compiler learns which code is hot.
//!
//! Code that no load runs is optimized for size, so all common requests are here. Code is hot if it is among the 99 % that
//! run most often. More keys in batches would push the code of single requests out of that share.

mod redis;

use crate::server::Server;
use anyhow::{Context, Result, ensure};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// How long the stores of a new cluster may refuse clients, and the pause between two attempts.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(120);
const LOGIN_PAUSE: Duration = Duration::from_millis(200);

/// Each cluster is a `dkc-server local`.
struct Shape {
    name: &'static str,
    flags: &'static str,
    /// The disk back end.
    io: &'static str,
    /// Its clients need TLS and a login. It gets only the loads of `dkc-bench`.
    is_secure: bool,
}

const SHAPES: [Shape; 3] = [
    Shape { name: "one-node", flags: "--nodes 1 --shards 4", io: "auto", is_secure: false },
    Shape { name: "three-nodes", flags: "--nodes 3 --shards 3", io: "auto", is_secure: false },
    Shape { name: "tls", flags: "--nodes 3 --stores 2 --shards 6 --tls always", io: "threads", is_secure: true },
];

/// Flags of `dkc-bench run`. A lone request waits for the disk, which may be slow, so its load has a fixed time. None
/// has `--route`, which waits while leaders move.
const NATIVE_LOADS: [&str; 11] = [
    "--distribution sequential",
    "--requests 300",
    "--requests 100 --values --distribution zipf:0.99",
    "--requests 16 --batch 16384 --connections 16",
    "--requests 100 --mix get=3,top=1",
    "--requests 4000 --batch 16 --connections 50 --depth 1 --values",
    "--requests 30000 --batch 1 --connections 50 --depth 1 --values",
    "--requests 20000 --batch 1 --connections 50 --depth 1 --mix increment=10,get=9,top=1",
    "--requests 3000 --batch 1 --connections 8 --depth 1 --op get --local",
    "--seconds 2 --batch 1 --connections 1 --depth 1 --mix increment=3,get=1",
    "--requests 20 --connections 1 --depth 1 --op top --k 10000",
];
/// What all these loads have in common.
const BENCH: &str = "run --yes --warmup 0 --timeout 60 --keys 300000 --prefix native:";

/// Runs of `dkc` for the requests that `dkc-bench` does not send: its arguments, a line of its standard input, and the number
/// of such lines. `#` stands for the number of the line. Without a command, `dkc` runs the lines.
const COMMANDS: [(&str, &str, usize); 9] = [
    ("", "throttle user:# --rate 10/1s --burst 5", 500),
    ("", "incr event:# --id native-#", 500),
    ("", "incr bounded:# --max 100", 200),
    ("", "top --last 5m", 50),
    ("namespace create hourly --every 1h", "", 0),
    ("--namespace hourly", "incr visits:#", 300),
    ("count", "line:#", 100_000),
    ("export", "", 0),
    ("delete --prefix line:", "", 0),
];

/// Trains `server` with the programs in `tools`, in `folder`. All paths are absolute. Returns the raw profiles that the nodes
/// must have written.
pub(super) fn run(server: &Path, tools: &Path, folder: &Path) -> Result<Vec<PathBuf>> {
    let mut raw_profiles = Vec::new();
    for shape in &SHAPES {
        let mut cluster = Cluster { shape, server, tools, folder, raw_profiles: &mut raw_profiles };
        cluster.train().with_context(|| format!("the training {} failed; see {}", shape.name, folder.display()))?;
    }
    Ok(raw_profiles)
}

struct Cluster<'a> {
    shape: &'a Shape,
    server: &'a Path,
    tools: &'a Path,
    folder: &'a Path,
    raw_profiles: &'a mut Vec<PathBuf>,
}

impl Cluster<'_> {
    fn train(&mut self) -> Result<()> {
        let mut nodes = self.start("start")?;
        if self.shape.is_secure {
            let mut credentials = self.command(self.server, "credentials --data-dir data/node-1");
            finish(credentials.stdout(File::create(self.folder.join("admin.pem"))?))?;
        }
        self.await_logins(&nodes)?;
        for load in NATIVE_LOADS {
            finish(&mut self.client("dkc-bench", &format!("{BENCH} {load}"), &nodes))?;
        }

        if !self.shape.is_secure {
            redis::run(nodes.address)?;

            // The next start loads checkpoints, and replays the log after them.
            nodes.stop()?;
            let mut checkpoints = fs::read_dir(self.folder.join("data/node-1/store-000/checkpoint"))?;
            ensure!(checkpoints.next().is_some(), "the loads have caused no checkpoint");
            nodes = self.start("restart")?;
            self.run_commands(&nodes)?;
        }

        nodes.stop()?;
        fs::remove_dir_all(self.folder.join("data")).context("cannot remove its data")
    }

    fn start(&mut self, occasion: &str) -> Result<Server> {
        let flags = format!("local --listen 127.0.0.1:0 --data-dir data --wal-segment 16MiB {}", self.shape.flags);
        let mut local = self.command(self.server, &flags);
        local.env("DKC_IO", self.shape.io).env("DKC_CHECKPOINT_LOG", "16MiB").env("DKC_MEMORY_MAX", "512MiB");
        // The instrumented server gets its machine code without optimization, so its stack frames are large.
        local.env("RUST_MIN_STACK", (16 << 20).to_string());
        let log = self.folder.join(format!("{}-{occasion}.log", self.shape.name));
        let nodes = Server::start_local(&mut local, &log)?;

        let greeting = fs::read_to_string(&log)?;
        let process_ids = greeting.lines().filter_map(|line| Some(line.rsplit_once("  pid ")?.1));
        self.raw_profiles.extend(process_ids.map(|id| self.folder.join(format!("{id}.profraw"))));
        Ok(nodes)
    }

    /// Waits until every store accepts a client. A store refuses the admin's token until it has the cluster state.
    fn await_logins(&self, nodes: &Server) -> Result<()> {
        // `dkc-bench` spreads its connections over all stores.
        let probe = format!("{BENCH} --connections 12 --requests 12 --batch 1");
        let since = Instant::now();
        loop {
            match finish(&mut self.client("dkc-bench", &probe, nodes)) {
                Err(_) if since.elapsed() < LOGIN_TIMEOUT => std::thread::sleep(LOGIN_PAUSE),
                result => return result,
            }
        }
    }

    fn run_commands(&self, nodes: &Server) -> Result<()> {
        let input = self.folder.join("input.txt");
        for (args, line, lines) in COMMANDS {
            let text: String = (0..lines).map(|number| line.replace('#', &number.to_string()) + "\n").collect();
            fs::write(&input, text)?;
            finish(self.client("dkc", args, nodes).env("DKC_TIMEOUT", "60").stdin(File::open(&input)?))?;
        }
        Ok(())
    }

    fn client(&self, tool: &str, args: &str, nodes: &Server) -> Command {
        let mut command = self.command(&self.tools.join(tool), args);
        command.env("DKC_ENDPOINTS", nodes.address.to_string());
        if self.shape.is_secure {
            command.env("DKC_CREDENTIALS", "admin.pem");
        }
        command
    }

    /// A program in the folder of the training, without the settings in the user's environment.
    fn command(&self, program: &Path, args: &str) -> Command {
        let mut command = Command::new(program);
        command.args(args.split_whitespace()).current_dir(self.folder).stdin(Stdio::null()).stdout(Stdio::null());
        command.env_clear().env("LLVM_PROFILE_FILE", self.folder.join("%p.profraw"));
        command
    }
}

/// Runs a command to its end. Any exit code but 0 is an error.
fn finish(command: &mut Command) -> Result<()> {
    let ended = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(ended.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&ended.stderr));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::package::{empty_folder, target_folder};
    use std::path::Path;

    #[test]
    #[ignore = "takes a minute, and needs the programs of `cargo test --workspace`"]
    fn the_training_runs_and_names_a_profile_for_each_start_of_a_node() {
        // Cargo may put the test's own binary elsewhere, so its path does not lead to the others.
        let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(target_folder()).join("debug");
        let folder = empty_folder(&programs.join("training")).expect("a folder");
        let raw_profiles = super::run(&programs.join("dkc-server"), &programs, &folder).expect("all loads work");
        assert_eq!(raw_profiles.len(), 2 + 2 * 3 + 3);
    }
}
