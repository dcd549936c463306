//! Many workers spend prepaid credit under a daily cap and a default cap per user.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use dkc::client::report::UsageFilter;
use dkc::client::tokio::Client;
use dkc::client::{EventOptions, IdState, Linked, Options, ReserveOptions, Scope, blocking};
use dkc::types::prng::Prng;
use dkc_testkit::size;
use tokio::task::JoinSet;

use super::words;
use crate::clients::holds::FAULTS;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, await_that, run_dkc, stdout};
use crate::harness::set_on_drop;

const WORKERS: u64 = 200;
const CLIENTS: u64 = 4;
const CUSTOMERS: u64 = 12;
const USERS_PER_DAY: u64 = 3;
const ESTIMATE_MAX: u64 = 100;
/// A customer's payment per day, its daily cap, and its cap per user. Each plan runs into another of them first.
const PLANS: [[i64; 3]; 3] = [[600, 5_000, 5_000], [5_000, 600, 5_000], [5_000, 5_000, 200]];
/// No hold expires, however slow the machine is.
const TTL: Duration = Duration::from_secs(3_600);
const REFUSED_PAUSE: Duration = Duration::from_millis(300);

fn plan_of(customer: u64) -> [i64; 3] {
    PLANS[customer as usize % PLANS.len()]
}

/// A message of a queue that delivers at least once.
struct Call {
    id: String,
    customer: u64,
    /// Those of the customer, the day and the user.
    keys: [String; 3],
    estimate: i64,
    actual: i64,
    /// How far the workers that have died got with it.
    state: IdState,
}

#[derive(Default)]
struct Job {
    /// The days whose payments may have been credited, and those whose payments have been.
    days_begun: AtomicU64,
    days_paid: AtomicU64,
    /// What each key has used. An estimate enters after its reserve and leaves before its settle, so the cluster never
    /// has less.
    ledger: Mutex<BTreeMap<String, i64>>,
    redelivered: Mutex<Vec<Call>>,
    /// By the position of the key without room.
    refusals: [AtomicU64; 3],
    settles: AtomicU64,
    repeated_calls: AtomicU64,
    repeated_payments: AtomicU64,
    is_over: AtomicBool,
}

impl Job {
    fn run(self: &Arc<Job>, options: &Options, scopes: [Scope; 2]) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let clients: Vec<_> = (0..CLIENTS).map(|_| Client::with_options(options)).collect();
            let work = |worker: u64| {
                Arc::clone(self).work(worker, scopes.map(|scope| clients[(worker % CLIENTS) as usize].within(scope)))
            };
            (0..WORKERS).map(work).collect::<JoinSet<_>>().join_all().await;
        });
    }

    async fn work(self: Arc<Job>, worker: u64, [credit, top_ups]: [Client; 2]) {
        let mut prng = Prng::new(worker);
        for number in 0.. {
            let (customer, days) = (prng.below(CUSTOMERS), self.days_paid.load(SeqCst));
            if prng.chance(1, 10) {
                let (key, id) = (format!("c{customer}"), format!("pay-{}", prng.below(days)));
                let paid = top_ups.increment_once(key, plan_of(customer)[0], id, EventOptions::default()).await;
                assert!(!paid.unwrap().is_new);
                self.repeated_payments.fetch_add(1, SeqCst);
            }

            let redelivered = self.redelivered.lock().unwrap().pop();
            let (estimate, user) = (1 + prng.below(ESTIMATE_MAX), days * USERS_PER_DAY + prng.below(USERS_PER_DAY));
            let call = match redelivered {
                Some(call) => call,
                None if self.is_over.load(SeqCst) => return,
                None => Call {
                    id: format!("{worker}/{number}"),
                    customer,
                    keys: ["", &format!("/day:{days}"), &format!("/user:{user}")]
                        .map(|end| format!("c{customer}{end}")),
                    estimate: estimate as i64,
                    actual: prng.below(estimate + 1) as i64,
                    state: IdState::Unknown,
                },
            };
            self.serve(&credit, call, prng.below(10)).await;
        }
    }

    /// The worker dies after the reserve if `fate` is 0, and after the settle if it is 1.
    async fn serve(&self, client: &Client, mut call: Call, fate: u64) {
        let keys = Linked::new(&call.keys[0], &call.keys[1..]);
        let hold = client.hold(keys, call.estimate, &call.id, ReserveOptions::new(TTL)).await.unwrap();
        let reserved = hold.reserved;
        if let Some(limit) = reserved.limit {
            let is_full = reserved.count + reserved.held + call.estimate > limit.bounds.maximum;
            assert!(call.state == IdState::Unknown && is_full, "{reserved:?}");
            self.refusals[reserved.key_index].fetch_add(1, SeqCst);
            return tokio::time::sleep(REFUSED_PAUSE).await;
        }
        if call.state == IdState::Unknown {
            self.book(&call, call.estimate);
            call.state = IdState::Held;
        }
        assert_eq!(reserved.state, call.state);

        if hold.is_held() && fate != 0 {
            self.book(&call, call.actual - call.estimate);
            assert!(client.settle_hold(&hold, call.actual).await.unwrap().is_new);
            self.settles.fetch_add(1, SeqCst);
            call.state = IdState::Counted;
        }
        if fate <= 1 {
            self.repeated_calls.fetch_add(1, SeqCst);
            self.redelivered.lock().unwrap().push(call);
        }
    }

    /// Adds to the keys of a call in the ledger, and checks that each stays within its limit.
    fn book(&self, call: &Call, amount: i64) {
        let mut ledger = self.ledger.lock().unwrap();
        let mut limits = plan_of(call.customer);
        limits[0] *= self.days_begun.load(SeqCst).cast_signed();
        for (key, limit) in call.keys.iter().zip(limits) {
            let used = ledger.entry(key.clone()).or_default();
            *used += amount;
            assert!(*used <= limit, "{key} was granted {used} of {limit}");
        }
    }

    fn begin_day(&self, top_ups: &mut blocking::Client) {
        let id = format!("pay-{}", self.days_begun.fetch_add(1, SeqCst));
        for customer in 0..CUSTOMERS {
            let paid = top_ups.increment_once(format!("c{customer}"), plan_of(customer)[0], &id, Default::default());
            assert!(paid.unwrap().is_new);
        }
        self.days_paid.fetch_add(1, SeqCst);
    }

    /// The numbers that must all grow between two faults.
    fn progress(&self) -> [u64; 6] {
        let [credit, day, user] = &self.refusals;
        [credit, day, user, &self.settles, &self.repeated_calls, &self.repeated_payments].map(|one| one.load(SeqCst))
    }
}

#[test]
fn counts_and_credit_equal_the_ledger_and_no_reserve_passes_a_limit() {
    let mut cluster = Cluster::start(Setup { shards: 3, checkpoints: true, ..Setup::default() });
    stdout(&run_dkc(cluster.node(0).unwrap(), &words("namespace create credit --metered")));
    let [mut credit, mut limits, mut top_ups] = ["credit", "credit:limits", "credit:topups"].map(|name| {
        let mut client = cluster.client(TEST_TIMEOUT);
        let scope = client.namespace(name).unwrap().scope();
        client.select(scope);
        client
    });
    for customer in 0..CUSTOMERS {
        let [_, daily, per_user] = plan_of(customer);
        limits.set(format!("c{customer}/day:*"), daily, None).unwrap();
        limits.set(format!("c{customer}/user:*"), per_user, None).unwrap();
    }
    let (job, options) = (&Arc::new(Job::default()), cluster.options(&cluster.endpoints(), TEST_TIMEOUT));
    job.begin_day(&mut top_ups);

    thread::scope(|threads| {
        let _stopper = set_on_drop(&job.is_over);
        let scopes = [credit.scope(), top_ups.scope()];
        let workers = threads.spawn(move || job.run(&options, scopes));
        // The first three are two kills and the split.
        for fault in FAULTS.into_iter().take(size(3, FAULTS.len())).chain([(|_| ()) as fn(&mut Cluster)]) {
            let before = job.progress();
            job.begin_day(&mut top_ups);
            await_that("the workers reach each kind of limit", || {
                workers.is_finished() || job.progress().iter().zip(&before).all(|(now, before)| now > before)
            });
            job.begin_day(&mut top_ups);
            fault(&mut cluster);
        }
    });

    let rows = credit.usage(UsageFilter::default()).unwrap();
    let found = rows.iter().map(|row| (String::from_utf8(row.key.clone()).unwrap(), (row.count, row.held, row.limit)));
    let days = job.days_paid.load(SeqCst).cast_signed();
    let expected = job.ledger.lock().unwrap().clone().into_iter().map(|(key, used)| {
        let (customer, kind) = key[1..].split_once('/').unwrap_or((&key[1..], ""));
        let [payment, daily, per_user] = plan_of(customer.parse().unwrap());
        let limit = match kind.split(':').next() {
            Some("day") => daily,
            Some("user") => per_user,
            _ => days * payment,
        };
        (key, (used, 0, Some(limit)))
    });
    assert_eq!(BTreeMap::from_iter(found), BTreeMap::from_iter(expected));
}
