//! The sample of the most requested keys.

use super::rights::{DROPPED, FOREIGN, OWN, TOKEN, cluster, gateway, limited, log_in};
use crate::gateway::tests::*;
use crate::gateway::{CONSOLE_CLIENT_NAME, NodeLoad};
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operations};
use dkc_types::user::{Right, Rights};
use dkc_wire::calls::Payload;
use dkc_wire::calls::hot_keys::{HotKeyList, SampleKeys};
use dkc_wire::client::OperateOptions;

const SECOND: u64 = 1_000_000;

/// Two gateways of a node. An admin has logged in at the first, and at the second a user who may count in `own`.
fn node() -> [Subject; 2] {
    let load = Arc::new(NodeLoad::default());
    [Rights::of(Right::Admin), limited(Right::Count)].map(|rights| {
        let mut subject = gateway(&cluster(rights), true);
        subject.gateway.share_load(Arc::clone(&load));
        log_in(&mut subject, Some(TOKEN));
        subject
    })
}

fn call(admin: &mut Subject, at_seconds: u64, call: SampleKeys) -> HotKeyList {
    admin.now = Micros(at_seconds * SECOND);
    admin.send(|encoder, out| encoder.control(out, 1, &call.into()));
    let Some((_, Reply::Call(reply))) = admin.output().0.pop() else { panic!("it is refused") };
    HotKeyList::decode(&reply).expect("a reply")
}

/// The window in seconds, and a line for each key.
fn read(admin: &mut Subject, at_seconds: u64) -> (u64, Vec<String>) {
    let list = call(admin, at_seconds, SampleKeys::READ);
    let lines = list.keys.into_iter().map(|hot| {
        format!("{} {} {}", hot.namespace.as_deref().unwrap_or("-"), String::from_utf8_lossy(&hot.key), hot.requests)
    });
    (list.window_micros / SECOND, lines.collect())
}

fn repeated(key: &str, count: usize) -> PackedKeys {
    let mut keys = PackedKeys::default();
    (0..count).for_each(|_| keys.push(key.as_bytes()));
    keys
}

/// Returns the shard that gets the request, if any does.
fn increment(subject: &mut Subject, namespace: NamespaceId, key: &str, count: usize) -> Option<ShardId> {
    let (keys, deltas) = (repeated(key, count), vec![1; count]);
    subject.send(|encoder, out| {
        encoder.within(Scope { namespace, at: None }).increment(out, 1, &keys, &deltas, false, None);
    });
    subject.output().1.first().map(|part| part.shard)
}

#[test]
fn writes_and_reads_at_all_gateways_add_up_by_namespace_and_key() {
    let [admin, team] = &mut node();
    increment(team, OWN, "before", 50);
    call(admin, 0, SampleKeys::begin(5));

    increment(admin, OWN, "a", 3);
    increment(team, OWN, "a", 4);
    increment(admin, NamespaceId::DEFAULT, "a", 5);
    let own = Scope { namespace: OWN, at: None };
    team.send(|encoder, out| encoder.within(own).get(out, 1, &repeated("read", 9), ReadConsistency::Linearizable));
    let mut operations = Operations::default();
    operations.push(b"set", &[Case::new(Guard::Missing, CountEffect::Set(1), DeadlineEffect::Keep)]);
    team.send(|encoder, out| encoder.within(own).operate(out, 1, &operations, OperateOptions::default()));
    assert_eq!(read(admin, 2), (2, ["own read 9", "own a 7", "- a 5", "own set 1"].map(String::from).into()));
}

#[test]
fn each_key_has_the_shard_that_gets_its_requests() {
    let [admin, team] = &mut node();
    call(admin, 0, SampleKeys::begin(5));
    let shards: Vec<_> = (0..20).map(|number| increment(team, OWN, &format!("key {number}"), 20 - number)).collect();
    let listed: Vec<_> = call(admin, 1, SampleKeys::READ).keys.iter().map(|hot| Some(hot.shard)).collect();
    assert_eq!(listed, shards);
}

#[test]
fn probes_callers_without_the_right_and_dropped_namespaces_are_left_out() {
    let [admin, team] = &mut node();
    call(admin, 0, SampleKeys::begin(5));
    increment(team, FOREIGN, "forbidden", 9);
    increment(admin, DROPPED, "dropped", 9);

    let mut bytes = Vec::new();
    Encoder::new().get(&mut bytes, 1, &repeated("unseen", 9), ReadConsistency::Linearizable);
    for connection in [ConnectionId::PROBE, ConnectionId(77)] {
        let frame = Frame::parse(&bytes, REQUEST_BYTES_MAX).expect("intact").expect("whole");
        team.gateway.request(Micros(0), connection, frame);
    }
    assert_eq!(read(admin, 1), (1, vec![]));
}

#[test]
fn a_user_cannot_hide_behind_the_name_of_the_console() {
    let [admin, team] = &mut node();
    call(admin, 0, SampleKeys::begin(5));
    let hello = Hello::new(CONSOLE_CLIENT_NAME);
    let greet = |team: &mut Subject, token| team.send(|encoder, out| encoder.login(out, 0, &hello, token));

    greet(team, Some(TOKEN));
    increment(team, OWN, "in the login", 3);
    greet(team, None);
    increment(team, OWN, "after the login", 2);
    team.gateway.log_out(CLIENT);
    greet(team, None);
    log_in(team, Some(TOKEN));
    increment(team, OWN, "before the login", 1);
    assert_eq!(read(admin, 1).1, ["own in the login 3", "own after the login 2", "own before the login 1"]);
}

#[test]
fn a_user_without_the_right_begins_no_sample() {
    let [_, team] = &mut node();
    team.send(|encoder, out| encoder.control(out, 1, &SampleKeys::begin(5).into()));
    assert!(matches!(team.output().0[..], [(1, Reply::Error { code: ErrorCode::Forbidden, .. })]));
    assert!(!team.gateway.sampler.is_on());
}

#[test]
fn sampling_ends_by_itself_and_then_the_keys_are_forgotten() {
    let [admin, team] = &mut node();
    call(admin, 0, SampleKeys::begin(5));
    for seconds in [4, 5, 34] {
        team.now = Micros(seconds * SECOND);
        increment(team, OWN, "a", 1);
    }
    assert_eq!(read(admin, 34), (5, vec!["own a 1".into()]));
    assert_eq!(read(admin, 35), (0, vec![]));
    assert!(!team.gateway.sampler.is_on());
}

#[test]
fn a_second_sample_has_no_older_keys_and_does_not_end_the_first_early() {
    let [admin, team] = &mut node();
    call(admin, 0, SampleKeys::begin(10));
    increment(team, OWN, "old", 1);
    call(admin, 2, SampleKeys::begin(1));
    team.now = Micros(9 * SECOND);
    increment(team, OWN, "new", 1);
    assert_eq!(read(admin, 11), (8, vec!["own new 1".into()]));
}
