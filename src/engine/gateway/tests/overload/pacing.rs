//! The replies of a turn stay within its budget.

use super::*;
use dkc_types::ranking::{Ranking, TieOrder, Wanted};
use dkc_wire::calls::rankings::{RankingList, ReadRankings};

const BUDGET_BYTES: usize = 100_000;

/// Runs turns until no request is left. Returns the bytes of each turn's replies.
fn turns(subject: &mut Subject) -> Vec<usize> {
    let mut turns = Vec::new();
    loop {
        let output = subject.gateway.take_output();
        assert!(output.frames.iter().all(|frame| frame.refused.is_none()));
        turns.push(output.bytes.len());
        if subject.gateway.in_flight() == 0 {
            return turns;
        }
        assert_eq!(output.deadline, Some(subject.now), "the next turn is due");
        subject.gateway.begin_turn(BUDGET_BYTES);
        // Small replies spend whatever is left.
        subject.gateway.connections.turn_bytes_left = 0;
        assert!(turns.len() < 100, "the large replies starve");
    }
}

fn assert_paced(turns: &[usize], replies: usize) {
    let reply_bytes = turns.iter().sum::<usize>() / replies;
    assert!(reply_bytes > BUDGET_BYTES / 4, "{reply_bytes}");
    assert!(turns.iter().all(|bytes| *bytes <= BUDGET_BYTES + reply_bytes), "{turns:?}");
}

#[test]
fn requests_that_have_waited_for_one_shard_are_answered_in_several_turns() {
    let check = || {
        let mut subject = Subject::greeted(1);
        let mut packed = PackedKeys::default();
        keys(4_000).iter().for_each(|key| packed.push(key.as_bytes()));
        (0..20)
            .for_each(|id| subject.send(|encoder, out| encoder.get(out, id, &packed, ReadConsistency::Linearizable)));
        let (_, parts) = subject.output();

        // A read that was sent again is answered twice.
        subject.gateway.begin_turn(BUDGET_BYTES);
        for PartRequest { ticket, shard, .. } in parts.iter().chain(&parts) {
            let (counts, time) = (vec![Some(1); 4_000], Default::default());
            let body = PartResult::Counts { index: Index(1), age_micros: 0, counts, deadlines: Vec::new(), time };
            subject.gateway.on_reply(PartReply { ticket: *ticket, shard: *shard, body });
        }
        assert_paced(&turns(&mut subject), 20);
    };
    check();
    mutant::assert_caught("replies-ignore-the-budget", check);
}

#[test]
fn ranges_that_are_answered_together_are_merged_in_several_turns() {
    let mut subject = Subject::greeted(1);
    let queries = vec![(Scope::default(), Wanted::Range { start: 0, rows: 50 })];
    let call = ReadRankings { ties: TieOrder::Ascending, queries }.into();
    (0..20).for_each(|id| subject.send(|encoder, out| encoder.control(out, id, &call)));
    let (_, parts) = subject.output();

    let mut rows = Ranking { total: 50, counts: vec![1; 50], positions: vec![0], ..Ranking::default() };
    (0..50).for_each(|key| rows.keys.push(format!("{key:01000}").as_bytes()));
    let list = RankingList(vec![Ok(rows)]);
    subject.gateway.begin_turn(BUDGET_BYTES);
    for PartRequest { ticket, shard, .. } in parts.iter().chain(&parts) {
        let body = PartResult::Rankings(list.clone());
        subject.gateway.on_reply(PartReply { ticket: *ticket, shard: *shard, body });
    }
    let unmerged = subject.gateway.in_flight.iter().filter(|(_, pending)| pending.state.unmerged_bytes() > 0);
    assert_eq!(unmerged.count(), 19, "merging and encoding the first one spends the budget");
    assert_paced(&turns(&mut subject), 20);
}

#[test]
fn the_requests_of_a_top_k_round_are_answered_in_several_turns() {
    let mut subject = Subject::greeted(1);
    (0..50).for_each(|id| subject.send(|encoder, out| encoder.top_k(out, id, 60, ReadConsistency::Linearizable)));
    let (_, parts) = subject.output();
    let [PartRequest { ticket, shard, .. }] = parts[..] else { panic!("one round: {parts:?}") };

    let mut keys = PackedKeys::default();
    (0..60).for_each(|number| keys.push(format!("{number:01000}").as_bytes()));
    let body = PartResult::Top {
        index: Index(1),
        age_micros: 0,
        keys,
        counts: vec![1; 60],
        exhausted: true,
        totals: Default::default(),
        expiring: Default::default(),
        window: None,
        highest_due: None,
    };
    subject.gateway.begin_turn(BUDGET_BYTES);
    subject.gateway.on_reply(PartReply { ticket, shard, body });
    assert_paced(&turns(&mut subject), 50);
}
