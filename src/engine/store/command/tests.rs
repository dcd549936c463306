//! Tests of the encoding of log entries.

use proptest::prelude::*;

use crate::store::command::*;
use dkc_raft::configuration::Change;
use dkc_raft::configuration::Configuration;
use dkc_types::event::EventDigest;
use dkc_types::ids::{FormatLevel, KeyHash, NameVersion, OpeningId, Revision};
use dkc_types::ids::{NamespaceId, Sequence, SessionEpoch, ShardEpoch, UnixSeconds};
use dkc_types::location::StoreLocation;
use dkc_types::namespace::PartScope;
use dkc_types::namespace::Periods;
use dkc_types::session::InputProgress;
use dkc_types::session::RequestSeq;
use dkc_types::update::{Bounds, Update};

const EPOCH: ShardEpoch = ShardEpoch(300);

fn stamp(session: u64, sequence: u64, span: u64) -> RequestSeq {
    RequestSeq {
        session: SessionId(session),
        epoch: SessionEpoch(session as u32),
        sequence: Sequence(sequence),
        acked_up_to: Sequence(sequence - span.min(sequence)),
    }
}

/// A part to encode: its stamp, whether it lists positions, what it does, and its increments.
type Model = (Option<(u64, u64, u64)>, bool, (u8, i64, i64), Vec<(Vec<u8>, i64)>);

fn update_of((kind, minimum, maximum): (u8, i64, i64)) -> Update {
    let bounds = Bounds { minimum, maximum };
    match kind {
        0 => Update::Add,
        1 => Update::AddWithin(bounds),
        2 => Update::Saturate(bounds),
        _ => Update::Delete,
    }
}

fn encode(entry: &mut Vec<u8>, (numbers, placed, update, increments): &Model) {
    let positions: Vec<u32> = (0..increments.len() as u32).map(|position| 3 * position + 1).collect();
    let stamp = numbers.map(|(session, sequence, span)| stamp(session, sequence, span));
    let original = Original { digest: 77, want_values: *placed, positions: placed.then_some(&positions[..]) };
    let before = entry.len();
    let update = update_of(*update);
    begin_part(entry, update, increments.len() as u32, stamp.as_ref().map(|stamp| (stamp, original)));
    assert_eq!(level_of_part(&entry[before..]), FormatLevel::OLDEST);
    assert!(entry.len() - before <= part_bytes_max(increments.len()));
    for (key, delta) in increments {
        let before = entry.len();
        push_increment(entry, key, *delta);
        assert!(entry.len() - before <= increment_bytes_max(key.len()));
    }
}

proptest! {
    #[test]
    fn batches_round_trip(parts in prop::collection::vec((
        any::<Option<(u64, u64, u64)>>(), any::<bool>(), (0..4u8, any::<i64>(), any::<i64>()),
        prop::collection::vec((prop::collection::vec(any::<u8>(), 1..200), any::<i64>()), 1..20)), 0..5)) {
        let mut entry = Vec::new();
        let time = (parts.len() % 2 == 1).then_some(UnixSeconds(1_700_000_000));
        begin_batch(&mut entry, EPOCH, time);
        parts.iter().for_each(|part| encode(&mut entry, part));
        let Ok(Command::Batch(mut batch)) = decode(&entry) else { panic!("not a batch") };
        prop_assert_eq!((batch.epoch, batch.time), (EPOCH, time));
        for (numbers, placed, kind, increments) in &parts {
            let Ok(Some(CommandPart::Increments { rule: WriteRule { update, .. }, count, stamped, .. })) = batch.next_part() else { panic!("not increments") };
            prop_assert_eq!((update, count as usize), (update_of(*kind), increments.len()));
            prop_assert_eq!(stamped.map(|stamped| stamped.stamp), numbers.map(|(a, b, c)| stamp(a, b, c)));
            if let Some(stamped) = stamped {
                prop_assert_eq!((stamped.digest, stamped.want_values), (77, *placed));
                let positions: Box<[u32]> = (0..count).map(|position| 3 * position + 1).collect();
                prop_assert_eq!(stamped.positions(), Ok(placed.then_some(positions)));
            }
            if count % 3 == 0 {
                prop_assert_eq!(batch.skip_increments(count), Ok(()));
                continue;
            }
            for (key, delta) in increments {
                let increment = batch.next_increment(7).unwrap();
                prop_assert_eq!((increment.key, increment.delta), (&key[..], *delta));
                prop_assert_eq!(increment.hash, KeyHash::of(7, key));
            }
        }
        prop_assert_eq!(batch.next_part(), Ok(None));
    }

    #[test]
    fn any_bytes_end_in_a_result(kind in 0..10u8, content in prop::collection::vec(any::<u8>(), 0..100)) {
        let mut entry = vec![COMMAND_FORMAT, kind];
        entry.extend(content);
        match decode(&entry) {
            Ok(Command::Batch(mut batch)) => {
                while let Ok(Some(part)) = batch.next_part() {
                    let CommandPart::Increments { count, stamped, .. } = part else { continue };
                    let _ = stamped.map(|stamped| stamped.positions());
                    if (0..count).any(|_| batch.next_increment(0).is_err()) {
                        break;
                    }
                }
            }
            Ok(Command::Meta(mut batch)) => while let Ok(Some(_)) = batch.next_part() {},
            _ => {}
        }
    }
}

#[test]
fn parts_about_sessions_round_trip() {
    let mut entry = Vec::new();
    begin_batch(&mut entry, EPOCH, None);
    entry.extend(attach_part(SessionId(1 << 40), SessionEpoch(u32::MAX)));
    entry.extend(resolve_part(&stamp(5, 9, 4)));
    let Ok(Command::Batch(mut batch)) = decode(&entry) else { panic!("not a batch") };
    let attach = CommandPart::Attach { session: SessionId(1 << 40), epoch: SessionEpoch(u32::MAX) };
    assert_eq!(batch.next_part(), Ok(Some(attach)));
    assert_eq!(batch.next_part(), Ok(Some(CommandPart::Resolve(stamp(5, 9, 4)))));
    assert_eq!(batch.next_part(), Ok(None));

    let mut entry = Vec::new();
    begin_meta(&mut entry, 1_000);
    let input = InputProgress { digest: 77, is_complete: true };
    let leave = |input| (SessionId(3), SessionEpoch(4), Sequence(500), input);
    entry.extend(open_part(b"", OpeningId(0), false));
    entry.extend(open_part(b"job", OpeningId(u64::MAX), false));
    entry.extend(close_part(SessionId(3), SessionEpoch(4), Sequence(500)));
    entry.extend(expire_part(SessionId(600)));
    entry.extend(level_part(FormatLevel::NEWEST));
    entry.extend(open_part(b"job", OpeningId(5), true));
    for input in [None, Some(input), Some(InputProgress::default())] {
        let (session, epoch, progress, input) = leave(input);
        entry.extend(leave_part(session, epoch, progress, input));
    }
    entry.extend(evict_part(SessionId(8)));
    entry.extend(forget_part(b"job", NameVersion(u64::MAX)));
    entry.extend(cluster_part(b"change"));
    let Ok(Command::Meta(mut batch)) = decode(&entry) else { panic!("not of the meta shard") };
    assert_eq!(batch.elapsed_micros, 1_000);
    let close = MetaPart::Close { session: SessionId(3), epoch: SessionEpoch(4), progress: Sequence(500) };
    let open = |name, opening, tracks_input| MetaPart::Open { name, opening: OpeningId(opening), tracks_input };
    let leave = |input| {
        let (session, epoch, progress, input) = leave(input);
        MetaPart::Leave { session, epoch, progress, input }
    };
    for part in [
        open(b"", 0, false),
        open(b"job", u64::MAX, false),
        close,
        MetaPart::Expire(SessionId(600)),
        MetaPart::Level(FormatLevel::NEWEST),
        open(b"job", 5, true),
        leave(None),
        leave(Some(input)),
        leave(Some(InputProgress::default())),
        MetaPart::Evict(SessionId(8)),
        MetaPart::Forget { name: b"job", version: NameVersion(u64::MAX) },
        MetaPart::Cluster(b"change"),
    ] {
        assert_eq!(batch.next_part(), Ok(Some(part)));
    }
    assert_eq!(batch.next_part(), Ok(None));
}

#[test]
fn other_versions_and_kinds_are_refused() {
    assert_eq!(decode(&no_op()), Ok(Command::NoOp));
    assert_eq!(decode(&map(b"x")), Ok(Command::Map(b"x")));
    assert_eq!(decode(&expire(SessionId(300))), Ok(Command::Expire(SessionId(300))));
    let ranges = vec![(SessionId(3), SessionId(3)), (SessionId(9), SessionId(1 << 40))];
    assert_eq!(decode(&ended(&ranges)), Ok(Command::Ended(ranges.clone())));
    let overlapping = [COMMAND_FORMAT, KIND_ENDED, 2, 3, 4, 0, 1];
    assert!(decode(&overlapping).is_err() && decode(&ended(&ranges)[..6]).is_err());
    for entry in [&[][..], &[COMMAND_FORMAT], &[COMMAND_FORMAT, 99], &[1, KIND_NO_OP], &[COMMAND_FORMAT, 0, 0]] {
        assert!(decode(entry).is_err());
    }
    let created = Configuration::initial(&[StoreLocation::default()]).expect("one place");
    let placed = created.changed(&Change::Follow(Revision(3))).expect("it was never placed");
    for configuration in [created, placed] {
        let entry = configuration.encode();
        assert_eq!(decode(&entry), Ok(Command::Configuration));
        assert!(decode(&entry[..entry.len() - 1]).is_err());
    }
}

#[test]
fn the_scope_of_a_part_is_found_behind_event_ids_and_case_lists() {
    let mut events = Vec::new();
    push_events(&mut events, 300, [EventDigest([PART_SCOPED; EventDigest::BYTES])].into_iter());
    let mut cases = Vec::new();
    let mut lists = CaseListsWriter::default();
    lists.add(&[]);
    lists.lists().push_to(&mut cases);

    let named = PartScope {
        namespace: NamespaceId(300),
        periods: Periods::of_numbers(60, 2),
        period: 70_000,
        ..PartScope::DEFAULT
    };
    for prefix in [Vec::new(), events, cases] {
        for rule in (0..=u8::MAX).filter_map(WriteRule::of_tag).chain([WriteRule::PLAIN]) {
            for scope in [PartScope::DEFAULT, named] {
                let mut part = prefix.clone();
                rule.push_tag(&mut part);
                push_scope(&mut part, scope);
                begin_part(&mut part, Update::Add, 1, None);
                push_increment(&mut part, b"key", 0);
                assert!(is_increment_part(&part, 1, None));
                assert_eq!(scope_of_part(&part), (scope == named).then_some((scope, rule.level)));
                assert_eq!(level_of_part(&part), rule.level.max(FormatLevel::OLDEST));
            }
        }
    }
}
