//! The Python client: builds the wheel, installs it in a new virtual environment outside the checkout, and tests it there.

use super::{Fixture, OVERWRITE_FREED_MEMORY, install_packages, table};
use crate::process::run as run_program;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) const PACKAGE: &str = "tools/clients/python";
pub(super) const PYTEST: &str = "pytest==9.2.0";
/// The broker of the recipes (see `tests/broker.py`), and its Debian package.
pub(super) const BROKER: (&str, &str) = ("redis-check-rdb", "redis-tools");
/// The checkers, and what the tests and the build hook import.
const TOOLS: [&str; 8] = [
    "ruff==0.17.9",
    "mypy==2.5.0",
    PYTEST,
    "gunicorn==27.0.1",
    "gevent==26.9.0",
    "eventlet==0.41.4",
    "hatchling==1.33.0",
    "types-cffi==2.1.0.20261220",
];
/// What `benchmark.py` compares the client with. A recipe reads streams with it.
const REDIS_PY: [&str; 2] = ["redis==8.2.1", "hiredis==3.5.0"];

pub(super) fn run(fixture: &Fixture) -> Result<()> {
    install_packages(&[BROKER])?;
    let folder = std::env::temp_dir().join(format!("dkc-python-{}", std::process::id()));
    fs::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let result = check_in(fixture, &folder);
    result.and(fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display())))
}

fn check_in(fixture: &Fixture, folder: &Path) -> Result<()> {
    let python = install(folder, &fixture.library)?;
    let python = python.to_string_lossy();
    pip(&python, "install", &[&["--no-compile"], &TOOLS[..]].concat(), &[])?;
    let checks: [&[&str]; 4] = [
        &["ruff", "format", "--check", "--no-cache"],
        &["ruff", "check", "--no-cache"],
        &["mypy", "--strict", "--cache-dir=/dev/null"],
        &["pytest", "-p", "no:cacheprovider", "--exitfirst", "--durations=5"],
    ];
    for check in checks {
        println!("$ python -m {}", check.join(" "));
        let mut command = fixture.command(&python);
        // The wheel must work with the library that it contains.
        command.env_remove("LD_LIBRARY_PATH").env("PYTHONDONTWRITEBYTECODE", "1");
        command.arg("-m").args(check).current_dir(PACKAGE);
        if check[0] == "pytest" {
            overwrite_freed_memory(&mut command);
        }
        let status = command.status().with_context(|| format!("cannot run {python}"))?;
        ensure!(status.success(), "{} failed in {PACKAGE}: {status}", check[0]);
    }

    let mut runner = fixture.command(&python);
    overwrite_freed_memory(&mut runner);
    table::check_runner(fixture, "python", runner.arg(format!("{PACKAGE}/tests/table_runner.py")))
}

/// Python's own allocator would keep small objects, such as keys, from glibc.
fn overwrite_freed_memory(python: &mut Command) {
    python.envs(OVERWRITE_FREED_MEMORY).env("PYTHONMALLOC", "malloc");
}

/// The interpreter that [`install`] creates.
pub(super) fn interpreter_in(folder: &Path) -> PathBuf {
    folder.join("python/bin/python")
}

/// Creates a virtual environment in `folder` with redis-py and the client, and returns its interpreter. The wheel
/// contains the library that is installed under the absolute prefix `library`.
pub(super) fn install(folder: &Path, library: &Path) -> Result<PathBuf> {
    let (environment, wheels) = (folder.join("python"), folder.join("wheels"));
    run_program("python3", &["-m", "venv", "--clear", &environment.to_string_lossy()], &[])?;
    let interpreter = interpreter_in(folder);
    let python = interpreter.to_string_lossy();
    let build = ["--no-deps", "--wheel-dir", &wheels.to_string_lossy(), &format!("./{PACKAGE}")];
    pip(&python, "wheel", &build, &[("DKC_LIBRARY", &library.to_string_lossy())])?;
    let wheel = fs::read_dir(&wheels)?.next().context("pip has built no wheel")??.path();
    pip(&python, "install", &[&wheel.to_string_lossy()], &[])?;
    // Nothing else is installed yet, so this fails if the wheel does not declare a dependency.
    run_program(&python, &["-I", "-c", "import dkc.aio"], &[])?;
    pip(&python, "install", &REDIS_PY, &[])?;
    Ok(interpreter)
}

pub(super) fn pip(python: &str, command: &str, args: &[&str], environment: &[(&str, &str)]) -> Result<()> {
    let options = ["-m", "pip", command, "--quiet", "--disable-pip-version-check"];
    run_program(python, &[&options, args].concat(), environment)
}
