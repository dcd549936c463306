//! Closed periods. Requests are about yesterday, which the tests close.

use super::*;
use crate::types::closing::ClosingChange;
use crate::types::keys::PackedKeys;
use crate::types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operations};
use crate::wire::calls::closings::{ClosingList, ReadClosings};
use crate::wire::calls::{Control, Payload};
use crate::wire::client::OperateOptions;
use ErrorCode::{Duplicate, OtherDelta, PeriodClosed};

const YESTERDAY: UnixSeconds = UnixSeconds(START - 1);
const CLOSE: ClosingChange = ClosingChange::Close(YESTERDAY);

impl Server {
    /// Yesterday's count is 5, from the first request of a session.
    fn with_yesterday() -> Server {
        let mut server = Server::with(Some(Periods { seconds: DAY as u32, kept: 3 }), Bounds::NONE);
        server.at = Some(YESTERDAY.0);
        assert_eq!(code_of(&server.add(OPERATOR, 5, Some(numbered(1)))), ErrorCode::Ok);
        server
    }

    fn change_closing(&mut self, change: ClosingChange) -> ErrorCode {
        let after = self.list(OPERATOR)[0].closing.revision;
        code_of(&self.change(&NamespacesRequest::Closing { id: ID, change, after }))
    }

    fn operate(&mut self, count: CountEffect) -> ErrorCode {
        let mut operations = Operations::default();
        operations.push(keys(1)[0].as_bytes(), &[Case::new(Guard::Always, count, DeadlineEffect::Keep)]);
        code_of(&self.ask(STALE, |encoder, out| encoder.operate(out, 1, &operations, OperateOptions::default())))
    }

    /// Sends events of one key, each with an id and a delta.
    fn send_events(&mut self, events: &[(&str, i64)]) -> Vec<ErrorCode> {
        let (mut ids, keys) = (PackedKeys::default(), packed(&vec![keys(1).remove(0); events.len()]));
        events.iter().for_each(|(id, _)| ids.push(id.as_bytes()));
        let deltas = Vec::from_iter(events.iter().map(|(_, delta)| *delta));
        match self.ask(STALE, |encoder, out| encoder.events(out, 1, (&keys, &deltas), (&ids, 3_600), Update::Add, None))
        {
            Reply::Increment(reply) => (0..events.len()).map(|position| reply.outcome(position)).collect(),
            other => vec![code_of(&other)],
        }
    }

    fn closings(&mut self) -> ClosingList {
        match self.ask(OPERATOR, |encoder, out| encoder.control(out, 1, &ReadClosings.into())) {
            Reply::Call(reply) => Payload::decode(&reply).expect("a list"),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn no_write_changes_a_closed_period_even_through_a_node_that_has_not_heard_of_it() {
    let test = || {
        let mut server = Server::with_yesterday();
        assert_eq!(server.change_closing(CLOSE), ErrorCode::Ok);
        assert_eq!(code_of(&server.add(STALE, 1, None)), PeriodClosed);
        for update in [Update::Delete, Update::AddWithin((..=9).into()), Update::Saturate((..=9).into())] {
            let delta = i64::from(update != Update::Delete);
            assert_eq!(code_of(&server.update(update, delta, None)), PeriodClosed, "{update:?}");
        }
        for effect in [CountEffect::Add(1), CountEffect::Set(1), CountEffect::Delete] {
            assert_eq!(server.operate(effect), PeriodClosed, "{effect:?}");
        }
        assert_eq!(server.send_events(&[("new", 1)]), [PeriodClosed]);
        assert_eq!((server.operate(CountEffect::Keep), server.count(STALE)), (ErrorCode::Ok, Ok(5)));

        for (time, code) in
            [(START - DAY - 1, PeriodClosed), (START - 9 * DAY, ErrorCode::NoPeriod), (START, ErrorCode::Ok)]
        {
            server.at = Some(time);
            assert_eq!(code_of(&server.add(STALE, 1, None)), code, "{time}");
        }
    };
    test();
    for bug in
        ["closing-returns-before-shards-know", "operations-change-closed-periods", "events-change-closed-periods"]
    {
        mutant::assert_caught(bug, test);
    }
}

#[test]
fn retries_and_duplicates_keep_their_replies_and_refused_writes_count_after_a_reopening() {
    let mut server = Server::with_yesterday();
    assert_eq!(server.send_events(&[("a", 10), ("b", 20)]), [ErrorCode::Ok; 2]);
    let first = server.add(OPERATOR, 5, Some(numbered(1)));
    server.change_closing(CLOSE);
    server.reboot(u64::MAX, START + 60);

    assert_eq!(server.add(OPERATOR, 5, Some(numbered(1))), first);
    assert_eq!(code_of(&server.add(OPERATOR, 100, Some(numbered(2)))), PeriodClosed);
    server.list(STALE);
    assert_eq!(server.send_events(&[("a", 10), ("c", 40), ("b", 21)]), [Duplicate, PeriodClosed, OtherDelta]);
    assert_eq!(server.count(STALE), Ok(35));

    assert_eq!(server.change_closing(ClosingChange::Reopen(YESTERDAY)), ErrorCode::Ok);
    assert_eq!(code_of(&server.add(OPERATOR, 100, Some(numbered(2)))), ErrorCode::Ok);
    assert_eq!(server.send_events(&[("c", 40)]), [ErrorCode::Ok]);
    assert_eq!(server.count(STALE), Ok(175));
}

#[test]
fn full_memory_does_not_hide_that_a_period_is_closed() {
    let mut server = Server::with_yesterday();
    server.change_closing(CLOSE);
    server.reboot(1, START + 60);
    server.list(STALE);
    assert_eq!(server.send_events(&[("new", 1)]), [PeriodClosed]);
    server.at = Some(START);
    assert_eq!(server.send_events(&[("new", 1)]), [ErrorCode::MemoryFull]);
}

#[test]
fn a_closing_succeeds_only_when_all_shards_have_it_and_leaders_finish_one_that_has_failed() {
    let mut server = Server::with_yesterday();
    // A single server runs no maintenance in a shard without keys.
    server.ask(OPERATOR, |encoder, out| encoder.increment(out, 1, &packed(&keys(40)), &[1; 40], false, None));
    server.lost = Some(ShardId(1));
    assert_eq!(server.change_closing(CLOSE), ErrorCode::Unknown);
    assert_eq!(server.change_closing(CLOSE), ErrorCode::Unknown, "a repetition proves no less");
    server.lost = None;
    server.pass(5);
    assert_eq!(server.closings().of(ID), server.list(OPERATOR)[0].closing);
    assert_eq!(server.change_closing(CLOSE), ErrorCode::Ok);
}

#[test]
fn a_backup_takes_the_closings_of_the_shard_that_is_furthest_behind() {
    let test = || {
        let [old, new] = [1, 2].map(|number| ClosingList { revision: Revision(number), ..ClosingList::default() });
        assert_eq!(ReadClosings::combine(old.clone(), new.clone()), old);
        assert_eq!(ReadClosings::combine(new, old.clone()), old);
    };
    test();
    mutant::assert_caught("backups-trust-the-newest-shard", test);
}

#[test]
fn a_clear_reopens_all_periods() {
    let mut server = Server::with_yesterday();
    server.change_closing(CLOSE);
    server.change(&NamespacesRequest::Clear { id: ID, after: Revision(0) });
    assert_eq!((code_of(&server.add(STALE, 1, None)), server.count(STALE)), (ErrorCode::Ok, Ok(1)));
}
