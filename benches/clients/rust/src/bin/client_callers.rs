//! Many tasks that share a tokio client, for `cargo xtask clients --bench`, which describes the arguments and the output.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a benchmark reads arguments and a clock")]

use anyhow::{Result, bail, ensure};
use dkc::client::tokio::Client;
use dkc::client::{EventOptions, Throttle};
use rustix::time::{ClockId, clock_gettime};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const KEYS: usize = 1_024;
const ID_TTL: Duration = Duration::from_secs(60);
const BURST: u64 = 1_000_000;

struct Load {
    client: Client,
    /// `None` for events.
    throttle: Option<Throttle>,
    keys: Vec<String>,
    run: String,
}

impl Load {
    async fn call(&self, number: usize) -> Result<()> {
        let key = &self.keys[number % KEYS];
        if let Some(throttle) = self.throttle {
            ensure!(self.client.throttle(key, throttle).await?.allowed, "a bucket is empty");
        } else {
            let options = EventOptions::default().id_ttl(Some(ID_TTL));
            self.client.increment_once(key, 1, format!("{}:{number}", self.run), options).await?;
        }
        Ok(())
    }
}

/// Each task takes the next number when its call has ended.
async fn call_all(load: &Arc<Load>, callers: usize, numbers: Range<usize>) -> Result<()> {
    let next = Arc::new(AtomicUsize::new(numbers.start));
    let mut tasks = JoinSet::new();
    for _ in 0..callers {
        let (load, next, end) = (Arc::clone(load), Arc::clone(&next), numbers.end);
        tasks.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= end {
                    return Ok(());
                }
                load.call(number).await?;
            }
        });
    }
    tasks.join_all().await.into_iter().collect()
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, kind, endpoint, callers, calls, run] = &arguments[..] else {
        bail!("usage: client_callers event|throttle HOST:PORT CALLERS CALLS RUN")
    };
    let (callers, calls): (usize, usize) = (callers.parse()?, calls.parse()?);
    let (throttle, prefix) = match kind.as_str() {
        "event" => (None, "bench"),
        "throttle" => (Some(Throttle::new(1, Duration::from_secs(1), BURST)?), "limit"),
        _ => bail!("a call is `event` or `throttle`"),
    };
    let keys = (0..KEYS).map(|number| format!("{prefix}:{number:010}")).collect();

    // It has a thread for each core, like the runtime of `#[tokio::main]`.
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = Client::connect(std::slice::from_ref(endpoint), Duration::from_secs(15)).await?;
        let load = Arc::new(Load { client, throttle, keys, run: run.clone() });
        let warm_up = calls / 10 + 1;
        call_all(&load, callers, 0..warm_up).await?;

        let (start, cpu_start) = (Instant::now(), cpu_nanos());
        call_all(&load, callers, warm_up..warm_up + calls).await?;
        println!("{} {}", start.elapsed().as_nanos(), cpu_nanos() - cpu_start);
        Ok(())
    })
}

fn cpu_nanos() -> i64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}
