//! The server of one contestant. All of them make a batch durable before they reply.

use super::caller::{Caller, MAXIMUM, METERED, Step};
use super::{BATCH_EVENTS, Event, EventsArgs};
use crate::args::options_for;
use crate::compare::pipeline::Pipeline;
use crate::compare::redis::product_of;
use crate::process::{Folder, Process, dkc_server, start_durable_redis};
use crate::reserved_address::ReservedAddress;
use crate::steady_state::LogState;
use anyhow::{Context, ensure};
use dkc::client::blocking::Client;
use dkc::client::{CalendarUnit, CreateCalendar, Scope};
use dkc::wire::client::Status;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

const TIMEOUT: Duration = Duration::from_secs(60);
/// How long ids may stay after their TTL.
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(900);
const EXPIRY_PAUSE: Duration = Duration::from_millis(500);
const IDS_METRIC: &str = "dkc_event_ids";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Contestant {
    /// dkc with the Rust client
    Dkc,
    /// dkc with a pipeline of DKC.INCR, or of DKC.RESERVE and DKC.SETTLE
    DkcRedis,
    /// Redis with a pipeline of script calls, one per event
    Redis,
    /// Redis with one script call per batch
    RedisBatch,
}

enum Product {
    Dkc { client: Box<Client>, admin: SocketAddr },
    Redis,
}

pub(super) struct Server {
    pub(super) name: String,
    /// `None` for Redis.
    pub(super) log_state: Option<LogState>,
    callers: Vec<Caller>,
    ttl_seconds: u32,
    is_linked: bool,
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
        let (mut log_state, mut callers) = (None, Vec::new());
        let (name, process, pipeline, product) = if matches!(contestant, Contestant::Dkc | Contestant::DkcRedis) {
            let mut command = Command::new(dkc_server(args.server.clone())?);
            command.args(["--listen", "127.0.0.1:0", "--admin-listen", &address.to_string(), "--data-dir"]);
            command.arg(folder.0.join("data")).args(&args.server_flags);
            let (process, endpoint) = Process::start(&mut command, &folder, "\nready ")?;
            let options = options_for(std::slice::from_ref(&endpoint), None).timeout(TIMEOUT);
            log_state = Some(args.warm_up.prepare(&options)?);
            let pipeline = connect(&endpoint)?;
            let (mut scope, now) = (Scope::default(), UNIX_EPOCH.elapsed()?.as_secs());
            if args.linked {
                let mut months = CreateCalendar::new(METERED, CalendarUnit::Month, "UTC");
                months.is_metered = true;
                scope = Client::with_options(&options).create_calendar(months)?.namespace.at(now);
            }
            let new_client = || {
                let mut client = Box::new(Client::with_options(&options));
                client.select(scope);
                client
            };
            let client = new_client();
            for _ in 0..args.callers {
                callers.push(match contestant {
                    Contestant::Dkc => Caller::Native(new_client()),
                    _ => Caller::Commands(connect(&endpoint)?, now.to_string()),
                });
            }
            let name = match contestant {
                Contestant::Dkc => "dkc",
                _ if args.holds => "dkc, DKC.RESERVE and DKC.SETTLE",
                _ => "dkc, DKC.INCR",
            };
            (name.to_owned(), process, pipeline, Product::Dkc { client, admin: address })
        } else {
            let process = start_durable_redis(&args.redis_server()?, &folder, address)?;
            let mut pipeline = connect(&address.to_string())?;
            let info = pipeline.call(&["INFO", "server"])?;
            let shas = Step::ALL.iter().map(|step| pipeline.call(&["SCRIPT", "LOAD", step.script(args.linked)]));
            let shas: Vec<String> = shas.collect::<anyhow::Result<_>>()?;
            for _ in 0..args.callers {
                callers.push(Caller::Scripts {
                    pipeline: connect(&address.to_string())?,
                    shas: shas.clone(),
                    contestant,
                });
            }
            let (product, version) = product_of(&info);
            let each = if contestant == Contestant::Redis { "event" } else { "batch" };
            (format!("{product} {version}, a script per {each}"), process, pipeline, Product::Redis)
        };
        Ok(Server {
            name,
            log_state,
            callers,
            ttl_seconds: args.ttl_seconds(),
            is_linked: args.linked,
            product,
            pipeline,
            process,
            _folder: folder,
        })
    }

    /// Creates keys with a count of 0, or stores their limits.
    pub(super) fn create(&mut self, mut keys: impl Iterator<Item = String>) -> anyhow::Result<()> {
        let (limits, maximum) = (&format!("{METERED}:limits"), &MAXIMUM.to_string());
        keys.try_for_each(|key| match self.product {
            _ if !self.is_linked => self.pipeline.push(&["INCRBY", &key, "0"].map(str::as_bytes)),
            Product::Dkc { .. } => self.pipeline.push(&["ZADD", limits, maximum, &key].map(str::as_bytes)),
            Product::Redis => self.pipeline.push(&["HSET", &key, "limit", maximum].map(str::as_bytes)),
        })?;
        self.pipeline.flush()
    }

    /// Sends events through the first connection, in large batches.
    pub(super) fn send(&mut self, step: Step, events: &[Event]) -> anyhow::Result<()> {
        events.chunks(BATCH_EVENTS as usize).try_for_each(|batch| self.callers[0].send(step, batch, self.ttl_seconds))
    }

    /// All callers share the events, and take each of their batches through all steps. Returns how long each batch took.
    pub(super) fn run(&mut self, steps: &[Step], events: &[Event], batch: usize) -> anyhow::Result<Vec<Duration>> {
        let ttl_seconds = self.ttl_seconds;
        let call = |caller: &mut Caller, share: &[Event]| -> anyhow::Result<Vec<Duration>> {
            let timed = |batch| {
                let since = Instant::now();
                steps.iter().try_for_each(|step| caller.send(*step, batch, ttl_seconds)).map(|()| since.elapsed())
            };
            share.chunks(batch).map(timed).collect()
        };
        let shares = events.chunks(events.len().div_ceil(self.callers.len()));
        thread::scope(|scope| {
            let start = |(caller, share)| scope.spawn(move || call(caller, share));
            let threads: Vec<_> = self.callers.iter_mut().zip(shares).map(start).collect();
            let times = threads.into_iter().map(|thread| thread.join().expect("no panic"));
            Ok(times.collect::<anyhow::Result<Vec<_>>>()?.concat())
        })
    }

    /// The sum of the holds of a key.
    pub(super) fn held(&mut self, key: &str) -> anyhow::Result<u64> {
        Ok(match &mut self.product {
            Product::Dkc { client, .. } => client.lookup(key, None)?.held.try_into()?,
            Product::Redis if self.is_linked => self.pipeline.call(&["HGET", key, "held"])?.parse()?,
            Product::Redis => self.pipeline.call(&["HGET", &format!("{key}:holds"), "held"])?.parse()?,
        })
    }

    pub(super) fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.process.cpu_time()
    }

    pub(super) fn count(&mut self, key: &str) -> anyhow::Result<u64> {
        Ok(match &mut self.product {
            _ if !self.is_linked => self.pipeline.call(&["GET", key])?.parse()?,
            Product::Dkc { client, .. } => client.lookup(key, None)?.count.try_into()?,
            Product::Redis => self.pipeline.call(&["HINCRBY", key, "count", "0"])?.parse()?,
        })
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
