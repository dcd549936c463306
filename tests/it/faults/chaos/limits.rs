//! A client with rate limits during the faults: keys with a limit and a TTL. The audit compares each outcome with the logs.
//! This file adds the true time: whatever the clocks of a minority show, a key lives for its TTL by this machine's clock,
//! and admits no more than its limit meanwhile.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery};
use dkc::client::{ClientError, Namespace};
use dkc::types::ids::UnixMillis;
use dkc::types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, Outcome, Verdict};
use dkc::types::update::Bounds;
use dkc_sim::audit::ClientRequest;

use super::periods::CLOCK_ERROR_MAX;
use super::{Load, TimedAudit};
use crate::harness::server::await_that;

const KEYS: i64 = 8;
const LIMIT: i64 = 3;
const TTL_MILLIS: u64 = 1_000;
/// Without faults each key gets about twice its limit.
const PAUSE: Duration = Duration::from_millis(20);

/// What the client has seen.
#[derive(Debug, Default)]
pub(super) struct Limits {
    /// The admitted attempts of each key and deadline.
    admitted: BTreeMap<(i64, UnixMillis), i64>,
    pub(super) refused: u64,
}

impl Limits {
    /// How often a key was created with a TTL.
    pub(super) fn lifetimes(&self) -> u64 {
        self.admitted.len() as u64
    }

    /// `began` is when the attempt was sent.
    fn note(&mut self, key: i64, began: SystemTime, outcome: Outcome) {
        let (earliest, latest) = (millis_of(began - CLOCK_ERROR_MAX), millis_of(SystemTime::now() + CLOCK_ERROR_MAX));
        assert!((earliest..=latest).contains(&outcome.time), "key {key}, from {earliest} to {latest}: {outcome:?}");
        let deadline = outcome.before.map_or(Some(UnixMillis(outcome.time.0 + TTL_MILLIS)), |before| before.deadline);
        let deadline = deadline.filter(|deadline| *deadline > outcome.time);
        let deadline = deadline.unwrap_or_else(|| panic!("key {key} has no deadline ahead: {outcome:?}"));
        if outcome.verdict == Verdict::NoCase {
            self.refused += 1;
            return assert_eq!(outcome.before.map(|before| before.count), Some(LIMIT), "key {key}");
        }
        let admitted = self.admitted.entry((key, deadline)).or_default();
        *admitted += 1;
        assert!(*admitted <= LIMIT, "key {key} admits too many: {outcome:?}");
    }
}

fn millis_of(time: SystemTime) -> UnixMillis {
    UnixMillis(time.duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64)
}

pub(super) fn create_namespace(client: &mut Client) -> Namespace {
    client.create_namespace(Namespace { name: "limits".into(), ..Namespace::default() }).expect("the cluster is whole")
}

/// Makes attempts until told to stop. Then waits until all keys have expired.
pub(super) fn attempt(mut client: Client, namespace: &Namespace, watch: &Mutex<TimedAudit>, load: &Load) -> Limits {
    client.select(namespace.scope());
    let mut limits = Limits::default();
    for nth in (0..).take_while(|_| !load.stop.load(Ordering::SeqCst)) {
        // The minimum never matters. It identifies the attempt in the log.
        let has_room = Guard::Exists(Bounds { minimum: -nth, maximum: LIMIT - 1 }, DeadlineGuard::Any);
        let cases = [
            Case::new(Guard::Missing, CountEffect::Add(1), DeadlineEffect::In(TTL_MILLIS)),
            Case::new(has_room, CountEffect::Add(1), DeadlineEffect::Keep),
        ];
        let key = nth % KEYS;
        let request = ClientRequest::operate(format!("limit-{key}").as_bytes(), &cases);
        let operation = request.operation(Delivery::ExactlyOnce);
        let (number, began) = (watch.lock().unwrap().ask_in(namespace, request), SystemTime::now());
        let result = client.call(operation);
        match &result {
            Ok(Answer::Incremented(reply)) if let Some(outcome) = reply.operation(0) => {
                limits.note(key, began, outcome);
            }
            Err(ClientError::Unknown { .. } | ClientError::Unreachable { .. }) => {}
            Err(ClientError::Refused { code, .. } | ClientError::Unavailable { code, .. }) if code.is_transient() => {}
            other => panic!("key {key}: {other:?}"),
        }
        watch.lock().unwrap().answer(number, result);
        std::thread::sleep(PAUSE);
    }
    await_that("all keys with a TTL have expired", || client.top_k(1).is_ok_and(|top| top.counts.is_empty()));
    limits
}
