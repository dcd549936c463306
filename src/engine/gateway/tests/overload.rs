//! A gateway in front of a cluster that is slower than its clients.

use std::collections::VecDeque;

mod hung;
mod pacing;

use super::*;
use crate::gateway::GatewayTiming;
use crate::gateway::in_flight::stalled::GRACE_BYTES;
use crate::gateway::in_flight::write_queue::QUEUE_BYTES_MAX;
use dkc_types::limits::{SHARD_STALL_MICROS, WRITE_QUEUE_MICROS_MAX};

const LIGHT: ConnectionId = ConnectionId(5);
const SECOND: u64 = 1_000_000;
const STEP_MICROS: u64 = 10_000;
/// A batch has this many keys of 1,000 bytes.
const BATCH_KEYS: u64 = 25;
const BATCH_BYTES: u64 = 1_000 * BATCH_KEYS;

/// Two shards behind one FIFO queue with a bandwidth, and a fixed latency after it.
struct Bottleneck {
    subject: Subject,
    bytes_per_second: u64,
    latency_micros: u64,
    free_at: Micros,
    queue: VecDeque<(Micros, PartRequest)>,
    /// A shard that never replies.
    hung: Option<ShardId>,
    applied_bytes: u64,
    /// The bytes in flight, counted as the runtime does.
    reserved_bytes: usize,
    light_micros_max: u64,
    errors: Vec<ErrorCode>,
}

impl Bottleneck {
    fn new(bytes_per_second: u64, round_trip_micros: u64, sync_micros: u64) -> Bottleneck {
        let mut subject = Subject::greeted(2);
        subject.gateway.connections.open(LIGHT);
        subject.gateway.set_timing(GatewayTiming {
            round_trip_micros,
            sync_micros,
            election_micros: 400_000 + 2 * round_trip_micros,
        });
        Bottleneck {
            subject,
            bytes_per_second,
            latency_micros: 2 * (round_trip_micros + sync_micros),
            free_at: Micros(0),
            queue: VecDeque::new(),
            hung: None,
            applied_bytes: 0,
            reserved_bytes: 0,
            light_micros_max: 0,
            errors: Vec::new(),
        }
    }

    /// Sends `count` requests with `keys` keys of the shard at a position of the map.
    fn offer(&mut self, connection: ConnectionId, position: usize, keys: u64, count: u64) {
        let map = self.subject.gateway.router.routes.map();
        let is_owned = |key: &[u8; 1_000]| map.shard_of(KeyHash::of(9, key)) == map.shards()[position].shard;
        let key = (0..=u8::MAX).map(|byte| [byte; 1_000]).find(is_owned).expect("a key");
        let (mut packed, mut bytes) = (PackedKeys::default(), Vec::new());
        (0..keys).for_each(|_| packed.push(&key));
        self.subject.encoder.increment(&mut bytes, 1, &packed, &vec![1; keys as usize], true, None);
        for _ in 0..count {
            let frame = Frame::parse(&bytes, REQUEST_BYTES_MAX).expect("intact").expect("whole");
            self.reserved_bytes += self.subject.gateway.request(self.subject.now, connection, frame).in_flight_bytes;
        }
    }

    /// Lets time pass. In each step, each shard is offered this many batches. The light client writes ten times a second.
    fn run(&mut self, micros: u64, batches: u64) {
        for step in 0..micros / STEP_MICROS {
            (0..2).for_each(|position| self.offer(CLIENT, position, BATCH_KEYS, batches));
            self.offer(LIGHT, 0, 1, u64::from(step % 10 == 0));
            self.step();
        }
    }

    fn step(&mut self) {
        let (now, output) = (self.subject.now, self.subject.gateway.take_output());
        for frame in &output.frames {
            self.reserved_bytes -= frame.released;
            self.errors.extend(frame.refused);
            if frame.connection == LIGHT {
                assert_eq!(frame.refused, None, "a light client gets no error");
                self.light_micros_max = self.light_micros_max.max(now.0 - frame.asked.since.0);
            }
        }
        assert_eq!(self.reserved_bytes, self.subject.gateway.in_flight.charged_bytes());
        for (_, part) in output.parts.into_iter().filter(|(_, part)| Some(part.shard) != self.hung) {
            self.free_at = self.free_at.max(now).plus(size(&part) * SECOND / self.bytes_per_second);
            self.queue.push_back((self.free_at.plus(self.latency_micros), part));
        }
        self.subject.now = now.plus(STEP_MICROS);
        if output.deadline.is_some_and(|deadline| deadline <= self.subject.now) {
            self.subject.gateway.tick(self.subject.now);
        }
        while let Some((_, part)) = self.queue.pop_front_if(|(due, _)| *due <= self.subject.now) {
            self.applied_bytes += size(&part);
            self.subject.gateway.on_reply(applied(&part, 1, Vec::new()));
        }
    }
}

fn size(part: &PartRequest) -> u64 {
    if let PartBody::Increment { encoded, .. } = &part.body { encoded.len() as u64 } else { 0 }
}

#[test]
fn five_times_the_capacity_fills_the_cluster_and_spares_light_clients() {
    for (megabytes, round_trip, sync) in [(2, 0, 0), (10, 0, 50_000), (10, 300_000, 0)] {
        let mut cluster = Bottleneck::new(megabytes * 1_000_000, round_trip, sync);
        cluster.offer(CLIENT, 0, BATCH_KEYS, 16_000_000 / BATCH_BYTES);
        cluster.run(6 * SECOND, megabytes);
        cluster.applied_bytes = 0;
        cluster.run(6 * SECOND, megabytes);
        assert!(cluster.applied_bytes > 6 * megabytes * 950_000, "{} bytes", cluster.applied_bytes);
        assert!(cluster.light_micros_max < round_trip + 700_000, "{} µs at {round_trip}", cluster.light_micros_max);
        assert!(cluster.reserved_bytes < QUEUE_BYTES_MAX + megabytes as usize * 1_200_000);
        cluster.errors.dedup();
        assert_eq!(cluster.errors, [ErrorCode::Overloaded]);
    }
}

#[test]
fn slow_syncs_do_not_close_the_window() {
    let mut cluster = Bottleneck::new(10_000_000, 0, 300_000);
    cluster.run(6 * SECOND, 4);
    assert!(cluster.applied_bytes > 10_000_000, "{} bytes", cluster.applied_bytes);
}

#[test]
fn the_window_shrinks_when_the_cluster_slows_down() {
    let mut cluster = Bottleneck::new(8_000_000, 0, 0);
    cluster.run(2 * SECOND, 2);
    cluster.bytes_per_second /= 4;
    cluster.run(4 * SECOND, 2);
    cluster.light_micros_max = 0;
    cluster.run(2 * SECOND, 2);
    assert!(cluster.light_micros_max < SECOND / 2, "{} µs", cluster.light_micros_max);
}

#[test]
fn a_batch_does_not_wait_behind_the_queue_of_another_connection() {
    let mut cluster = Bottleneck::new(2_000_000, 0, 0);
    cluster.offer(CLIENT, 0, BATCH_KEYS, 400);
    cluster.offer(LIGHT, 0, BATCH_KEYS, 1);
    cluster.run(WRITE_QUEUE_MICROS_MAX + SECOND, 0);
    assert!(cluster.light_micros_max < SECOND / 2, "{} µs", cluster.light_micros_max);
    let applied = cluster.applied_bytes / BATCH_BYTES;
    assert!((401..405).contains(&(applied + cluster.errors.len() as u64)), "each is applied or refused by now");
}

#[test]
fn a_stall_of_all_disks_gives_no_error() {
    let mut cluster = Bottleneck::new(100_000_000, 0, 0);
    cluster.run(SECOND, 1);
    cluster.free_at = cluster.subject.now.plus(1_500_000);
    cluster.run(3 * SECOND, 1);
    assert_eq!(cluster.errors, []);
}

#[test]
fn a_stalled_shard_gets_a_bounded_number_of_further_batches() {
    let mut cluster = Bottleneck::new(100_000_000, 0, 0);
    cluster.hung = Some(cluster.subject.gateway.router.routes.map().shards()[1].shard);
    while !cluster.subject.gateway.in_flight.has_stalled_shards() {
        let count = u64::from(!cluster.subject.gateway.in_flight.write_queue().has_queue());
        cluster.offer(CLIENT, 1, BATCH_KEYS, count);
        cluster.step();
    }
    let batches = GRACE_BYTES as u64 / BATCH_BYTES;
    cluster.offer(CLIENT, 1, BATCH_KEYS, 3 * batches);
    let sent = cluster.subject.gateway.take_output().parts.len() as u64;
    assert!((batches..batches + 3).contains(&sent), "{sent} batches");
}

#[test]
fn a_shard_that_hangs_holds_up_the_others_only_once() {
    let mut cluster = Bottleneck::new(100_000_000, 0, 0);
    cluster.hung = Some(cluster.subject.gateway.router.routes.map().shards()[1].shard);
    cluster.run(SHARD_STALL_MICROS + SECOND, 1);
    for _ in 0..12 {
        cluster.applied_bytes = 0;
        cluster.run(SECOND, 1);
        assert!(cluster.applied_bytes >= SECOND / STEP_MICROS * BATCH_BYTES);
    }
    cluster.hung = None;
    cluster.run(REQUEST_WAIT_MICROS_MAX, 1);
    assert!(!cluster.subject.gateway.in_flight.has_stalled_shards(), "a probe finds that it works again");
}

#[test]
fn the_wait_for_a_leader_follows_the_election_timeout_except_for_redis_clients() {
    for (is_redis, seconds) in [(false, 5), (true, 2)] {
        let mut subject = Subject::greeted(1);
        subject.gateway.set_timing(GatewayTiming {
            round_trip_micros: 300_000,
            sync_micros: 0,
            election_micros: SECOND,
        });
        subject.gateway.connections.open(CLIENT).is_translated = is_redis;
        subject.increment(1, &keys(1));
        while let Some(PartRequest { ticket, shard, body, .. }) = subject.output().1.pop() {
            let body = PartResult::Redirect { leader: None, members: Vec::new(), body: Box::new(body) };
            subject.gateway.on_reply(PartReply { ticket, shard, body });
            subject.now = subject.now.plus(SECOND / 10);
            subject.gateway.tick(subject.now);
        }
        assert_eq!((subject.now.0 / SECOND, subject.gateway.in_flight()), (seconds, 0));
    }
}
