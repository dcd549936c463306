//! Loads keys into a new dkc server, verifies the total, and measures a start after `kill -9`.

use super::keys::Source;
use super::{Footprint, MemoryArgs};
use crate::args::options_for;
use crate::process::{Folder, Process};
use anyhow::{Context, ensure};
use dkc::client::blocking::Client;
use dkc::types::totals::Totals;
use dkc::wire::client::{Status, TopKReply};
use indicatif::HumanCount;
use serde::{Deserialize, Serialize};
use std::cell::OnceCell;
use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Timeout of a request during the load. The client retries for this long if the memory or the disk is full.
pub(super) const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a request after a start. In older servers the first TopK scans all keys.
pub(super) const RESTART_TIMEOUT: Duration = Duration::from_secs(600);
pub(super) const TOP_KEYS: u32 = 100;
/// TopK requests of which the median time is reported.
const TOP_REQUESTS: usize = 101;
/// A long load prints its progress after this many keys.
const PROGRESS_KEYS: u64 = 50_000_000;

/// What a load has put into the server.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Loaded {
    /// Increments that were counted.
    pub(super) increments: u64,
    /// Distinct keys.
    pub(crate) keys: u64,
    pub(crate) key_bytes_mean: f64,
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
    let mut command = command(&args.server()?, &folder);
    command.args(flags).args(&args.server_flags);
    let (process, mut client) = start(&mut command, &folder, LOAD_TIMEOUT)?;
    client.tell_refusals(|reason| crate::warn(&format!("{reason}; retrying for {} s", LOAD_TIMEOUT.as_secs())));
    let empty_bytes = process.resident_bytes()?;
    let (loaded, load_time, top) = load(&mut client, source, args.keys)?;
    let (status, resident_bytes) = (client.status()?, process.resident_bytes()?);
    drop((process, client));
    let footprint = Footprint {
        counted_bytes: counted_bytes(&status),
        resident_bytes,
        empty_bytes,
        load_time,
        restart: args.restart.then(|| restart(&mut command, &folder, &top)).transpose()?,
    };
    Ok((loaded, footprint, status))
}

/// The sum of `dkc_memory_bytes` over all stores.
pub(super) fn counted_bytes(status: &Status) -> u64 {
    status.stores.iter().map(|store| store.memory_bytes).sum()
}

/// The command for a server on free ports.
pub(super) fn command(server: &Path, folder: &Folder) -> Command {
    let mut command = Command::new(server);
    command.args(["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0", "--data-dir"]).arg(folder.0.join("data"));
    command
}

/// Starts a server, and returns a client of it.
pub(super) fn start(command: &mut Command, folder: &Folder, timeout: Duration) -> anyhow::Result<(Process, Client)> {
    let (process, endpoint) = Process::start(command, folder, "\nready ")?;
    Ok((process, Client::with_options(&options_for(&[endpoint], None).timeout(timeout))))
}

/// Increments each key once, until the server refuses one, and verifies the totals. Also returns the time of the load,
/// and the highest counts.
pub(super) fn load(client: &mut Client, source: &Source, count: u64) -> anyhow::Result<(Loaded, Duration, TopKReply)> {
    let (refusal, since) = (OnceCell::new(), Instant::now());
    let mut producer = client.producer(|failed| {
        // The increment was first refused a timeout ago.
        refusal.get_or_init(|| (failed.error.to_string(), since.elapsed().saturating_sub(LOAD_TIMEOUT)));
    });
    let (mut sent, mut bytes) = (0u64, 0);
    source.for_each(count, |key| {
        producer.push(key, 1)?;
        (sent, bytes) = (sent + 1, bytes + key.len());
        if sent.is_multiple_of(PROGRESS_KEYS) {
            crate::warn(&format!("{} keys after {} s", HumanCount(sent), since.elapsed().as_secs()));
        }
        Ok(if refusal.get().is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    let tally = if refusal.get().is_some() { producer.abandon() } else { producer.finish() };
    let (refusal, time) = refusal.into_inner().map_or((None, since.elapsed()), |(reason, time)| (Some(reason), time));
    ensure!(tally.acknowledged > 0, "the load failed: {}", refusal.unwrap_or_default());

    let top = client.top_k(TOP_KEYS)?;
    let Totals { keys, sum } = top.totals;
    let expected = tally.acknowledged..=tally.acknowledged + tally.unknown;
    let increments = u64::try_from(sum).ok().filter(|sum| expected.contains(sum));
    let increments =
        increments.with_context(|| format!("the counts add up to {sum}, but the outcomes were {tally:?}"))?;
    ensure!(!source.is_distinct() || keys == increments, "there are {keys} keys instead of {increments}");
    Ok((Loaded { increments, keys, key_bytes_mean: bytes as f64 / sent as f64, refusal }, time, top))
}

/// Starts the killed server, and checks that its totals and highest counts are those of `before`.
fn restart(command: &mut Command, folder: &Folder, before: &TopKReply) -> anyhow::Result<Restart> {
    let since = Instant::now();
    let (process, mut client) = start(command, folder, RESTART_TIMEOUT)?;
    let start = since.elapsed();
    let first_top = verify_top(&mut client, before)?;
    let mut times = (0..TOP_REQUESTS).map(|_| verify_top(&mut client, before)).collect::<anyhow::Result<Vec<_>>>()?;
    times.sort_unstable();
    Ok(Restart { start, first_top, top: times[TOP_REQUESTS / 2], resident_bytes: process.resident_bytes()? })
}

/// Checks that the totals and highest counts are those of `before`. Returns the time of the TopK.
pub(super) fn verify_top(client: &mut Client, before: &TopKReply) -> anyhow::Result<Duration> {
    let since = Instant::now();
    let top = client.top_k(TOP_KEYS)?;
    let time = since.elapsed();
    ensure!(top.totals == before.totals, "after the restart there are {:?} instead of {:?}", top.totals, before.totals);
    ensure!(top.keys == before.keys && top.counts == before.counts, "after the restart the highest counts differ");
    Ok(time)
}
