//! What a reply tells the slow log about its request.

use super::*;
use crate::gateway::Wait;

#[test]
fn a_reply_names_the_last_shard_and_what_it_waited_for() {
    let mut subject = Subject::greeted(3);
    let waited = |subject: &mut Subject| {
        let asked = subject.gateway.take_output().frames.pop().expect("a reply").asked;
        (asked.keys, ShardId(asked.last_shard.into()), asked.wait)
    };
    for (is_leaderless, wait) in [(false, Wait::Shard), (true, Wait::Leader)] {
        subject.increment(1, &keys(40));
        let (_, parts) = subject.output();
        if is_leaderless {
            let PartRequest { ticket, shard, body, .. } = parts[1].clone();
            let body = PartResult::Redirect { leader: None, members: Vec::new(), body: Box::new(body) };
            subject.gateway.on_reply(PartReply { ticket, shard, body });
        }
        [0, 2, 1].into_iter().for_each(|part| subject.gateway.on_reply(applied(&parts[part], 10, Vec::new())));
        assert_eq!(waited(&mut subject), (40, parts[1].shard, wait));
    }
    subject.increment(2, &keys(1));
    subject.gateway.tick(Micros(REQUEST_WAIT_MICROS_MAX));
    assert_eq!(waited(&mut subject).2, Wait::Timeout);
}
