//! The Node.js client: packs, lints and tests it, and runs the README's example with the packed file.

use super::{Fixture, OVERWRITE_FREED_MEMORY, example, table};
use crate::process::{output, require_node, run as run_program};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

pub(super) const PACKAGE: &str = "tools/clients/node";
const STRICT: &str = "-Wall -Wextra -Wconversion -Wshadow -Werror";
/// The timeout of calls in tests. Nothing should take this long, even on a loaded machine.
const PATIENCE: (&str, &str) = ("DKC_TIMEOUT", "120s");

pub(super) fn run(fixture: &Fixture) -> Result<()> {
    let packed = pack(&fixture.folder, &fixture.library)?;
    fixture.run("npm", &["--prefix", PACKAGE, "run", "check"], &[])?;

    let settings = [&OVERWRITE_FREED_MEMORY[..], &[PATIENCE]].concat();
    for (name, cluster) in [("node", &[][..]), ("node-tls", &fixture.secure_settings)] {
        let mut runner = fixture.command("node");
        runner.arg(format!("{PACKAGE}/tests/table_runner.js")).envs(settings.clone()).envs(cluster.to_vec());
        table::check_runner(fixture, name, &mut runner)?;
    }
    check_example(fixture, &packed)?;
    fixture.run("npm", &["--prefix", PACKAGE, "test"], &settings)
}

/// Builds the package in place, with the library under the absolute prefix `library`. Returns its file in `folder`.
pub(super) fn pack(folder: &Path, library: &Path) -> Result<PathBuf> {
    require_node()?;
    let install = ["--prefix", PACKAGE, "ci", "--no-audit", "--no-fund", "--ignore-scripts", "--prefer-offline"];
    run_program("npm", &install, &[])?;
    let pack = ["pack", &format!("./{PACKAGE}"), "--loglevel=warn", "--pack-destination", &folder.to_string_lossy()];
    run_program("npm", &pack, &[("DKC_LIBRARY", &library.to_string_lossy()), ("CFLAGS", STRICT)])?;
    Ok(folder.join(concat!("distributed-key-counter-", env!("CARGO_PKG_VERSION"), ".tgz")))
}

/// Installs the file in a new project, with only Node.js on the `PATH`. There, the example has to pass the type check,
/// and print what the README shows.
fn check_example(fixture: &Fixture, packed: &Path) -> Result<()> {
    let (readme, project) = (format!("{PACKAGE}/README.md"), fixture.folder.join("node-project"));
    let programs = project.join("bin");
    fs::create_dir_all(&programs).with_context(|| format!("cannot create {}", programs.display()))?;
    for program in ["node", "npm"] {
        let path = output("sh", &["-c", &format!("command -v {program}")])?;
        std::os::unix::fs::symlink(path.trim(), programs.join(program))?;
    }
    fs::write(project.join("package.json"), "{}")?;
    fs::write(project.join("example.mjs"), example(&readme, "js")?)?;

    let run = |program: &Path, args: &[&str]| {
        println!("$ cd {} && {} {}", project.display(), program.display(), args.join(" "));
        let mut command = fixture.command(&program.to_string_lossy());
        command.args(args).current_dir(&project).env("PATH", &programs).envs([PATIENCE]);
        // The addon must work with the library that it contains.
        command.env_remove("LD_LIBRARY_PATH").env_remove("FORCE_COLOR").stderr(Stdio::inherit());
        let output = command.output().with_context(|| format!("cannot run {}", program.display()))?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(output.status.success(), "{} failed: {}\n{printed}", program.display(), output.status);
        Ok(printed)
    };
    run(&programs.join("npm"), &["install", "--offline", "--no-audit", "--no-fund", &packed.to_string_lossy()])?;
    let tsc = std::path::absolute(format!("{PACKAGE}/node_modules/.bin/tsc"))?;
    run(&tsc, &["--noEmit", "--strict", "--checkJs", "--module", "nodenext", "--target", "esnext", "example.mjs"])?;
    let (printed, shown) = (run(&programs.join("node"), &["example.mjs"])?, example(&readme, "text")?);
    ensure!(printed == shown, "the example of {readme} should print {shown:?}, not {printed:?}");
    Ok(())
}
