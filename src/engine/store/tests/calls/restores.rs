//! The records of restores in the meta shard.

use std::collections::BTreeSet;

use super::{answer, call, config, start, start_with};
use crate::host::{MemoryDir, StoreHost};
use crate::store::StoreConfig;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::input::Input;
use crate::store::meta::MetaShard;
use crate::store::part::PartBody;
use dkc_counters::Pool;
use dkc_types::cluster::ClusterChange;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, Revision, ShardId, UnixSeconds};
use dkc_types::namespace::Namespace;
use dkc_types::session::NamedState;
use dkc_wal::WalConfig;
use dkc_wire::calls::restores::{
    BeginRestore, ChangeRestore, ListRestores, Narrowing, RestoreBegun, RestoreChange, RestoreList, RestoreRecord,
    RestoreState,
};

fn begin(number: u64, id: u64, namespaces: &[&str]) -> BeginRestore {
    let namespaces = namespaces.iter().map(|name| (*name).to_owned()).collect();
    let record = RestoreRecord { id, number, namespaces, fills: true, has_ids: true, ..RestoreRecord::default() };
    BeginRestore { record: Box::new(record), replaces: None }
}

fn meta(host: &StoreHost) -> &MetaShard {
    host.store.replicas[0].machine.meta().expect("the first replica is of the meta shard")
}

/// The states of the records, the states of the session names, and the restores that block events.
fn state(host: &StoreHost) -> (Vec<RestoreState>, Vec<NamedState>, Vec<u64>) {
    let MetaShard { restores, registry, cluster, .. } = meta(host);
    (
        restores.records.iter().map(|record| record.state).collect(),
        registry.names_after(b"", 9).0.iter().map(|name| name.state).collect(),
        cluster.event_blocks().iter().map(|block| block.restore).collect(),
    )
}

#[test]
fn of_two_restores_that_have_read_the_same_records_only_one_begins() {
    let mut host = start(MemoryDir::default());
    for (id, has_begun) in [(7, true), (8, false), (7, true)] {
        assert_eq!(call(&mut host, begin(1, id, &[""])), Ok(RestoreBegun(has_begun)));
    }
    let mut host = start(host.dir);
    assert_eq!(state(&host), (vec![RestoreState::Unfinished], vec![NamedState::Closed], vec![1]));

    // Late copies of its calls do not shorten its block, and revive neither that nor its record.
    for time in [90, 5] {
        assert_eq!(call(&mut host, ChangeRestore(7, RestoreChange::Progress(UnixSeconds(time)))), Ok(()));
    }
    assert_eq!(meta(&host).cluster.event_blocks()[0].renewed, UnixSeconds(90));
    for _ in 0..2 {
        assert_eq!(call(&mut host, ChangeRestore(7, RestoreChange::Finish(Narrowing::default()))), Ok(()));
    }
    assert_eq!(call(&mut host, ChangeRestore(7, RestoreChange::Progress(UnixSeconds(5)))), Err(ErrorCode::Refused));
    assert_eq!(call(&mut host, ChangeRestore(7, RestoreChange::Abandon)), Ok(()));
    assert_eq!(state(&host), (vec![RestoreState::Finished], vec![NamedState::Complete], vec![]));
    assert_eq!(call(&mut host, ChangeRestore(7, RestoreChange::Forget)), Ok(()));
    assert_eq!(call(&mut host, begin(1, 7, &[""])), Ok(RestoreBegun(false)));
    assert_eq!(state(&host), (vec![], vec![], vec![]));
}

#[test]
fn a_clear_or_a_drop_ends_the_records_of_its_namespace_and_strands_a_restore_of_several() {
    let id = NamespaceId(1);
    for deletion in [ClusterChange::ClearNamespace { id, after: Revision(0) }, ClusterChange::DropNamespace(id)] {
        let mut host = start(MemoryDir::default());
        let create = ClusterChange::CreateNamespace(Namespace { name: "a".into(), ..Namespace::default() });
        for (number, namespaces) in [(1, &["a"][..]), (2, &["", "a"]), (3, &["b"])] {
            call(&mut host, begin(number, number, namespaces)).expect("begun");
        }
        for change in [create, deletion] {
            answer(&mut host, ShardId::META, PartBody::ChangeCluster(change));
        }
        let states = vec![RestoreState::Stranded, RestoreState::Unfinished];
        assert_eq!(state(&host), (states, vec![NamedState::Expired, NamedState::Closed], vec![3]));
        for id in [1, 2] {
            let finish = ChangeRestore(id, RestoreChange::Finish(Narrowing::default()));
            assert_eq!(call(&mut host, finish), Err(ErrorCode::Refused));
        }
    }
}

#[test]
fn records_are_listed_in_pages_and_outlive_a_checkpoint() {
    // The usual log of these tests takes no call of this size.
    let config = || StoreConfig { wal: WalConfig::with_segments_of(16 << 20), ..config() };
    let mut host = start_with(config(), MemoryDir::default());
    for number in 1..=3 {
        call(&mut host, begin(number, number, &[""])).expect("begun");
        let keys = BTreeSet::from_iter(0..20_000);
        call(&mut host, ChangeRestore(number, RestoreChange::Skip(keys))).expect("noted");
    }
    let (mut listed, mut lengths) = (RestoreList::default(), Vec::new());
    for after in [0, 2, 3] {
        let page = call(&mut host, ListRestores { after }).expect("listed");
        lengths.push(page.records.len());
        listed.add_page(page).expect("in order");
    }
    assert_eq!((lengths, &listed), (vec![2, 1, 0], &*meta(&host).restores));

    let eager = StoreConfig { checkpoints: CheckpointConfig::new(1, u64::MAX), ..config() };
    let mut host = StoreHost::start(Pool::borrowed(), eager, host.dir, host.now).expect("the log is intact");
    for _ in 0..100 {
        host.now = host.now.plus(100_000);
        host.step(Input::Tick);
        host.step(Input::Idle);
        while host.turn().had_work {}
    }
    let host = start_with(config(), host.dir);
    assert!(host.found.shards.iter().any(|one| one.shard == ShardId::META && one.checkpoint.is_some()));
    assert_eq!((&*meta(&host).restores, state(&host).2), (&listed, vec![1, 2, 3]));
}
