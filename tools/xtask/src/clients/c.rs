//! The C client: its exports, the README's example, the samples, and `tools/clients/c/tests`.

use super::{Fixture, example, install_packages, table};
use crate::libdkc::{SOURCES, check_exports};
use anyhow::{Context, Result, ensure};
use std::fs;

const DEBIAN: [(&str, &str); 3] = [("g++", "g++"), ("pkg-config", "pkg-config"), ("valgrind", "valgrind")];
const C99: &str = "gcc -std=c99 -Wstrict-prototypes";
const CPP17: &str = "g++ -std=c++17 -x c++";
const STRICT: &str = "-g -Wall -Wextra -Wconversion -Wshadow -pedantic -Werror";
const SANITIZED: &str = "-fsanitize=address,undefined -fno-sanitize-recover=all";
const SHARED: &str = "$(pkg-config --cflags --libs dkc)";
const STATIC: &str = "$(pkg-config --cflags --libs --static dkc | sed s/-ldkc/-l:libdkc.a/)";
const VALGRIND: [&str; 4] = ["--quiet", "--error-exitcode=1", "--leak-check=full", "--errors-for-leak-kinds=definite"];

pub(super) fn run(fixture: &Fixture) -> Result<()> {
    install_packages(&DEBIAN)?;
    check_exports(&fixture.library.join("lib"))?;
    check_readme(fixture)?;
    let runner = compile(fixture, C99, &format!("{SOURCES}/tests/table_runner.c"), SHARED)?;
    table::check_runner(fixture, "c", &mut fixture.command(&runner))?;
    for (source, compiler) in [("quota.c", C99), ("event_loop.cpp", CPP17), ("metering.cpp", CPP17)] {
        let source = format!("{SOURCES}/examples/{source}");
        fixture.run(&compile(fixture, &format!("{compiler} {SANITIZED}"), &source, SHARED)?, &[], &[])?;
        fixture.run("valgrind", &[&VALGRIND[..], &[&compile(fixture, compiler, &source, SHARED)?]].concat(), &[])?;
    }

    let tests = ["harness", "requests", "metering", "gathering", "hosts", "faults"];
    let tests = tests.map(|name| format!("{SOURCES}/tests/{name}.c")).join(" ");
    let compiler = format!("{C99} -D_DEFAULT_SOURCE -pthread");
    let sanitized = compile(fixture, &format!("{compiler} {SANITIZED}"), &tests, SHARED)?;
    fixture.run(&sanitized, &["plain", "requests", "metering", "gathering", "hosts", "faults"], &[])?;
    let linked_statically = compile(fixture, &compiler, &tests, STATIC)?;
    fixture.run(&linked_statically, &["tls", "requests", "metering", "gathering", "hosts", "faults"], &[])?;
    // ASan does not see the accesses of the library itself.
    fixture.run("valgrind", &[&VALGRIND[..], &[&linked_statically, "plain", "requests", "metering"]].concat(), &[])
}

/// The example is compiled as C and as C++, and has to print what the README shows.
fn check_readme(fixture: &Fixture) -> Result<()> {
    let (readme, source) = (format!("{SOURCES}/README.md"), fixture.folder.join("readme.c"));
    fs::write(&source, example(&readme, "c")?)?;
    let source = source.to_str().context("the path is not UTF-8")?;
    compile(fixture, CPP17, source, SHARED)?;
    let output = fixture.command(&compile(fixture, C99, source, SHARED)?).output()?;
    let is_shown = example(&readme, "console")?.ends_with(&format!("\n{}", String::from_utf8_lossy(&output.stdout)));
    ensure!(output.status.success() && is_shown && !output.stdout.is_empty(), "the example of {readme}: {output:?}");
    Ok(())
}

/// Returns the path of the program, which the next call replaces.
fn compile(fixture: &Fixture, compiler: &str, sources: &str, libraries: &str) -> Result<String> {
    let program = fixture.folder.join("c-program").to_string_lossy().into_owned();
    fixture.run("sh", &["-c", &format!("{compiler} {STRICT} {sources} -o \"$0\" {libraries}"), &program], &[])?;
    Ok(program)
}
