//! Installs unmodified Redis clients and rate limiters, for `cargo xtask long outsiders::`.
//!
//! What Debian has is installed with `apt-get`, the libraries for Python and JavaScript in `target/outsiders`. The
//! programs in `tests/outsiders` are copied there, checked, compiled, and run by `tests/it/clients/outsiders.rs`.

use crate::process::{install_packages, require_node, run as run_program};
use anyhow::{Context, Result};
use std::fs;
use std::path::Path;

const SOURCES: &str = "tests/outsiders";
const FOLDER: &str = "target/outsiders";
/// Programs and folders that have to be there, and the Debian packages that have them.
const DEBIAN: [(&str, &str); 15] = [
    ("redis-server", "redis-server"),
    ("redis-benchmark", "redis-tools"),
    ("go", "golang-go"),
    ("/usr/share/gocode/src/github.com/gomodule/redigo", "golang-github-gomodule-redigo-dev"),
    ("javac", "default-jdk-headless"),
    ("curl", "curl"),
    ("openssl", "openssl"),
    ("ruby", "ruby"),
    ("/usr/share/doc/ruby-redis", "ruby-redis"),
    ("/usr/share/doc/ruby-rack-attack", "ruby-rack-attack"),
    ("/usr/share/doc/ruby-activesupport", "ruby-activesupport"),
    ("php", "php-cli"),
    ("/usr/share/php/Illuminate/Cache", "php-illuminate-cache"),
    ("/usr/share/php/Illuminate/Redis", "php-illuminate-redis"),
    ("/usr/share/doc/php-redis", "php-redis"),
];
const PYTHON_PACKAGES: [&str; 11] = [
    "redis==8.2.1",
    "mypy==2.5.0",
    "limits==5.8.0",
    "Flask-Limiter==4.1.1",
    "slowapi==0.1.10",
    "fastapi-limiter==0.1.6",
    "throttled-py==3.5.0",
    "python-redis-rate-limit==0.0.10",
    "Django==5.2.20",
    "django-redis==7.0.0",
    "django-ratelimit==4.1.0",
];
const NODE_PACKAGES: [&str; 11] = [
    "ioredis@6.2.0",
    "redis@6.4.0",
    "typescript@7.1.2",
    "@types/node@26",
    "rate-limiter-flexible@11.10.0",
    "express@5.3.0",
    "@types/express@5",
    "express-rate-limit@8.7.6",
    "rate-limit-redis@6.0.2",
    "fastify@5.12.10",
    "@fastify/rate-limit@11.3.1",
];

/// Installs the clients, and compiles the programs that use them. Returns their folder.
pub(super) fn install() -> Result<String> {
    require_node()?;
    install_packages(&DEBIAN)?;
    fs::create_dir_all(FOLDER).with_context(|| format!("cannot make {FOLDER}"))?;
    let folder = fs::canonicalize(FOLDER)?.to_string_lossy().into_owned();
    let mut scripts = Vec::new();
    for file in fs::read_dir(SOURCES).with_context(|| format!("cannot read {SOURCES}"))? {
        let file = file?;
        let copy = format!("{folder}/{}", file.file_name().to_string_lossy());
        fs::copy(file.path(), &copy)?;
        scripts.push(copy);
    }
    let with =
        |ending| -> Vec<&str> { scripts.iter().filter(|path| path.ends_with(ending)).map(String::as_str).collect() };
    check_python(&folder, &with(".py"))?;
    compile_scripts(&folder, &with(".mts"))?;
    compile_go(&folder, &with(".go"))?;
    run_program("javac", &[&["-Xlint:all", "-Werror"], &with(".java")[..]].concat(), &[])?;
    Ok(folder)
}

fn check_python(folder: &str, scripts: &[&str]) -> Result<()> {
    let programs = format!("{folder}/python/bin");
    if !Path::new(&programs).exists() {
        run_program("python3", &["-m", "venv", &format!("{folder}/python")], &[])?;
    }
    run_program(&format!("{programs}/pip"), &[&["install", "--quiet"], &PYTHON_PACKAGES[..]].concat(), &[])?;
    run_program(
        &format!("{programs}/mypy"),
        &[&["--strict", "--allow-untyped-calls", "--ignore-missing-imports"], scripts].concat(),
        &[],
    )
}

fn compile_scripts(folder: &str, scripts: &[&str]) -> Result<()> {
    let install = ["install", "--prefix", folder, "--no-audit", "--no-fund", "--silent"];
    run_program("npm", &[&install, &NODE_PACKAGES[..]].concat(), &[])?;
    let types = format!("{folder}/node_modules/@types");
    let check = ["--strict", "--module", "nodenext", "--target", "es2022", "--skipLibCheck", "--types", "node"];
    let compiler = format!("{folder}/node_modules/.bin/tsc");
    run_program(&compiler, &[&check[..], &["--typeRoots", &types], scripts].concat(), &[])
}

/// With Debian's library, which needs no module file.
fn compile_go(folder: &str, scripts: &[&str]) -> Result<()> {
    let cache = format!("{folder}/go-cache");
    let environment = [("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode"), ("GOCACHE", &cache)];
    scripts.iter().try_for_each(|script| {
        run_program("go", &["vet", script], &environment)?;
        run_program("go", &["build", "-o", script.trim_end_matches(".go"), script], &environment)
    })
}
