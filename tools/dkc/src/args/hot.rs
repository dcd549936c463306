//! The arguments of `dkc hot`.

use dkc::types::limits::{HOT_KEYS_MAX, HOT_KEYS_SECONDS_MAX};

/// For how long keys are sampled, and how many are printed.
#[derive(Debug, clap::Args)]
pub struct HotArgs {
    /// Sampling time in seconds, up to 60
    #[arg(long, value_name = "N", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(HOT_KEYS_SECONDS_MAX)))]
    pub seconds: u32,
    /// Number of keys, up to 100
    #[arg(short, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=HOT_KEYS_MAX as i64))]
    pub k: u32,
}
