//! A namespace in one shard beside a spread one, with the same keys.

use super::*;
use dkc_types::metering::Metering;
use dkc_types::prng::Prng;
use dkc_types::ranking::{Around, Place, Positions, TieOrder, Wanted};
use dkc_wire::calls::Payload;
use dkc_wire::calls::rankings::{RankingList, ReadRankings};

const KEYS: u64 = 3_000;

fn key(number: u64) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

impl Rig {
    fn try_create(&mut self, namespace: Namespace) -> Result<Namespace, String> {
        let name = namespace.name.clone();
        let request = NamespacesRequest::Create(namespace);
        match self.ask(|encoder, out, id| encoder.namespaces(out, id, &request)) {
            Reply::Namespaces(all) => Ok(all.into_iter().find(|one| one.name == name).expect("it is listed")),
            Reply::Error { text, .. } => Err(text),
            other => panic!("{other:?}"),
        }
    }

    /// How many shards have a table of a namespace.
    fn tables_of(&self, scope: Scope) -> usize {
        let store = &self.cluster.hosts[0].store;
        let states = store.status().shards.into_iter().filter_map(|status| store.counting_state(status.shard));
        states.flat_map(|(_, state)| state.tables.iter()).filter(|(key, _)| key.namespace == scope.namespace).count()
    }
}

fn named(name: &str, is_one_shard: bool) -> Namespace {
    Namespace { name: name.into(), is_one_shard, ..Namespace::default() }
}

fn random_query(prng: &mut Prng) -> Wanted {
    let ([before, after], count) = ([(); 2].map(|()| prng.below(8) as u32), prng.below(44) as i64 - 2);
    let mut keys = PackedKeys::default();
    (0..2).for_each(|_| keys.push(&key(prng.below(KEYS))));
    let around =
        |key: &[u8], count, counts| Wanted::Around(Around { key: key.to_vec(), count, before, after, counts }.into());
    match prng.below(6) {
        0 => Wanted::Range { start: prng.below(2 * KEYS) as i64 - KEYS as i64, rows: after + 1 },
        1 => Wanted::Range { start: i64::from(before) - 4, rows: after + 1 },
        2 => Wanted::Positions(
            Positions { keys, places: vec![Place::Count(count), Place::Row(count, 1), Place::Key(0)] }.into(),
        ),
        3 => around(keys.key(0), None, Bounds::NONE),
        4 => around(keys.key(0), Some(count), Bounds::NONE),
        _ => around(&[], Some(count), Bounds { minimum: count - 1, maximum: count }),
    }
}

fn compare_through_splits_and_restarts() {
    let (mut rig, mut prng) = (Rig::with(1, 3, &|config| StoreConfig { page_keys_max: 64, ..config }), Prng::new(1));
    let scopes = [named("spread", false), named("a", true), named("b", true)]
        .map(|namespace| rig.try_create(namespace).expect("it is created").scope());
    rig.pass_tick();
    for round in 0..8 {
        // The first round reads tables that do not exist.
        for number in 0..60 {
            let (ties, wanted) = (TieOrder::of(prng.chance(1, 2)), random_query(&mut prng));
            let queries = [scopes[0], scopes[1 + number % 2]].map(|scope| (scope, wanted.clone())).to_vec();
            let call = ReadRankings { ties, queries }.into();
            let RankingList(answers) = match rig.ask(|encoder, out, id| encoder.control(out, id, &call)) {
                Reply::Call(reply) => RankingList::decode(&reply).expect("valid"),
                other => panic!("round {round}, {wanted:?}: {other:?}"),
            };
            assert!(answers[0].is_ok() && answers[0] == answers[1], "round {round}, {wanted:?}: {answers:?}");
        }

        let mut operations = Operations::default();
        for _ in 0..500 {
            let deadline = if prng.chance(1, 4) { DeadlineEffect::In(50) } else { DeadlineEffect::Keep };
            operations.push(&key(prng.below(KEYS)), &always(CountEffect::Set(prng.below(40) as i64), deadline));
        }
        for scope in scopes {
            rig.scope = scope;
            rig.operate(&operations, OperateOptions::default()).expect("it is applied");
        }
        match round % 3 {
            0 => rig.cluster.split_all(),
            1 => {
                rig.cluster.restart(0);
                rig.pass(5 * SECOND);
                rig.ask(|encoder, out, id| encoder.hello(out, id, &Hello::new("")));
            }
            _ => {}
        }
        rig.pass(SECOND);
    }
    assert_eq!(scopes.map(|scope| rig.tables_of(scope)), [24, 1, 1]);
}

#[test]
fn every_query_has_the_answer_of_a_spread_namespace() {
    compare_through_splits_and_restarts();
    assert_caught("one-shard-omits-the-middle-row", compare_through_splits_and_restarts);
}

#[test]
fn the_layout_never_changes_and_only_a_wish_for_one_shard_can_fail() {
    let mut rig = Rig::new(1, 2);
    for (name, first, second, expected) in
        [("a", true, true, Some(true)), ("b", true, false, Some(true)), ("c", false, true, None)]
    {
        rig.try_create(named(name, first)).expect("it is new");
        assert_eq!(rig.try_create(named(name, second)).ok().map(|namespace| namespace.is_one_shard), expected);
    }
    let metered = rig.try_create(Namespace { metering: Metering::Usage, ..named("d", true) });
    assert!(metered.as_ref().is_err_and(|text| text.contains("cannot live in one shard")), "{metered:?}");
}
