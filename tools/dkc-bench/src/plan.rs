//! The plan of a run: the arguments, checked against each other and with all defaults.

use crate::args::{Args, Command, RunArgs};
use crate::load::distribution::Distribution;
use crate::load::event_ids::{EventIds, ID_BYTES};
use crate::load::mix::{Mix, Operation};
use crate::load::owners::Owners;
use crate::load::schedule::Arrivals;
use crate::load::stream::{KEY_NAME_BYTES, stream_seed};
use crate::namespace::Clock;
use clap::Parser;
use dkc::client::batch::Batch;
use dkc::client::{EventBatch, EventOptions, Namespace, Options, Throttle};
use dkc::types::consistency::ReadConsistency;
use dkc::types::ids::NodeNumber;
use dkc::types::limits::CONNECTION_REQUESTS_MAX;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

const CONNECTIONS_DEFAULT: usize = 4;
/// Requests in flight on each connection of a closed loop.
const DEPTH_DEFAULT: usize = 8;
/// With a connection for each store, the default depth shrinks so that a run has at most this many requests in flight,
/// or one on each connection. Many stores may share few cores, and would refuse more requests as overloaded.
const ROUTED_REQUESTS_MAX: usize = 64;
/// Short, so that a run does not fill a cluster for a day. It outlasts a default run and a failover.
const ID_TTL_SECONDS_DEFAULT: u32 = 60;
/// The tokens that a bucket gains, and in which time.
const BUCKET_RATE_DEFAULT: (u64, Duration) = (10, Duration::from_secs(1));
const BUCKET_BURST_DEFAULT: u64 = 10;

/// When a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Until {
    /// This long after the warm-up.
    Elapsed(Duration),
    /// After this number of requests, over all connections, not counting the warm-up.
    Requests(u64),
    /// When every key was sent once.
    Exhausted,
}

/// What triggers the next request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoopKind {
    /// The answer to an earlier request (closed loop).
    Closed,
    /// A schedule (open loop).
    Open {
        /// Requests per second, over all connections.
        rate: u64,
        arrivals: Arrivals,
    },
}

/// The flags that apply once the number of stores, and so of connections, is known.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PerStore {
    threads: usize,
    has_default_depth: bool,
}

/// The plan of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The servers, and how to connect to them.
    pub(crate) options: Options,
    pub(crate) dial_timeout: Duration,
    pub(crate) timeout: Duration,
    /// It has only its name until [`crate::namespace::look_up`].
    pub(crate) namespace: Namespace,
    /// The cluster's time, if the namespace has periods. Known once the run begins.
    pub(crate) clock: Option<Clock>,
    pub(crate) connections: usize,
    /// At most one for each connection.
    pub(crate) threads: usize,
    /// With `--route` and without `--connections`, each store gets a connection. See [`Plan::fit_to_stores`].
    pub(crate) per_store: Option<PerStore>,
    /// Whether broken connections are dialed again.
    pub(crate) redials: bool,
    /// The node at each store's address, once the server has sent its map.
    pub(crate) nodes: BTreeMap<String, NodeNumber>,
    /// Connect to the stores in turn.
    pub(crate) spread: bool,
    /// Each connection only sends keys that its store owns.
    pub(crate) route: bool,
    /// Whether a large cluster gets batches by shard.
    pub(crate) allows_by_shard: bool,
    /// Each request has the keys of one shard. Known once the server has sent its map.
    pub(crate) by_shard: bool,
    /// The owners of keys, once the server has sent its map.
    pub(crate) owners: Option<Arc<Owners>>,
    /// Requests in flight per connection, at most.
    pub(crate) depth: usize,
    /// Keys per request.
    pub(crate) batch: usize,
    /// Number of distinct keys.
    pub(crate) keys: u64,
    pub(crate) key_bytes: usize,
    pub(crate) prefix: String,
    pub(crate) distribution: Distribution,
    pub(crate) mix: Mix,
    pub(crate) event_ids: EventIds,
    /// What each throttle asks of its bucket.
    pub(crate) throttle: Throttle,
    pub(crate) want_values: bool,
    /// Whether writes have a session, so that servers deduplicate them.
    pub(crate) sessions: bool,
    /// In the Redis protocol: for how long each pipeline of increments waits until a replica has synced it.
    pub(crate) replica_wait: Option<Duration>,
    /// Read consistency of gets and tops.
    pub(crate) read_consistency: ReadConsistency,
    /// Number of keys that a top request asks for.
    pub(crate) top_keys: u32,
    pub(crate) loop_kind: LoopKind,
    pub(crate) until: Until,
    /// Another thread can set this to end the run early. Requests that were due before are still sent.
    pub(crate) stop_at: Arc<OnceLock<Instant>>,
    pub(crate) warmup: Duration,
    pub(crate) seed: u64,
    pub(crate) validate: bool,
    /// The file for the latency distribution.
    pub(crate) hgrm: Option<PathBuf>,
}

impl Plan {
    /// # Errors
    /// The arguments contradict each other.
    pub(crate) fn new(args: RunArgs) -> Result<Plan, String> {
        let sequential = args.distribution == Distribution::Sequential;
        let until = match (args.requests, args.seconds) {
            (None, None) if sequential => Until::Exhausted,
            _ if sequential => {
                return Err(
                    "--distribution sequential ends when each key was sent; leave out --seconds and --requests"
                        .to_owned(),
                );
            }
            (Some(requests), _) => Until::Requests(requests),
            (None, seconds) => Until::Elapsed(seconds.unwrap_or(Duration::from_secs(10))),
        };

        // A flag without its operation would have no effect, and the user would measure something else than intended.
        let mix = args.mix.unwrap_or(Mix::only(args.op));
        if args.id_ttl.is_some() && !mix.has(Operation::Event) {
            return Err("--id-ttl needs events in the run; add --op event".to_owned());
        }
        if (args.bucket_rate.is_some() || args.bucket_burst.is_some()) && !mix.has(Operation::Throttle) {
            return Err("--bucket-rate and --bucket-burst need throttles in the run; add --op throttle".to_owned());
        }

        let loop_kind = args.rate.map_or(LoopKind::Closed, |rate| LoopKind::Open { rate, arrivals: args.arrivals });
        let depth = args.depth.map(|depth| depth as usize);
        let connections = args.connections.map_or(CONNECTIONS_DEFAULT, |connections| connections as usize);
        let (threads, is_closed) = (args.threads as usize, loop_kind == LoopKind::Closed);
        let per_store = PerStore { threads, has_default_depth: is_closed && depth.is_none() };
        let plan = Plan {
            options: args.server.options(),
            dial_timeout: args.server.dial_timeout,
            timeout: args.server.timeout,
            namespace: Namespace { name: args.namespace.unwrap_or_default(), ..Namespace::default() },
            clock: None,
            connections,
            threads: threads.min(connections),
            per_store: (args.route && args.connections.is_none()).then_some(per_store),
            redials: true,
            nodes: BTreeMap::new(),
            spread: !args.no_spread,
            route: args.route,
            by_shard: false,
            allows_by_shard: !args.mixed_batches && !args.no_spread && !args.route,
            owners: None,
            replica_wait: None,
            depth: depth.unwrap_or(if is_closed { DEPTH_DEFAULT } else { CONNECTION_REQUESTS_MAX }),
            batch: args.batch as usize,
            keys: args.keys,
            key_bytes: args.key_bytes as usize,
            prefix: args.prefix.map_or_else(random_prefix, Ok)?,
            distribution: args.distribution,
            mix,
            event_ids: EventIds::random(args.id_ttl.unwrap_or(ID_TTL_SECONDS_DEFAULT))?,
            throttle: throttle(args.bucket_rate, args.bucket_burst)?,
            want_values: args.values,
            sessions: !args.no_sessions,
            read_consistency: ReadConsistency::of(args.local),
            top_keys: args.k,
            loop_kind,
            until,
            stop_at: Arc::default(),
            warmup: args.warmup.unwrap_or(if sequential { Duration::ZERO } else { Duration::from_secs(1) }),
            seed: args.seed,
            validate: args.validate,
            hgrm: args.hgrm,
        };
        plan.check()?;
        Ok(plan)
    }

    /// The plan of `dkc-bench run` with these arguments, for a server that the benchmark has started.
    ///
    /// # Errors
    /// The arguments are invalid.
    pub(crate) fn for_own_server(endpoint: &str, arguments: &[&str]) -> anyhow::Result<Plan> {
        let words = [&["dkc-bench", "run", "--endpoints", endpoint], arguments].concat();
        let Command::Run(mut args) = Args::try_parse_from(words)?.command else { unreachable!("the command is run") };
        // DKC_CREDENTIALS is for another cluster.
        args.server.credentials = None;
        // A broken connection makes such a measurement worthless, so it ends at once.
        Ok(Plan { redials: false, ..Plan::new(*args).map_err(anyhow::Error::msg)? })
    }

    /// Gives each store the same number of connections, and at least one, unless the command line has set them.
    pub(crate) fn fit_to_stores(&mut self, stores: usize) {
        let Some(PerStore { threads, has_default_depth }) = self.per_store else { return };
        self.connections = CONNECTIONS_DEFAULT.next_multiple_of(stores);
        self.threads = threads.min(self.connections);
        if has_default_depth {
            self.depth = (ROUTED_REQUESTS_MAX / self.connections).clamp(1, DEPTH_DEFAULT);
        }
    }

    /// The node at an address, if that is the address of a store.
    pub(crate) fn node_at(&self, address: &str) -> Option<NodeNumber> {
        self.nodes.get(address).copied()
    }

    /// Checks that the plan's parts fit together. What depends on the namespace is checked once that is looked up.
    ///
    /// # Errors
    /// They contradict each other.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.validate && !self.mix.counts() {
            return Err("--validate needs increments or events in the run".to_owned());
        }
        if self.want_values && !self.mix.has(Operation::Increment) {
            return Err("--values needs increments in the run; events and throttles always get their counts".to_owned());
        }
        if self.namespace.periods.is_some() && self.mix.has(Operation::Throttle) {
            return Err(format!(
                "the namespace {:?} has periods, so it cannot have token buckets; use another one for throttle",
                self.namespace.name
            ));
        }
        if self.route && !self.distribution.has_weights() {
            return Err("--route works only with the distributions uniform, zipf and hot".to_owned());
        }
        if self.until == Until::Elapsed(Duration::ZERO) {
            return Err("--seconds must be greater than 0".to_owned());
        }
        if self.until == Until::Exhausted && self.mix == Mix::only(Operation::Top) {
            return Err("--distribution sequential needs requests with keys, not only top requests".to_owned());
        }
        let key_bytes_min = self.prefix.len() + KEY_NAME_BYTES;
        if self.key_bytes < key_bytes_min {
            return Err(format!(
                "the prefix has {} bytes and the id of a key {KEY_NAME_BYTES}, so --key-bytes must be {key_bytes_min} \
                 or more, or --prefix shorter",
                self.prefix.len()
            ));
        }
        for operation in self.mix.operations() {
            let fitting = self.keys_that_fit(operation);
            if fitting < self.batch {
                let (key_bytes, name) = (self.key_bytes, operation.name());
                return Err(format!("with --key-bytes {key_bytes}, at most --batch {fitting} fits for {name}"));
            }
        }
        Ok(())
    }

    /// How many keys of a batch fit into one request.
    fn keys_that_fit(&self, operation: Operation) -> usize {
        let (mut batch, key) = (Batch::new(), vec![0; self.key_bytes]);
        let mut events = EventBatch::new(EventOptions::default()).expect("the default options are valid");
        let fits = |_: &usize| match operation {
            Operation::Increment | Operation::Get | Operation::Top => batch.push(&key, 1).is_ok(),
            Operation::Event => events.push(&key, 1, &[0; ID_BYTES]).is_ok(),
            Operation::Throttle => batch.push_throttle(&key, self.throttle).is_ok(),
        };
        (0..self.batch).take_while(fits).count()
    }

    /// The seed for a random stream.
    pub(crate) fn seed_of(&self, stream: u64) -> u64 {
        stream_seed(self.seed, stream)
    }
}

/// A throttle that takes one token from a bucket with this rate and burst, or with the default ones.
///
/// # Errors
/// A number is 0 or too large.
pub(crate) fn throttle(rate: Option<(u64, Duration)>, burst: Option<u64>) -> Result<Throttle, String> {
    let (tokens, period) = rate.unwrap_or(BUCKET_RATE_DEFAULT);
    Throttle::new(tokens, period, burst.unwrap_or(BUCKET_BURST_DEFAULT))
        .map_err(|error| format!("check --bucket-rate and --bucket-burst: {error}"))
}

/// A random prefix, so that each run has new keys.
pub(crate) fn random_prefix() -> Result<String, String> {
    let number =
        getrandom::u32().map_err(|error| format!("cannot get random numbers for a prefix; use --prefix: {error}"))?;
    Ok(format!("{number:08x}"))
}

#[cfg(test)]
impl Plan {
    /// Parses a command line.
    pub(crate) fn parse(arguments: &[&str]) -> Result<Plan, String> {
        let args = Args::try_parse_from(["dkc-bench", "run"].iter().chain(arguments));
        match args.map_err(|error| error.to_string())?.command {
            Command::Run(args) => Plan::new(*args),
            _ => unreachable!("the command is run"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_follow_the_pace_and_the_choice_of_keys() {
        let plan = Plan::parse(&[]).expect("valid");
        assert_eq!((plan.depth, plan.batch, plan.until), (8, 1_024, Until::Elapsed(Duration::from_secs(10))));
        assert_eq!((plan.loop_kind, plan.warmup, plan.prefix.len()), (LoopKind::Closed, Duration::from_secs(1), 8));
        let plan = Plan::parse(&["--rate", "9", "--requests", "5", "--threads", "9"]).expect("valid");
        assert_eq!((plan.depth, plan.threads, plan.until), (CONNECTION_REQUESTS_MAX, 4, Until::Requests(5)));
        assert_eq!(plan.loop_kind, LoopKind::Open { rate: 9, arrivals: Arrivals::Constant });
        let plan = Plan::parse(&["--distribution", "sequential"]).expect("valid");
        assert_eq!((plan.until, plan.warmup), (Until::Exhausted, Duration::ZERO));
    }

    #[test]
    fn only_routed_runs_get_a_connection_for_each_store() {
        for (line, stores, connections_threads_depth) in [
            ("--threads 6", 24, (4, 4, 8)),
            ("--route", 1, (4, 1, 8)),
            ("--route", 3, (6, 1, 8)),
            ("--route --threads 6", 24, (24, 6, 2)),
            ("--route", 8, (8, 1, 8)),
            ("--route", 4_096, (4_096, 1, 1)),
            ("--route --depth 16", 96, (96, 1, 16)),
            ("--route --rate 5", 96, (96, 1, CONNECTION_REQUESTS_MAX)),
            ("--route --connections 4", 96, (4, 1, 8)),
        ] {
            let mut plan = Plan::parse(&line.split(' ').collect::<Vec<_>>()).expect("valid");
            plan.fit_to_stores(stores);
            assert_eq!((plan.connections, plan.threads, plan.depth), connections_threads_depth, "{line}, {stores}");
        }
    }

    #[test]
    fn what_does_not_fit_together_is_refused() {
        assert!(Plan::parse(&["--op", "get", "--validate"]).is_err());
        assert!(Plan::parse(&["--mix", "get=1,top=1", "--values"]).is_err());
        assert!(Plan::parse(&["--mix", "get=1,increment=1", "--values", "--validate"]).is_ok());
        assert!(Plan::parse(&["--seconds", "0"]).is_err());
        assert!(Plan::parse(&["--distribution", "sequential", "--seconds", "1"]).is_err());
        assert!(Plan::parse(&["--distribution", "sequential", "--op", "top"]).is_err());
        assert!(Plan::parse(&["--prefix", "too long", "--key-bytes", "15"]).is_err());
        assert!(Plan::parse(&["--prefix", "", "--key-bytes", "8"]).is_ok());
        assert!(Plan::parse(&["--batch", "1000", "--key-bytes", "1024"]).is_ok());
        let refusal = Plan::parse(&["--batch", "1024", "--key-bytes", "1024"]).expect_err("over a megabyte");
        assert!(refusal.contains("at most --batch 1011 fits"), "{refusal}");
    }

    #[test]
    fn the_flags_of_events_and_throttles_are_read_and_need_their_operation() {
        let parse = |line: &str| Plan::parse(&line.split(' ').collect::<Vec<_>>());
        let plan = parse("--mix event=1,throttle=1 --validate").expect("valid");
        assert_eq!((plan.event_ids.ttl_seconds, plan.throttle.numbers()), (60, [10, 1_000, 10, 1]));
        let plan = parse("--mix event=1,throttle=1 --id-ttl 2h --bucket-rate 3/m --bucket-burst 7").expect("valid");
        assert_eq!((plan.event_ids.ttl_seconds, plan.throttle.numbers()), (7_200, [3, 60_000, 7, 1]));
        for (line, expected) in [
            ("--id-ttl 5", "needs events"),
            ("--op event --bucket-burst 5", "need throttles"),
            ("--op throttle --bucket-rate 0/500ms", "the rate of a token bucket"),
            ("--op throttle --validate", "needs increments or events"),
            ("--op event --values", "needs increments"),
            ("--op event --batch 1000 --key-bytes 1024", "fits for event"),
            ("--mix get=1,throttle=1 --batch 16384", "fits for throttle"),
        ] {
            assert!(parse(line).is_err_and(|error| error.contains(expected)), "{line}");
        }
    }
}
