//! The server of one contestant. All of them make a batch durable before they reply.

use super::{Event, EventsArgs};
use crate::args::options_for;
use crate::compare::pipeline::Pipeline;
use crate::compare::redis::product_of;
use crate::process::{Folder, Process, dkc_server, start_durable_redis};
use crate::reserved_address::ReservedAddress;
use crate::steady_state::LogState;
use anyhow::{Context, ensure};
use dkc::client::blocking::Client;
use dkc::client::{EventBatch, EventOptions};
use dkc::wire::client::Status;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
/// How long ids may stay after their TTL.
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(900);
const EXPIRY_PAUSE: Duration = Duration::from_millis(500);
const IDS_METRIC: &str = "dkc_event_ids";

/// Its keys are pairs of an id and a counter. It stores neither the counter's name nor the delta with an id.
const SCRIPT: &str = "local counts = {} \
    for i = 2, #KEYS, 2 do \
        counts[i / 2] = redis.call('SET', KEYS[i - 1], 1, 'NX', 'EX', ARGV[1]) \
            and redis.call('INCRBY', KEYS[i], 1) or redis.call('GET', KEYS[i]) \
    end \
    return counts";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Contestant {
    /// dkc with the Rust client
    Dkc,
    /// dkc with a pipeline of DKC.INCR
    DkcRedis,
    /// Redis with a pipeline of script calls, one per event
    Redis,
    /// Redis with one script call per batch
    RedisBatch,
}

enum Product {
    Dkc { client: Box<Client>, admin: SocketAddr },
    Redis { script_sha: String },
}

pub(super) struct Server {
    pub(super) name: String,
    /// `None` for Redis.
    pub(super) log_state: Option<LogState>,
    contestant: Contestant,
    ttl_seconds: u32,
    product: Product,
    pipeline: Pipeline,
    process: Process,
    /// It is removed after the process has ended.
    _folder: Folder,
}

impl Server {
    pub(super) fn start(args: &EventsArgs, contestant: Contestant) -> anyhow::Result<Server> {
        let (folder, reserved) = (Folder::create(&args.dir)?, ReservedAddress::new()?);
        let address = reserved.address;
        let connect = |endpoint: &str| Pipeline::connect(&options_for(&[], None), endpoint, TIMEOUT);
        let mut log_state = None;
        let (name, process, pipeline, product) = if matches!(contestant, Contestant::Dkc | Contestant::DkcRedis) {
            let mut command = Command::new(dkc_server(args.server.clone())?);
            command.args(["--listen", "127.0.0.1:0", "--admin-listen", &address.to_string(), "--data-dir"]);
            command.arg(folder.0.join("data")).args(&args.server_flags);
            let (process, endpoint) = Process::start(&mut command, &folder, "\nready ")?;
            let options = options_for(std::slice::from_ref(&endpoint), None).timeout(TIMEOUT);
            log_state = Some(args.warm_up.prepare(&options)?);
            let pipeline = connect(&endpoint)?;
            let client = Box::new(Client::with_options(&options));
            let name = if contestant == Contestant::Dkc { "dkc" } else { "dkc, DKC.INCR" };
            (name.to_owned(), process, pipeline, Product::Dkc { client, admin: address })
        } else {
            let process = start_durable_redis(&args.redis_server()?, &folder, address)?;
            let mut pipeline = connect(&address.to_string())?;
            let (info, script_sha) = (pipeline.call(&["INFO", "server"])?, pipeline.call(&["SCRIPT", "LOAD", SCRIPT])?);
            let (product, version) = product_of(&info);
            let each = if contestant == Contestant::Redis { "event" } else { "batch" };
            (format!("{product} {version}, a script per {each}"), process, pipeline, Product::Redis { script_sha })
        };
        Ok(Server {
            name,
            log_state,
            contestant,
            ttl_seconds: args.ttl_seconds(),
            product,
            pipeline,
            process,
            _folder: folder,
        })
    }

    /// Creates keys with a count of 0.
    pub(super) fn create(&mut self, mut keys: impl Iterator<Item = String>) -> anyhow::Result<()> {
        keys.try_for_each(|key| self.pipeline.push(&[b"INCRBY", key.as_bytes(), b"0"]))?;
        self.pipeline.flush()
    }

    /// Sends a batch, and waits for its replies.
    pub(super) fn send(&mut self, events: &[Event]) -> anyhow::Result<()> {
        let ttl = self.ttl_seconds.to_string();
        match &mut self.product {
            Product::Dkc { client, .. } if self.contestant == Contestant::Dkc => {
                let options = EventOptions::default().id_ttl(Duration::from_secs(self.ttl_seconds.into()));
                let mut batch = EventBatch::new(options)?;
                events.iter().try_for_each(|Event { key, id }| batch.push(key.as_bytes(), 1, id.as_bytes()))?;
                client.increment_events(batch)?.into_iter().try_for_each(|outcome| outcome.map(drop))?;
            }
            Product::Dkc { .. } => {
                for Event { key, id } in events {
                    self.pipeline.push(&["DKC.INCR", key, "1", "ID", id, "IDTTL", &ttl].map(str::as_bytes))?;
                }
            }
            Product::Redis { script_sha } if self.contestant == Contestant::Redis => {
                for Event { key, id } in events {
                    self.pipeline.push(&["EVALSHA", script_sha, "2", id, key, &ttl].map(str::as_bytes))?;
                }
            }
            Product::Redis { script_sha } => {
                let keys = (2 * events.len()).to_string();
                let mut words = Vec::from(["EVALSHA", script_sha, &keys].map(str::as_bytes));
                words.extend(events.iter().flat_map(|Event { key, id }| [id.as_bytes(), key.as_bytes()]));
                words.push(ttl.as_bytes());
                self.pipeline.push(&words)?;
            }
        }
        self.pipeline.flush()
    }

    pub(super) fn count(&mut self, key: &str) -> anyhow::Result<u64> {
        Ok(self.pipeline.call(&["GET", key])?.parse()?)
    }

    /// `None` for Redis.
    pub(super) fn status(&mut self) -> anyhow::Result<Option<Status>> {
        let Product::Dkc { client, .. } = &mut self.product else { return Ok(None) };
        Ok(Some(client.status()?))
    }

    /// The memory that the server counts, and its resident memory.
    pub(super) fn memory_bytes(&mut self) -> anyhow::Result<[u64; 2]> {
        let counted = match self.status()? {
            Some(status) => status.stores.iter().map(|store| store.memory_bytes).sum(),
            None => self.pipeline.info("memory", "used_memory")?,
        };
        Ok([counted, self.process.resident_bytes()?])
    }

    /// Waits until dkc has no ids. Returns the time since `loaded`; `None` for Redis.
    pub(super) fn await_expiry(&self, loaded: Instant) -> anyhow::Result<Option<Duration>> {
        let Product::Dkc { admin, .. } = self.product else { return Ok(None) };
        let deadline = loaded + Duration::from_secs(self.ttl_seconds.into()) + EXPIRY_DELAY_MAX;
        loop {
            std::thread::sleep(EXPIRY_PAUSE);
            let left = stored_ids(admin)?;
            if left == 0 {
                return Ok(Some(loaded.elapsed()));
            }
            ensure!(Instant::now() < deadline, "{left} ids are left {} s after their TTL", EXPIRY_DELAY_MAX.as_secs());
        }
    }
}

fn stored_ids(admin: SocketAddr) -> anyhow::Result<u64> {
    let mut stream = TcpStream::connect_timeout(&admin, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET /metrics HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let page = io::read_to_string(stream)?;
    let samples = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(IDS_METRIC));
    let values = samples.map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
    values.reduce(|sum, value| Some(sum? + value?)).flatten().with_context(|| format!("cannot read {IDS_METRIC}"))
}
