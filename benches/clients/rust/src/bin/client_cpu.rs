//! The Rust program of `cargo xtask clients --bench`, which describes its arguments and its output.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a benchmark reads arguments and a clock")]

use anyhow::{Result, bail, ensure};
use dkc::client::blocking::Client;
use dkc::types::error::ErrorCode;
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

const KEYS: usize = 1_024;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, _, endpoint, batch, requests] = &arguments[..] else {
        bail!("usage: client_cpu dkc HOST:PORT BATCH REQUESTS")
    };
    let (batch, requests): (usize, usize) = (batch.parse()?, requests.parse()?);
    ensure!((1..=KEYS).contains(&batch), "a batch has 1 to {KEYS} keys");
    let increments: Vec<(String, i64)> = (0..KEYS).map(|number| (format!("bench:{number:010}"), 1)).collect();
    let mut client = Client::connect(std::slice::from_ref(endpoint), Duration::from_secs(15))?;
    let mut send = |requests: usize| -> Result<()> {
        for number in 0..requests {
            if batch == 1 {
                client.increment(&increments[number % KEYS].0, 1)?;
            } else {
                let reply = client.increment_many(&increments[..batch])?;
                ensure!(reply.outcomes.iter().all(|code| *code == ErrorCode::Ok as u8), "a key was refused");
            }
        }
        Ok(())
    };
    send(requests / 10 + 1)?;
    let start = cpu_nanos();
    send(requests)?;
    println!("{}", cpu_nanos() - start);
    Ok(())
}

fn cpu_nanos() -> i64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}
