//! Loads keys into a new dkc server, verifies the total, and measures a start after `kill -9`.

use super::keys::Source;
use super::process::{Folder, Process};
use super::{Footprint, MemoryArgs};
use crate::args::options_for;
use crate::results::report::grouped;
use anyhow::{Context, ensure};
use dkc::client::blocking::Client;
use dkc::wire::client::{Status, TopKReply};
use std::cell::OnceCell;
use std::ops::ControlFlow;
use std::process::Command;
use std::time::{Duration, Instant};

/// Timeout of a request. After a start, the first TopK of a billion keys has to scan them all.
const TIMEOUT: Duration = Duration::from_secs(600);
const TOP_KEYS: u32 = 100;
/// TopK requests of which the median time is reported.
const TOP_REQUESTS: usize = 101;
/// A long load prints its progress after this many keys.
const PROGRESS_KEYS: u64 = 50_000_000;

/// What a load has put into the server.
#[derive(Clone, Debug)]
pub(super) struct Loaded {
    /// Acknowledged increments.
    pub(super) increments: u64,
    /// Distinct keys.
    pub(super) keys: u64,
    pub(super) key_bytes_mean: f64,
    /// Why the load ended early, such as full memory or a full disk.
    pub(super) refusal: Option<String>,
}

/// A start after `kill -9`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    /// Until the server is ready.
    pub(super) start: Duration,
    /// The first TopK, and the median of the following ones.
    pub(super) first_top: Duration,
    pub(super) top: Duration,
    pub(super) resident_bytes: u64,
}

/// Measures one source of keys. Also returns the server's status after the load.
///
/// # Errors
/// The server does not start, a request fails, or the counts are wrong.
pub(super) fn measure(
    args: &MemoryArgs,
    source: &Source,
    flags: &[&str],
) -> anyhow::Result<(Loaded, Footprint, Status)> {
    let folder = Folder::create(&args.dir)?;
    let mut command = Command::new(args.server()?);
    command.args(["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0", "--data-dir"]);
    command.arg(folder.0.join("data")).args(flags).args(&args.server_flags);
    let (process, mut client) = start(&mut command, &folder)?;
    let (empty_bytes, since) = (process.resident_bytes()?, Instant::now());
    let mut loaded = load(&mut client, source, args.keys)?;
    let (load_time, status, resident_bytes) = (since.elapsed(), client.status()?, process.resident_bytes()?);
    let top = client.top_k(TOP_KEYS)?;
    let totals = top.totals.context("the server does not report totals")?;
    let Loaded { increments, .. } = loaded;
    ensure!(
        totals.sum == i128::from(increments),
        "the counts add up to {}, but {increments} were acknowledged",
        totals.sum
    );
    ensure!(
        !source.is_distinct() || totals.keys == increments,
        "there are {} keys instead of {increments}",
        totals.keys
    );
    loaded.keys = totals.keys;
    drop((process, client));
    let footprint = Footprint {
        counted_bytes: status.stores.iter().map(|store| store.memory_bytes).sum(),
        resident_bytes,
        empty_bytes,
        load_time,
        restart: args.restart.then(|| restart(&mut command, &folder, &top)).transpose()?,
    };
    Ok((loaded, footprint, status))
}

fn start(command: &mut Command, folder: &Folder) -> anyhow::Result<(Process, Client)> {
    let (process, endpoint) = Process::start(command, folder, "\nready ")?;
    Ok((process, Client::with_options(&options_for(&[endpoint], None).timeout(TIMEOUT))))
}

/// Increments each key once, until the server refuses one.
fn load(client: &mut Client, source: &Source, count: u64) -> anyhow::Result<Loaded> {
    let (refusal, since) = (OnceCell::new(), Instant::now());
    let mut producer = client.producer(|failed| {
        refusal.get_or_init(|| failed.error.to_string());
    });
    let (mut sent, mut bytes) = (0, 0);
    source.for_each(count, |key| {
        producer.push(key, 1)?;
        (sent, bytes) = (sent + 1, bytes + key.len());
        if u64::is_multiple_of(sent, PROGRESS_KEYS) {
            crate::warn(&format!("{} keys after {} s", grouped(sent), since.elapsed().as_secs()));
        }
        Ok(if refusal.get().is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    let (tally, refusal) = (producer.finish(), refusal.into_inner());
    ensure!(tally.unknown == 0 && tally.acknowledged > 0, "the load failed: {}", refusal.unwrap_or_default());
    Ok(Loaded { increments: tally.acknowledged, keys: 0, key_bytes_mean: bytes as f64 / sent as f64, refusal })
}

/// Starts the killed server, and checks that its totals and highest counts are those of `before`.
fn restart(command: &mut Command, folder: &Folder, before: &TopKReply) -> anyhow::Result<Restart> {
    let since = Instant::now();
    let (process, mut client) = start(command, folder)?;
    let start = since.elapsed();
    let mut timed_top = || {
        let since = Instant::now();
        let top = client.top_k(TOP_KEYS)?;
        let time = since.elapsed();
        ensure!(
            top.totals == before.totals,
            "after the start there are {:?} instead of {:?}",
            top.totals,
            before.totals
        );
        ensure!(top.keys == before.keys && top.counts == before.counts, "after the start the highest counts differ");
        Ok(time)
    };
    let first_top = timed_top()?;
    let mut times = (0..TOP_REQUESTS).map(|_| timed_top()).collect::<anyhow::Result<Vec<_>>>()?;
    times.sort_unstable();
    Ok(Restart { start, first_top, top: times[TOP_REQUESTS / 2], resident_bytes: process.resident_bytes()? })
}
