//! What reads see of due keys.

use super::*;
use dkc_types::ids::NamespaceId;
use dkc_types::totals::Totals;
use dkc_wire::calls::Payload;
use dkc_wire::calls::backups::{RangeReply, ReadRange};
use dkc_wire::client::{ScanRequest, TopKReply};

impl Rig {
    pub(super) fn top(&mut self) -> TopKReply {
        match self.ask(|encoder, out, id| encoder.top_k(out, id, 10, ReadConsistency::Linearizable)) {
            Reply::TopK(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Three nodes with a key that lasts and one that has just become due. The client is at a follower.
    fn with_due_key() -> Rig {
        let mut rig = Rig::new(3, 1);
        rig.set("lasting", 1, HOUR_MILLIS);
        rig.node = (rig.leader() + 1) % 3;
        rig.add_due_key();
        rig
    }

    /// Asserts that a scan and a range read return the key `due` with a deadline that has passed.
    fn assert_due_key_is_copied(&mut self) {
        let scan = ScanRequest { shard: SHARD, scan: 1, piece: 0, cursor: 0 };
        let Reply::Scan(piece) = self.ask(|encoder, out, id| encoder.scan(out, id, &scan, b"due")) else {
            panic!("no piece")
        };
        let call = ReadRange { prefix: b"due".to_vec(), ..ReadRange::default() }.into();
        let Reply::Call(bytes) = self.ask(|encoder, out, id| encoder.control(out, id, &call)) else {
            panic!("no range")
        };
        let range = RangeReply::decode(&bytes).expect("valid");
        for (keys, deadlines) in [(piece.keys, piece.deadlines), (range.keys, range.deadlines)] {
            assert_eq!(keys, packed("due"));
            assert!(deadlines[0].is_some_and(|deadline| deadline <= self.time()));
        }
    }

    fn add_due_key(&mut self) {
        self.pass_tick();
        self.set("due", 9, 20);
        self.pass(20 * MILLI);
        assert_eq!(self.stored_keys(), 2);
    }
}

fn a_follower_is_read_locally() {
    let mut rig = Rig::with_due_key();
    assert_eq!((rig.get_local("due"), rig.get_local("lasting")), (None, Some(1)));
    let digests: Vec<Vec<_>> = rig.cluster.hosts.iter().map(|node| node.store.digests().collect()).collect();
    assert!(digests.iter().all(|of_node| *of_node == digests[0]), "{digests:?}");
}

#[test]
fn a_local_read_hides_a_due_key_and_deletes_nothing() {
    a_follower_is_read_locally();
    assert_caught("replicas-expire-by-their-clocks", a_follower_is_read_locally);
}

/// The renewal has an earlier time than the deadline, and is still on its way to the disk when the key is read.
fn a_key_is_renewed_at_the_last_moment() {
    let mut rig = Rig::new(1, 1);
    rig.set("a", 5, 20);
    rig.pass(19 * MILLI);
    rig.cluster.hosts[0].is_log_stalled = true;
    let renewal = one("a", &always(CountEffect::Keep, DeadlineEffect::In(HOUR_MILLIS)));
    rig.send(|encoder, out, id| encoder.operate(out, id, &renewal, OperateOptions::default()));
    rig.pass(2 * MILLI);
    let read = rig.send(|encoder, out, id| encoder.get(out, id, &packed("a"), ReadConsistency::Linearizable));
    rig.pass(MILLI);
    rig.cluster.hosts[0].is_log_stalled = false;
    assert!(matches!(rig.reply(read), Reply::Get(reply) if reply.to_vec() == [Some(5)]));
    assert_eq!((rig.cluster.hosts[0].store.swept_keys(), rig.get("a")), (1, Ok(Some(5))));
}

#[test]
fn neither_a_read_nor_a_sweep_loses_a_key_that_was_renewed_in_time() {
    a_key_is_renewed_at_the_last_moment();
    assert_caught("reads-hide-due-keys", a_key_is_renewed_at_the_last_moment);
    assert_caught("sweeps-delete", a_key_is_renewed_at_the_last_moment);
}

fn a_follower_is_read_in_each_way() {
    let mut rig = Rig::with_due_key();
    let top = rig.top();
    assert_eq!((top.keys, top.totals, top.expiring), (packed("lasting"), Totals { keys: 1, sum: 1 }, 1));

    rig.add_due_key();
    assert_eq!(rig.get("due"), Ok(None));
    // Followers learn of the commit a little later.
    rig.pass(10 * MILLI);
    assert_eq!(rig.stored_keys(), 1);

    rig.add_due_key();
    let recent = rig.ask(|encoder, out, id| encoder.top_recent(out, id, 10, 60, ReadConsistency::Linearizable));
    assert!(matches!(recent, Reply::TopK(top) if top.keys == packed("lasting")));

    let deadlines = rig.read("lasting", ReadConsistency::Linearizable).expect("read").deadlines;
    rig.add_due_key();
    let scan = ScanRequest { shard: SHARD, scan: 1, piece: 0, cursor: 0 };
    let Reply::Scan(piece) = rig.ask(|encoder, out, id| encoder.scan(out, id, &scan, b"l")) else { panic!("no piece") };
    assert_eq!((piece.keys_total, piece.keys, &piece.deadlines), (1, packed("lasting"), &deadlines));

    rig.add_due_key();
    let call = ReadRange { table: (NamespaceId::DEFAULT, 0), ..ReadRange::default() }.into();
    let Reply::Call(bytes) = rig.ask(|encoder, out, id| encoder.control(out, id, &call)) else { panic!("no range") };
    let range = RangeReply::decode(&bytes).expect("valid");
    assert_eq!((range.keys, range.deadlines), (packed("lasting"), deadlines));
}

#[test]
fn no_linearizable_read_shows_a_due_key() {
    a_follower_is_read_in_each_way();
    assert_caught("top-lists-due-keys", a_follower_is_read_in_each_way);
}

#[test]
fn a_size_is_exact_if_the_sweep_is_fast() {
    let mut rig = Rig::with_due_key();
    let size = rig.ask(|encoder, out, id| encoder.size(out, id, ReadConsistency::Linearizable));
    assert!(matches!(size, Reply::TopK(top) if top.keys.is_empty() && top.totals == Totals { keys: 1, sum: 1 }));
    assert!(rig.cluster.hosts[rig.leader()].store.sweep_scanned_keys() > 0);
}

fn a_sweep_is_slow() {
    let mut rig = Rig::new(1, 1);
    rig.set("lasting", 1, HOUR_MILLIS);
    rig.add_due_key();
    rig.cluster.hosts[0].is_log_stalled = true;
    // The last of these stay in an open round.
    let tops = [(); 6].map(|()| rig.send(|encoder, out, id| encoder.top_k(out, id, 1, ReadConsistency::Linearizable)));
    let size = rig.send(|encoder, out, id| encoder.size(out, id, ReadConsistency::Linearizable));
    (0..13).for_each(|_| rig.pass(10 * MILLI));
    assert!(matches!(rig.try_reply(size), Some(Reply::TopK(top)) if top.totals == Totals { keys: 2, sum: 10 }));
    rig.cluster.hosts[0].is_log_stalled = false;
    for id in tops {
        let Reply::TopK(top) = rig.reply(id) else { panic!("no TopK") };
        assert_eq!((top.keys, top.totals), (packed("lasting"), Totals { keys: 1, sum: 1 }));
    }
}

#[test]
fn only_a_size_read_stops_waiting_for_a_slow_sweep() {
    a_sweep_is_slow();
    assert_caught("top-skips-a-slow-sweep", a_sweep_is_slow);
    assert_caught("sizes-share-rounds-with-tops", a_sweep_is_slow);
}

/// One node with four shards, three lasting keys, and 200 lower keys that are due. No sweep can be committed.
fn in_a_stalled_expiry(has_high_due_key: bool) -> Rig {
    let mut rig = Rig::new(1, 4);
    for (key, count) in [("a", 9_000), ("b", 8_000), ("c", 7_000)] {
        rig.set(key, count, HOUR_MILLIS);
    }
    rig.set("high", if has_high_due_key { 10_000 } else { 1 }, 100);
    rig.fill(0..200, |_| DeadlineEffect::In(100)).expect("set");
    rig.cluster.hosts[0].is_log_stalled = true;
    rig.pass(101 * MILLI);
    rig
}

#[test]
fn a_top_of_keys_does_not_wait_for_due_keys_below_its_answer() {
    let mut rig = in_a_stalled_expiry(false);
    let exact = rig.send(|encoder, out, id| encoder.top_k(out, id, 3, ReadConsistency::Linearizable));
    let Reply::TopK(top) = rig.ask(|encoder, out, id| encoder.top_keys(out, id, 3)) else { panic!("no TopK") };
    assert_eq!(top.counts, [9_000, 8_000, 7_000]);
    assert!(rig.try_reply(exact).is_none(), "exact totals need the sweep");
    rig.cluster.hosts[0].is_log_stalled = false;
    assert!(matches!(rig.reply(exact), Reply::TopK(top) if top.totals == Totals { keys: 3, sum: 24_000 }));
}

fn a_top_of_keys_has_a_due_key() {
    for (has_high_due_key, k) in [(true, 3), (false, 4)] {
        let mut rig = in_a_stalled_expiry(has_high_due_key);
        let read = rig.send(|encoder, out, id| encoder.top_keys(out, id, k));
        (0..5).for_each(|_| rig.pass(MILLI));
        assert!(rig.try_reply(read).is_none(), "a due key is neither shown nor hidden");
        rig.cluster.hosts[0].is_log_stalled = false;
        assert!(matches!(rig.reply(read), Reply::TopK(top) if top.counts == [9_000, 8_000, 7_000]));
    }
    let mut rig = Rig::with_due_key();
    let top = rig.ask(|encoder, out, id| encoder.top_keys(out, id, 1));
    assert!(matches!(top, Reply::TopK(top) if top.keys == packed("lasting")), "a follower sends it to the leader");
}

#[test]
fn a_top_of_keys_waits_for_the_due_keys_in_its_answer() {
    a_top_of_keys_has_a_due_key();
    assert_caught("top-lists-due-keys", a_top_of_keys_has_a_due_key);
}

fn keys_expire_all_the_time() {
    let mut rig = Rig::new(1, 1);
    rig.fill(0..100, |number| DeadlineEffect::In(1 + number)).expect("set");
    rig.pass(5 * MILLI);
    let read = rig.send(|encoder, out, id| encoder.top_k(out, id, 1, ReadConsistency::Linearizable));
    (0..10).for_each(|_| rig.pass(2 * MILLI));
    assert!(matches!(rig.try_reply(read), Some(Reply::TopK(top)) if top.expiring <= 95));
}

#[test]
fn a_top_is_answered_although_keys_keep_expiring() {
    keys_expire_all_the_time();
    assert_caught("read-time-moves-on", keys_expire_all_the_time);
}

#[test]
fn a_read_goes_on_with_the_next_leader_if_its_sweep_is_lost() {
    let mut rig = Rig::with_due_key();
    let leader = rig.leader();
    let read = rig.send(|encoder, out, id| encoder.top_k(out, id, 10, ReadConsistency::Linearizable));
    rig.cluster.hosts[leader].is_cut_off = true;
    assert!(matches!(rig.reply(read), Reply::TopK(top) if top.keys == packed("lasting")));
    assert_eq!(rig.cluster.hosts[leader].store.swept_keys(), 1, "the old leader has tried");
}

#[test]
fn with_a_full_disk_only_a_linearizable_read_of_a_due_key_is_refused() {
    let wal = WalConfig { segment_bytes: 64 << 10, write_bytes_max: 8 << 10, keeps_all: true };
    let mut rig = Rig::with(1, 1, &|config| StoreConfig { wal, ..config });
    rig.set("lasting", 1, HOUR_MILLIS);
    rig.set("due", 1, 400);
    rig.cluster.hosts[0].dir.log.full = true;
    // Entries of the sweep are smaller than those of clients, so it goes on for longer.
    rig.fill(0..80, |number| DeadlineEffect::In(1 + number)).expect("set");
    let refusal = (0..1_000).find_map(|_| rig.increment("lasting").err());
    assert_eq!(refusal, Some(ErrorCode::DiskFull));
    for number in 0..80 {
        rig.pass(MILLI);
        let _ = rig.get(&format!("key-{number:012}"));
    }
    rig.pass(320 * MILLI);
    assert_eq!((rig.get("due"), rig.get_local("due")), (Err(ErrorCode::DiskFull), None));
    assert!(matches!(rig.get("lasting"), Ok(Some(_))));
    rig.assert_due_key_is_copied();
}

#[test]
fn a_backup_works_while_the_disks_of_all_followers_are_full() {
    let wal = WalConfig { segment_bytes: 64 << 10, write_bytes_max: 8 << 10, keeps_all: true };
    let mut rig = Rig::with(3, 1, &|config| StoreConfig { wal, ..config });
    rig.node = rig.leader();
    rig.set("due", 1, 400);
    (0..3).for_each(|node| rig.cluster.hosts[node].dir.log.full = node != rig.node);
    assert!((0..1_000).any(|_| rig.increment("lasting").is_err()));
    rig.pass(SECOND);
    rig.assert_due_key_is_copied();
}
