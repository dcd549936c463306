//! Closed periods. Requests are about yesterday, which the tests close.

use super::*;
use ErrorCode::{Duplicate, HoldsRemain, OtherDelta, PeriodClosed};
use dkc_types::closing::ClosingChange;
use dkc_types::keys::PackedKeys;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operations};
use dkc_types::reservation::EventAction;
use dkc_wire::calls::closings::{ClosingList, ReadClosings};
use dkc_wire::calls::{Control, Payload};
use dkc_wire::client::{EventIds, OperateOptions};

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

    /// Its meta shard applies changes as it does when it replays a log of format level 12.
    fn at_level_12() -> Server {
        let mut server = Server::start_at(FormatLevel(12));
        let periods = Some(Periods { seconds: DAY as u32, kept: 3 });
        server.gateways[OPERATOR].gateway.view.config.level = FormatLevel::OLDEST;
        server.change(&NamespacesRequest::Create(Namespace { name: "a".into(), periods, ..Namespace::default() }));
        server.list(STALE);
        server.at = Some(YESTERDAY.0);
        server
    }

    fn change_closing(&mut self, change: ClosingChange) -> ErrorCode {
        code_of(&self.reply_to_closing(change))
    }

    fn reply_to_closing(&mut self, change: ClosingChange) -> Reply {
        let after = self.list(OPERATOR)[0].closing.revision;
        self.change(&NamespacesRequest::Closing { id: ID, change, after })
    }

    /// Closes yesterday, with another change right behind it in the same log entry. Returns the codes of both replies.
    fn close_before(&mut self, other: &NamespacesRequest) -> Vec<ErrorCode> {
        let close = NamespacesRequest::Closing { id: ID, change: CLOSE, after: Revision(0) };
        let (subject, cluster) = (&mut self.gateways[OPERATOR], &mut self.cluster);
        subject.now = cluster.now;
        subject.send(|encoder, out| encoder.namespaces(out, 1, &close));
        subject.send(|encoder, out| encoder.namespaces(out, 2, other));

        let mut codes = std::collections::BTreeMap::new();
        for _ in 0..20 {
            let (replies, parts) = subject.output();
            codes.extend(replies.iter().map(|(id, reply)| (*id, code_of(reply))));
            let level = subject.gateway.view.level();
            assert!(parts.iter().all(|part| part.body.level() <= level), "a part is above level {level}: {parts:?}");
            parts.into_iter().for_each(|part| cluster.submit(0, part));
            cluster.settle();
            cluster.replies.drain(..).for_each(|reply| subject.gateway.on_reply(reply));
        }
        codes.into_values().collect()
    }

    /// Sends one step of a job, whose id is its key.
    fn act(&mut self, action: EventAction, job: &str, amount: i64) -> ErrorCode {
        let job = packed(&[job.to_owned()]);
        let ids = EventIds { action, ..(&job, DAY as u32).into() };
        self.gateways[STALE].gateway.view.config.level = FormatLevel::OLDEST;
        code_of(&self.ask(STALE, |encoder, out| encoder.events(out, 1, (&job, &[amount]), ids, Update::Add, None)))
    }

    fn reserve(&mut self, job: &str, ttl_seconds: u32) -> ErrorCode {
        self.act(EventAction::Reserve { ttl_seconds }, job, 600)
    }

    fn settle(&mut self, job: &str) -> ErrorCode {
        self.act(EventAction::Count, job, 412)
    }

    /// Whether yesterday is listed as closed, and whether a backup would save it as closed.
    fn is_closed(&mut self) -> [bool; 2] {
        [self.list(OPERATOR)[0].closing, self.closings().of(ID)].map(|closing| closing.covers(UnixSeconds(START - DAY)))
    }

    fn clear(&mut self) -> ErrorCode {
        code_of(&self.change(&NamespacesRequest::Clear { id: ID, after: Revision(0) }))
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
fn a_period_is_closed_only_when_all_shards_have_confirmed_that() {
    let mut server = Server::with_yesterday();
    server.lost = Some(ShardId(1));
    assert_eq!(server.change_closing(CLOSE), ErrorCode::Unknown);
    assert_eq!(server.change_closing(CLOSE), ErrorCode::Unknown, "a repetition proves no less");
    server.lost = None;
    assert_eq!(server.is_closed(), [false; 2]);
    assert_eq!(server.change_closing(CLOSE), ErrorCode::Ok);
    assert_eq!(server.is_closed(), [true; 2]);
}

#[test]
fn a_closing_waits_until_each_live_hold_is_settled_released_or_expired() {
    let test = || {
        let mut server = Server::with_yesterday();
        for (job, ttl_seconds) in [("settles", 3_600), ("gives up", 600), ("dies", 30)] {
            assert_eq!(server.reserve(job, ttl_seconds), ErrorCode::Ok);
        }
        server.at = Some(START);
        assert_eq!(server.reserve("today", 7_200), ErrorCode::Ok);
        server.at = Some(YESTERDAY.0);

        let Reply::Error { code: HoldsRemain, text } = server.reply_to_closing(CLOSE) else { panic!("it is closed") };
        assert!(
            text.contains("3 holds in the periods through 2023-11-14T00:00:00Z, until 2023-11-15T01:00:0"),
            "{text}"
        );
        server.reboot(u64::MAX, START + 10);
        server.list(STALE);
        assert_eq!(server.is_closed(), [false; 2]);
        let refused = [server.reserve("new", 60), server.reserve("dies", 60), server.settle("new")];
        assert_eq!((refused, code_of(&server.add(STALE, 1, None))), ([PeriodClosed; 3], PeriodClosed));

        assert_eq!([server.settle("settles"), server.settle("settles")], [ErrorCode::Ok, Duplicate]);
        assert_eq!(server.act(EventAction::Release, "gives up", 0), ErrorCode::Ok);
        assert_eq!((server.settle("gives up"), server.change_closing(CLOSE)), (PeriodClosed, HoldsRemain));
        server.pass(30);
        assert_eq!(server.change_closing(CLOSE), ErrorCode::Ok);
        assert_eq!((server.is_closed(), server.settle("dies")), ([true; 2], PeriodClosed));
    };
    test();
    for bug in ["closings-ignore-holds", "closings-complete-before-shards-know"] {
        mutant::assert_caught(bug, test);
    }
}

#[test]
fn the_retry_of_a_closing_does_not_undo_a_reopening_in_the_same_entry() {
    let test = || {
        let mut server = Server::with_yesterday();
        server.gateways[OPERATOR].gateway.view.config.level = FormatLevel::NEWEST;
        server.reserve("job", 600);
        assert_eq!([server.change_closing(CLOSE), server.settle("job")], [HoldsRemain, ErrorCode::Ok]);
        let after = server.list(OPERATOR)[0].closing.revision;
        let reopen = NamespacesRequest::Closing { id: ID, change: ClosingChange::Reopen(YESTERDAY), after };
        assert_eq!(server.close_before(&reopen), [ErrorCode::Refused, ErrorCode::Ok]);
        assert_eq!((server.is_closed(), server.reserve("next", 600)), ([false; 2], ErrorCode::Ok));
    };
    test();
    mutant::assert_caught("cancelled-closings-complete", test);
}

#[test]
fn in_a_closing_period_only_the_first_copy_of_a_settle_counts() {
    let mut server = Server::with_yesterday();
    let job = keys(1).remove(0);
    server.reserve(&job, 600);
    assert_eq!(server.change_closing(CLOSE), HoldsRemain);
    let outcomes = server.send_events(&[("before", 1), (&job, 412), (&job, 412), ("after", 1)]);
    assert_eq!(outcomes, [PeriodClosed, ErrorCode::Ok, Duplicate, PeriodClosed]);
    assert_eq!((server.change_closing(CLOSE), server.count(STALE)), (ErrorCode::Ok, Ok(417)));
}

#[test]
fn a_forced_closing_ends_the_holds_of_its_periods_only() {
    let mut server = Server::with_yesterday();
    for at in [START, YESTERDAY.0] {
        server.at = Some(at);
        assert_eq!(server.reserve("job", 600), ErrorCode::Ok);
    }
    let force = ClosingChange::ForceClose(YESTERDAY);
    server.gateways[OPERATOR].gateway.view.config.level = FormatLevel::NEWEST;
    assert_eq!(server.change_closing(force), ErrorCode::Ok);
    server.reboot(u64::MAX, START + 10);
    server.list(STALE);
    assert_eq!((server.is_closed(), server.settle("job")), ([true; 2], PeriodClosed));
    let releases = [YESTERDAY.0, START].map(|at| {
        server.at = Some(at);
        server.act(EventAction::Release, "job", 0)
    });
    assert_eq!(releases, [ErrorCode::NoKey, ErrorCode::Ok]);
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
fn a_clear_is_refused_until_all_periods_are_reopened() {
    let mut server = Server::with_yesterday();
    server.reserve("job", 600);
    assert_eq!([server.change_closing(CLOSE), server.clear()], [HoldsRemain, ErrorCode::Refused]);
    server.settle("job");
    assert_eq!([server.change_closing(CLOSE), server.clear()], [ErrorCode::Ok, ErrorCode::Refused]);
    assert_eq!((server.is_closed(), server.count(STALE)), ([true; 2], Ok(5)));

    assert_eq!([server.change_closing(ClosingChange::ReopenAll), server.clear()], [ErrorCode::Ok; 2]);
    assert_eq!(server.count(STALE), Ok(0));
    assert_eq!([server.change_closing(CLOSE), server.clear()], [ErrorCode::Ok; 2], "a retry of that clear passes");
    assert_eq!(server.is_closed(), [true; 2]);
}

#[test]
fn entries_of_format_level_12_close_without_waiting_and_clear_closed_periods() {
    let mut server = Server::at_level_12();
    assert_eq!(server.reserve("job", 600), ErrorCode::Ok);
    assert_eq!([server.change_closing(CLOSE), server.settle("job")], [ErrorCode::Ok, PeriodClosed]);
    assert_eq!((server.clear(), server.is_closed()), (ErrorCode::Ok, [false; 2]));
}
