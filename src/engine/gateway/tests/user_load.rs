//! The requests, keys and refusals of each user, in the native protocol.

use super::rights::{DROPPED, FOREIGN, OWN, TOKEN, cluster, gateway, limited, log_in};
use crate::gateway::tests::*;
use crate::gateway::{ClientOrigin, NodeLoad};
use dkc_client::expiry::ExpiringIncrement;
use dkc_types::bounds::Limits;
use dkc_types::event::EventOutcome;
use dkc_types::ids::{Revision, UnixMillis};
use dkc_types::limits::BUSIEST_USERS_MAX;
use dkc_types::load::Load;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, KeyState, Operation, Operations};
use dkc_types::throttle::Throttle;
use dkc_types::user::{Right, Rights, Token, User};
use dkc_wire::calls::Payload;
use dkc_wire::calls::user_load::{ReadUserLoad, UserLoadList};
use dkc_wire::calls::users::{CreateUser, DropUser};
use dkc_wire::client::OperateOptions;

/// For each user: requests, keys, and refusals for a bound, a bucket, a namespace, memory, a right and overload.
fn totals(subject: &mut Subject) -> Vec<(String, [u64; 9])> {
    subject.gateway.publish_load().totals().into_iter().map(|one| (one.user, one.load.counts())).collect()
}

fn web(counts: [u64; 9]) -> [(String, [u64; 9]); 1] {
    [("web".into(), counts)]
}

/// The user `web` has logged in, and may count in its own namespace.
fn logged_in() -> Subject {
    let mut subject = gateway(&cluster(limited(Right::Count)), true);
    log_in(&mut subject, Some(TOKEN));
    subject
}

/// One key this many times, so that a request has one part.
fn repeated_key(count: usize) -> PackedKeys {
    let mut keys = PackedKeys::default();
    (0..count).for_each(|_| keys.push(b"key"));
    keys
}

fn within(encoder: &mut Encoder, namespace: NamespaceId) -> &mut Encoder {
    encoder.within(Scope { namespace, at: None })
}

/// Gives the only part in flight this answer.
fn answer(subject: &mut Subject, body: PartResult) {
    let PartRequest { ticket, shard, .. } = subject.output().1.remove(0);
    subject.gateway.on_reply(PartReply { ticket, shard, body });
    assert_eq!(subject.output().0.len(), 1);
}

fn applied_with(refused: Vec<u32>, values: Vec<i64>) -> PartResult {
    PartResult::Incremented { index: Index(1), first_position: 0, refused, values, limit: None }
}

#[test]
fn a_request_that_is_refused_as_a_whole_counts_all_its_keys() {
    let subject = &mut logged_in();
    let increment = |subject: &mut Subject, namespace, keys: usize| {
        subject.send(|encoder, out| {
            within(encoder, namespace).increment(out, 1, &repeated_key(keys), &vec![1; keys], false, None);
        });
    };
    for (keys, code) in [(2, ErrorCode::MemoryFull), (3, ErrorCode::Overloaded), (100, ErrorCode::Unavailable)] {
        increment(subject, OWN, keys);
        answer(subject, PartResult::Refused { code });
    }
    increment(subject, DROPPED, 4);
    increment(subject, FOREIGN, 5);
    subject.send(|encoder, out| encoder.cluster_status(out, 1));
    assert_eq!(totals(subject), web([7, 114, 0, 0, 4, 2, 6, 3, 0]));
}

#[test]
fn one_key_at_its_bound_shows_in_a_batch_and_a_duplicate_does_not() {
    let subject = &mut logged_in();
    let keys = repeated_key(4);
    let update = Update::AddWithin((..=10).into());
    subject.send(|encoder, out| within(encoder, OWN).update(out, 1, (&keys, &[1; 4]), update, None));
    answer(subject, applied_with(vec![3], vec![8, 9, 10, 10]));
    assert_eq!(totals(subject), web([2, 4, 1, 0, 0, 0, 0, 0, 0]));

    let events = [
        (true, ErrorCode::Ok),
        (false, ErrorCode::Ok),
        (true, ErrorCode::OutOfBounds),
        (false, ErrorCode::OutOfBounds),
    ];
    let words = events.into_iter().flat_map(|(is_new, code)| EventOutcome { count: 10, is_new, code }.to_words());
    subject.send(|encoder, out| within(encoder, OWN).events(out, 1, (&keys, &[1; 4]), (&keys, 60), update, None));
    answer(subject, applied_with(vec![2, 3], words.collect()));
    assert_eq!(totals(subject), web([3, 8, 2, 0, 0, 0, 0, 0, 0]));
}

#[test]
fn only_a_throttle_without_tokens_has_an_empty_bucket() {
    let take = |cost| Operation::Throttle(Throttle::of_numbers([1, 1_000, 1, cost]).expect("valid"));
    let if_missing = [Case::new(Guard::Missing, CountEffect::Set(1), DeadlineEffect::Keep)];
    let counter = Some(KeyState { count: 1, deadline: None });
    let empty = Some(KeyState { count: 1, deadline: Some(UnixMillis(2_000)) });
    let all = [
        (take(1), None),
        (take(1), empty),
        (take(0), empty),
        (take(1), counter),
        (Operation::Cases(&if_missing), empty),
    ];

    let subject = &mut logged_in();
    let mut operations = Operations::default();
    all.iter().for_each(|(operation, _)| operations.push_any(b"key", *operation));
    subject.send(|encoder, out| within(encoder, OWN).operate(out, 1, &operations, OperateOptions::default()));
    let outcomes = all.map(|(operation, stored)| operation.evaluate(stored, UnixMillis(1_000), &Limits::NONE).0);
    answer(subject, applied_with(Vec::new(), outcomes.into_iter().flat_map(|outcome| outcome.to_words()).collect()));
    assert_eq!(totals(subject), web([2, 5, 0, 1, 0, 0, 0, 0, 0]));
}

#[test]
fn an_increment_with_a_ttl_is_refused_by_its_own_bound() {
    let subject = &mut logged_in();
    let increment = ExpiringIncrement::with_deadline(1, (..=10).into(), DeadlineEffect::In(60_000));
    let mut operations = Operations::default();
    (0..2).for_each(|_| operations.push(b"key", increment.cases()));
    let options = OperateOptions { unbounded: true, ..OperateOptions::default() };
    subject.send(|encoder, out| within(encoder, OWN).operate(out, 1, &operations, options));

    let stored = |count| Some(KeyState { count, deadline: None });
    let outcome = |count| operations.operation(0).evaluate(stored(count), UnixMillis(1), &Limits::NONE).0;
    answer(
        subject,
        applied_with(Vec::new(), [9, 10].into_iter().flat_map(|count| outcome(count).to_words()).collect()),
    );
    assert_eq!(totals(subject), web([2, 2, 1, 0, 0, 0, 0, 0, 0]));

    // Its last case alone is a condition: it adds only to a key that exists.
    let mut condition = Operations::default();
    condition.push(b"key", &increment.cases()[2..]);
    subject.send(|encoder, out| within(encoder, OWN).operate(out, 1, &condition, options));
    let missing = condition.operation(0).evaluate(None, UnixMillis(1), &Limits::NONE).0;
    answer(subject, applied_with(Vec::new(), missing.to_words().into()));
    assert_eq!(totals(subject), web([3, 3, 1, 0, 0, 0, 0, 0, 0]));
}

#[test]
fn a_wrong_token_counts_for_the_empty_name_and_the_probe_for_nobody() {
    let subject = &mut gateway(&cluster(limited(Right::Count)), true);
    let mut hello = Vec::new();
    let greeting = Hello::new("made up");
    Encoder::new().hello(&mut hello, 0, &greeting);
    let frame = Frame::parse(&hello, REQUEST_BYTES_MAX).expect("intact").expect("whole");
    subject.gateway.request(Micros(0), ConnectionId::PROBE, frame);
    assert_eq!(totals(subject), []);

    log_in(subject, Some(Token { secret: 1, ..TOKEN }));
    assert_eq!(totals(subject), [(String::new(), [1, 0, 0, 0, 0, 0, 1, 0, 0])]);
}

#[test]
fn gateways_share_the_totals_and_a_dropped_user_never_comes_back() {
    let mut state = cluster(limited(Right::Count));
    let node = Arc::new(NodeLoad::default());
    let [ahead, behind] = &mut [(); 2].map(|()| {
        let mut subject = gateway(&state, true);
        subject.gateway.share_load(Arc::clone(&node));
        log_in(&mut subject, Some(TOKEN));
        subject
    });
    assert_eq!(node.totals(), [], "no request writes shared memory");
    behind.gateway.disconnect(CLIENT);
    ahead.gateway.publish_load_if_due(Micros(1_000_000));
    assert_eq!(node.totals()[0].load.requests, 2);

    // One gateway has not learned of the drop, and admits the old token once more.
    state.change_users(|users| users.remove(&DropUser { name: "web".into(), revision: Revision(1) }));
    ahead.gateway.cluster_changed(&Arc::new(state.clone()));
    ahead.output();
    assert!(matches!(log_in(behind, Some(TOKEN)), Reply::Welcome(_)));
    assert_eq!(totals(behind), []);

    // A new user with the same name begins at 0.
    let token = Token { revision: Revision(3), secret: 78 };
    let user = User { name: "web".into(), hash: token.hash(), ..User::default() };
    state.change_users(|users| users.create(&CreateUser { user, last_drop: Revision(2) })).expect("the name is free");
    ahead.gateway.cluster_changed(&Arc::new(state.clone()));
    log_in(ahead, Some(token));
    log_in(behind, Some(TOKEN));
    behind.gateway.publish_load();
    assert_eq!(totals(ahead), web([1, 0, 0, 0, 0, 0, 0, 0, 0]));
}

#[test]
fn a_monitor_gets_the_busiest_users_of_the_latest_window() {
    const USERS: u64 = BUSIEST_USERS_MAX as u64 + 6;
    let mut state = cluster(Rights::of(Right::Monitor));
    let token = |number: u64| Token { revision: Revision(0), secret: u128::from(number) + 1_000 };
    for number in 1..=USERS {
        let user = User { name: format!("team-{number}"), hash: token(number).hash(), ..User::default() };
        state.change_users(|users| users.create(&CreateUser { user, last_drop: Revision(0) })).expect("there is room");
    }

    let subject = &mut gateway(&state, true);
    let send_keys = |subject: &mut Subject, number: u64, keys| {
        subject.gateway.log_in(ConnectionId(100 + number), None, Some(token(number))).expect("it is known");
        subject.gateway.add_load(ConnectionId(100 + number), Load::of_counts([1, keys, 0, 0, 0, 0, 0, 0, 0]));
    };
    let read_at = |subject: &mut Subject, seconds: u64| {
        subject.now = Micros(seconds * 1_000_000);
        subject.send(|encoder, out| encoder.control(out, 1, &ReadUserLoad.into()));
        let Reply::Call(reply) = subject.output().0.remove(0).1 else { panic!("it is refused") };
        let list = UserLoadList::decode(&reply).expect("a reply");
        (list.window_micros / 1_000_000, list.users.len(), list.omitted, list.users.first().map(|one| one.load.keys))
    };
    log_in(subject, Some(TOKEN));
    (1..=USERS).for_each(|number| send_keys(subject, number, 100 * number));
    assert_eq!(read_at(subject, 1), (0, 0, 0, None));
    assert_eq!(read_at(subject, 3), (3, BUSIEST_USERS_MAX, 7, Some(100 * USERS)));

    send_keys(subject, 1, 50);
    assert_eq!(read_at(subject, 4).0, 3, "a second viewer ends no window");
    assert_eq!(read_at(subject, 5), (2, 2, 0, Some(50)));
}

#[test]
fn a_client_that_has_given_up_a_request_can_still_be_named() {
    let subject = &mut logged_in();
    subject.gateway.connect(CLIENT, ClientOrigin { address: "10.0.0.7:5000".into(), is_encrypted: true });
    subject.send(|encoder, out| within(encoder, OWN).increment(out, 1, &repeated_key(1), &[1], false, None));
    subject.gateway.disconnect(CLIENT);
    assert_eq!(subject.gateway.client_of(CLIENT), (Some("web"), "10.0.0.7:5000"));

    // Nobody gets the refusal, and it must not count for the empty name.
    answer(subject, PartResult::Refused { code: ErrorCode::MemoryFull });
    assert_eq!(totals(subject), web([2, 1, 0, 0, 0, 0, 0, 0, 0]));
}
