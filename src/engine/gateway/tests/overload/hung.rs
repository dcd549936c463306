//! A hung shard costs Redis clients one wait.

use super::*;
use crate::gateway::GatewayOutput;
use crate::store::part::Ticket;
use dkc_types::limits::REDIS_REPLY_MICROS_MAX;

const HUNG: ShardId = ShardId(2);
const STEP_MICROS: u64 = 10_000;

/// How the shard [`HUNG`] behaves. The others answer at once.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    Silent,
    /// Its disks hang.
    OnlyReads,
    /// Its disks hang, and all its keys have expired, so it answers only reads without keys.
    OnlyEmptyReads,
    /// It answers everything after this time.
    Slow(u64),
}

struct Rig {
    subject: Subject,
    fault: Fault,
    delayed: Vec<(Micros, PartRequest)>,
    probes: usize,
}

fn translate(subject: &mut Subject, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) {
    let mut bytes = Vec::new();
    encode(&mut subject.encoder, &mut bytes);
    let frame = Frame::parse(&bytes, REQUEST_BYTES_MAX).expect("intact").expect("whole");
    subject.gateway.translated(subject.now, CLIENT, frame);
}

fn all_keys() -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys(40).iter().for_each(|key| packed.push(key.as_bytes()));
    packed
}

impl Rig {
    fn new(fault: Fault) -> Rig {
        let mut subject = Subject::new(4);
        translate(&mut subject, |encoder, out| encoder.hello(out, 0, &Hello::new("test")));
        subject.gateway.take_output();
        Rig { subject, fault, delayed: Vec::new(), probes: 0 }
    }

    fn answer(&mut self, part: &PartRequest) {
        // A probe has to be readable on another node.
        assert!(through_the_wire(|encoder, out| encoder.part(out, part)).is_ok(), "{part:?}");
        let reply = match &part.body {
            PartBody::Get { keys, .. } => {
                let (counts, time) = (vec![Some(1); keys.len()], Default::default());
                let body = PartResult::Counts { index: Index(1), age_micros: 0, counts, deadlines: Vec::new(), time };
                PartReply { ticket: part.ticket, shard: part.shard, body }
            }
            PartBody::Increment { .. } => applied(part, 1, Vec::new()),
            _ => return,
        };
        self.subject.gateway.on_reply(reply);
    }

    /// Delivers the parts that are due, or else lets some time pass. Returns the output if it has a reply.
    fn step(&mut self) -> Option<GatewayOutput> {
        let now = self.subject.now;
        let mut output = self.subject.gateway.take_output();
        for (_, part) in output.parts.drain(..) {
            self.probes += usize::from(part.ticket.slot == Ticket::PROBE_SLOT);
            match if part.shard == HUNG { self.fault } else { Fault::None } {
                Fault::Silent => {}
                Fault::OnlyReads if !part.body.is_read() => {}
                Fault::OnlyEmptyReads if !matches!(&part.body, PartBody::Get { keys, .. } if keys.is_empty()) => {}
                Fault::Slow(micros) => self.delayed.push((now.plus(micros), part)),
                Fault::None | Fault::OnlyReads | Fault::OnlyEmptyReads => self.delayed.push((now, part)),
            }
        }
        let due: Vec<_> = self.delayed.extract_if(.., |(at, _)| *at <= now).collect();
        due.iter().for_each(|(_, part)| self.answer(part));
        if due.is_empty() && output.frames.is_empty() {
            self.subject.now = now.plus(STEP_MICROS);
            if output.deadline.is_some_and(|deadline| deadline <= self.subject.now) {
                self.subject.gateway.tick(self.subject.now);
            }
        }
        (!output.frames.is_empty()).then_some(output)
    }

    fn pass(&mut self, micros: u64) {
        let end = self.subject.now.plus(micros);
        while self.subject.now < end {
            self.step();
        }
    }

    /// The wait for a request, and the outcomes that its keys have, each once.
    fn ask(&mut self, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> (u64, Vec<ErrorCode>) {
        let began = self.subject.now;
        translate(&mut self.subject, encode);
        let output = std::iter::repeat_with(|| self.step()).flatten().next().expect("it times out at last");
        let answer = output.frames.last().expect("it has one");
        let mut codes: Vec<ErrorCode> = match (output.unencoded.first(), answer.refused) {
            (_, Some(code)) => vec![code],
            (Some((_, Unencoded::PartlyRead(_, unavailable))), _) => {
                unavailable.iter().map(|is| if *is { ErrorCode::Unavailable } else { ErrorCode::Ok }).collect()
            }
            (Some(_), _) => vec![ErrorCode::Ok],
            (None, _) => {
                let frame =
                    Frame::parse(&output.bytes[answer.range.clone()], REPLY_BYTES_MAX).expect("intact").expect("whole");
                let Ok(Reply::Increment(reply)) = decode_reply(frame.kind, frame.payload) else { panic!("it writes") };
                (0..reply.len()).map(|key| reply.outcome(key)).collect()
            }
        };
        codes.sort_by_key(|code| *code as u8);
        codes.dedup();
        (self.subject.now.0 - began.0, codes)
    }

    fn write(&mut self) -> (u64, Vec<ErrorCode>) {
        self.ask(|encoder, out| encoder.increment(out, 1, &all_keys(), &[1; 40], true, None))
    }

    fn read(&mut self) -> (u64, Vec<ErrorCode>) {
        self.ask(|encoder, out| encoder.get(out, 1, &all_keys(), ReadConsistency::Linearizable))
    }
}

fn at_once(code: ErrorCode) -> (u64, Vec<ErrorCode>) {
    (0, if code == ErrorCode::Ok { vec![code] } else { vec![ErrorCode::Ok, code] })
}

#[test]
fn after_one_wait_only_the_keys_of_a_hung_shard_fail_and_only_until_it_is_back() {
    let check = || {
        let mut rig = Rig::new(Fault::Silent);
        let (waited, codes) = rig.write();
        assert!((2_000_000..REDIS_REPLY_MICROS_MAX).contains(&waited), "{waited}");
        assert_eq!(codes, [ErrorCode::Ok, ErrorCode::Unknown]);
        for _ in 0..60 {
            assert_eq!([rig.write(), rig.read()], [ErrorCode::Unavailable; 2].map(at_once));
            rig.pass(1_000_000);
        }

        rig.fault = Fault::None;
        rig.pass(120_000);
        assert_eq!([rig.write(), rig.read()], [ErrorCode::Ok; 2].map(at_once));
        let probes = rig.probes;
        rig.pass(5_000_000);
        assert_eq!(rig.probes, probes);
    };
    check();
    mutant::assert_caught("hung-shards-waited-for", check);
}

#[test]
fn a_read_finds_a_hung_shard_too_and_a_new_leader_is_probed_at_once() {
    let mut rig = Rig::new(Fault::Silent);
    assert_eq!(rig.read().1, [ErrorCode::Ok, ErrorCode::Unavailable]);
    assert_eq!(rig.write(), at_once(ErrorCode::Unavailable));

    rig.fault = Fault::None;
    rig.subject.gateway.leader_changed(HUNG, StoreLocation { node: NodeId(1), store: StoreId(0) });
    rig.step();
    assert_eq!(rig.write(), at_once(ErrorCode::Ok));
}

#[test]
fn a_shard_with_hung_disks_is_still_read() {
    let mut rig = Rig::new(Fault::OnlyReads);
    rig.write();
    rig.pass(1_000_000);
    assert_eq!([rig.write(), rig.read()], [ErrorCode::Unavailable, ErrorCode::Ok].map(at_once));
}

#[test]
fn a_shard_that_later_stops_reading_too_costs_one_more_wait() {
    let mut rig = Rig::new(Fault::OnlyReads);
    rig.write();
    rig.fault = Fault::Silent;
    assert_ne!(rig.read().0, 0);
    assert_eq!(rig.read(), at_once(ErrorCode::Unavailable));
}

#[test]
fn reads_that_wait_for_hung_disks_cost_one_wait() {
    let mut rig = Rig::new(Fault::OnlyEmptyReads);
    assert_ne!(rig.read().0, 0);
    rig.pass(1_000_000);
    assert_eq!(rig.read(), at_once(ErrorCode::Unavailable));

    rig.fault = Fault::None;
    rig.pass(120_000);
    assert_eq!(rig.read(), at_once(ErrorCode::Ok));
}

#[test]
fn a_session_that_gives_up_before_the_gateway_waits_only_once() {
    let mut rig = Rig::new(Fault::Silent);
    translate(&mut rig.subject, |encoder, out| encoder.increment(out, 1, &all_keys(), &[1; 40], true, None));
    rig.pass(2_000_000);
    rig.subject.gateway.redis_timed_out(rig.subject.now);
    assert_eq!(rig.write(), at_once(ErrorCode::Unavailable));
}

#[test]
fn a_redis_top_is_refused_at_once_and_a_native_one_of_the_same_turn_is_not() {
    const NATIVE: ConnectionId = ConnectionId(CLIENT.0 + 1);
    let mut rig = Rig::new(Fault::Silent);
    rig.write();
    rig.subject.gateway.connections.open(NATIVE);
    let mut top = Vec::new();
    rig.subject.encoder.top_k(&mut top, 1, 10, ReadConsistency::Linearizable);
    let frame = Frame::parse(&top, REQUEST_BYTES_MAX).expect("intact").expect("whole");
    rig.subject.gateway.translated(rig.subject.now, CLIENT, frame);
    rig.subject.gateway.request(rig.subject.now, NATIVE, frame);

    let parts = rig.subject.gateway.take_output().parts;
    let for_hung_shard = parts.iter().filter(|(_, part)| part.shard == HUNG).count();
    assert_eq!((parts.len(), for_hung_shard), (7, 1));
}

#[test]
fn a_read_probe_follows_one_redirect() {
    let mut rig = Rig::new(Fault::Silent);
    rig.write();
    let leader = StoreLocation { node: NodeId(1), store: StoreId(0) };
    let redirect = |rig: &mut Rig, PartRequest { ticket, shard, body, .. }| {
        let body = PartResult::Redirect { leader: Some(leader), members: Vec::new(), body: Box::new(body) };
        rig.subject.gateway.on_reply(PartReply { ticket, shard, body });
        rig.subject.gateway.take_output().parts
    };
    rig.subject.gateway.leader_changed(HUNG, leader);
    let (_, probe) = rig.subject.gateway.take_output().parts.swap_remove(0);
    let (to, probe) = redirect(&mut rig, probe).pop().expect("it is sent on");
    assert_eq!(to, leader);
    assert!(redirect(&mut rig, probe.clone()).is_empty());
    rig.answer(&probe);
    rig.fault = Fault::None;
    assert_eq!(rig.read(), at_once(ErrorCode::Ok));
}

#[test]
fn a_slow_shard_is_not_refused() {
    let mut rig = Rig::new(Fault::Slow(2_200_000));
    (0..5).for_each(|_| assert_eq!(rig.write(), (2_200_000, vec![ErrorCode::Ok])));
}

#[test]
fn native_clients_go_on_waiting_and_an_unused_shard_is_forgotten() {
    let mut rig = Rig::new(Fault::Silent);
    rig.write();
    rig.subject.gateway.connections.get_mut(CLIENT).expect("it is open").is_translated = false;
    assert_eq!(rig.write(), (REQUEST_WAIT_MICROS_MAX, vec![ErrorCode::Unknown]));
    rig.pass(30_000_000);
    let probes = rig.probes;
    rig.pass(1_000_000);
    assert_eq!(rig.probes, probes);
}
