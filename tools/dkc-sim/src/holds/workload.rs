//! Workers that reserve, settle, release and look up. All clients of a world share their jobs, so the steps of a job
//! come in any order, any number of times, and for any table. Other writes compete for the same maximum.

use crate::workload::ClientRequest;
use dkc_client::expiry::ExpiringIncrement;
use dkc_types::limits::HOLD_TTL_SECONDS_MAX;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard};
use dkc_types::prng::Prng;
use dkc_types::reservation::EventAction;
use dkc_types::update::{Bounds, OwnBound, Update};

/// Only these requests change them, so their counts stay near the maxima.
const KEYS: [&[u8]; 3] = [b"h0", b"h1", b"h2"];
/// Some end within a run even if no clock leaps.
const TTLS_SECONDS: [u32; 5] = [1, 1, 3, 600, HOLD_TTL_SECONDS_MAX];
const AMOUNT_MAX: u64 = 150;
/// Like the maxima of namespaces.
const MAXIMUM_MAX: u64 = 1_000;
const BATCH_MAX: u64 = 4;

#[derive(Clone, Debug)]
struct Job {
    key: Vec<u8>,
    id: Vec<u8>,
    estimate: i64,
    cost: i64,
}

/// Remembers each job that it has begun.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    jobs: Vec<Job>,
}

impl Meter {
    /// The next request. Some jobs use `other_key`, which all kinds of writes change.
    pub(crate) fn next(&mut self, prng: &mut Prng, other_key: &[u8]) -> ClientRequest {
        let kind = prng.below(16);
        let is_reserve = kind < 6;
        let jobs: Vec<Job> = (0..=prng.below(BATCH_MAX)).map(|_| self.job(prng, other_key, is_reserve)).collect();
        let ids = jobs.iter().map(|job| job.id.clone()).collect();
        let items = |delta: fn(&Job) -> i64| jobs.iter().map(|job| (job.key.clone(), delta(job))).collect();
        let maximum = prng.below(MAXIMUM_MAX) as i64;
        let own_maximum = prng.chance(2, 3).then_some(maximum);
        let ttl_seconds = prng.chance(1, 4).then_some(1);

        match kind {
            _ if is_reserve => {
                let action = EventAction::Reserve { ttl_seconds: pick(prng, &TTLS_SECONDS) };
                let update = Update::adding(None, own_maximum);
                ClientRequest::Holds { items: items(|job| job.estimate), ids, update, ttl_seconds, action }
            }
            6 => {
                let action = EventAction::Release;
                ClientRequest::Holds { items: items(|_| 0), ids, update: Update::Add, ttl_seconds, action }
            }
            7..=9 => {
                // An event with bounds ends a hold too.
                let settles = prng.chance(2, 3);
                let update = if settles { Update::AddWithin(Bounds::NONE) } else { Update::adding(None, own_maximum) };
                ClientRequest::Events { items: items(|job| job.cost), ids, update, ttl_seconds }
            }
            10..=12 => {
                let ids = ids.into_iter().map(|id| if prng.chance(1, 8) { Vec::new() } else { id }).collect();
                ClientRequest::Lookup { keys: jobs.iter().map(|job| job.key.clone()).collect(), ids }
            }
            13 => operation(prng, &jobs[0], maximum),
            _ => {
                let update = update(prng, maximum);
                let items = if update == Update::Delete { items(|_| 0) } else { items(|job| job.cost) };
                ClientRequest::Increment { items, update, want_values: update != Update::Add || prng.chance(1, 2) }
            }
        }
    }

    /// A lookup of every job. `None` if there was none.
    pub(crate) fn look_up_all(&self) -> Option<ClientRequest> {
        let (keys, ids) = self.jobs.iter().map(|job| (job.key.clone(), job.id.clone())).unzip();
        (!self.jobs.is_empty()).then_some(ClientRequest::Lookup { keys, ids })
    }

    fn job(&mut self, prng: &mut Prng, other_key: &[u8], is_reserve: bool) -> Job {
        // Recent jobs are more likely: many of the others were never applied, or are over.
        let among = if prng.chance(2, 3) { 8 } else { self.jobs.len() as u64 + 1 };
        let earlier = self.jobs.iter().nth_back(prng.below(among) as usize);
        match earlier.filter(|_| prng.chance(if is_reserve { 3 } else { 7 }, 8)).cloned() {
            // An application reuses an id by mistake.
            Some(job) if prng.chance(1, 16) => {
                return Job { estimate: job.estimate / 2 + 1, cost: job.cost + 1, ..job };
            }
            Some(job) => return job,
            None => {}
        }
        let key = if prng.chance(1, 5) { other_key } else { pick(prng, &KEYS) }.to_vec();
        let amount = 1 + prng.below(AMOUNT_MAX) as i64;
        let estimate = if prng.chance(1, 40) { i64::MAX - amount } else { amount };
        let (id, cost) = (format!("job {}", self.jobs.len()).into_bytes(), prng.below(AMOUNT_MAX) as i64);
        self.jobs.push(Job { key, id, estimate, cost });
        self.jobs[self.jobs.len() - 1].clone()
    }
}

fn pick<T: Copy>(prng: &mut Prng, among: &[T]) -> T {
    among[prng.below(among.len() as u64) as usize]
}

fn update(prng: &mut Prng, maximum: i64) -> Update {
    let bounds = Bounds { minimum: pick(prng, &[i64::MIN, 0, maximum / 2]), maximum };
    let own = pick(prng, &[OwnBound::Neither, OwnBound::Maximum(maximum)]);
    let updates = [
        Update::Add,
        Update::Delete,
        Update::AddWithin(bounds),
        Update::AddInheriting(own),
        Update::Saturate(bounds),
        Update::SaturateInheriting(own),
    ];
    pick(prng, &updates)
}

/// An increment with a TTL, one without any condition, a set with or without a maximum, a capped increment,
/// or one whose maximum depends on the case.
fn operation(prng: &mut Prng, job: &Job, maximum: i64) -> ClientRequest {
    let always = |count| vec![Case::new(Guard::Always, count, DeadlineEffect::Keep)];
    let cases = match prng.below(7) {
        0 => always(CountEffect::Add(job.cost)),
        1 => always(CountEffect::Set(job.cost)),
        2 => [always(CountEffect::Set(maximum - job.cost)), vec![Case::own_maximum(maximum)]].concat(),
        3 => {
            let effect = pick(prng, &[CountEffect::Add(job.cost), CountEffect::Set(maximum - job.cost)]);
            [always(effect), vec![Case::own_cap(pick(prng, &[maximum, i64::MAX]))]].concat()
        }
        4 => {
            let create = Case::new(Guard::Missing, CountEffect::Add(job.cost), DeadlineEffect::Keep);
            let add = Case { guard: Guard::Always, ..create };
            vec![create, Case::own_maximum(pick(prng, &[maximum / 2, i64::MAX])), add, Case::own_maximum(maximum)]
        }
        _ => {
            let ttl = DeadlineEffect::In(1_000 * u64::from(pick(prng, &TTLS_SECONDS)));
            ExpiringIncrement::with_deadline(job.cost, (..=maximum).into(), ttl).cases().to_vec()
        }
    };
    ClientRequest::operate(&job.key, &cases)
}
