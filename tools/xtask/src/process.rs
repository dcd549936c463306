//! Runs other programs.

use anyhow::{Context, Result, ensure};
use std::process::{Command, Stdio};

/// Runs a program, and shows its command line and its output. Any exit code but 0 is an error.
pub(crate) fn run(program: &str, args: &[&str], environment: &[(&str, &str)]) -> Result<()> {
    println!("$ {}", command_line(program, args, environment));
    let mut command = Command::new(program);
    command.args(args).envs(environment.iter().copied()).stdin(Stdio::null());
    let status = command.status().with_context(|| format!("cannot run {program}"))?;
    ensure!(status.success(), "{} failed: {status}", command_line(program, args, environment));
    Ok(())
}

/// Runs cargo.
pub(crate) fn cargo(args: &[&str]) -> Result<()> {
    run("cargo", args, &[])
}

/// Runs the integration tests that contain `filter` in their names, and shows what they print. Cargo succeeds if there
/// are none; this does not. `build` and `flags` are further arguments for cargo and for the tests.
pub(crate) fn run_tests(build: &[&str], filter: &str, flags: &[&str], environment: &[(&str, &str)]) -> Result<()> {
    let test = [&["test"], build, &["--test", "it", filter, "--"], flags].concat();
    let listed = output("cargo", &[&test[..], &["--list"]].concat())?;
    ensure!(lists_a_test(&listed), "there is no test with {filter} in its name");
    run("cargo", &[&test[..], &["--nocapture"]].concat(), environment)
}

/// Whether there is a test in the output of `--list`.
fn lists_a_test(listed: &str) -> bool {
    listed.lines().any(|line| line.ends_with(": test"))
}

/// Runs a program and returns its output. What it writes to standard error is shown.
pub(crate) fn output(program: &str, args: &[&str]) -> Result<String> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).stderr(Stdio::inherit());
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{} failed: {}", command_line(program, args, &[]), output.status);
    String::from_utf8(output.stdout).with_context(|| format!("{program} printed something other than text"))
}

/// Installs what is missing of these pairs: a program or an absolute path, and the Debian package that has it.
pub(crate) fn install_packages(needed: &[(&str, &str)]) -> Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // An absolute path stays as it is.
    let is_there = |name: &str| std::env::split_paths(&path).any(|folder| folder.join(name).exists());
    let missing: Vec<&str> = needed.iter().filter(|(name, _)| !is_there(name)).map(|(_, package)| *package).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let as_root = if output("id", &["-u"])?.trim() == "0" { "env" } else { "sudo" };
    let apt_get =
        |args: &[&str]| run(as_root, &[&["DEBIAN_FRONTEND=noninteractive", "apt-get", "--quiet"], args].concat(), &[]);
    apt_get(&["update"])?;

    // Another task, or an automatic upgrade, may be installing packages. The timeout is in seconds.
    let wait_for_lock = "--option=DPkg::Lock::Timeout=300";
    apt_get(&[&["install", "--yes", "--no-install-recommends", wait_for_lock], &missing[..]].concat())
}

/// Fails unless a recent Node.js is installed. Debian's package is too old.
pub(crate) fn require_node() -> Result<()> {
    const OLDEST: u32 = 26;
    let version = output("node", &["--version"]).unwrap_or_else(|_| "none".to_owned());
    let major = version.strip_prefix('v').and_then(|version| version.split('.').next()?.parse().ok());
    ensure!(
        major >= Some(OLDEST),
        "this task needs Node.js {OLDEST} or later, but found {}; install it from https://nodejs.org",
        version.trim()
    );
    Ok(())
}

/// The command line as it could be typed. Only the values of variables may contain spaces here.
fn command_line(program: &str, args: &[&str], environment: &[(&str, &str)]) -> String {
    let variables = environment.iter().map(|(name, value)| format!("{name}=\"{value}\" "));
    format!("{}{program} {}", variables.collect::<String>(), args.join(" "))
}

#[cfg(test)]
mod tests {
    use super::lists_a_test;

    #[test]
    fn a_list_without_tests_is_noticed() {
        assert!(!lists_a_test("0 tests, 0 benchmarks\n"));
        assert!(lists_a_test("kill::nothing_is_lost: test\n\n1 test, 0 benchmarks\n"));
    }
}
