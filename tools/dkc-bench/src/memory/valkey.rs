//! Loads keys into a new Valkey server, in one of three layouts. Redis works too.

use super::dkc_server::Loaded;
use super::keys::Source;
use super::{Footprint, Layout, MemoryArgs};
use crate::args::options_for;
use crate::compare::pipeline::Pipeline;
use crate::compare::redis::product_of;
use crate::process::{Folder, Process};
use crate::reserved_address::ReservedAddress;
use anyhow::ensure;
use dkc::types::ids::KeyHash;
use dkc::types::limits::KEY_BYTES_MAX;
use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Counters in a small hash, on average.
const HASH_COUNTERS: u64 = 128;
/// Up to this many counters, a hash keeps its compact encoding. No hash should get there.
const HASH_COUNTERS_MAX: u64 = 8 * HASH_COUNTERS;
const SORTED_SET: &str = "counts";

/// Measures the keys of which dkc has `loaded`. Also returns the name and version of the server.
///
/// # Errors
/// The server does not start, a command fails, or it has another number of keys than dkc.
pub(super) fn measure(
    args: &MemoryArgs,
    program: &Path,
    source: &Source,
    layout: Layout,
    loaded: &Loaded,
) -> anyhow::Result<(Footprint, String)> {
    let folder = Folder::create(&args.dir)?;
    let reserved = ReservedAddress::new()?;
    let address = reserved.address;
    let mut command = Command::new(program);
    command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string(), "--save", "", "--appendonly", "no"]);
    command.args(["--hash-max-listpack-entries", &HASH_COUNTERS_MAX.to_string()]);
    command.args(["--hash-max-listpack-value", &KEY_BYTES_MAX.to_string(), "--dir"]).arg(&folder.0);
    let (process, _) = Process::start(&mut command, &folder, "Ready to accept connections")?;
    let mut server = Pipeline::connect(&options_for(&[], None), &address.to_string(), TIMEOUT)?;
    let info = server.call(&["INFO", "server"])?;
    let (empty_counted, empty_bytes) = (server.info("memory", "used_memory")?, process.resident_bytes()?);

    let (hashes, since) = (loaded.keys.div_ceil(HASH_COUNTERS), Instant::now());
    source.for_each(args.keys, |key| {
        match layout {
            Layout::SortedSet => server.push(&[b"ZINCRBY", SORTED_SET.as_bytes(), b"1", key]),
            Layout::SmallHashes => {
                server.push(&[b"HINCRBY", (KeyHash::of(0, key).0 % hashes).to_string().as_bytes(), key, b"1"])
            }
            _ => server.push(&[b"INCR", key]),
        }
        .map(ControlFlow::Continue)
    })?;
    server.flush()?;
    let load_time = since.elapsed();

    let keys = count_keys(&mut server, layout, hashes)?;
    ensure!(keys == loaded.keys, "it has {keys} counters, and dkc has {}", loaded.keys);
    finish_rehashing(&mut server, layout, keys)?;
    let counted_bytes = server.info("memory", "used_memory")?.saturating_sub(empty_counted);
    let resident_bytes = process.resident_bytes()?;
    let (product, version) = product_of(&info);
    Ok((
        Footprint { counted_bytes, resident_bytes, empty_bytes, load_time, restart: None },
        format!("{product} {version}"),
    ))
}

fn count_keys(server: &mut Pipeline, layout: Layout, hashes: u64) -> anyhow::Result<u64> {
    let mut number = |words: &[&str]| anyhow::Ok(server.call(words)?.parse::<u64>()?);
    match layout {
        Layout::SortedSet => number(&["ZCARD", SORTED_SET]),
        Layout::SmallHashes => (0..hashes).map(|hash| number(&["HLEN", &hash.to_string()])).sum(),
        _ => number(&["DBSIZE"]),
    }
}

/// A hash table that has just grown keeps its old buckets until lookups have moved them, which would count against Valkey.
fn finish_rehashing(server: &mut Pipeline, layout: Layout, keys: u64) -> anyhow::Result<()> {
    let (lookup, entries): (&[&[u8]], u64) = match layout {
        Layout::SortedSet => (&[b"ZSCORE", SORTED_SET.as_bytes(), b""], keys),
        Layout::SmallHashes => (&[b"EXISTS", b""], keys / HASH_COUNTERS),
        _ => (&[b"EXISTS", b""], keys),
    };
    (0..entries / 2).try_for_each(|_| server.push(lookup))?;
    server.flush()
}
