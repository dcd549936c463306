//! Counts the instructions and allocations of a small call in libdkc and in the tokio client.
//!
//! The programs of `cargo xtask clients --bench` run under callgrind against a real server, with many calls in flight.
//! Each call has one key in a namespace. The counts include the programs' own work, such as formatting an event id,
//! but not the kernel's. They vary a little, because they depend on how many replies arrive together.

use crate::clients::build_benchmark;
use crate::executables;
use crate::process::run as run_program;
use crate::server::{STORES, Server, empty_folder};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const NAMESPACE: &str = "calls";
const KINDS: [&str; 2] = ["increment", "event"];
/// Under valgrind, the replies to more calls would be read so late that the client would send hedged requests.
const CALLERS: &str = "100";
/// The measured calls of the shorter run. A program makes a tenth more, to warm up.
const CALLS: u64 = 10_000;
/// The functions of the C library that allocate. Resizing counts as one allocation.
const ALLOCATORS: [&str; 4] = ["malloc", "calloc", "realloc", "posix_memalign"];

/// What one kind of call costs in one client.
pub(super) struct CallCost {
    pub(super) name: String,
    pub(super) instructions: f64,
    pub(super) allocations: f64,
    /// The path of a profile, for `callgrind_annotate`.
    pub(super) profile: PathBuf,
}

pub(super) fn measure() -> Result<Vec<CallCost>> {
    let built = fs::canonicalize(executables::clients()?)?;
    let folder = empty_folder("client-calls")?;
    for name in ["libdkc.so", "libdkc.so.0"] {
        std::os::unix::fs::symlink(built.join("libdkc_c.so"), folder.join(name)).context("cannot link to libdkc")?;
    }
    let clients =
        [("libdkc", build_benchmark("client_callers", &folder, &folder)?), ("tokio", built.join("client_callers"))];

    let mut command = Command::new(built.join("dkc-server"));
    command.args(["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0", "--stores", &STORES.to_string()]);
    let server = Server::start_local(command.arg("--data-dir").arg(folder.join("data")), &folder.join("dkc.log"))?;
    let address = server.address.to_string();
    let create = ["--endpoints", &address, "namespace", "create", NAMESPACE];
    run_program("env", &[&["-u", "DKC_CREDENTIALS", &built.join("dkc").to_string_lossy()], &create[..]].concat(), &[])?;

    // The difference of two runs leaves out the start of the program.
    let mut costs = Vec::new();
    for (client, program) in &clients {
        for kind in KINDS {
            let profile = folder.join(format!("{client}-{kind}"));
            let count = |calls| count_run(program, kind, &address, calls, &profile);
            let (short, long) = (count(CALLS)?, count(2 * CALLS)?);
            let [instructions, allocations] =
                [0, 1].map(|index| long[index].saturating_sub(short[index]) as f64 / (CALLS + CALLS / 10) as f64);
            costs.push(CallCost { name: format!("{client}-{kind}"), instructions, allocations, profile });
        }
    }
    server.stop()?;
    fs::remove_dir_all(folder.join("data")).context("cannot remove the server's data")?;
    Ok(costs)
}

/// The instructions and allocations of one run. The program finds libdkc in the directory of its profile.
fn count_run(program: &Path, kind: &str, address: &str, calls: u64, profile: &Path) -> Result<[u64; 2]> {
    // Each run has its own event ids, so that no event is a duplicate.
    let run = format!("{}-{calls}", profile.file_name().unwrap_or_default().display());
    let mut command = Command::new("valgrind");
    command.args(["-q", "--tool=callgrind", "--compress-strings=no"]);
    command.arg(format!("--callgrind-out-file={}", profile.display()));
    command.arg(program).args([kind, address, CALLERS, &calls.to_string(), &run, NAMESPACE]);
    command.env("LD_LIBRARY_PATH", profile.with_file_name("")).env_remove("DKC_CREDENTIALS");
    // With more threads, the counts would depend on the number of cores.
    command.env("TOKIO_WORKER_THREADS", "1");
    let status = command.stdout(Stdio::null()).status().context("cannot run valgrind")?;
    ensure!(status.success(), "{command:?} failed: {status}");

    let text = fs::read_to_string(profile).with_context(|| format!("cannot read {}", profile.display()))?;
    parse(&text).with_context(|| format!("{} has no count of instructions, or no allocation", profile.display()))
}

/// Reads the instructions and the allocations from a profile. There, a line `calls=` follows the name of each callee.
fn parse(profile: &str) -> Option<[u64; 2]> {
    let instructions = profile.lines().find_map(|line| line.strip_prefix("totals: "))?.trim().parse().ok()?;
    let is_allocator = |line: &str| line.strip_prefix("cfn=").is_some_and(|name| ALLOCATORS.contains(&name));
    let calls = profile.lines().zip(profile.lines().skip(1)).filter(|(callee, _)| is_allocator(callee));
    let count = |line: &str| line.strip_prefix("calls=")?.split(' ').next()?.parse::<u64>().ok();
    let allocations = calls.map(|(_, line)| count(line)).sum::<Option<u64>>()?;
    (allocations > 0).then_some([instructions, allocations])
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn only_calls_of_the_allocator_count_and_a_profile_without_them_is_refused() {
        let others = "fn=malloc\ncfn=_int_malloc\ncalls=9 0\n0 50\ncfn=free\ncalls=7 0\n0 20\ntotals: 600\n";
        let profile = format!("fn=main\ncfn=malloc\ncalls=3 0\n0 90\ncfn=realloc\ncalls=2 0\n0 70\n{others}");
        assert_eq!(parse(&profile), Some([600, 5]));
        assert_eq!(parse(others), None);
    }
}
