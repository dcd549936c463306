//! What is held back after the clock has jumped ahead.

mod clusters;
mod memory;

use super::clocks::clock_ahead;
use super::*;
use dkc_types::held_back::ClockRecord;
use dkc_types::reservation::{EventAction, IdState};
use dkc_types::totals::Totals;
use dkc_types::warning::WarningKind;
use dkc_wire::calls::backups::{RangeReply, ReadRange};
use dkc_wire::calls::{AcceptTime, Payload};
use dkc_wire::client::ScanRequest;

const DAY: u64 = 86_400 * SECOND;

impl Rig {
    /// A single server that trusts a new time after a second.
    fn trusting() -> Rig {
        Rig::new(1, 1).trust()
    }

    fn trust(mut self) -> Rig {
        self.cluster.hosts.iter_mut().for_each(|host| host.store.set_clock_steady_micros(SECOND));
        self
    }

    /// Restarts some nodes with what they have saved, and lets all clocks be this far ahead.
    fn restart_ahead(&mut self, nodes: std::ops::Range<usize>, micros: u64) {
        let records = nodes.map(|node| (node, self.clock_record(node))).collect();
        self.restart_with_records(records, micros);
    }

    fn clock_record(&mut self, node: usize) -> ClockRecord {
        self.cluster.hosts[node].store.take_clock_record(self.cluster.now).expect("a new record")
    }

    fn restart_with_records(&mut self, records: Vec<(usize, ClockRecord)>, micros: u64) {
        let reconnects = records.iter().any(|(node, _)| *node == self.node);
        for (node, record) in records {
            self.cluster.restart(node);
            self.cluster.hosts[node].store.restore_clock(record);
            self.cluster.hosts[node].store.set_clock_steady_micros(SECOND);
        }
        self.run_ahead(micros);
        if reconnects {
            let reply = self.ask(|encoder, out, id| encoder.hello(out, id, &Hello::new("")));
            assert!(matches!(reply, Reply::Welcome(_)), "{reply:?}");
        }
    }

    /// The kinds of the warnings of all nodes.
    fn warnings(&self) -> Vec<WarningKind> {
        self.cluster.stores().flat_map(|(_, store)| store.warnings()).map(|warning| warning.kind).collect()
    }

    /// Sets the clock, and waits until it is trusted.
    fn run_ahead(&mut self, micros: u64) {
        self.cluster.wall_clock = Some(clock_ahead(micros));
        self.pass(3 * SECOND);
    }

    fn event(&mut self, id: &str, ttl_seconds: u32) -> ErrorCode {
        let (keys, ids) = (packed("billed"), packed(id));
        let reply = self.ask(|encoder, out, request| {
            encoder.events(out, request, (&keys, &[1]), (&ids, ttl_seconds), Update::Add, None);
        });
        incremented(reply).expect("it is applied").outcome(0)
    }

    fn stored_ids(&self) -> u64 {
        self.cluster.hosts[0].store.event_ids().0
    }

    fn accept_time(&mut self) -> Reply {
        self.ask(|encoder, out, id| encoder.control(out, id, &AcceptTime.into()))
    }

    fn warns_of_the_jump(&self) -> bool {
        let mut warnings = self.cluster.hosts[0].store.warnings().into_iter();
        warnings.any(|warning| warning.kind == WarningKind::ClockSkew && warning.text.contains("accept-time"))
    }

    /// The keys that a TopK, a scan and a range read return.
    fn listed(&mut self) -> [Vec<Vec<u8>>; 3] {
        let scan = ScanRequest { shard: SHARD, scan: self.last_id, piece: 0, cursor: 0 };
        let Reply::Scan(piece) = self.ask(|encoder, out, id| encoder.scan(out, id, &scan, b"")) else { panic!() };
        let call = ReadRange { omits_held_back: true, ..ReadRange::default() }.into();
        let Reply::Call(bytes) = self.ask(|encoder, out, id| encoder.control(out, id, &call)) else { panic!() };
        [self.top().keys, piece.keys, RangeReply::decode(&bytes).expect("valid").keys].map(|keys| {
            let mut keys: Vec<Vec<u8>> = keys.iter().map(<[u8]>::to_vec).collect();
            keys.sort_unstable();
            keys
        })
    }
}

fn keys_are_read_by_a_wrong_clock() {
    let mut rig = Rig::trusting();
    rig.set("quota", 100, HOUR_MILLIS);
    assert_eq!(rig.increment("lasting"), Ok(1));
    // The first reads come before the survey of the table.
    rig.cluster.has_background_work = false;
    rig.cluster.wall_clock = Some(clock_ahead(400 * DAY));
    rig.pass(MILLI);

    let last_index = rig.last_index(SHARD);
    assert_eq!((rig.get("quota"), rig.get_local("quota")), (Ok(None), None));
    assert_eq!(rig.top().counts, [1]);
    assert_eq!(rig.last_index(SHARD), last_index, "no read has waited for a sweep");
    rig.cluster.has_background_work = true;
    rig.pass(3 * SECOND);
    assert_eq!(rig.listed().map(|keys| keys.concat()), [b"lasting"; 3]);
    let top = rig.top();
    assert_eq!((top.totals, top.expiring), (Totals { keys: 1, sum: 1 }, 0));

    rig.set("window", 1, 50);
    rig.pass_until_stored(2);
    assert!(rig.warns_of_the_jump());

    rig.run_ahead(0);
    assert_eq!(rig.get("quota"), Ok(Some(100)));
    assert_eq!(rig.listed().map(|keys| keys.concat()), [b"lastingquota"; 3]);
    assert!(!rig.warns_of_the_jump());
}

#[test]
fn keys_that_a_wrong_clock_has_hidden_come_back_and_later_keys_go_on_time() {
    keys_are_read_by_a_wrong_clock();
    for mutant in ["keys-not-held", "gets-delete-held-keys", "held-keys-stay-candidates", "released-keys-stay-hidden"] {
        assert_caught(mutant, keys_are_read_by_a_wrong_clock);
    }
}

#[test]
fn a_write_to_a_held_key_replaces_it() {
    let check = || {
        let mut rig = Rig::trusting();
        rig.set("quota", 100, HOUR_MILLIS);
        rig.run_ahead(DAY);
        assert_eq!(rig.increment("quota"), Ok(1));
        assert_eq!(rig.top().totals, Totals { keys: 1, sum: 1 });
    };
    check();
    assert_caught("held-keys-are-incremented", check);
}

#[test]
fn an_entry_from_before_the_jump_can_renew_a_key_that_is_already_hidden() {
    let mut rig = Rig::trusting();
    rig.set("quota", 100, HOUR_MILLIS);
    rig.cluster.hosts[0].is_log_stalled = true;
    let persist = one("quota", &always(CountEffect::Keep, DeadlineEffect::Clear));
    let id = rig.send(|encoder, out, id| encoder.operate(out, id, &persist, OperateOptions::default()));
    rig.cluster.wall_clock = Some(clock_ahead(DAY));
    rig.pass_tick();
    rig.ask(|encoder, out, id| encoder.top_k(out, id, 1, ReadConsistency::Local));
    rig.cluster.hosts[0].is_log_stalled = false;
    assert!(incremented(rig.reply(id)).is_ok());
    assert_eq!(rig.top().counts, [100]);
}

#[test]
fn event_ids_outlast_a_wrong_clock_and_later_ids_go_on_time() {
    let check = || {
        let mut rig = Rig::trusting();
        assert_eq!(rig.event("old", 3_600), ErrorCode::Ok);
        rig.run_ahead(400 * DAY);
        assert_eq!((rig.event("new", 1), rig.stored_ids()), (ErrorCode::Ok, 2));
        rig.pass(4 * SECOND);
        assert_eq!(rig.stored_ids(), 1);
        rig.run_ahead(0);
        assert_eq!(rig.event("old", 3_600), ErrorCode::Duplicate);
    };
    check();
    assert_caught("ids-not-held", check);
}

#[test]
fn periods_outlast_a_wrong_clock_and_later_periods_go_on_time() {
    let check = || {
        for (seconds, ahead) in [(86_400, 400 * DAY), (10, 15 * SECOND)] {
            let mut rig = Rig::trusting();
            rig.create(Namespace { periods: Some(Periods { seconds, kept: 0 }), ..Namespace::default() });
            assert_eq!(rig.increment("today"), Ok(1));
            rig.run_ahead(ahead);
            assert_eq!(rig.get("today"), Ok(None));
            rig.run_ahead(ahead + 12 * SECOND);
            rig.cluster.wall_clock = Some(clock_ahead(0));
            rig.pass(MILLI);
            assert_eq!(rig.get("today"), Ok(Some(1)));
        }

        let mut rig = Rig::trusting();
        rig.create(Namespace { periods: Some(Periods { seconds: 1, kept: 0 }), ..Namespace::default() });
        rig.run_ahead(400 * DAY);
        assert_eq!(rig.increment("new"), Ok(1));
        rig.pass(4 * SECOND);
        assert_eq!(rig.stored_keys(), 0);
    };
    check();
    assert_caught("periods-not-held", check);
}

#[test]
fn held_data_goes_when_it_has_expired_by_the_old_clock_too() {
    let mut rig = Rig::trusting();
    rig.set("soon", 1, 5_000);
    rig.set("late", 1, HOUR_MILLIS);
    assert_eq!([rig.event("soon", 5), rig.event("late", 3_600)], [ErrorCode::Ok; 2]);
    rig.run_ahead(DAY);
    assert_eq!((rig.stored_keys(), rig.stored_ids()), (3, 2));
    rig.pass(5 * SECOND);
    assert_eq!((rig.stored_keys(), rig.stored_ids()), (2, 1));
}

#[test]
fn an_accepted_time_deletes_at_once() {
    let mut rig = Rig::new(1, 1);
    rig.set("quota", 100, HOUR_MILLIS);
    assert_eq!(rig.event("old", 3_600), ErrorCode::Ok);
    rig.create(Namespace { periods: Some(Periods { seconds: 3_600, kept: 1 }), ..Namespace::default() });
    assert_eq!(rig.increment("today"), Ok(1));
    rig.run_ahead(DAY);
    assert_eq!((rig.stored_keys(), rig.stored_ids(), rig.warns_of_the_jump()), (3, 1, true));
    assert!(matches!(rig.accept_time(), Reply::Call(_)));
    rig.pass(2 * SECOND);
    assert_eq!((rig.stored_keys(), rig.stored_ids(), rig.warns_of_the_jump()), (1, 0, false));
}

#[test]
fn only_data_that_is_really_held_back_is_reported() {
    let mut rig = Rig::trusting();
    rig.set("quota", 100, 24 * HOUR_MILLIS);
    assert_eq!(rig.event("old", 86_400), ErrorCode::Ok);
    rig.create(Namespace { periods: Some(Periods { seconds: 30 * 86_400, kept: 1 }), ..Namespace::default() });
    assert_eq!(rig.increment("month"), Ok(1));
    rig.restart_ahead(0..1, DAY / 12);
    assert_eq!(rig.warnings(), []);
    rig.run_ahead(DAY / 2);
    assert_eq!(rig.warnings(), [], "nothing has expired in this jump either");
}

#[test]
fn a_weekend_off_or_asleep_gives_a_notice_and_a_wrong_clock_a_warning() {
    let fillings: [fn(&mut Rig); 3] = [
        |rig| rig.set("quota", 100, HOUR_MILLIS),
        |rig| assert_eq!(rig.event("old", 3_600), ErrorCode::Ok),
        |rig| {
            rig.create(Namespace { periods: Some(Periods { seconds: 3_600, kept: 1 }), ..Namespace::default() });
            assert_eq!(rig.increment("hour"), Ok(1));
        },
    ];
    for fill in fillings {
        let mut rig = Rig::trusting();
        fill(&mut rig);
        rig.restart_ahead(0..1, 2 * DAY);
        assert_eq!(rig.warnings(), [WarningKind::HeldBack]);
        rig.cluster.hosts[0].store.note_sleep(2 * DAY);
        rig.run_ahead(4 * DAY);
        assert_eq!(rig.warnings(), [WarningKind::HeldBack]);
        rig.restart_ahead(0..1, 400 * DAY);
        assert_eq!(rig.warnings(), [WarningKind::ClockSkew]);
    }
}

#[test]
fn a_hold_from_a_wrong_clock_is_shortened_to_the_longest_ttl() {
    for nodes in [1, 3] {
        let mut rig = Rig::new(nodes, 1).trust();
        rig.run_ahead(400 * DAY);
        rig.act(EventAction::Reserve { ttl_seconds: 60 }, 0..200).expect("held");
        rig.run_ahead(0);
        rig.run_ahead(DAY - 60 * SECOND);
        assert_eq!(rig.look_up(), Ok((200, IdState::Held)));
        rig.run_ahead(DAY + 120 * SECOND);
        assert_eq!(rig.look_up(), Ok((0, IdState::Unknown)));
    }
}

#[test]
fn a_clock_that_is_behind_for_long_shortens_no_hold() {
    for nodes in [1, 3] {
        let mut rig = Rig::new(nodes, 1).trust();
        rig.run_ahead(2 * DAY);
        assert!(matches!(rig.accept_time(), Reply::Call(_)));
        rig.pass(2 * SECOND);
        rig.act(EventAction::Reserve { ttl_seconds: 60 }, 0..1).expect("held");
        rig.run_ahead(0);
        rig.run_ahead(2 * DAY);
        assert_eq!(rig.look_up(), Ok((1, IdState::Held)));
    }
}

#[test]
fn a_clock_that_is_behind_for_a_moment_shortens_no_hold() {
    let mut rig = Rig::new(1, 1);
    rig.run_ahead(400 * DAY);
    rig.act(EventAction::Reserve { ttl_seconds: 60 }, 0..1).expect("held");
    rig.run_ahead(0);
    rig.run_ahead(400 * DAY);
    assert_eq!(rig.look_up(), Ok((1, IdState::Held)));
}
