//! Measures the memory of a counter: in dkc, with and without compression of keys, and in Valkey.
//!
//! Each layout gets a new server and the same keys. dkc comes first: it counts the distinct keys, by which all figures
//! are divided.

mod dkc_server;
mod keys;
pub(crate) mod large;
mod valkey;

use crate::process;
use crate::results::environment::Environment;
use crate::results::output::Output;
use anyhow::Context;
use clap::ValueEnum;
use dkc::wire::client::Status;
use dkc_server::{Loaded, Restart};
use indicatif::HumanCount;
use keys::{Kind, Source};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub(crate) struct MemoryArgs {
    /// Kinds of keys to generate [default: all, or none with --file]
    #[arg(long, value_name = "KIND,...", value_enum, value_delimiter = ',')]
    kinds: Vec<Kind>,

    /// Also measure the keys in this file, one per line; can be repeated
    #[arg(long, value_name = "FILE")]
    file: Vec<PathBuf>,

    /// Number of keys per kind, and the maximum to read from each file
    #[arg(long, value_name = "N", default_value_t = 2_000_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    keys: u64,

    /// Layouts to measure; dkc is always included [default: all that are installed]
    #[arg(long, value_name = "LAYOUT,...", value_enum, value_delimiter = ',')]
    layouts: Vec<Layout>,

    /// After loading, kill dkc with SIGKILL, measure its startup and TopK, and verify the total again
    #[arg(long)]
    restart: bool,

    /// The server's binary [default: dkc-server next to dkc-bench]
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,

    /// Valkey's binary [default: valkey-server in PATH]
    #[arg(long, value_name = "PATH")]
    valkey_server: Option<PathBuf>,

    /// Directory for the servers' data
    #[arg(long, value_name = "PATH", default_value = ".")]
    dir: PathBuf,

    #[command(flatten)]
    output: Output,

    /// Additional flags for dkc-server, such as --memory-max 8GiB
    #[arg(last = true, value_name = "SERVER_FLAG")]
    server_flags: Vec<String>,
}

impl MemoryArgs {
    fn server(&self) -> io::Result<PathBuf> {
        process::dkc_server(self.server.clone())
    }

    fn valkey_server(&self) -> Option<PathBuf> {
        self.valkey_server.clone().or_else(|| process::find_program("valkey-server"))
    }

    fn sources(&self) -> Vec<Source> {
        let kinds = if self.kinds.is_empty() && self.file.is_empty() { Kind::value_variants() } else { &self.kinds };
        kinds.iter().copied().map(Source::Generated).chain(self.file.iter().cloned().map(Source::File)).collect()
    }

    fn has(&self, layout: Layout) -> bool {
        self.layouts.is_empty() || self.layouts.contains(&layout)
    }
}

/// How counters are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Layout {
    /// dkc with default settings
    Dkc,
    /// dkc with --compress-keys=false
    Uncompressed,
    /// Valkey, one string per counter; no TopK
    Strings,
    /// Valkey, one sorted set
    SortedSet,
    /// Valkey, about 128 counters per hash; no TopK
    SmallHashes,
}

impl Layout {
    const VALKEY: [Layout; 3] = [Layout::Strings, Layout::SortedSet, Layout::SmallHashes];

    fn name(self) -> &'static str {
        match self {
            Layout::Dkc => "dkc",
            Layout::Uncompressed => "dkc, uncompressed",
            Layout::Strings => "valkey, strings",
            Layout::SortedSet => "valkey, sorted set",
            Layout::SmallHashes => "valkey, small hashes",
        }
    }
}

/// The memory of one server with all keys.
struct Footprint {
    /// What the server itself counts.
    counted_bytes: u64,
    /// Resident memory with the keys, and before the load.
    resident_bytes: u64,
    empty_bytes: u64,
    load_time: Duration,
    restart: Option<Restart>,
}

impl Footprint {
    /// Counted and resident bytes for each key.
    fn per_key(&self, keys: u64) -> (f64, f64) {
        let growth = self.resident_bytes.saturating_sub(self.empty_bytes);
        (self.counted_bytes as f64 / keys as f64, growth as f64 / keys as f64)
    }
}

/// The results for one source of keys.
struct KeySet {
    name: String,
    loaded: Loaded,
    layouts: Vec<(Layout, Footprint)>,
    status: Status,
    /// Name and version of Valkey, if it took part.
    peer: Option<String>,
}

/// Measures and reports. Returns whether all keys fit.
///
/// # Errors
/// A file cannot be read, a server does not start, or its counts are wrong.
pub(crate) fn execute(args: &MemoryArgs) -> anyhow::Result<bool> {
    let (sources, valkey) = (args.sources(), args.valkey_server());
    // A bad file should not end the run after minutes.
    for file in sources.iter().filter(|source| matches!(source, Source::File(_))) {
        file.for_each(args.keys, |_| Ok(ControlFlow::Continue(())))?;
    }
    if valkey.is_none() && Layout::VALKEY.iter().any(|&layout| args.has(layout)) {
        let missing = "valkey-server is not in PATH; name it with --valkey-server";
        anyhow::ensure!(args.layouts.is_empty(), missing);
        crate::warn(&format!("only dkc is measured: {missing}"));
    }
    let measure = |source: &Source| measure(args, valkey.as_ref(), source).with_context(|| source.name());
    let sets = sources.iter().map(measure).collect::<anyhow::Result<Vec<KeySet>>>()?;
    let environment = Environment::new(sets.first().map(|set| &set.status));
    let peer = sets.iter().find_map(|set| set.peer.as_deref());
    let key_sets: Vec<_> = sets.iter().map(saved).collect();
    let json = json!({ "environment": environment, "peer": peer, "key_sets": key_sets });
    args.output.write(&json, |out| {
        environment.text(out)?;
        peer.iter().try_for_each(|peer| writeln!(out, "{peer}, without persistence"))?;
        sets.iter().try_for_each(|set| text(out, set))
    })?;
    Ok(sets.iter().all(|set| set.loaded.refusal.is_none()))
}

fn measure(args: &MemoryArgs, valkey: Option<&PathBuf>, source: &Source) -> anyhow::Result<KeySet> {
    let (loaded, footprint, status) = dkc_server::measure(args, source, &[])?;
    let mut set = KeySet { name: source.name(), loaded, layouts: vec![(Layout::Dkc, footprint)], status, peer: None };
    // If only some keys fit, the other layouts would not get the same ones.
    if set.loaded.refusal.is_some() {
        return Ok(set);
    }
    if args.has(Layout::Uncompressed) {
        let name = Layout::Uncompressed.name();
        let (loaded, footprint, _) = dkc_server::measure(args, source, &["--compress-keys=false"]).context(name)?;
        anyhow::ensure!(
            loaded.keys == set.loaded.keys,
            "{name}: {} keys; {}",
            loaded.keys,
            loaded.refusal.unwrap_or_default()
        );
        set.layouts.push((Layout::Uncompressed, footprint));
    }
    let Some(program) = valkey else { return Ok(set) };
    for layout in Layout::VALKEY.into_iter().filter(|&layout| args.has(layout)) {
        let (footprint, peer) = valkey::measure(args, program, source, layout, &set.loaded).context(layout.name())?;
        set.layouts.push((layout, footprint));
        set.peer = Some(peer);
    }
    Ok(set)
}

fn text(out: &mut impl Write, set: &KeySet) -> io::Result<()> {
    let Loaded { increments, keys, key_bytes_mean, refusal } = &set.loaded;
    let mib = |bytes: u64| HumanCount(bytes >> 20).to_string();
    let (name, total) = (set.name.escape_debug(), HumanCount(*increments));
    writeln!(
        out,
        "\n{name}: {} keys of {key_bytes_mean:.1} bytes; the total of {total} is verified",
        HumanCount(*keys)
    )?;
    refusal.iter().try_for_each(|reason| writeln!(out, "  NOT ALL KEYS FIT: {reason}"))?;
    writeln!(
        out,
        "  {:<22} {:>9} {:>9} {:>13} {:>8}",
        "bytes a counter", "counted", "resident", "process, MiB", "load, s"
    )?;
    for (layout, footprint) in &set.layouts {
        let (name, (counted, resident)) = (layout.name(), footprint.per_key(*keys));
        let (process, seconds) = (mib(footprint.resident_bytes), footprint.load_time.as_secs_f64());
        writeln!(out, "  {name:<22} {counted:>9.2} {resident:>9.2} {process:>13} {seconds:>8.1}")?;
    }
    for (layout, footprint) in &set.layouts {
        let Some(Restart { start, first_top, top, resident_bytes }) = footprint.restart else { continue };
        writeln!(
            out,
            "  {} after kill -9: ready in {start:.2?}, with the same total and {} MiB; TopK(100) takes {first_top:.1?}, then {top:.1?}",
            layout.name(),
            mib(resident_bytes),
        )?;
    }
    Ok(())
}

/// A source of keys in a result file.
#[derive(Deserialize, Serialize)]
pub(crate) struct SavedKeySet {
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) loaded: Loaded,
    pub(crate) layouts: Vec<SavedLayout>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct SavedLayout {
    pub(crate) name: String,
    pub(crate) counted_bytes_per_key: f64,
    pub(crate) resident_bytes_per_key: f64,
    #[serde(flatten, skip_deserializing)]
    unread: Value,
}

fn saved(set: &KeySet) -> SavedKeySet {
    let layout = |(layout, footprint): &(Layout, Footprint)| {
        let (counted_bytes_per_key, resident_bytes_per_key) = footprint.per_key(set.loaded.keys);
        let unread = json!({
            "counted_bytes": footprint.counted_bytes,
            "resident_bytes": footprint.resident_bytes,
            "load_seconds": footprint.load_time.as_secs_f64(),
            "restart": footprint.restart.map(|restart| json!({
                "start_seconds": restart.start.as_secs_f64(),
                "first_top_micros": restart.first_top.as_secs_f64() * 1e6,
                "top_micros": restart.top.as_secs_f64() * 1e6,
                "resident_bytes": restart.resident_bytes,
            })),
        });
        SavedLayout { name: layout.name().to_owned(), counted_bytes_per_key, resident_bytes_per_key, unread }
    };
    SavedKeySet {
        name: set.name.clone(),
        loaded: set.loaded.clone(),
        layouts: set.layouts.iter().map(layout).collect(),
    }
}
