//! Holds with real processes: many workers share one quota, through kills and a split.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use dkc::client::tokio::Client;
use dkc::client::{BoundedCount, EventOptions, IdState, Lookup, Options, ReserveOptions, blocking};
use dkc::types::prng::Prng;
use tokio::task::JoinSet;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, await_that};
use crate::harness::set_on_drop;

const KEY: &str = "acme";
const WORKERS: u64 = 200;
/// The workers share this many clients.
const CLIENTS: u64 = 4;
/// One worker in this many dies after a reserve.
const DYING_ONE_IN: u64 = 10;
const ESTIMATE_MAX: u64 = 100;
/// The quota rises by this much when it is nearly used up. The estimates of all workers are more, so they compete for it.
const QUOTA_STEP: i64 = 4_000;
/// The faults, in their order.
pub(super) const FAULTS: [fn(&mut Cluster); 5] = [
    |cluster| restart(cluster, &[0]),
    |cluster| restart(cluster, &[1]),
    |cluster| cluster.split_into(6),
    |cluster| restart(cluster, &[2]),
    |cluster| restart(cluster, &[0, 1, 2]),
];
/// No hold of a live worker expires, however slow the machine is.
const LIVE_TTL: Duration = Duration::from_secs(3_600);
const DYING_TTL: Duration = Duration::from_secs(2);
const REFUSED_PAUSE: Duration = Duration::from_millis(500);

/// What the workers share.
#[derive(Default)]
struct Job {
    /// It only rises, so the value after a reply is at least that of every earlier reserve.
    maximum: AtomicI64,
    /// The sum of all settled amounts.
    ledger: AtomicI64,
    /// How many faults are over.
    faults: AtomicU64,
    refusals: AtomicU64,
    deaths: AtomicU64,
    is_over: AtomicBool,
}

impl Job {
    #[track_caller]
    fn check(&self, count: i64, held: i64) {
        let maximum = self.maximum.load(SeqCst);
        assert!(held >= 0 && count + held <= maximum, "{count} and {held} held exceed {maximum}");
    }

    fn look(&self, client: &mut blocking::Client) -> Lookup {
        let found = client.lookup(KEY, None).expect("answered");
        self.check(found.count, found.held);
        found
    }

    /// Runs all workers until the job is over.
    fn run(self: &Arc<Job>, options: &Options) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
            let clients: Vec<_> = (0..CLIENTS).map(|_| Client::with_options(options)).collect();
            let work = |worker: u64| Arc::clone(self).work(worker, clients[(worker % CLIENTS) as usize].clone());
            (0..WORKERS).map(work).collect::<JoinSet<_>>().join_all().await;
        });
    }

    async fn work(self: Arc<Job>, worker: u64, client: Client) {
        let mut prng = Prng::new(worker);
        let dies = worker.is_multiple_of(DYING_ONE_IN);
        for call in (0..).take_while(|_| !self.is_over.load(SeqCst)) {
            // Some workers die before each fault.
            let is_last = dies && self.faults.load(SeqCst) >= worker / DYING_ONE_IN % FAULTS.len() as u64;
            let (id, estimate) = (format!("{worker}/{call}"), 1 + prng.below(ESTIMATE_MAX));
            let ttl = if is_last { DYING_TTL } else { LIVE_TTL };
            let maximum = self.maximum.load(SeqCst);
            let options = ReserveOptions::new(ttl).maximum(maximum);
            let reserved = client.reserve(KEY, estimate as i64, &id, options).await.expect("answered");
            let is_held = reserved.state == IdState::Held;
            let wanted = reserved.count + reserved.held + if is_held { 0 } else { estimate as i64 };
            assert_eq!(wanted <= maximum, is_held, "{estimate} within {maximum}: {reserved:?}");

            if !is_held {
                self.refusals.fetch_add(1, SeqCst);
                if reserved.count >= maximum - QUOTA_STEP / 4 {
                    self.maximum.fetch_max(maximum + QUOTA_STEP, SeqCst);
                }
                tokio::time::sleep(REFUSED_PAUSE).await;
            } else if is_last {
                self.deaths.fetch_add(1, SeqCst);
                return;
            } else if prng.chance(1, 8) {
                assert_eq!(client.release(KEY, &id).await, Ok(true), "the hold of {id} was lost");
            } else {
                self.settle(&client, &id, prng.below(estimate + 1) as i64, prng.chance(1, 4)).await;
            }
        }
    }

    async fn settle(&self, client: &Client, id: &str, amount: i64, is_repeated: bool) {
        let found = client.lookup(KEY, Some(id.as_bytes())).await.expect("answered");
        assert_eq!(found.state, IdState::Held, "the hold of {id} was lost");
        self.check(found.count, found.held);
        for is_new in [true, false].into_iter().take(1 + usize::from(is_repeated)) {
            let settled = client.settle(KEY, amount, id, EventOptions::default()).await.expect("answered");
            assert!(matches!(settled.count, BoundedCount::Applied(_)) && settled.is_new == is_new, "{settled:?}");
        }
        self.ledger.fetch_add(amount, SeqCst);
    }
}

#[test]
fn two_hundred_workers_never_overrun_their_quota() {
    let mut cluster = Cluster::start(Setup { shards: 3, checkpoints: true, ..Setup::default() });
    let (job, mut observer) = (&Arc::new(Job::default()), cluster.client(TEST_TIMEOUT));
    let options = cluster.options(&cluster.endpoints(), TEST_TIMEOUT);

    thread::scope(|scope| {
        let _stopper = set_on_drop(&job.is_over);
        scope.spawn(|| job.run(&options));
        let mut await_work = || {
            let (before, refusals) = (job.look(&mut observer).count, job.refusals.load(SeqCst));
            await_that("the workers use their quota", || {
                job.look(&mut observer).count > before + QUOTA_STEP && job.refusals.load(SeqCst) > refusals
            });
        };
        for fault in FAULTS {
            await_work();
            fault(&mut cluster);
            job.faults.fetch_add(1, SeqCst);
        }
        await_work();
    });

    assert!(job.deaths.load(SeqCst) > 0);
    await_that("the holds of the dead workers have expired", || job.look(&mut observer).held == 0);
    assert_eq!(job.look(&mut observer).count, job.ledger.load(SeqCst));
}

fn restart(cluster: &mut Cluster, nodes: &[usize]) {
    nodes.iter().for_each(|node| cluster.kill(*node));
    nodes.iter().for_each(|node| cluster.start_node(*node));
}
