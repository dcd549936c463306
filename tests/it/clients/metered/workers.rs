//! Many workers make linked calls at once.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use dkc::client::report::UsageFilter;
use dkc::client::tokio::Client;
use dkc::client::{IdState, Linked, Options, ReserveOptions, Scope, blocking};
use dkc::types::prng::Prng;
use tokio::task::JoinSet;

use super::{CREATE, now, words};
use crate::clients::holds::FAULTS;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, await_that, run_dkc, stdout};
use crate::harness::set_on_drop;

const WORKERS: u64 = 200;
const CUSTOMERS: usize = 20;
const TEAMS: u64 = 3;
const CLIENTS: u64 = 4;
const ESTIMATE_MAX: u64 = 100;
/// A plan grows by this much at a time. The estimates of its workers are more, so they compete for it.
const PLAN_STEP: i64 = 300;
/// No hold expires, however slow the machine is.
const TTL: Duration = Duration::from_secs(3_600);
const REFUSED_PAUSE: Duration = Duration::from_millis(300);

/// A message of a queue that delivers at least once.
#[derive(Clone)]
struct Call {
    id: String,
    customer: usize,
    team: u64,
    estimate: i64,
    actual: i64,
    /// Whether a worker has died after its settle.
    is_billed: bool,
}

#[derive(Default)]
struct Job {
    /// Each is raised before its stored limit is, so it is at least the limit of any reply so far.
    plans: [AtomicI64; CUSTOMERS],
    ledger: [AtomicI64; CUSTOMERS],
    /// The calls of workers that have died.
    redelivered: Mutex<Vec<Call>>,
    deaths: AtomicU64,
    refusals: AtomicU64,
    is_over: AtomicBool,
}

impl Job {
    fn run(self: &Arc<Job>, options: &Options, scope: Scope) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let clients: Vec<_> = (0..CLIENTS).map(|_| Client::with_options(options).within(scope)).collect();
            let work = |worker: u64| Arc::clone(self).work(worker, clients[(worker % CLIENTS) as usize].clone());
            (0..WORKERS).map(work).collect::<JoinSet<_>>().join_all().await;
        });
    }

    async fn work(self: Arc<Job>, worker: u64, client: Client) {
        let mut prng = Prng::new(worker);
        for number in 0.. {
            let redelivered = self.redelivered.lock().unwrap().pop();
            let is_new = redelivered.is_none();
            let estimate = 1 + prng.below(ESTIMATE_MAX);
            let call = match redelivered {
                Some(call) => call,
                None if self.is_over.load(SeqCst) => return,
                None => Call {
                    id: format!("{worker}/{number}"),
                    customer: prng.below(CUSTOMERS as u64) as usize,
                    team: prng.below(TEAMS),
                    estimate: estimate as i64,
                    actual: prng.below(estimate + 1) as i64,
                    is_billed: false,
                },
            };
            self.serve(&client, call, is_new, prng.below(20)).await;
        }
    }

    /// The worker dies after the reserve if `fate` is 0, and after the settle if it is 1.
    async fn serve(&self, client: &Client, call: Call, is_new: bool, fate: u64) {
        let Call { customer, team, .. } = call;
        let keys = Linked::new(format!("c{customer}"), [format!("c{customer}/team:{team}"), format!("c{customer}/m")]);
        let hold = client.hold(keys, call.estimate, &call.id, ReserveOptions::new(TTL)).await.unwrap();
        let reserved = hold.reserved;
        let used = reserved.count + reserved.held;
        if let Some(limit) = reserved.limit {
            assert!(is_new && used + call.estimate > limit.bounds.maximum, "{reserved:?}");
            self.refusals.fetch_add(1, SeqCst);
            return tokio::time::sleep(REFUSED_PAUSE).await;
        }
        assert!(used <= self.plans[customer].load(SeqCst), "{reserved:?}");
        assert_eq!(reserved.state, if call.is_billed { IdState::Counted } else { IdState::Held });

        let settles = hold.is_held() && fate != 0;
        if settles {
            assert!(client.settle_hold(&hold, call.actual).await.unwrap().is_new);
            self.ledger[customer].fetch_add(call.actual, SeqCst);
        }
        if fate <= 1 {
            self.deaths.fetch_add(1, SeqCst);
            self.redelivered.lock().unwrap().push(Call { is_billed: call.is_billed || settles, ..call });
        }
    }

    fn raise_plans(&self, limits: &mut blocking::Client) {
        for (customer, plan) in self.plans.iter().enumerate() {
            let limit = plan.fetch_add(PLAN_STEP, SeqCst) + PLAN_STEP;
            limits.set(format!("c{customer}"), limit, None).unwrap();
            limits.set(format!("c{customer}/team:0"), limit / 5, None).unwrap();
        }
    }

    fn billed(&self) -> i64 {
        self.ledger.iter().map(|sum| sum.load(SeqCst)).sum()
    }
}

/// Returns clients for the namespace `tokens` and for its limits.
fn create(cluster: &Cluster) -> [blocking::Client; 2] {
    stdout(&run_dkc(cluster.node(0).unwrap(), &words(CREATE)));
    let [mut tokens, mut limits] = [(); 2].map(|()| cluster.client(TEST_TIMEOUT));
    let scopes = [tokens.namespace("tokens").unwrap().at(now()), limits.namespace("tokens:limits").unwrap().scope()];
    tokens.select(scopes[0]);
    limits.select(scopes[1]);
    [tokens, limits]
}

#[test]
fn each_customer_has_the_sum_of_its_teams_and_of_the_ledger() {
    let mut cluster = Cluster::start(Setup { shards: 3, checkpoints: true, ..Setup::default() });
    let [mut tokens, mut limits] = create(&cluster);
    let (job, options) = (&Arc::new(Job::default()), cluster.options(&cluster.endpoints(), TEST_TIMEOUT));
    job.raise_plans(&mut limits);

    thread::scope(|threads| {
        let _stopper = set_on_drop(&job.is_over);
        let scope = tokens.scope();
        let workers = threads.spawn(move || job.run(&options, scope));
        for fault in FAULTS.into_iter().chain([(|_| ()) as fn(&mut Cluster)]) {
            let (billed, refusals) = (job.billed(), job.refusals.load(SeqCst));
            job.raise_plans(&mut limits);
            await_that("the workers use their plans", || {
                workers.is_finished() || (job.billed() > billed + 2 * PLAN_STEP && job.refusals.load(SeqCst) > refusals)
            });
            job.raise_plans(&mut limits);
            fault(&mut cluster);
        }
    });

    assert!(job.deaths.load(SeqCst) > 0);
    let rows = tokens.usage(UsageFilter::default()).unwrap();
    assert!(rows.iter().all(|row| row.held == 0 && row.limit.is_none_or(|limit| row.count <= limit)), "{rows:?}");
    let sum =
        |is_chosen: &dyn Fn(&[u8]) -> bool| rows.iter().filter(|row| is_chosen(&row.key)).map(|row| row.count).sum();
    for (customer, billed) in job.ledger.iter().enumerate() {
        let [own, team, model] = ["", "/team:", "/m"].map(|suffix| format!("c{customer}{suffix}").into_bytes());
        let sums: [i64; 3] = [sum(&|key| key == own), sum(&|key| key.starts_with(&team)), sum(&|key| key == model)];
        assert_eq!(sums, [billed.load(SeqCst); 3], "customer {customer}");
    }
}

#[test]
fn a_user_at_its_own_limit_never_blocks_its_teammates() {
    let cluster = Cluster::start(Setup::default());
    let [mut tokens, mut limits] = create(&cluster);
    limits.set("acme/ann", 0, None).unwrap();
    let (is_over, refusals) = (&AtomicBool::new(false), &AtomicU64::new(0));

    // Each call needs the customer's whole limit of 100.
    let reserve = |client: &mut blocking::Client, user: &str, id: u64| {
        let keys = Linked::new("acme", [format!("acme/{user}")]);
        client.hold(keys, 100, format!("{user}{id}"), ReserveOptions::new(TTL)).unwrap()
    };
    thread::scope(|threads| {
        let _stopper = set_on_drop(is_over);
        for _ in 0..4 {
            let mut ann = cluster.client(TEST_TIMEOUT);
            ann.select(tokens.scope());
            threads.spawn(move || {
                while !is_over.load(SeqCst) {
                    assert!(!reserve(&mut ann, "ann", refusals.fetch_add(1, SeqCst)).is_held());
                }
            });
        }
        await_that("the retries have begun", || refusals.load(SeqCst) > 8);
        for id in 0..100 {
            let hold = reserve(&mut tokens, "bob", id);
            assert!(hold.is_held() && tokens.release_hold(&hold).unwrap(), "{hold:?}");
        }
    });
}
