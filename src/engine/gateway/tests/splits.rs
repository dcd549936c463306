//! Requests for shards that were split, against a model of stores that answer `Split`.

use std::collections::BTreeMap;

use crate::gateway::tests::*;
use dkc_cluster::ShardMap;
use dkc_types::ids::EntryId;
use dkc_types::operation::{
    Case, CountEffect, DeadlineEffect, Guard, KeyState, Operation, Operations, Outcome, Verdict,
};
use dkc_types::prng::Prng;
use dkc_types::totals::Totals;
use dkc_wire::calls::backups::{RangePosition, ReadRange};
use dkc_wire::client::{NamespacesRequest, OperateOptions, Part};

const SCOPE: Scope = Scope { namespace: NamespaceId(1), at: None };

fn packed(keys: &[String]) -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys.iter().for_each(|key| packed.push(key.as_bytes()));
    packed
}

/// A cluster state with one namespace, in which these shards were split.
fn state(map: &FoundingMap, splits: &[u32]) -> Arc<ClusterState> {
    let mut state = ClusterState::default();
    state.raise_level(FormatLevel::NEWEST);
    let namespace = Namespace { name: "one".into(), ..Namespace::default() };
    state.apply(&ClusterCommand::Change(ClusterChange::CreateNamespace(namespace))).expect("created");
    for parent in splits.iter().copied().map(ShardId) {
        let (entry, children) = (EntryId { index: Index(9), term: Term(1) }, map.children_of(parent).expect("wide"));
        state.apply(&ClusterCommand::Split { parent, entry, children }).expect("split");
    }
    Arc::new(state)
}

/// A gateway that knows of these splits from the cluster state.
pub(super) fn informed(shards: u32, splits: &[u32]) -> Subject {
    let mut subject = Subject::of(FoundingMap::even(9, NodeId(1), 2, shards), 0);
    subject.gateway.cluster_changed(&state(&subject.gateway.view.config.founding_map, splits));
    subject.greet()
}

impl Subject {
    /// The replies without their ids, and the parts.
    fn replies_and_parts(&mut self) -> (Vec<Reply>, Vec<PartRequest>) {
        let (replies, parts) = self.output();
        (replies.into_iter().map(|(_, reply)| reply).collect(), parts)
    }

    fn return_split(&mut self, PartRequest { ticket, shard, body, .. }: PartRequest) {
        self.gateway.on_reply(PartReply { ticket, shard, body: PartResult::Split { body: Box::new(body) } });
    }

    /// Answers `Split` for these shards until only parts for other shards are left. Returns those, by shard.
    fn parts_after(&mut self, splits: &[u32]) -> Vec<PartRequest> {
        let mut left = Vec::new();
        loop {
            let (_, parts) = self.replies_and_parts();
            let (returned, others): (Vec<_>, Vec<_>) =
                parts.into_iter().partition(|part| splits.contains(&part.shard.0));
            left.extend(others);
            if returned.is_empty() {
                left.sort_by_key(|part| part.shard);
                assert_eq!(
                    left.iter().map(|part| part.ticket).collect::<BTreeSet<_>>().len(),
                    left.len(),
                    "tickets differ"
                );
                return left;
            }
            returned.into_iter().for_each(|part| self.return_split(part));
        }
    }

    fn shards_after(&mut self, splits: &[u32]) -> Vec<u32> {
        self.parts_after(splits).iter().map(|part| part.shard.0).collect()
    }
}

/// The counters of one namespace in shards that split at random, also while a request is under way.
struct Shards {
    map: ShardMap,
    counts: BTreeMap<Vec<u8>, i64>,
    prng: Prng,
}

impl Shards {
    fn owner(&self, key: &[u8]) -> ShardId {
        self.map.shard_of(KeyHash::of(SCOPE.namespace.routing_seed(9), key))
    }

    fn highest(&self, shard: Option<ShardId>) -> Vec<(&[u8], i64)> {
        let own = self.counts.iter().filter(|(key, _)| shard.is_none_or(|shard| self.owner(key) == shard));
        let mut own: Vec<_> = own.map(|(key, count)| (&key[..], *count)).collect();
        own.sort_by_key(|&(key, count)| (-count, key));
        own
    }

    fn answer(&mut self, shard: ShardId, body: PartBody) -> PartResult {
        if self.map.shards().len() < 12 && self.prng.chance(1, 6) {
            self.map.add_splits([shard]);
        }
        if self.map.is_split(shard) {
            return PartResult::Split { body: Box::new(body) };
        }
        let index = Index(shard.0.into());
        match body.unscoped() {
            PartBody::Increment { encoded, .. } => {
                let mut values = Vec::new();
                for (key, delta) in command::IncrementPart::decode(encoded).expect("a part").increments {
                    assert_eq!(self.owner(key), shard);
                    values.push(*self.counts.entry(key.to_vec()).and_modify(|count| *count += delta).or_insert(delta));
                }
                PartResult::Incremented { index, first_position: 0, refused: Vec::new(), values, limit: None }
            }
            PartBody::Get { keys, .. } => {
                assert!(keys.iter().all(|key| self.owner(key) == shard));
                let counts = keys.iter().map(|key| self.counts.get(key).copied()).collect();
                PartResult::Counts { index, age_micros: 0, counts, deadlines: Vec::new(), time: UnixMillis(0) }
            }
            PartBody::TopK { k, .. } => {
                let (own, mut keys) = (self.highest(Some(shard)), PackedKeys::default());
                let counts = own.iter().take(*k as usize).inspect(|(key, _)| keys.push(key)).map(|row| row.1).collect();
                let totals = Totals::of_words(own.len() as u64, (0, 0));
                let exhausted = own.len() <= *k as usize;
                PartResult::Top {
                    index,
                    age_micros: 0,
                    keys,
                    counts,
                    exhausted,
                    totals,
                    highest_due: None,
                    window: None,
                    expiring: 0,
                }
            }
            other => panic!("{other:?}"),
        }
    }

    /// Answers parts in random order until the request has its reply.
    fn serve(&mut self, subject: &mut Subject) -> Reply {
        let mut waiting = Vec::new();
        loop {
            let (mut replies, parts) = subject.replies_and_parts();
            waiting.extend(parts);
            if let Some(reply) = replies.pop() {
                assert!(waiting.is_empty() && subject.gateway.in_flight() == 0);
                return reply;
            }
            let PartRequest { ticket, shard, body, .. } =
                waiting.swap_remove(self.prng.below(waiting.len() as u64) as usize);
            subject.gateway.on_reply(PartReply { ticket, shard, body: self.answer(shard, body) });
        }
    }

    /// Checks that a reply names the shard that has answered for each key.
    fn check_parts(&self, keys: &[String], parts: &[Part], order: &[u32]) {
        let shards = parts.iter().flat_map(|part| vec![part; part.keys as usize]);
        assert_eq!((shards.clone().count(), order.is_empty()), (keys.len(), parts.len() == 1));
        for (nth, part) in shards.enumerate() {
            let owner = self.owner(keys[order.get(nth).map_or(nth, |position| *position as usize)].as_bytes());
            assert_eq!((part.shard, part.applied_index), (owner, Index(owner.0.into())));
        }
    }
}

#[test]
fn counts_reads_and_top_lists_are_exact_while_shards_split() {
    for seed in 0..60 {
        let mut subject = informed(1 + seed % 3, &[]);
        let map = ShardMap::new(Arc::clone(&subject.gateway.view.config.founding_map));
        let mut shards = Shards { map, counts: BTreeMap::new(), prng: Prng::new(seed.into()) };
        let mut expected = BTreeMap::<Vec<u8>, i64>::new();
        for _ in 0..4 {
            let keys: Vec<_> = (0..=shards.prng.below(30)).map(|_| format!("key-{}", shards.prng.below(40))).collect();
            let deltas: Vec<i64> = (1..=keys.len() as i64).collect();
            let mut values = Vec::new();
            for (key, delta) in keys.iter().zip(&deltas) {
                values.push(*expected.entry(key.clone().into()).and_modify(|count| *count += delta).or_insert(*delta));
            }
            subject.send(|encoder, out| encoder.within(SCOPE).increment(out, 1, &packed(&keys), &deltas, true, None));
            let Reply::Increment(reply) = shards.serve(&mut subject) else { panic!("seed {seed}") };
            assert_eq!((&reply.values, &shards.counts), (&values, &expected), "seed {seed}");
            shards.check_parts(&keys, &reply.parts, &reply.order);

            subject.send(|encoder, out| encoder.within(SCOPE).top_k(out, 2, 8, ReadConsistency::Linearizable));
            let Reply::TopK(top) = shards.serve(&mut subject) else { panic!("seed {seed}") };
            assert!(top.keys.iter().zip(top.counts).eq(shards.highest(None).into_iter().take(8)), "seed {seed}");
            assert_eq!(top.totals.keys, expected.len() as u64, "seed {seed}");

            subject.send(|encoder, out| encoder.within(SCOPE).get(out, 3, &packed(&keys), ReadConsistency::Local));
            let Reply::Get(reply) = shards.serve(&mut subject) else { panic!("seed {seed}") };
            assert!(keys.iter().map(|key| expected[key.as_bytes()]).eq(reply.counts), "seed {seed}");
            shards.check_parts(&keys, &reply.parts, &reply.order);
        }
    }
}

/// Children find the results of a retry by these bytes, whichever gateway has sent them.
#[test]
fn divided_parts_equal_those_of_a_gateway_that_knew_of_the_splits() {
    let update = Update::Saturate(Bounds { minimum: -3, maximum: 70 });
    for (shards, count) in [(1, 1), (1, 2), (1, 40), (2, 40)] {
        let splits = [1, shards + 2];
        let (keys, deltas) = (packed(&keys(count)), Vec::from_iter(1..=count as i64));
        let stamp = stamp(credentials());
        let [stale, current] = [&[][..], &splits].map(|known| {
            let mut subject = informed(shards, known);
            for stamp in [None, Some(&stamp)] {
                subject.send(|encoder, out| encoder.within(SCOPE).increment(out, 1, &keys, &deltas, true, stamp));
                subject.send(|encoder, out| encoder.within(SCOPE).update(out, 2, (&keys, &deltas), update, stamp));
                subject.send(|encoder, out| encoder.events(out, 3, (&keys, &deltas), (&keys, 60), Update::Add, stamp));
            }
            let parts = subject.parts_after(&splits).into_iter();
            let mut sent: Vec<_> = parts.map(|part| (part.ticket.slot, part.shard, part.body)).collect();
            sent.sort_by_key(|(slot, shard, _)| (*slot, *shard));
            sent
        });
        assert_eq!(stale, current);
    }
}

#[test]
fn conditional_operations_keep_their_cases_and_their_outcomes_keep_their_order() {
    let (mut subject, mut operations) = (Subject::greeted(1), Operations::default());
    for (count, key) in (0..).zip(keys(20)) {
        operations.push(key.as_bytes(), &[Case::new(Guard::Always, CountEffect::Set(count), DeadlineEffect::Keep)]);
    }
    subject.send(|encoder, out| encoder.operate(out, 1, &operations, OperateOptions::default()));
    for PartRequest { ticket, shard, body, .. } in subject.parts_after(&[1, 2]) {
        let PartBody::Increment { count, encoded, .. } = body else { panic!("{body:?}") };
        assert!(command::is_increment_part(&encoded, count, None));
        let part = command::Batch::of_part(&encoded).next_part();
        let Ok(Some(CommandPart::Increments { cases: Some(lists), .. })) = part else { panic!("{part:?}") };
        // Each outcome shows the count that its case sets.
        let outcome = |(_, offset)| {
            let mut reader = lists.reader();
            let Ok(Operation::Cases(cases)) = reader.read(offset) else { panic!("no list at {offset}") };
            let [Case { count: CountEffect::Set(count), .. }] = cases[..] else { panic!("{cases:?}") };
            let before = Some(KeyState { count, deadline: None });
            Outcome { before, time: UnixMillis(1), verdict: Verdict::Applied(0) }.to_words()
        };
        let increments = command::IncrementPart::decode(&encoded).expect("a part").increments;
        let values = increments.into_iter().flat_map(outcome).collect();
        let body =
            PartResult::Incremented { index: Index(1), first_position: 0, refused: Vec::new(), values, limit: None };
        subject.gateway.on_reply(PartReply { ticket, shard, body });
    }
    let Reply::Increment(reply) = subject.replies_and_parts().0.remove(0) else { panic!("applied") };
    let counts = reply.operations.iter().filter_map(|outcome| Some((*outcome)?.before?.count));
    assert!(reply.parts.len() == 3 && counts.eq(0..20));
}

#[test]
fn a_refusal_by_one_child_is_the_outcome_of_its_keys_only() {
    let mut subject = Subject::greeted(1);
    subject.increment(1, &keys(20));
    let [lower, upper] = &subject.parts_after(&[1])[..] else { panic!("two children") };
    let body = PartResult::Refused { code: ErrorCode::DiskFull };
    subject.gateway.on_reply(PartReply { ticket: lower.ticket, shard: lower.shard, body });
    subject.gateway.on_reply(applied(upper, 5, Vec::new()));
    let Reply::Increment(reply) = subject.replies_and_parts().0.remove(0) else {
        panic!("one child has applied its part")
    };
    for (position, key) in keys(20).iter().enumerate() {
        let is_lower = KeyHash::of(9, key.as_bytes()).0 < 1 << 63;
        assert_eq!(reply.outcome(position), if is_lower { ErrorCode::DiskFull } else { ErrorCode::Ok });
    }
}

#[test]
fn an_attach_reaches_all_children() {
    let mut subject = Subject::greeted(2);
    subject.send(|encoder, out| encoder.attach_session(out, 1, &credentials()));
    for PartRequest { ticket, shard, .. } in subject.parts_after(&[1, 4]) {
        let attachment = Attachment { reached: Sequence(shard.0.into()), ..Attachment::default() };
        subject.gateway.on_reply(PartReply {
            ticket,
            shard,
            body: PartResult::Attached { index: Index(1), attachment },
        });
    }
    let Reply::AttachSession(reply) = subject.replies_and_parts().0.remove(0) else { panic!("attached") };
    assert_eq!((reply.parts.iter().map(|part| part.shard.0).collect(), reply.reached.0), (vec![2, 3, 9, 10], 10));
}

#[test]
fn a_clear_reaches_all_children() {
    let mut subject = informed(2, &[]);
    let clear = NamespacesRequest::Clear { id: SCOPE.namespace, after: Revision(0) };
    subject.send(|encoder, out| encoder.namespaces(out, 1, &clear));
    let PartRequest { ticket, shard, .. } = subject.output().1.remove(0);
    let state = subject.gateway.view.namespaces.all().encode();
    subject.gateway.on_reply(PartReply {
        ticket,
        shard,
        body: PartResult::ClusterChanged { node: NodeNumber(0), state },
    });
    assert_eq!(subject.shards_after(&[2]), [1, 5, 6]);
}

#[test]
fn a_resolve_reaches_both_children_whatever_its_keys() {
    let mut subject = Subject::greeted(1);
    for _ in ["it learns of the split", "it knows of the split"] {
        subject.send(|encoder, out| encoder.resolve(out, 1, &stamp(credentials()), Some(&packed(&keys(1)))));
        assert_eq!(subject.shards_after(&[1]), [2, 3]);
    }
}

#[test]
fn a_range_read_goes_to_the_child_with_its_first_hash() {
    let mut subject = Subject::greeted(1);
    for (hash, child) in [(1 << 63, 3), (u64::MAX >> 1, 2)] {
        let from = RangePosition::at(KeyHash(hash));
        let call = ReadRange { table: (NamespaceId::DEFAULT, 0), from, ..ReadRange::default() };
        subject.send(|encoder, out| encoder.control(out, 1, &call.into()));
        assert_eq!(subject.shards_after(&[1]), [child]);
    }
}

#[test]
fn a_scan_of_a_split_shard_is_lost_and_one_of_a_future_shard_is_refused() {
    let mut subject = Subject::greeted(1);
    let mut scan = |shard, answer: fn(Box<PartBody>) -> PartResult| {
        let request = ScanRequest { shard: ShardId(shard), scan: 1, piece: 0, cursor: 0 };
        subject.send(|encoder, out| encoder.scan(out, 1, &request, &[]));
        let PartRequest { ticket, shard, body, .. } = subject.output().1.remove(0);
        subject.gateway.on_reply(PartReply { ticket, shard, body: answer(Box::new(body)) });
        let (replies, parts) = subject.replies_and_parts();
        let ([Reply::Error { code, .. }], []) = (&replies[..], &parts[..]) else { panic!("{replies:?} {parts:?}") };
        *code
    };
    let no_replica = |body| PartResult::Redirect { leader: None, members: Vec::new(), body };
    assert_eq!(scan(2, no_replica), ErrorCode::WrongShard);
    assert_eq!(scan(1, |body| PartResult::Split { body }), ErrorCode::ScanLost);
    assert_eq!(scan(1, no_replica), ErrorCode::ScanLost);
}

#[test]
fn a_part_that_waits_for_a_leader_follows_a_split_that_is_learned_otherwise() {
    let child_leads = |subject: &mut Subject| subject.gateway.leader_changed(ShardId(3), StoreLocation::default());
    let state_arrives = |subject: &mut Subject| {
        subject.gateway.cluster_changed(&state(&subject.gateway.view.config.founding_map, &[1]));
    };
    for learn in [child_leads, state_arrives] {
        let mut subject = Subject::greeted(1);
        subject.increment(1, &keys(20));
        let PartRequest { ticket, shard, body, .. } = subject.output().1.remove(0);
        let body = PartResult::Redirect { leader: None, members: vec![StoreLocation::default()], body: Box::new(body) };
        subject.gateway.on_reply(PartReply { ticket, shard, body });
        learn(&mut subject);
        subject.gateway.tick(Micros(100_000));
        assert_eq!(subject.shards_after(&[]), [2, 3]);
    }
}

#[test]
fn a_returned_part_that_was_not_sent_leaves_the_outcome_unknown() {
    let get = PartBody::get(packed(&keys(3)), ReadConsistency::Local);
    let garbage = PartBody::Increment { count: 2, encoded: vec![0, 2, 1], want_values: true, stamp: None };
    for body in [get, garbage, PartBody::ListNamespaces { known: dkc_types::ids::Revision(0) }] {
        let mut subject = Subject::greeted(1);
        subject.increment(1, &keys(2));
        let part = subject.output().1.remove(0);
        subject.return_split(PartRequest { body, ..part });
        assert!(matches!(subject.replies_and_parts().0[..], [Reply::Error { code: ErrorCode::Unknown, .. }]));
    }
}

#[test]
fn clients_get_the_present_map_and_at_most_one_notice_a_second() {
    let mut subject = Subject::greeted(1);
    let mut notices = |now, split: Option<u32>| {
        subject.now = Micros(now);
        subject.increment(1, &keys(20));
        subject
            .parts_after(split.as_slice())
            .iter()
            .for_each(|part| subject.gateway.on_reply(applied(part, 1, Vec::new())));
        subject.gateway.take_output().frames.iter().filter(|frame| !frame.answers).count()
    };
    let counts = [notices(0, Some(1)), notices(999_999, Some(2)), notices(1_000_000, None), notices(3_000_000, None)];
    assert_eq!(counts, [1, 0, 1, 0]);
    let hello = Hello::new("test");
    subject.send(|encoder, out| encoder.hello(out, 2, &hello));
    let Reply::Welcome(welcome) = subject.replies_and_parts().0.remove(0) else { panic!("a welcome") };
    let ranges: Vec<_> = welcome.shards.iter().map(|range| (range.shard.0, range.start.0)).collect();
    assert_eq!((welcome.map_epoch, ranges), (3, vec![(4, 0), (5, 1 << 62), (3, 1 << 63)]));
}

#[test]
fn bugs_in_routing_to_child_shards_are_caught() {
    let caught: [(&str, fn()); 8] = [
        ("scans-go-on-in-a-child", a_scan_of_a_split_shard_is_lost_and_one_of_a_future_shard_is_refused),
        ("upper-child-left-out", an_attach_reaches_all_children),
        ("upper-child-left-out", a_clear_reaches_all_children),
        ("top-keeps-the-parent", counts_reads_and_top_lists_are_exact_while_shards_split),
        ("keys-divided-by-the-default-seed", counts_reads_and_top_lists_are_exact_while_shards_split),
        ("resolve-follows-keys-after-a-split", a_resolve_reaches_both_children_whatever_its_keys),
        ("positions-lost-in-a-split", divided_parts_equal_those_of_a_gateway_that_knew_of_the_splits),
        ("range-reads-go-to-the-lower-child", a_range_read_goes_to_the_child_with_its_first_hash),
    ];
    caught.into_iter().for_each(|(name, test)| mutant::assert_caught(name, test));
}
