//! `cargo xtask redelivery`: builds the jobs of `tools/clients/python/tests/redelivery.py`, and runs it.

use super::{Fixture, go, install_packages, python};
use anyhow::{Context, Result, ensure};
use clap::Args;

/// Check that event ids keep counts exact while applications and servers are being killed, and that counts are wrong
/// without ids. This runs a Redis streams consumer and metering jobs that use Python, Go and the Redis protocol. On
/// Debian, it installs the required tools. DKC_PROGRAMS and DKC_LIBRARY work as they do for `clients`.
#[derive(Args)]
pub(crate) struct Flags {
    /// Run only this test.
    #[arg(value_parser = ["metering", "consumer"])]
    only: Option<String>,
    /// Number of events per metering job. One in twenty is delivered twice.
    #[arg(long, default_value_t = 5_000)]
    events: u32,
    /// Number of stream entries. Allow about 4,000 for each time the consumer is killed.
    #[arg(long, default_value_t = 200_000)]
    entries: u32,
    /// How many times to kill each job and the consumer.
    #[arg(long, default_value_t = 50)]
    kills: u32,
    /// Random seed for the events and the kills.
    #[arg(long, default_value_t = 1)]
    seed: u32,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    install_packages(&[&go::TOOLS[..], &[python::BROKER]].concat())?;
    let fixture = Fixture::start(0)?;
    let go_job = fixture.folder.join("metering-job");
    let mut build = fixture.command("go");
    build.args(["build", "-o"]).arg(&go_job).arg("./internal/meteringjob").envs(go::settings(&fixture.folder));
    ensure!(build.current_dir(go::MODULE).status().context("cannot run go")?.success(), "cannot build the Go job");
    let interpreter = python::install(&fixture.folder, &fixture.library)?.to_string_lossy().into_owned();
    python::pip(&interpreter, "install", &[python::PYTEST], &[])?;

    let mut tests = fixture.command(&interpreter);
    tests.args(["-B", "-m", "pytest", "-p", "no:cacheprovider", "--exitfirst", "--capture=no", "tests/redelivery.py"]);
    tests.args(["-k", flags.only.as_deref().unwrap_or_default()]).env("DKC_TEST_GO_JOB", go_job);
    let sizes = [("EVENTS", flags.events), ("ENTRIES", flags.entries), ("KILLS", flags.kills), ("SEED", flags.seed)];
    tests.envs(sizes.map(|(name, value)| (format!("DKC_TEST_{name}"), value.to_string())));
    let status = tests.current_dir(python::PACKAGE).status().with_context(|| format!("cannot run {interpreter}"))?;
    ensure!(
        status.success(),
        "the tests failed: {status}; the logs of the servers are in {}",
        fixture.folder.display()
    );
    Ok(())
}
