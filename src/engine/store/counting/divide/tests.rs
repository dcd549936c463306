//! What the children of a shard make of its sessions, namespaces and replica checks.

use crate::sessions::window::RequestOutcome;
use crate::store::checkpoint::builder::CheckpointBuilder;
use crate::store::checkpoint::decoder::CheckpointDecoder;
use crate::store::checkpoint::envelope::Preamble;
use crate::store::checkpoint::loader::LoadOptions;
use crate::store::command::{self, CheckEntry, CheckedRange, Original};
use crate::store::counting::CountingShard;
use crate::store::machine::{EntryResults, PartOutcome, StateMachine};
use dkc_counters::CountersConfig;
use dkc_raft::configuration::Configuration;
use dkc_testkit::mutant;
use dkc_types::ids::HashRange;
use dkc_types::ids::*;
use dkc_types::location::StoreLocation;
use dkc_types::namespace::{NamespaceList, PartScope, Periods, TableKey};
use dkc_types::session::RequestSeq;
use dkc_types::update::Update;
use dkc_wal::{CheckpointFile, WalIdentity};

const SEED: u64 = 7;
const DAY: u64 = 20_000;
const KEYS: u32 = 40;
const STAMP: RequestSeq =
    RequestSeq { session: SessionId(3), epoch: SessionEpoch(1), sequence: Sequence(1), acked_up_to: Sequence(0) };

/// A shard, with its configuration and the index of its last entry.
struct Shard {
    state: CountingShard,
    config: CountersConfig,
    last: Index,
}

impl Shard {
    fn new() -> Shard {
        let config = CountersConfig::of_shard(HashRange::ALL, SEED, 1);
        let config = CountersConfig { page_keys_max: 4, ..config };
        Shard { state: CountingShard::new(config.clone()), config, last: Index(0) }
    }

    fn range(&self) -> HashRange {
        self.config.hashes
    }

    /// Applies an entry with one part.
    fn apply(&mut self, part: &[u8]) -> PartOutcome {
        let (mut entry, mut results) = (Vec::new(), EntryResults::default());
        command::begin_batch(&mut entry, ShardEpoch(1), Some(UnixSeconds(DAY * 86_400)));
        entry.extend_from_slice(part);
        self.last = self.last.next();
        self.state.apply(SEED, self.last, command::decode(&entry).expect("valid"), &mut results).expect("valid");
        results.part_outcomes.pop().expect("there is one part")
    }

    /// The numbers of the keys that the shard owns in a namespace.
    fn own_keys(&self, scope: PartScope) -> Vec<u32> {
        let hash = |key: u32| KeyHash::of(scope.namespace.routing_seed(SEED), &key.to_le_bytes());
        (0..KEYS).filter(|key| self.config.hashes.contains(hash(*key))).collect()
    }

    /// Applies the shard's part of a request that adds its number to each key.
    fn count(&mut self, scope: PartScope, stamp: Option<&RequestSeq>) -> PartOutcome {
        let (keys, mut part) = (self.own_keys(scope), Vec::new());
        let positions = (keys.len() < KEYS as usize).then_some(&keys[..]);
        let stamped = stamp.map(|stamp| (stamp, Original { digest: 9, want_values: true, positions }));
        command::push_scope(&mut part, scope);
        command::begin_part(&mut part, Update::Add, keys.len() as u32, stamped);
        keys.iter().for_each(|key| command::push_increment(&mut part, &key.to_le_bytes(), (*key).into()));
        self.apply(&part)
    }

    /// Checks that it has its own keys, and that each was counted once.
    fn assert_counted_once(&self, scope: PartScope) {
        let counters = self.state.counters_of(scope).expect("both children have every table");
        counters.invariants();
        let mut counts: Vec<i64> = counters.pages().flat_map(|page| page.counters()).map(|one| one.count).collect();
        counts.sort_unstable();
        assert!(self.own_keys(scope).into_iter().map(i64::from).eq(counts));
    }

    /// Both children, as they are after a restart.
    fn split(self) -> [Shard; 2] {
        let HashRange { first, last } = self.range();
        let split = EntryId { index: self.last.next(), term: Term(1) };
        let cut = KeyHash(first.0.midpoint(last.0) + 1);
        let ([lower, upper], [below, above]) = (self.state.divide(split, cut), self.config.of_children(cut));
        [(lower, below), (upper, above)].map(|(state, config)| Shard { state, config, last: split.index }.restarted())
    }

    fn restarted(self) -> Shard {
        let store = WalIdentity { cluster: ClusterId(1), node: NodeId(1), store: StoreId(0) };
        let preamble = Preamble { store, file: CheckpointFile { shard: ShardId(2), number: CheckpointNumber(1) } };
        let alone = Configuration::initial(&[StoreLocation::default()]).expect("one voter");
        let (range, digest, at) = (self.range(), self.state.digest(), EntryId { index: self.last, term: Term(1) });
        let machine = StateMachine::Counters(Box::new(self.state));
        let mut builder = CheckpointBuilder::begin(&preamble, &machine, range, (Index(0), &alone), at);
        while !builder.is_whole() {
            builder.step(&machine, at);
        }
        assert!(builder.is_in_proportion());
        let wanted = LoadOptions { range, setup: Some(self.config.clone()) };
        let mut decoder = CheckpointDecoder::new(preamble, &wanted, at, at);
        while let Some((_, bytes)) = builder.take_write(&mut None) {
            decoder.push(&bytes);
        }
        while decoder.step().expect("it was just written") {}
        let (loaded, _) = decoder.finish(builder.submitted_bytes()).expect("it is complete");
        let StateMachine::Counters(state) = StateMachine::of_checkpoint(loaded.state, at.index) else {
            panic!("it is a counting shard")
        };
        assert_eq!(state.digest(), digest);
        Shard { state: *state, ..self }
    }
}

fn grandchildren(shard: Shard) -> Vec<Shard> {
    shard.split().into_iter().flat_map(Shard::split).collect()
}

#[test]
fn each_descendant_replies_to_a_retry_for_its_own_keys() {
    let mut parent = Shard::new();
    parent.count(PartScope::default(), Some(&STAMP));
    for mut shard in grandchildren(parent) {
        let PartOutcome::Repeated { index, values, .. } = shard.count(PartScope::default(), Some(&STAMP)) else {
            panic!("the retry is applied again")
        };
        assert_eq!(index, Index(1));
        assert!(shard.own_keys(PartScope::default()).into_iter().map(i64::from).eq(values));
        shard.assert_counted_once(PartScope::default());
    }
}

#[test]
fn descendants_report_each_increment_of_a_resolved_request_once() {
    let later = RequestSeq { sequence: Sequence(2), ..STAMP };
    let mut parent = Shard::new();
    parent.count(PartScope::default(), Some(&STAMP));
    let mut children = parent.split();
    for child in &mut children {
        child.count(PartScope::default(), Some(&later));
    }
    let mut shards: Vec<Shard> = children.into_iter().flat_map(grandchildren).collect();
    for stamp in [STAMP, later] {
        let increments = |shard: &mut Shard| match shard.apply(&command::resolve_part(&stamp)) {
            PartOutcome::Resolved(RequestOutcome::Applied { increments, .. }) => increments,
            other => panic!("{other:?}"),
        };
        assert_eq!(shards.iter_mut().map(increments).sum::<u32>(), KEYS);
    }
}

#[test]
fn each_table_is_cut_by_its_own_seed_and_an_old_clear_deletes_nothing() {
    let existing = [(NamespaceId(1), Revision(5)), (NamespaceId(2), Revision(0))].into_iter().collect();
    let list = NamespaceList { revision: Revision(5), last: NamespaceId(2), existing, settings: None };
    let plain = PartScope { namespace: NamespaceId(1), periods: None, period: 0, ..PartScope::DEFAULT };
    let daily = PartScope {
        namespace: NamespaceId(2),
        periods: Some(Periods { seconds: 86_400, kept: 2 }),
        period: DAY,
        ..PartScope::DEFAULT
    };
    let scopes = [PartScope::default(), plain, daily, PartScope { period: DAY - 1, ..daily }];
    let tables =
        |shard: &Shard| shard.state.tables.iter().map(|(key, one)| (key, one.born, one.periods)).collect::<Vec<_>>();
    let mut parent = Shard::new();
    parent.apply(&command::namespaces_part(&list));
    for scope in scopes {
        parent.count(scope, None);
    }
    let before = tables(&parent);
    for mut shard in grandchildren(parent) {
        shard.apply(&command::namespaces_part(&list));
        assert_eq!(tables(&shard), before);
        scopes.into_iter().for_each(|scope| shard.assert_counted_once(scope));
    }
}

#[test]
fn descendants_keep_verdicts_and_check_the_rest_of_their_own_hashes() {
    let mut parent = Shard::new();
    parent.count(PartScope::default(), None);
    let checked = CheckedRange { table: TableKey::DEFAULT, first: KeyHash(0), last: KeyHash(0), ids: None };
    parent.state.checks.apply(CheckEntry::Range(checked));
    parent.state.checks.apply(CheckEntry::Diverged(ReplicaId(2)));
    let mut hashes = 1;
    for mut shard in grandchildren(parent) {
        assert!(shard.state.checks.has_diverged(ReplicaId(2)));
        while let (range, false) = shard.state.next_check(shard.range(), 4) {
            hashes += u128::from(range.last.0 - range.first.0) + 1;
            shard.state.checks.apply(CheckEntry::Range(range));
        }
    }
    assert_eq!(hashes, 1 << 64);
}

#[test]
fn state_that_is_divided_wrongly_is_noticed() {
    mutant::assert_caught("sessions-go-to-one-child", each_descendant_replies_to_a_retry_for_its_own_keys);
    let test = descendants_report_each_increment_of_a_resolved_request_once;
    mutant::assert_caught("both-children-report-increments", test);
    let test = each_table_is_cut_by_its_own_seed_and_an_old_clear_deletes_nothing;
    mutant::assert_caught("namespaces-go-to-one-child", test);
}
