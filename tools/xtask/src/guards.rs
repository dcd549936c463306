//! Checks that programs do not depend on crates that they must not have.
//!
//! `tests/tidy` and `clippy.toml` check the sources; this checks the dependencies of the dependencies.

use crate::check::Outcome;
use crate::process::output;
use anyhow::{Result, ensure};

/// Crates that only the server may depend on, and those of other async runtimes.
const SERVER_ONLY: &[&str] = &["glommio", "glommio-ng", "io-uring", "rcgen", "tokio"];

/// Crates that applications get only with a feature: those of the engine, and TLS.
const OPTIONAL: &[&str] = &["dkc-cluster", "dkc-counters", "dkc-engine", "dkc-raft", "dkc-redis", "dkc-wal", "rustls"];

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

/// The features that clients may turn on in their dependencies. Cargo turns them on for all crates of an application,
/// so they must only add to an API. For example, `rustix/linux_5_11` makes other crates fail on older kernels.
const CLIENT_FEATURES: &[(&str, &[&str])] = &[
    // The `aws_lc_rs` feature of rustls turns these on anyway.
    ("aws-lc-rs", &["aws-lc-sys", "prebuilt-nasm"]),
    ("hashbrown", &["inline-more"]),
    ("ml-kem", &["zeroize"]),
    ("rustix", &["event", "fs", "mm", "net", "param", "process", "rand", "system", "thread", "time"]),
    // It chooses a crypto provider, which is why the feature `tls` is off by default.
    ("rustls", &["aws_lc_rs", "aws-lc-rs"]),
    ("serde", &["derive", "serde_derive"]),
    ("tokio", &["libc", "mio", "net", "rt", "socket2", "sync", "time"]),
    ("toml", &["display", "parse", "serde"]),
    ("xxhash-rust", &["xxh3"]),
];
/// The same for any dependency.
const COMMON_FEATURES: &[&str] = &["alloc", "default", "std"];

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
    check_client_features()?;
    check_no_mutants()?;
    Ok(Outcome::Passed)
}

/// Cargo merges the features of all packages that it builds together, so one dependency could put the bugs into the server.
fn check_no_mutants() -> Result<()> {
    let tree = output("cargo", &["tree", "--workspace", "--edges=normal", "--prefix=none", "--format={lib} {f}"])?;
    ensure!(tree.lines().any(|line| line.starts_with("dkc_mutant ")), "cargo tree does not list dkc-mutant");
    ensure!(
        !tree.contains("dkc_mutant enabled"),
        "`cargo build --workspace` compiles the mutants in; only [dev-dependencies] may take dkc-testkit from the workspace"
    );
    Ok(())
}

fn check_client_features() -> Result<()> {
    let args = ["tree", "--edges=normal", "--no-dedupe", "--prefix=depth", "--format= {p} {f}", "--features=tls,tokio"];
    let tree = output("cargo", &[&args, CLIENT].concat())?;
    ensure!(tree.contains(" rustix "), "cargo tree does not list the dependencies of the client");
    let found = unlisted_features(&tree).join(", ");
    ensure!(
        found.is_empty(),
        "the client turns on {found} for the whole application; move that to the feature `server`, or list it in {}",
        file!()
    );
    Ok(())
}

/// Checks the direct dependencies of our crates. Each line of the tree has a depth, a crate, its version and its features.
fn unlisted_features(tree: &str) -> Vec<String> {
    let mut found = Vec::new();
    // Whether each crate on the path to the current line is ours.
    let mut path: Vec<bool> = Vec::new();
    for line in tree.lines() {
        let [depth, name, .., features] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        path.truncate(depth.parse().unwrap_or(0));
        path.push(path.is_empty() || name.starts_with("dkc-"));
        if !path.ends_with(&[true, false]) {
            continue;
        }
        let listed = CLIENT_FEATURES.iter().find(|(known, _)| *known == name).map_or(&[][..], |(_, listed)| listed);
        let is_unlisted = |feature: &&str| !listed.contains(feature) && !COMMON_FEATURES.contains(feature);
        found.extend(features.split_terminator(',').filter(is_unlisted).map(|feature| format!("{name}/{feature}")));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::unlisted_features;

    #[test]
    fn only_features_that_are_not_listed_are_found() {
        let tree = [
            "0 client v1 (/src) tls",
            "1 dkc-wire v1 (/src/wire) serde",
            "2 sha2 v1 ",
            "3 digest v1 block-api",
            "2 rustix v1 fs,linux_5_11,std",
            "1 serde_json v1 preserve_order",
        ];
        assert_eq!(unlisted_features(&tree.join("\n")), ["rustix/linux_5_11", "serde_json/preserve_order"]);
    }
}
