//! `cargo xtask clients --bench`: the CPU time that the client of each language needs for an increment.
//!
//! Each language has a program with the arguments `CLIENT HOST:PORT BATCH REQUESTS`. It has 1,024 keys of 16 bytes. With a
//! batch of 1, a request adds 1 to the next key. Otherwise it adds 1 to the first `BATCH` keys; Redis clients use a
//! pipeline. Each request waits for the new counts. The program sends `REQUESTS / 10 + 1` requests to warm up. Then it
//! prints the CPU time of its process for `REQUESTS` more, in nanoseconds, with the kernel's share.
//!
//! The programs take turns against one server, so that all meet the same noise.

use super::fixture::prebuilt_or;
use super::{go, install_packages, python};
use crate::libdkc::{self, Profile};
use crate::package::target_folder;
use crate::process::{cargo, run as run_program};
use crate::reserved_address::ReservedAddress;
use crate::server::{Server, empty_folder};
use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const KEYS: u64 = 1_024;
/// Debian's package of go-redis, and its folder.
const GO_REDIS: (&str, &str) = ("/usr/share/gocode/src/gopkg.in/redis.v5", "golang-gopkg-redis.v5-dev");

/// A client, and what was measured of it.
struct Contestant {
    name: &'static str,
    /// The program and its arguments up to `CLIENT`.
    command: Vec<PathBuf>,
    /// Single increments, and batches.
    loads: [Load; 2],
}

struct Load {
    batch: u64,
    /// The requests of a turn; 0 if the load is not measured.
    requests: u64,
    /// The CPU nanoseconds for a key, in each round.
    nanos: Vec<f64>,
}

/// Measures for about this long, after the builds.
pub(super) fn run(duration: Duration) -> Result<()> {
    install_packages(&[go::TOOLS[0], go::TOOLS[1], GO_REDIS])?;
    let folder = empty_folder("clients-bench")?;
    let library = prebuilt_or("DKC_LIBRARY", || {
        libdkc::install(&folder.join("libdkc"), Profile::Release).map(|()| folder.join("libdkc"))
    })?;
    let programs = prebuilt_or("DKC_PROGRAMS", || {
        // Built together, the server would get the features of the example's dev-dependencies.
        cargo(&["build", "--locked", "--release", "--bin", "dkc-server"])?;
        cargo(&["build", "--locked", "--release", "--package", "dkc-bench", "--example", "client_cpu"])?;
        Ok(target_folder().join("release"))
    })?;
    let mut contestants = build(&folder, &library, &programs)?;

    let reserved = ReservedAddress::new()?;
    let (mut command, address) = (Command::new(programs.join("dkc-server")), reserved.address);
    command.args(["--listen", &address.to_string(), "--admin-listen", "127.0.0.1:0", "--stores", "1"]);
    let server = Server::start(command.arg("--data-dir").arg(folder.join("data")), address, &folder.join("dkc.log"))?;
    let (start, mut rounds, mut sent) = (Instant::now(), 0, 0);
    // Another round begins only if it should end in time.
    while rounds == 0 || start.elapsed() + start.elapsed() / rounds < duration {
        for load in 0..2 {
            for turn in 0..contestants.len() {
                // No client always follows the same one.
                let position = if rounds % 2 == 0 { turn } else { contestants.len() - 1 - turn };
                sent += contestants[position].measure(load, address, &library)?;
            }
        }
        rounds += 1;
    }
    let counted = sum_of_counts(address)?;
    ensure!(counted == sent, "the clients should have sent {sent} increments, but the server has counted {counted}");
    println!(
        "\nThe client's CPU time: medians of {rounds} rounds. Ratios are to Rust in the same round, with their range.\n"
    );
    print_table(&contestants);
    drop(server);
    std::fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))
}

/// Builds the programs in C and Go, and installs the Python clients. Rust is first in the list.
fn build(folder: &Path, library: &Path, programs: &Path) -> Result<Vec<Contestant>> {
    let [c, native_go, go_redis] = ["c", "go", "go-redis"].map(|name| folder.join(name));
    let (prefix, output) = (library.to_string_lossy(), c.to_string_lossy());
    let (include, lib) = (format!("-I{prefix}/include"), format!("-L{prefix}/lib"));
    run_program(
        "cc",
        &["-std=c99", "-O2", &include, "benches/clients/client_cpu.c", &lib, "-ldkc", "-o", &output],
        &[],
    )?;
    // Debian's go-redis is no module.
    let gopath = [("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode")];
    for (program, tags, environment) in [(&native_go, "", &[][..]), (&go_redis, "redis", &gopath)] {
        let mut command = Command::new("go");
        command.args(["build", "-tags", tags, "-o"]).arg(program).current_dir(go::BENCHMARK);
        command.envs(go::settings(folder)).envs(environment.iter().copied());
        let status = command.env("PKG_CONFIG_PATH", library.join("lib/pkgconfig")).status().context("cannot run go")?;
        ensure!(status.success(), "cannot build {}: {status}", program.display());
    }
    let python = python::install(folder, library)?;
    let script = [python.as_path(), Path::new("-I"), Path::new("tools/clients/python/benchmark.py")];
    Ok(vec![
        Contestant::new("Rust", &[&programs.join("examples/client_cpu")], "dkc", [1_000, 400]),
        Contestant::new("C", &[&c], "dkc", [1_000, 400]),
        Contestant::new("Python", &script, "dkc", [500, 150]),
        Contestant::new("Python, asyncio", &script, "dkc-asyncio", [500, 150]),
        Contestant::new("redis-py with hiredis", &script, "redis-py", [500, 25]),
        Contestant::new("Go", &[&native_go], "dkc", [500, 200]),
        Contestant::new("Go, 256 goroutines", &[&native_go], "dkc-goroutines", [20_000, 0]),
        Contestant::new("go-redis 5", &[&go_redis], "go-redis", [500, 75]),
    ])
}

impl Contestant {
    fn new(name: &'static str, program: &[&Path], client: &str, [singles, batches]: [u64; 2]) -> Contestant {
        let command = program.iter().map(PathBuf::from).chain([client.into()]).collect();
        let loads =
            [(1, singles), (KEYS, batches)].map(|(batch, requests)| Load { batch, requests, nanos: Vec::new() });
        Contestant { name, command, loads }
    }

    /// Runs one turn, and returns how many increments it has sent.
    fn measure(&mut self, load: usize, server: SocketAddr, library: &Path) -> Result<u64> {
        let Load { batch, requests, ref mut nanos } = self.loads[load];
        if requests == 0 {
            return Ok(0);
        }
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).args([server.to_string(), batch.to_string(), requests.to_string()]);
        command.env("LD_LIBRARY_PATH", library.join("lib")).env_remove("DKC_CREDENTIALS");
        let output = command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot run {command:?}"))?;
        ensure!(output.status.success(), "{command:?} failed: {}", output.status);
        let total = String::from_utf8_lossy(&output.stdout).trim().parse::<f64>();
        nanos.push(total.with_context(|| format!("{command:?} printed no number"))? / (batch * requests) as f64);
        Ok(batch * (requests + requests / 10 + 1))
    }
}

/// Reads all keys of the benchmark through the Redis protocol.
fn sum_of_counts(server: SocketAddr) -> Result<u64> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let keys: String = (0..KEYS).map(|number| format!("$16\r\nbench:{number:010}\r\n")).collect();
    stream.write_all(format!("*{}\r\n$4\r\nMGET\r\n{keys}", KEYS + 1).as_bytes())?;
    // After the array's length, each count has a line with its length and one with its digits.
    let counts = BufReader::new(stream).lines().skip(2).step_by(2).take(KEYS as usize);
    counts.map(|line| line?.parse::<u64>().context("the server has not replied with a count")).sum()
}

/// Prints the CPU times as a Markdown table.
fn print_table(contestants: &[Contestant]) {
    println!("| client | one increment | ratio to Rust | a key of a batch | ratio to Rust |\n|---|---|---|---|---|");
    for contestant in contestants {
        let cells = |load: usize, unit_nanos: f64, unit: &str| {
            let nanos = &contestant.loads[load].nanos;
            if nanos.is_empty() {
                return "|".to_owned();
            }
            let ratios = nanos.iter().zip(&contestants[0].loads[load].nanos).map(|(own, rust)| own / rust);
            let ([_, time, _], [low, ratio, high]) = (spread(nanos.clone()), spread(ratios.collect()));
            format!("{:.1} {unit} | {ratio:.2} ({low:.2} to {high:.2})", time / unit_nanos)
        };
        println!("| {} | {} | {} |", contestant.name, cells(0, 1e3, "µs"), cells(1, 1.0, "ns"));
    }
}

/// The minimum, the median and the maximum of at least one value.
fn spread(mut values: Vec<f64>) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    [values[0], values[last / 2].midpoint(values[last.div_ceil(2)]), values[last]]
}
