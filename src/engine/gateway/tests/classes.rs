//! Which requests are light, and what their parts carry.

use super::*;
use crate::store::part::RequestClass;
use dkc_types::limits::{LEADER_WAIT_MICROS_MAX, LIGHT_CLIENT_MICROS, LIGHT_KEYS_MAX, REDIS_REPLY_MICROS_MAX};

const BULK: RequestClass = RequestClass::Bulk { wait_micros: LEADER_WAIT_MICROS_MAX as u32 };

impl Subject {
    /// Sends a batch with this many keys. Returns its parts, which all have one class.
    fn batch(&mut self, connection: ConnectionId, count: usize) -> Vec<PartRequest> {
        let mut packed = PackedKeys::default();
        (0..count).for_each(|key| packed.push(format!("key {key}").as_bytes()));
        let mut bytes = Vec::new();
        self.encoder.increment(&mut bytes, 1, &packed, &vec![1; count], false, None);
        self.gateway.connections.open(connection);
        self.gateway.request(
            self.now,
            connection,
            Frame::parse(&bytes, REQUEST_BYTES_MAX).expect("intact").expect("whole"),
        );

        let parts = self.output().1;
        assert!(parts.iter().all(|part| part.class == parts[0].class));
        parts
    }

    fn answer_all(&mut self, parts: Vec<PartRequest>, answer: impl Fn(PartBody) -> PartResult) {
        for PartRequest { ticket, shard, body, .. } in parts {
            self.gateway.on_reply(PartReply { ticket, shard, body: answer(body) });
        }
    }
}

#[test]
fn a_batch_is_bulk_however_many_shards_divide_it() {
    for shards in [1, 64] {
        let mut subject = Subject::greeted(shards);
        assert_eq!(subject.batch(CLIENT, 1_024)[0].class, BULK);
        assert!(!subject.gateway.has_light_clients(subject.now));
        assert_eq!(subject.batch(ConnectionId(5), 1)[0].class, RequestClass::Light);
        assert!(subject.gateway.has_light_clients(subject.now));
        assert!(!subject.gateway.has_light_clients(subject.now.plus(LIGHT_CLIENT_MICROS)));
    }
}

#[test]
fn hundreds_of_callers_on_one_connection_are_light_and_a_deeper_pipeline_is_bulk() {
    let mut subject = Subject::greeted(4);
    subject.batch(ConnectionId(5), 1_024);
    let parts: Vec<PartRequest> = (0..LIGHT_KEYS_MAX).flat_map(|_| subject.batch(CLIENT, 1)).collect();
    assert!(parts.iter().all(|part| part.class == RequestClass::Light));
    assert_eq!(subject.batch(CLIENT, 1)[0].class, BULK);

    // Errors free the share like any other reply.
    subject.answer_all(parts, |_| PartResult::Refused { code: ErrorCode::MemoryFull });
    assert_eq!(subject.batch(CLIENT, 256)[0].class, RequestClass::Light);
}

#[test]
fn many_busy_connections_have_smaller_shares_and_single_requests_stay_light() {
    let mut subject = Subject::greeted(1);
    let crowd = || (100..1_100).map(ConnectionId);
    assert!(crowd().all(|connection| subject.batch(connection, 1)[0].class == RequestClass::Light));
    assert_eq!(subject.batch(CLIENT, 100)[0].class, BULK);
    crowd().for_each(|connection| subject.gateway.disconnect(connection));
    assert_eq!(subject.batch(CLIENT, 100)[0].class, RequestClass::Light);
}

#[test]
fn a_part_that_is_sent_again_keeps_its_class_and_has_less_time() {
    for is_redis in [false, true] {
        let mut subject = Subject::greeted(64);
        subject.gateway.connections.open(CLIENT).is_translated = is_redis;
        let parts = subject.batch(CLIENT, 1_024);
        subject.now = subject.now.plus(500_000);
        subject.gateway.tick(subject.now);

        let leader = Some(StoreLocation { node: NodeId(1), store: StoreId(1) });
        subject.answer_all(parts, |body| PartResult::Redirect { leader, members: Vec::new(), body: Box::new(body) });
        let classes: Vec<_> = subject.output().1.iter().map(|part| part.class).collect();
        assert_eq!(classes, [RequestClass::Bulk { wait_micros: LEADER_WAIT_MICROS_MAX as u32 - 500_000 }; 64]);
    }
}

#[test]
fn a_write_that_has_waited_in_the_write_queue_is_still_refused_in_time() {
    for (queued_micros, refused_after) in [(500_000, 2_500_000), (1_500_000, REDIS_REPLY_MICROS_MAX)] {
        let mut subject = Subject::greeted(1);
        let started = subject.batch(CLIENT, 16_000);
        assert_eq!(subject.batch(CLIENT, 1_024), [], "the window is full");
        subject.now = subject.now.plus(queued_micros);
        subject.gateway.tick(subject.now);

        subject.answer_all(started, |_| PartResult::Refused { code: ErrorCode::MemoryFull });
        let wait_micros = (refused_after - queued_micros) as u32;
        assert_eq!(subject.output().1[0].class, RequestClass::Bulk { wait_micros });
    }
}
