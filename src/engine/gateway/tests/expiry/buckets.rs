//! Token buckets.

use super::clocks::clock_ahead;
use super::*;
use dkc_types::limits::{MEMORY_BYTES_MIN, PAGE_KEYS_MAX};
use dkc_types::operation::Operation;
use dkc_types::throttle::{DecisionMillis, Throttle};

const CALLERS: usize = 64;

pub(super) fn per_second(rate: i64, burst: i64) -> Throttle {
    Throttle::of_numbers([rate, 1_000, burst, 1]).expect("valid")
}

fn one_throttle(key: &str, throttle: Throttle) -> Operations {
    let mut operations = Operations::default();
    operations.push_any(key.as_bytes(), Operation::Throttle(throttle));
    operations
}

fn decide(throttle: Throttle, outcome: Outcome) -> DecisionMillis {
    throttle.decision_at(outcome.before, outcome.time).expect("it is a bucket")
}

impl Rig {
    pub(super) fn throttle(&mut self, key: &str, throttle: Throttle) -> Result<DecisionMillis, ErrorCode> {
        let reply = self.operate(&one_throttle(key, throttle), OperateOptions::default())?;
        Ok(decide(throttle, reply.operation(0).expect("its part was applied")))
    }

    /// All callers send one request at the same time, spread over these nodes. Returns how many may pass.
    fn stampede(&mut self, nodes: &[usize], throttle: Throttle) -> i64 {
        let operations = one_throttle("hot", throttle);
        let first_id = self.last_id + 1;
        for node in nodes.iter().cycle().take(CALLERS) {
            let mut bytes = Vec::new();
            self.last_id += 1;
            Encoder::new().operate(&mut bytes, self.last_id, &operations, OperateOptions::default());
            self.cluster.request(*node, CLIENT, Frame::parse(&bytes, REPLY_BYTES_MAX).expect("valid").expect("whole"));
        }
        self.cluster.settle();

        let mut allowed = 0;
        for id in first_id..=self.last_id {
            // The gateways announce the map of a split.
            self.cluster.frames.retain(|(_, bytes)| bytes[5] != FrameKind::MapChanged as u8);
            let outcome = incremented(self.reply(id)).ok().and_then(|reply| reply.operation(0));
            allowed += i64::from(outcome.is_some_and(|outcome| decide(throttle, outcome).allowed));
        }
        allowed
    }
}

/// Returns how many requests have passed, and what the burst and the rate allow in their time.
fn stampedes(rig: &mut Rig, nodes: &[usize], (rate, burst): (i64, i64), rounds: u32, pause_millis: u64) -> (i64, i64) {
    let start = rig.time();
    let mut allowed = rig.stampede(nodes, per_second(rate, burst));
    for _ in 1..rounds {
        rig.pass(pause_millis * MILLI);
        allowed += rig.stampede(nodes, per_second(rate, burst));
    }
    (allowed, burst + rate * (rig.time().0 - start.0) as i64 / 1_000)
}

fn callers_exhaust_a_bucket() {
    for (rate, burst, pause_millis) in [(300, 10, 23), (6_000, 60, 7)] {
        let (allowed, limit) = stampedes(&mut Rig::new(1, 1), &[0], (rate, burst), 40, pause_millis);
        assert!((limit * 98 / 100..=limit).contains(&allowed), "{allowed} of {limit} at {rate} a second");
    }
}

#[test]
fn callers_get_98_percent_of_burst_and_rate_and_no_more() {
    callers_exhaust_a_bucket();
    assert_caught("buckets-drop-the-remainder", callers_exhaust_a_bucket);
}

/// No request has a time, so only the clock of a node can be wrong.
#[test]
fn no_more_than_burst_and_rate_pass_with_a_wrong_clock_a_split_and_a_failover() {
    let rate = 1;
    let burst = 100;
    let mut rig = Rig::new(3, 1);
    let leader = rig.leader();
    rig.cluster.hosts[leader].own_clock = Some(clock_ahead(3_600 * SECOND));
    rig.cluster.hosts[leader].store.set_wall_clock(clock_ahead(3_600 * SECOND));
    rig.pass(2 * SECOND);

    let start = rig.time();
    let mut allowed = stampedes(&mut rig, &[0, 1, 2], (rate, burst), 3, 700).0;
    rig.cluster.split_all();
    allowed += stampedes(&mut rig, &[0, 1, 2], (rate, burst), 3, 700).0;

    // The nodes fail in turn, so the bucket's leader does too.
    for failed in 0..3 {
        rig.cluster.hosts[failed].is_cut_off = true;
        rig.pass(3 * SECOND);
        if failed == leader {
            allowed += stampedes(&mut rig, &[(failed + 1) % 3, (failed + 2) % 3], (rate, burst), 2, 700).0;
        }
        rig.cluster.hosts[failed].is_cut_off = false;
        rig.pass(3 * SECOND);
        allowed += stampedes(&mut rig, &[0, 1, 2], (rate, burst), 2, 700).0;
    }

    let limit = burst + rate * (rig.time().0 - start.0) as i64 / 1_000;
    assert!((limit - 2..=limit).contains(&allowed), "{allowed} of {limit}");
}

#[test]
fn a_retry_takes_its_tokens_once_also_across_a_split_and_an_idle_bucket_leaves_no_key() {
    let mut rig = Rig::new(1, 1);
    let take = |cost| one_throttle("a", per_second(1, 10).cost(cost));
    let first = rig.operate(&take(9), numbered(1)).expect("decided").operations;
    rig.cluster.split_all();
    assert_eq!(rig.operate(&take(9), numbered(1)).map(|reply| reply.operations), Ok(first));
    assert_eq!(rig.operate(&take(1), numbered(1)), Err(ErrorCode::OtherContent));
    assert_eq!((rig.get("a"), rig.stored_keys()), (Ok(Some(9)), 1));
    rig.pass(9 * SECOND);
    rig.pass_until_stored(0);
}

fn hourly() -> Throttle {
    Throttle::of_numbers([1, 3_600_000, 3, 1]).expect("valid")
}

fn the_rate_changes() {
    let mut rig = Rig::new(1, 1);
    let mut ask = |key, throttle| rig.throttle(key, throttle).map(|one| (one.allowed, one.remaining, one.reset_after));
    assert_eq!(ask("a", hourly().cost(3)), Ok((true, 0, 3 * HOUR_MILLIS)));
    assert_eq!(ask("a", per_second(100, 100).cost(0)), Ok((true, 97, 30)));
    assert_eq!(ask("a", hourly()), Ok((false, 0, 3 * HOUR_MILLIS)), "a look at another rate has changed nothing");
    assert_eq!(ask("a", per_second(100, 100)), Ok((true, 96, 40)));

    // A debt stays, and a refused call starts to pay it at the new rate.
    assert_eq!(ask("b", hourly().cost(200).force(true)), Ok((true, 0, 200 * HOUR_MILLIS)));
    assert_eq!(ask("b", per_second(100, 100)), Ok((false, 0, 2_000)));
    rig.pass(1_010 * MILLI);
    assert_eq!(rig.throttle("b", per_second(100, 100)).map(|decision| decision.allowed), Ok(true));
}

#[test]
fn a_new_rate_applies_to_the_tokens_that_a_bucket_lacks() {
    the_rate_changes();
    assert_caught("buckets-ignore-their-rate", the_rate_changes);
}

#[test]
fn a_bucket_keeps_its_rate_in_a_split() {
    let mut rig = Rig::new(1, 1);
    rig.throttle("a", hourly().cost(3)).expect("decided");
    rig.cluster.split_all();
    assert_eq!(rig.throttle("a", per_second(100, 100)).map(|decision| decision.allowed), Ok(true));
}

fn namespaces_have_settings() {
    let mut rig = Rig::new(1, 1);
    rig.create(Namespace { bounds: (..=1).into(), ..Namespace::default() });
    assert_eq!(rig.throttle("a", per_second(1, 5).cost(4)).map(|decision| decision.remaining), Ok(1));
    assert_eq!(rig.get("a"), Ok(Some(4)));

    let mut rig = Rig::new(1, 1);
    rig.create(Namespace { periods: Some(Periods { seconds: 86_400, kept: 1 }), ..Namespace::default() });
    assert_eq!((rig.throttle("a", per_second(1, 5)), rig.stored_keys()), (Err(ErrorCode::Unsupported), 0));
}

#[test]
fn a_bucket_ignores_the_bounds_of_its_namespace_and_periods_refuse_it() {
    namespaces_have_settings();
    assert_caught("buckets-have-the-bounds-of-their-namespace", namespaces_have_settings);
    assert_caught("buckets-in-periods", namespaces_have_settings);
}

fn the_time_is_lost() {
    let mut rig = Rig::new(3, 1);
    rig.lose_the_time();
    rig.pass(SECOND);
    assert_eq!((rig.throttle("new", per_second(1, 5)), rig.increment("plain")), (Err(ErrorCode::Unavailable), Ok(1)));
}

#[test]
fn a_throttle_needs_the_clusters_time() {
    the_time_is_lost();
    assert_caught("throttles-without-a-time", the_time_is_lost);
}

fn memory_is_full() {
    let tune = |config| StoreConfig { memory_bytes_max: MEMORY_BYTES_MIN, page_keys_max: PAGE_KEYS_MAX, ..config };
    let mut rig = Rig::with(1, 1, &tune);
    let daily = Throttle::of_numbers([1, 86_400_000, 5, 1]).expect("valid");
    let remaining = |rig: &mut Rig, key, cost| rig.throttle(key, daily.cost(cost)).map(|decision| decision.remaining);
    assert_eq!(remaining(&mut rig, "known", 1), Ok(4));
    assert_eq!(rig.fill(0..100_000, |_| DeadlineEffect::Keep), Err(ErrorCode::MemoryFull));
    assert_eq!(remaining(&mut rig, "known", 1), Ok(3));
    assert_eq!([0, -1, 6].map(|cost| remaining(&mut rig, "new", cost)), [Ok(5); 3]);
    assert_eq!(remaining(&mut rig, "new", 1), Err(ErrorCode::MemoryFull));
}

#[test]
fn at_full_memory_only_a_new_bucket_is_refused() {
    memory_is_full();
    assert_caught("buckets-need-no-memory", memory_is_full);
}
