//! The requests of simulated clients: few keys, so that requests collide, and deltas of any sign and size, so that
//! counts tie, become negative and overflow.

use super::deadlines;
use super::events::Broker;
use super::holds::Meter;
use dkc_client::batch::{Batch, BatchBuffers};
use dkc_client::core::{Answer, Delivery, Op};
use dkc_client::{ClientError, LookupBatch};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::event_time::TimePrecision;
use dkc_types::ids::NamespaceId;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::KEY_BYTES_MAX;
use dkc_types::namespace::{Scope, TableKey};
use dkc_types::operation::{Case, Operation, OperationKind, Operations};
use dkc_types::prng::Prng;
use dkc_types::ranking::{TieOrder, Wanted};
use dkc_types::reservation::EventAction;
use dkc_types::update::{Bounds, OwnBound, Update};
use dkc_wire::calls::rows::WantedRows;
use dkc_wire::client::{NamespacesRequest, Reply, ScanRequest};

/// A request before it is encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRequest {
    /// Increments counters.
    Increment {
        /// Keys and deltas, in order.
        items: Vec<(Vec<u8>, i64)>,
        /// What is done to each key.
        update: Update,
        /// Whether the reply is to hold the new counts.
        want_values: bool,
    },
    /// Increments with event ids.
    Events {
        /// Keys and deltas, in order.
        items: Vec<(Vec<u8>, i64)>,
        /// The id of each.
        ids: Vec<Vec<u8>>,
        /// Their bounds.
        update: Update,
        /// The TTL of new ids.
        ttl_seconds: Option<u32>,
    },
    /// Reserves or releases.
    Holds {
        /// Keys and amounts, in order.
        items: Vec<(Vec<u8>, i64)>,
        /// The id of each.
        ids: Vec<Vec<u8>>,
        /// Their maximum.
        update: Update,
        /// The TTL that their ids will have.
        ttl_seconds: Option<u32>,
        /// Which of the two they are.
        action: EventAction,
    },
    /// Reads counts, held amounts and the states of ids.
    Lookup {
        /// The keys.
        keys: Vec<Vec<u8>>,
        /// The id of each, which may be empty.
        ids: Vec<Vec<u8>>,
    },
    /// Conditional operations.
    Operate {
        /// The key of each, and a hash of its cases.
        items: Vec<(Vec<u8>, i64)>,
        /// The operations.
        operations: Operations,
    },
    /// Reads counts.
    Get {
        /// The keys.
        keys: Vec<Vec<u8>>,
        /// Whether any replica may answer from its local state.
        local: bool,
    },
    /// Reads the highest counts.
    TopK {
        /// How many.
        k: u32,
        /// Whether any replica may answer from its local state.
        local: bool,
    },
    /// Reads the TopK of a time window.
    TopRecent {
        /// How many.
        k: u32,
        /// The length of the window.
        last_seconds: u32,
        /// Whether any replica may answer from its local state.
        local: bool,
    },
    /// Reads this many of the highest counts, with ties in descending order. Only raw clients send it.
    TopDescending(u32),
    /// Reads by rank or by prefix. Only raw clients send it.
    Rows(TieOrder, WantedRows),
    /// Many reads by rank in one request. Only raw clients send it.
    Rankings(TieOrder, Vec<Wanted>),
    /// Reads a piece of a scan.
    Scan(ScanRequest),
    /// Lists or changes the namespaces.
    Namespaces(NamespacesRequest),
    /// Reads the closings that all shards have applied. Only raw clients send it.
    Closings,
    /// Asks a server for its status.
    Status,
}

/// The keys of a request, each with a number.
type Items = [(Vec<u8>, i64)];

/// The counters that a request is about, as they are in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CountersAsked {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The number of the period; 0 if the namespace has none. `None` if the servers choose it.
    pub period: Option<u64>,
    /// How the client names them.
    pub scope: Scope,
}

impl CountersAsked {
    /// Whether they are those of a table.
    pub(super) fn include(self, TableKey { namespace, period }: TableKey) -> bool {
        namespace == self.namespace && self.period.is_none_or(|asked| asked == period)
    }
}

impl ClientRequest {
    /// One conditional operation.
    #[must_use]
    pub fn operate(key: &[u8], cases: &[Case]) -> ClientRequest {
        let mut operations = Operations::default();
        operations.push(key, cases);
        ClientRequest::of_operations(operations)
    }

    fn of_operations(operations: Operations) -> ClientRequest {
        let items =
            operations.all().map(|(key, operation)| (key.to_vec(), deadlines::fingerprint(operation))).collect();
        ClientRequest::Operate { items, operations }
    }

    /// The keys that it may change, each with its delta or the hash of its cases, and the update.
    pub(super) fn writes(&self) -> Option<(&Items, Update)> {
        match self {
            ClientRequest::Increment { items, update, .. }
            | ClientRequest::Events { items, update, .. }
            | ClientRequest::Holds { items, update, .. } => Some((items, *update)),
            ClientRequest::Operate { items, .. } => Some((items, Update::Add)),
            _ => None,
        }
    }

    /// What it does with its event ids, if it writes any.
    pub(super) fn action(&self) -> EventAction {
        if let ClientRequest::Holds { action, .. } = self { *action } else { EventAction::Count }
    }

    /// The request as an operation of the client library.
    #[must_use]
    pub fn operation(&self, delivery: Delivery) -> Op {
        match self {
            ClientRequest::Increment { items, update, want_values } => {
                let mut batch = Batch::of(*update);
                for (key, delta) in items {
                    batch.push(key, *delta).expect("a small batch");
                }
                Op::Increment { batch, want_values: *want_values, delivery }
            }
            ClientRequest::Events { items, ids, update, ttl_seconds }
            | ClientRequest::Holds { items, ids, update, ttl_seconds, .. } => {
                let mut batch = BatchBuffers::default().into_events(*update, *ttl_seconds, TimePrecision::Inferred);
                for ((key, delta), id) in items.iter().zip(ids) {
                    batch.push_event(key, *delta, id).expect("a small batch");
                }
                Op::Increment { batch: batch.with_action(self.action()), want_values: true, delivery }
            }
            ClientRequest::Lookup { keys, ids } => {
                let mut batch = LookupBatch::new();
                for (key, id) in keys.iter().zip(ids) {
                    batch.push(key, Some(&id[..]).filter(|id| !id.is_empty())).expect("a small batch");
                }
                Op::Lookup(batch)
            }
            ClientRequest::Operate { operations, .. } => {
                let mut batch = Batch::of(Update::Add);
                for (key, operation) in operations.all() {
                    let pushed = match operation.kind() {
                        OperationKind::Cases(cases) => batch.push_operation(key, cases),
                        OperationKind::Throttle(throttle) => batch.push_throttle(key, throttle),
                    };
                    pushed.expect("a small batch");
                }
                Op::Increment { batch, want_values: false, delivery }
            }
            ClientRequest::Get { keys, local } => {
                Op::Get { keys: packed(keys.iter()), reading: ReadConsistency::of(*local) }
            }
            ClientRequest::TopK { k, local } => Op::TopK { k: *k, reading: ReadConsistency::of(*local) },
            ClientRequest::TopRecent { k, last_seconds, local } => {
                Op::TopRecent { k: *k, last_seconds: *last_seconds, reading: ReadConsistency::of(*local) }
            }
            ClientRequest::TopDescending(_) | ClientRequest::Rows(..) | ClientRequest::Rankings(..) => {
                unreachable!("only raw clients send it")
            }
            ClientRequest::Scan(scan) => Op::Scan(*scan),
            ClientRequest::Namespaces(request) => Op::Namespaces(request.clone()),
            ClientRequest::Closings => unreachable!("it is a call"),
            ClientRequest::Status => Op::Status,
        }
    }
}

pub(super) fn packed<'a>(keys: impl Iterator<Item = &'a Vec<u8>>) -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys.for_each(|key| packed.push(key));
    packed
}

/// A refusal: nothing was applied.
pub(super) fn refusal(code: ErrorCode) -> Reply {
    Reply::Error { code, text: String::new() }
}

pub(super) fn reply_of(result: Result<Answer, ClientError>) -> Reply {
    match result {
        Ok(Answer::Incremented(reply)) => Reply::Increment(reply),
        Ok(Answer::Counts(reply)) => Reply::Get(reply),
        Ok(Answer::Top(reply)) => Reply::TopK(reply),
        Ok(Answer::Scanned(reply)) => Reply::Scan(reply),
        Ok(Answer::Status(status)) => Reply::Status(status),
        Ok(Answer::Namespaces(all)) => Reply::Namespaces(all),
        Ok(_) => refusal(ErrorCode::Unsupported),
        Err(ClientError::Refused { code, .. } | ClientError::Unavailable { code, .. }) => refusal(code),
        Err(_) => refusal(ErrorCode::Unavailable),
    }
}

/// A delete, or bounds near the counts of the workload. If it `inherits`, a missing bound is the namespace's.
fn update(prng: &mut Prng, inherits: bool) -> Update {
    let minimum = [0, i64::MIN, -(prng.below(2_000) as i64)][prng.below(3) as usize];
    let maximum = [i64::MAX, prng.below(2_000) as i64][prng.below(2) as usize];
    let own = match (minimum, maximum) {
        (i64::MIN, i64::MAX) => Some(OwnBound::Neither),
        (_, i64::MAX) => Some(OwnBound::Minimum(minimum)),
        (i64::MIN, _) => Some(OwnBound::Maximum(maximum)),
        _ => None,
    };
    match (prng.below(3), own.filter(|_| inherits)) {
        (0, _) => Update::Delete,
        (1, None) => Update::AddWithin(Bounds { minimum, maximum }),
        (1, Some(own)) => Update::AddInheriting(own),
        (_, None) => Update::Saturate(Bounds { minimum, maximum }),
        (_, Some(own)) => Update::SaturateInheriting(own),
    }
}

/// A question about the last minutes, hours or days.
pub(super) fn top_recent(prng: &mut Prng) -> ClientRequest {
    let unit = [60, 3_600, 86_400][prng.below(3) as usize];
    let last_seconds = 1 + prng.below(unit * 24) as u32;
    ClientRequest::TopRecent { k: 1 + prng.below(12) as u32, last_seconds, local: prng.chance(1, 6) }
}

/// Generates the requests of one run.
#[derive(Debug)]
pub struct Workload {
    keys: Vec<Vec<u8>>,
    next_delta: i64,
    /// The difference between one delta and the next.
    step: i64,
    batch_max: u64,
    has_deadlines: bool,
    has_buckets: bool,
    broker: Option<Broker>,
    meter: Option<Meter>,
}

impl Workload {
    /// Chooses the number of keys and the size of the largest batch.
    #[must_use]
    pub fn new(prng: &mut Prng) -> Workload {
        let count = 1 + prng.below(24);
        let long = prng.chance(1, 8);
        let key = |number: u64, prng: &mut Prng| {
            let mut key = format!("k{number}").into_bytes();
            if long && prng.chance(1, 3) {
                key.resize(KEY_BYTES_MAX, b'x');
            }
            key
        };
        let keys = (0..count).map(|number| key(number, prng)).collect();
        Workload {
            keys,
            next_delta: 1,
            step: 1,
            batch_max: 1 + prng.below(12),
            has_deadlines: false,
            has_buckets: false,
            broker: None,
            meter: None,
        }
    }

    /// For one of several clients that send requests at the same time: all use the same few keys, and no two use the
    /// same delta. It has no conditional operations.
    #[must_use]
    pub fn shared(who: u64, of: u64) -> Workload {
        let keys = (0..24).map(|number| format!("k{number}").into_bytes()).collect();
        Workload {
            keys,
            next_delta: 1 + who as i64,
            step: of as i64,
            batch_max: 8,
            has_deadlines: false,
            has_buckets: false,
            broker: Some(Broker::default()),
            meter: None,
        }
    }

    /// From now on, half of the requests that change keys are conditional operations.
    pub(super) fn use_deadlines(&mut self) {
        self.has_deadlines = true;
    }

    /// Whether keys get deadlines.
    pub(super) fn has_deadlines(&self) -> bool {
        self.has_deadlines
    }

    /// From now on, half of the conditional operations are throttles.
    pub(super) fn use_buckets(&mut self) {
        self.has_buckets = true;
    }

    /// Whether there are throttles.
    pub(super) fn has_buckets(&self) -> bool {
        self.has_buckets
    }

    /// From now on, a third of the requests are events.
    pub(super) fn use_events(&mut self) {
        self.broker = Some(Broker::default());
    }

    /// Whether there are events.
    pub(super) fn has_events(&self) -> bool {
        self.broker.is_some()
    }

    /// From now on, half of the requests are about holds. There are events too.
    pub(super) fn use_holds(&mut self) {
        self.use_events();
        self.meter = Some(Meter::default());
    }

    /// Whether there are holds.
    pub(super) fn has_holds(&self) -> bool {
        self.meter.is_some()
    }

    /// A lookup of all ids that may have had a hold.
    pub(super) fn look_up_all_holds(&self) -> Option<ClientRequest> {
        self.meter.as_ref()?.look_up_all()
    }

    /// The keys of increments and reads.
    #[must_use]
    pub fn keys(&self) -> &[Vec<u8>] {
        &self.keys
    }

    /// The same, with the keys that only throttles change.
    pub(super) fn all_keys(&self) -> Vec<Vec<u8>> {
        let buckets = deadlines::BUCKET_KEYS.iter().filter(|_| self.has_buckets).map(|key| key.to_vec());
        self.keys.iter().cloned().chain(buckets).collect()
    }

    /// Generates a request.
    pub fn next(&mut self, prng: &mut Prng) -> ClientRequest {
        if self.has_holds() && prng.chance(1, 2) {
            let key = self.key(prng);
            return self.meter.get_or_insert_default().next(prng, &key);
        }
        if self.has_events() && prng.chance(1, 3) {
            let items = (0..=prng.below(self.batch_max)).map(|_| (self.key(prng), self.delta(prng))).collect();
            return self.broker.get_or_insert_default().deliver(prng, items);
        }
        match prng.below(20) {
            0..=6 if self.has_deadlines => self.operate(prng),
            0..=12 => {
                let count = 1 + prng.below(self.batch_max);
                let inherits = count.is_multiple_of(2);
                let update = if prng.chance(1, 4) { update(prng, inherits) } else { Update::Add };
                let mut item = || (self.key(prng), if update == Update::Delete { 0 } else { self.delta(prng) });
                let items = (0..count).map(|_| item()).collect();
                ClientRequest::Increment { items, update, want_values: update != Update::Add || prng.chance(1, 2) }
            }
            13..=16 => {
                let keys = (0..1 + prng.below(4)).map(|_| self.key(prng)).collect();
                ClientRequest::Get { keys, local: prng.chance(1, 6) }
            }
            17 => top_recent(prng),
            18 => ClientRequest::TopK { k: 1 + prng.below(30) as u32, local: prng.chance(1, 6) },
            _ => ClientRequest::Status,
        }
    }

    fn operate(&mut self, prng: &mut Prng) -> ClientRequest {
        let mut operations = Operations::default();
        for _ in 0..=prng.below(self.batch_max) {
            let key = self.key(prng);
            let delta = self.delta(prng);
            if self.has_buckets && prng.chance(1, 2) {
                // Some throttles meet the keys of other writes.
                let bucket = prng.below(deadlines::BUCKET_KEYS.len() as u64) as usize;
                let key = if prng.chance(1, 4) { &key } else { deadlines::BUCKET_KEYS[bucket] };
                operations.push_any(key, Operation::Throttle(deadlines::throttle(prng, bucket, delta)));
            } else {
                operations.push(&key, &deadlines::cases(prng, delta));
            }
        }
        ClientRequest::of_operations(operations)
    }

    fn key(&self, prng: &mut Prng) -> Vec<u8> {
        self.keys[prng.below(self.keys.len() as u64) as usize].clone()
    }

    /// Deltas other than 0 never repeat within a run, so the delta identifies an increment in the log.
    fn delta(&mut self, prng: &mut Prng) -> i64 {
        self.next_delta += self.step;
        match prng.below(24) {
            0 => 0,
            1 => i64::MAX - self.next_delta,
            2 => i64::MIN + self.next_delta,
            3..=8 => -self.next_delta,
            _ => self.next_delta,
        }
    }
}
