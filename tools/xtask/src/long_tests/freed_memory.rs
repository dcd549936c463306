//! `cargo xtask freed-memory`: the long forms of the tests in which many keys go under load.

use crate::process;
use anyhow::Result;
use clap::Args;

/// Lets a large period end, drops a large namespace, and deletes half of many keys. Measures how long the answers take,
/// what other clients notice, and whether the memory is used again.
#[derive(Args)]
pub(crate) struct Flags {
    /// Keys of the period.
    #[arg(long, value_name = "N", default_value_t = 10_000_000)]
    period_keys: u64,
    /// Keys of the namespace that is dropped.
    #[arg(long, value_name = "N", default_value_t = 50_000_000)]
    drop_keys: u64,
    /// Keys of which half are deleted.
    #[arg(long, value_name = "N", default_value_t = 20_000_000)]
    delete_keys: u64,
    /// Number of nodes. Each has all keys.
    #[arg(long, value_name = "N", default_value = "1", value_parser = ["1", "3", "5"])]
    nodes: String,
    /// For how long latencies are measured before and at each event, in seconds.
    #[arg(long, value_name = "N", default_value_t = 3)]
    seconds: u32,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    let variables = [
        ("DKC_PERIOD_KEYS", &flags.period_keys.to_string()[..]),
        ("DKC_DROP_KEYS", &flags.drop_keys.to_string()),
        ("DKC_DELETE_KEYS", &flags.delete_keys.to_string()),
        ("DKC_FREED_NODES", &flags.nodes),
        ("DKC_FREED_SECONDS", &flags.seconds.to_string()),
    ];
    process::run_tests(&["--release"], "freed_memory::", &["--test-threads=1"], &variables)
}
