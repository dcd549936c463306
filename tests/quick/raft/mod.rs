//! Scripts for the Raft core. Each file in `scripts` is a scenario, and its name says what it shows.
//!
//! A script consists of blocks: comments (`#`) and commands, then `---`, then the expected output.
//! `UPDATE_GOLDENFILES=1 cargo test --workspace --test quick raft::` writes the output again;
//! read the difference before you commit it.
//! Commands are listed in [`commands`]. A command in parentheses runs without output, and one after `!` has to fail.
//! Output is to be read like this:
//!
//! ```text
//! 1→2 term 3: append after 4/2 [5/3 a] commit 4    replica 1, in term 3, sends 2 the entry with index 5, term 3 and
//!                                                  payload a; the one before it has index 4 and term 2
//! 2→1 term 3: has 5                                replica 2 acknowledges all entries up to index 5
//! 2 logs 5/3 a                                     it writes the entry to its log, where `sync 2` makes it durable
//! 5/3 -                                            a no-op, the first entry of a new leader
//! 5/3 voters 1 4 and 1 2 3                         a joint configuration: the new voters, then the old ones
//! 1 leader term 3 log 2+[2 2 3] commit 4 applied b the status of replica 1: entries up to 2 are no longer in memory,
//!                                                  entries 3 to 5 have the terms 2, 2 and 3
//! ```
//!
//! [`cluster`] is what the scripts control: replicas, their logs and a network, in which nothing happens by itself.

mod cluster;
mod commands;
mod paper;
mod rules;

use std::fs;
use std::path::Path;

use commands::Script;

#[test]
fn scripts_produce_their_expected_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/quick/raft/scripts");
    let mut paths: Vec<_> =
        fs::read_dir(folder).expect("scripts").map(|entry| entry.expect("an entry").path()).collect();
    paths.sort();
    assert!(paths.len() > 30, "the scripts are where they are looked for");
    let mut failures = Vec::new();
    for path in paths {
        if let Err(error) = goldenscript::run(&mut Script::default(), &path) {
            failures.push(format!("{}: {error}", path.display()));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
