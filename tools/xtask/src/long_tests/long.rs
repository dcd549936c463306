//! `cargo xtask long`: all tests that the default suite leaves out or keeps short, and the instruction counts.
//!
//! The test programs are those of `cargo test --workspace`. One optimized build serves the programs under test and the
//! instruction counts. Tests run one at a time, because many of them measure time.

mod cases;
mod outsiders;
mod setup;

use crate::check::{Outcome, summarize};
use crate::package::target_folder;
use anyhow::{Context, Result, bail, ensure};
use cases::Case;
use setup::Setup;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// How much of the output of a failed test is shown.
const FAILURE_LINES_MAX: usize = 30;
/// The exit code of `timeout` when the time is over.
const TIMED_OUT: i32 = 124;

/// Run all ignored tests, the long versions of other tests, and the instruction count checks. The run continues after a
/// failure, and prints the results in one table. Requires root and an idle machine. On Debian, this installs any
/// missing tools.
#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Run only the tests whose names contain one of these strings.
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
    /// Skip the tests whose names contain one of these strings.
    #[arg(long, value_name = "FILTER", num_args = 1..)]
    skip: Vec<String>,
    /// List the tests and the variables that set their sizes, without running them.
    #[arg(long)]
    list: bool,
    /// Timeout per test, in minutes.
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    minutes_max: u32,
    /// Test the `dkc-server`, `dkc` and `dkc-bench` in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Take each release's `dkc-server` and `dkc` from a directory such as DIR/5ab3e40 instead of building them.
    #[arg(long, value_name = "DIR")]
    releases: Option<PathBuf>,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    let cases = select(cases::all()?, flags)?;
    if flags.list {
        for case in &cases {
            let sizes: Vec<_> = case.sizes.iter().map(|(name, size)| format!(" {name}={size}")).collect();
            println!("{}{}", case.name, sizes.concat());
        }
        return Ok(());
    }

    let logs = target_folder().join("long-logs");
    fs::create_dir_all(&logs).with_context(|| format!("cannot make {}", logs.display()))?;
    println!("the output of each test goes to {}", logs.display());

    let limit = Duration::from_mins(flags.minutes_max.into());
    let mut setup = Setup::new(flags);
    let mut ended = Vec::new();
    for (number, case) in (1..).zip(&cases) {
        println!("[{number}/{}] {}", cases.len(), case.name);
        let log = logs.join(format!("{}.log", case.name.replace("::", ".")));

        // Builds and installations do not count towards the time of a test.
        let variables = setup.provide(&case.needs);
        let start = Instant::now();
        let result = variables.and_then(|variables| run_case(case, &variables, limit, &log));
        match &result {
            Ok(()) => println!("passed in {:.1?}", start.elapsed()),
            Err(error) => println!("FAILED: {error:#}"),
        }
        ended.push((case.name.as_str(), result.map(|()| Outcome::Passed), start.elapsed()));
    }
    summarize(&ended)
}

fn select(mut cases: Vec<Case>, flags: &Flags) -> Result<Vec<Case>> {
    for filter in flags.filters.iter().chain(&flags.skip) {
        ensure!(cases.iter().any(|case| case.name.contains(filter)), "no test has {filter} in its name; see --list");
    }
    let matches = |case: &Case, filters: &[String]| filters.iter().any(|filter| case.name.contains(filter));
    cases.retain(|case| (flags.filters.is_empty() || matches(case, &flags.filters)) && !matches(case, &flags.skip));
    ensure!(!cases.is_empty(), "--skip leaves no test");
    Ok(cases)
}

fn run_case(case: &Case, variables: &[(&str, String)], limit: Duration, log: &Path) -> Result<()> {
    // `timeout` signals the whole process group. Ctrl-C does not reach that group, so `setpriv` ends it with this task.
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig=TERM", "timeout", "--kill-after=10", &limit.as_secs_f64().to_string()]);
    command.arg(&case.program).args(&case.args).current_dir(&case.folder).process_group(0);

    // A test that cannot run here must not stand in the table as passed.
    command.env("DKC_NO_SKIPS", "1");
    command.env("DKC_FULL_SIZE", "1").envs(variables.iter().cloned());
    for (name, size) in case.sizes.iter().filter(|(name, _)| std::env::var_os(name).is_none()) {
        command.env(name, size.to_string());
    }

    let file = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
    command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
    let mut child = command.spawn().context("cannot run setpriv; install util-linux")?;
    let status = child.wait()?;
    if status.success() {
        return Ok(());
    }

    // Servers that are left would disturb later tests.
    Command::new("sh").args(["-c", &format!("kill -s KILL -- -{}", child.id())]).output()?;
    let output = fs::read(log)?;
    let output = String::from_utf8_lossy(&output);
    let lines: Vec<_> = output.lines().collect();
    let panic = lines.iter().position(|line| line.contains("panicked at"));
    let first = panic.unwrap_or(lines.len().saturating_sub(FAILURE_LINES_MAX));
    lines.iter().skip(first).take(FAILURE_LINES_MAX).for_each(|line| println!("    {line}"));
    ensure!(status.code() != Some(TIMED_OUT), "stopped after {limit:?}; see --minutes-max");
    bail!("{status}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_gets_its_variables_and_passes_fails_or_is_stopped() {
        let run = |script: &str, limit| {
            let args = vec!["-c".into(), script.into()];
            let case =
                Case { program: "sh".into(), args, folder: ".".into(), sizes: &[("DKC_A", 1)], ..Case::default() };
            run_case(&case, &[("DKC_B", "2".into())], limit, Path::new("/dev/null")).map_err(|error| error.to_string())
        };
        assert_eq!(run("test $DKC_A$DKC_B = 12", Duration::from_mins(2)), Ok(()));
        assert_eq!(run("exit 3", Duration::from_mins(2)), Err("exit status: 3".into()));
        assert!(run("sleep 120", Duration::from_millis(10)).unwrap_err().starts_with("stopped"));
    }
}
