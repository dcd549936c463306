//! Checks that programs do not depend on crates that they must not have.
//!
//! `tests/tidy` and `clippy.toml` check the sources; this checks the dependencies of the dependencies.

use crate::check::Outcome;
use crate::process::output;
use anyhow::{Result, ensure};

/// Crates that only the server may depend on, and those of other async runtimes.
const SERVER_ONLY: &[&str] = &["glommio", "io-uring", "rcgen", "tokio"];

/// Crates that applications get only with a feature: those of the engine, and TLS.
const OPTIONAL: &[&str] = &["lz4_flex", "rkyv", "rustls", "siphasher"];

/// Packages that must build without the server, as arguments of `cargo tree`.
const WITHOUT_SERVER: &[&[&str]] = &[
    &["--package", "dkc"],
    &["--package", "dkc-bench"],
    &["--package", "dkc-sim"],
    &["--package", "libdkc"],
    CLIENT,
    &["--package", "distributed-key-counter", "--no-default-features", "--features", "sim"],
];

/// The library as applications use it.
const CLIENT: &[&str] = &["--package", "distributed-key-counter", "--no-default-features"];

/// Checks that clients, tools and the library without the feature `server` have no dependency of the server, and
/// clients none that is optional.
pub(crate) fn trees() -> Result<Outcome> {
    let mut found = Vec::new();
    for selection in WITHOUT_SERVER {
        let args = [&["tree", "--edges", "normal,build", "--prefix", "none", "--format", "{p}"], *selection].concat();
        let tree = output("cargo", &args)?;
        ensure!(tree.contains("flatbuffers"), "cargo tree {} does not look like a tree", selection.join(" "));
        let banned = if *selection == CLIENT { [SERVER_ONLY, OPTIONAL].concat() } else { SERVER_ONLY.to_vec() };
        for name in banned.iter().filter(|name| tree.lines().any(|line| line.split(' ').next() == Some(*name))) {
            found.push(format!("{name} is a dependency of {}", selection.join(" ")));
        }
        println!("{}: {} dependencies", selection.join(" "), tree.lines().count());
    }
    ensure!(found.is_empty(), "{}; see `cargo tree --invert`", found.join(", "));
    Ok(Outcome::Passed)
}
