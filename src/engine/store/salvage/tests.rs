//! Logs that are written by hand, damaged in chosen records, and salvaged.

mod splits;

use std::collections::BTreeMap;
use std::rc::Rc;

use super::{Salvage, SalvageConfig, SalvagedStore};
use crate::backup::{Catalog, Freshness, Header, Item, Reader};
use crate::host::MemoryDir;
use crate::store::command::{self, CheckEntry, Obeys, WriteRule};
use dkc_cluster::FoundingMap;
use dkc_cluster::codec::Encode;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_counters::{HashSecret, Pool};
use dkc_types::cluster::{ClusterChange, NodeDescription};
use dkc_types::ids::{
    ClusterId, EntryId, FormatLevel, Index, Micros, NamespaceId, NodeId, OpeningId, ReplicaId, Revision, Sequence,
    SessionEpoch, SessionId, ShardEpoch, ShardId, StoreId, Term, UnixSeconds,
};
use dkc_types::namespace::{Namespace, NamespaceList, PartScope};
use dkc_types::update::Update;
use dkc_wal::memory_dir::LogWrite;
use dkc_wal::{Record, Wal, WalConfig, WalIdentity, recover};

const STORE: WalIdentity = WalIdentity { cluster: ClusterId(7), node: NodeId(1), store: StoreId(0) };
const WAL: WalConfig = WalConfig { segment_bytes: 128 << 10, write_bytes_max: 8 << 10, keeps_all: true };
const SHARD: ShardId = ShardId(1);

/// The log of a store, with one record in each write.
struct Log {
    dir: MemoryDir,
    wal: Wal,
    /// The number of nodes in the cluster.
    nodes: u64,
    saved_state: ClusterState,
}

/// The content of a salvaged file.
struct Salvaged {
    report: SalvagedStore,
    counts: BTreeMap<String, i64>,
    catalog: Option<Box<Catalog>>,
}

impl Log {
    fn new(nodes: u64) -> Log {
        let mut dir = MemoryDir::default();
        let recovered = recover(&mut dir.log, STORE, WAL, false, &mut |_| Ok(())).unwrap();
        Log { dir, wal: Wal::new(STORE, WAL, &recovered), nodes, saved_state: ClusterState::default() }
    }

    fn write(&mut self, record: Record) -> &mut Log {
        self.wal.append(record);
        self.dir.log.drive(&mut self.wal, Micros(0));
        self
    }

    fn entry(&mut self, shard: ShardId, (term, index): (u64, u64), commit: u64, payload: Vec<u8>) -> &mut Log {
        let (term, index, commit, payload) = (Term(term), Index(index), Index(commit), Rc::new(payload));
        self.write(Record::Entry { shard, term, index, commit, payload })
    }

    /// Writes an entry that increments a key. Its time is 100 times its index.
    fn count(&mut self, id: (u64, u64), commit: u64, key: &str) -> &mut Log {
        self.entry(SHARD, id, commit, batch(id.1, &increment(0, key)))
    }

    fn meta(&mut self, index: u64, parts: &[Vec<u8>]) -> &mut Log {
        let mut payload = Vec::new();
        command::begin_meta(&mut payload, 0);
        self.entry(ShardId::META, (1, index), index - 1, [payload, parts.concat()].concat())
    }

    /// Flips a bit in the last record.
    fn damage(&mut self) -> &mut Log {
        let LogWrite { epoch, offset, .. } = *self.dir.log.writes.last().unwrap();
        self.dir.log.file(epoch)[offset + 80] ^= 1;
        self
    }

    fn salvage(&mut self) -> Salvaged {
        let nodes: Vec<_> = (1..=self.nodes).map(|node| (NodeId(node), 1)).collect();
        let founding_map = &FoundingMap::formatted(0, &nodes, 1, nodes.len());
        let (secret, pool) = (HashSecret::default(), &Pool::borrowed());
        let config = SalvageConfig { store: STORE, wal: WAL, opened_before: true, founding_map, secret, pool };
        let (mut file, before) = (Vec::new(), self.dir.log.files.clone());
        let mut salvage = Salvage::new(&mut file, &Header { salvaged: Some(STORE.node), ..Header::default() }).unwrap();
        salvage.add_cluster_state(self.saved_state.clone());
        let report = salvage.add_store(&config, &mut self.dir).unwrap();
        salvage.finish().unwrap();
        assert!(self.dir.log.files == before, "nothing is changed");
        let (mut reader, mut counts) = (Reader::new(&file[..]).unwrap(), BTreeMap::new());
        loop {
            match reader.next_item().unwrap() {
                Item::Range(_) | Item::Ids(_) | Item::KeylessIds(_) | Item::History(_) => {}
                Item::Block(block) => {
                    counts.extend(block.keys.iter().map(|key| String::from_utf8_lossy(key).into()).zip(block.counts));
                }
                Item::End(catalog, _) => return Salvaged { report, counts, catalog },
            }
        }
    }
}

impl Salvaged {
    /// Each key as often as it was counted.
    fn keys(&self) -> String {
        self.counts.iter().map(|(key, count)| key.repeat(*count as usize)).collect()
    }

    /// Entries lost, whether more may be, and the time before which all is there.
    fn losses(&self) -> (u64, bool, Option<u64>) {
        let replica = self.report.replicas.iter().find(|replica| replica.shard == SHARD).unwrap();
        let Freshness { entries_lost, may_lack_more, complete_before, .. } = replica.freshness;
        (entries_lost, may_lack_more, complete_before.map(|time| time.0))
    }

    fn namespaces(&self) -> Vec<(u32, &str)> {
        self.catalog.as_ref().unwrap().namespaces.iter().map(|one| (one.id.0, &one.name[..])).collect()
    }
}

fn batch(index: u64, part: &[u8]) -> Vec<u8> {
    let mut payload = Vec::new();
    command::begin_batch(&mut payload, ShardEpoch(1), Some(UnixSeconds(100 * index)));
    [&payload, part].concat()
}

fn increment(namespace: u32, key: &str) -> Vec<u8> {
    let mut part = Vec::new();
    if namespace != 0 {
        WriteRule { obeys: Obeys::Namespace, ..WriteRule::PLAIN }.push_tag(&mut part);
    }
    command::push_scope(&mut part, PartScope { namespace: NamespaceId(namespace), ..PartScope::DEFAULT });
    command::begin_part(&mut part, Update::Add, 1, None);
    command::push_increment(&mut part, key.as_bytes(), 1);
    part
}

fn truncation(term: u64, index: u64) -> Record {
    Record::Truncate { shard: SHARD, last: EntryId { index: Index(index), term: Term(term) } }
}

#[test]
fn uncommitted_entries_are_applied_but_do_not_advance_the_recovery_point() {
    let salvaged = Log::new(3).count((1, 1), 0, "a").count((1, 2), 1, "b").count((1, 3), 1, "c").salvage();
    assert_eq!((salvaged.keys(), salvaged.losses()), ("abc".into(), (0, false, Some(100))));
    assert!(salvaged.catalog.is_none());
}

#[test]
fn a_lost_entry_is_counted_and_the_recovery_point_stays_before_it() {
    let mut log = Log::new(3);
    log.count((1, 1), 0, "a").count((1, 2), 1, "b").damage().count((1, 3), 2, "c").count((1, 4), 3, "d");
    let salvaged = log.salvage();
    assert_eq!((salvaged.keys(), salvaged.losses()), ("acd".into(), (1, false, Some(100))));
}

#[test]
fn a_gap_casts_doubt_only_on_shards_without_a_later_entry() {
    let mut log = Log::new(3);
    log.count((1, 1), 0, "a").meta(1, &[]).damage().meta(2, &[]);
    assert_eq!(log.salvage().losses(), (0, true, None));
    assert_eq!(log.count((1, 2), 1, "b").salvage().losses(), (0, false, Some(100)));
}

#[test]
fn a_lost_truncation_revives_no_entry() {
    let mut log = Log::new(3);
    log.count((1, 1), 0, "a").count((1, 2), 0, "x").count((1, 3), 0, "y").write(truncation(1, 1)).damage();
    assert_eq!(log.count((2, 2), 1, "b").salvage().keys(), "ab");
}

#[test]
fn entries_that_may_have_been_replaced_in_a_gap_are_in_doubt() {
    let mut log = Log::new(3);
    log.count((1, 1), 0, "a").count((1, 2), 1, "x").write(truncation(1, 1)).damage().count((2, 2), 1, "b").damage();
    let salvaged = log.count((2, 3), 2, "c").count((2, 4), 3, "d").salvage();
    assert_eq!(salvaged.losses(), (0, true, Some(100)));
}

#[test]
fn a_single_server_replaces_no_entries() {
    let mut log = Log::new(1);
    let hard_state = Record::HardState { shard: SHARD, term: Term(2), vote: ReplicaId(1), commit: Index(1) };
    let salvaged = log.count((1, 1), 0, "a").write(hard_state).damage().count((2, 2), 1, "b").salvage();
    assert_eq!((salvaged.keys(), salvaged.losses()), ("ab".into(), (0, false, Some(100))));
}

#[test]
fn a_late_write_does_not_hide_a_lost_entry() {
    let mut log = Log::new(1);
    log.write(Record::HardState { shard: SHARD, term: Term(2), vote: ReplicaId(1), commit: Index(0) });
    log.count((1, 1), 0, "a").count((1, 2), 1, "x");
    let late = *log.dir.log.writes.last().unwrap();
    let with_late_write = log.dir.log.file(late.epoch).clone();
    log.dir.log.file(late.epoch)[late.offset..].fill(0);
    log.wal = Wal::new(STORE, WAL, &recover(&mut log.dir.log, STORE, WAL, true, &mut |_| Ok(())).unwrap());
    log.count((2, 2), 1, "b").count((2, 3), 2, "c");
    *log.dir.log.file(late.epoch) = with_late_write;
    // The header of the second segment, and entry 2, which is as long as the late one.
    log.dir.log.file(late.epoch.next())[..8_192].fill(0x5a);
    assert_eq!(log.salvage().losses(), (0, true, Some(100)));
}

#[test]
fn only_the_last_replica_of_a_shard_is_salvaged() {
    let mut log = Log::new(3);
    log.count((1, 1), 0, "a")
        .count((1, 2), 0, "x")
        .write(Record::ReplicaRemoved { shard: SHARD, replica: ReplicaId(1) });
    assert_eq!(log.salvage().report.replicas, []);
    log.write(Record::ReplicaAdded { shard: SHARD, replica: ReplicaId(4) });
    assert_eq!(log.salvage().report.replicas, [], "a learner without entries knows nothing");
    assert_eq!(log.count((1, 1), 0, "a").salvage().keys(), "a");
}

/// Two replicas of a shard, one after the other, with these entries. Entry 1 counts `a`, entry 2 counts `b`, and so on.
/// The records of the removal and of the addition are damaged.
fn log_of_two_replicas(first: &[u64], second: &[u64]) -> Log {
    let mut log = Log::new(3);
    let count_all = |log: &mut Log, indexes: &[u64]| {
        for &index in indexes {
            log.count((1, index), index - 1, &char::from(b'a' + index as u8 - 1).to_string());
        }
    };
    count_all(&mut log, first);
    log.write(Record::ReplicaRemoved { shard: SHARD, replica: ReplicaId(1) }).damage();
    log.write(Record::ReplicaAdded { shard: SHARD, replica: ReplicaId(4) }).damage();
    count_all(&mut log, second);
    log
}

#[test]
fn a_hole_in_the_log_of_a_removed_replica_costs_no_entry_that_the_next_replica_has() {
    for (first, second, keys, losses) in [
        (&[4, 5, 6][..], &[1, 2, 3, 4, 5, 6, 7][..], "abcdefg", (0, false, Some(600))),
        (&[4, 5, 6], &[2, 3, 4, 5, 6, 7], "bcdefg", (1, false, None)),
        (&[1, 4, 5, 6], &[3, 4, 5, 6, 7], "acdefg", (1, false, Some(100))),
        (&[4, 5, 6], &[1, 2], "ab", (0, false, Some(200))),
    ] {
        let salvaged = log_of_two_replicas(first, second).salvage();
        assert_eq!((salvaged.keys(), salvaged.losses()), (keys.into(), losses), "{first:?}, {second:?}");
    }
}

#[test]
fn a_removed_replica_supplies_the_entries_that_the_next_replica_has_lost() {
    for (first, second, keys, lost) in [
        (&[1, 2, 3, 4, 5][..], &[3, 5, 6][..], "abcdef", 0),
        (&[2, 3, 4, 5], &[4, 5, 6], "bcdef", 1),
        (&[1, 2, 4, 5, 6], &[1, 2], "abde", 1),
    ] {
        let salvaged = log_of_two_replicas(first, second).salvage();
        assert_eq!((salvaged.keys(), salvaged.losses().0), (keys.into(), lost), "{first:?}, {second:?}");
    }
}

#[test]
fn a_later_truncation_does_not_hide_that_a_replica_has_logged_entries_again() {
    let mut log = log_of_two_replicas(&[3, 4], &[1, 2, 3, 4]);
    let salvaged = log.count((1, 5), 4, "x").write(truncation(1, 4)).count((2, 5), 4, "e").salvage();
    assert_eq!((salvaged.keys(), salvaged.losses()), ("abcde".into(), (0, false, Some(400))));
}

#[test]
fn a_replica_that_has_diverged_ranks_last() {
    let mut log = Log::new(1);
    log.count((1, 1), 0, "a").entry(SHARD, (1, 2), 1, CheckEntry::Diverged(ReplicaId(2)).encode());
    assert_eq!(log.salvage().report.replicas[0].freshness.rank(), (Term(1), Index(2)), "another replica has");
    let salvaged = log.entry(SHARD, (1, 3), 2, CheckEntry::Diverged(ReplicaId(1)).encode()).salvage();
    let replica = &salvaged.report.replicas[0];
    assert_eq!((replica.has_diverged, replica.freshness.rank()), (true, (Term(0), Index(0))));
    assert_eq!((salvaged.keys(), salvaged.losses()), ("a".into(), (0, true, None)));
}

#[test]
fn a_lost_list_of_namespaces_loses_no_later_increment() {
    let id = NamespaceId(1);
    let list =
        NamespaceList { revision: Revision(1), last: id, existing: vec![(id, Revision(0))], settings: Some(vec![]) };
    let mut log = Log::new(1);
    log.entry(SHARD, (1, 1), 0, batch(1, &command::namespaces_part(&list))).damage();
    log.entry(SHARD, (1, 2), 1, batch(2, &increment(1, "a"))).entry(SHARD, (1, 3), 2, batch(3, &increment(1, "a")));
    let salvaged = log.salvage();
    assert_eq!((salvaged.keys(), salvaged.losses()), ("aa".into(), (1, false, None)));
}

#[test]
fn no_namespace_gets_the_name_of_another_after_a_lost_entry() {
    let found = ClusterCommand::Found(vec![NodeDescription::default()], 1);
    let [first, lost, third] = ["first", "lost", "third"].map(|name| {
        ClusterCommand::Change(ClusterChange::CreateNamespace(Namespace { name: name.into(), ..Namespace::default() }))
    });
    let part = |change: &ClusterCommand| command::cluster_part(&change.encode());
    let mut log = Log::new(1);
    log.meta(1, &[command::level_part(FormatLevel::NAMESPACE_SETTINGS), part(&found), part(&first)]);
    log.meta(2, &[part(&lost)]).damage().meta(3, &[part(&third)]);
    assert_eq!(log.salvage().namespaces(), [(1, "first")]);
    log.saved_state.raise_level(FormatLevel::NAMESPACE_SETTINGS);
    [found, first, lost, third].iter().for_each(|change| _ = log.saved_state.apply(change).unwrap());
    assert_eq!(log.salvage().namespaces(), [(1, "first"), (2, "lost"), (3, "third")]);
}

#[test]
fn session_names_that_changed_after_a_lost_entry_are_in_doubt() {
    let open = |name: &str| command::open_part(name.as_bytes(), OpeningId(0), false);
    let close = |session| command::leave_part(SessionId(session), SessionEpoch(1), Sequence(5), None);
    let mut log = Log::new(1);
    log.meta(1, &[command::level_part(FormatLevel::NAMESPACE_SETTINGS), open("done"), close(1)]);
    // Without entry 2, the close of the unnamed session 2 would be applied to the running job.
    log.meta(2, &[open("")]).damage().meta(3, &[open("running"), close(2)]);
    let names = log.salvage().catalog.unwrap().names;
    let closed: Vec<_> = names.iter().map(|name| (&name.name[..], name.closed.is_some())).collect();
    assert_eq!(closed, [(&b"done"[..], true), (&b"running"[..], false)]);
}
