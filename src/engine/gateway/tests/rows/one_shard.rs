//! Which parts the requests about a one-shard namespace take. `expiry::one_shard` checks their replies.

use super::read;
use crate::gateway::tests::*;
use dkc_types::ids::HashRange;
use dkc_types::ranking::{Around, Place, Positions, RankWindow, Ranking, TieOrder, Wanted};
use dkc_wire::calls::AnyControl;
use dkc_wire::calls::rankings::{RankingList, ReadRankings};
use dkc_wire::calls::rows::WantedRows;
use dkc_wire::client::ScanRequest;

const SCOPE: Scope = Scope { namespace: NamespaceId(1), at: None };

type Encode = Box<dyn Fn(&mut Encoder, &mut Vec<u8>)>;

fn subject(shards: u32, is_one_shard: bool) -> Subject {
    let mut state = ClusterState::default();
    state.raise_level(FormatLevel::NEWEST);
    let namespace = Namespace { name: "board".into(), is_one_shard, ..Namespace::default() };
    state.apply(&ClusterCommand::Change(ClusterChange::CreateNamespace(namespace))).expect("created");
    let mut subject = Subject::of(FoundingMap::even(9, NodeId(1), 2, shards), 0);
    subject.gateway.cluster_changed(&Arc::new(state));
    subject.greet()
}

/// Ranks, ranges, the rows around a key, counts by score, sizes, tops and prefixes.
fn reads() -> Vec<Encode> {
    let call = |call: AnyControl| -> Encode { Box::new(move |encoder, out| encoder.control(out, 1, &call)) };
    let keys = PackedKeys { bytes: b"ann".to_vec(), ends: vec![3] };
    let ranges = [(0, 10), (75_000, 25), (-10, 10), (-75_000, 25)];
    let queries = [Place::Key(0), Place::Count(5)]
        .map(|place| Wanted::Positions(Positions { keys: keys.clone(), places: vec![place] }.into()))
        .into_iter()
        .chain([Wanted::Around(
            Around { key: keys.bytes.clone(), count: None, before: 5, after: 5, counts: Bounds::NONE }.into(),
        )])
        .chain(ranges.map(|(start, rows)| Wanted::Range { start, rows }));
    let list = |queries: Vec<Wanted>| {
        call(
            ReadRankings { ties: TieOrder::Descending, queries: queries.into_iter().map(|one| (SCOPE, one)).collect() }
                .into(),
        )
    };
    let rows = ranges.map(|(start, rows)| WantedRows::Range { start, rows }).into_iter();
    let rows = rows.chain([WantedRows::Key(b"ann".to_vec()), WantedRows::Prefix(b"a".to_vec())]);

    let mut all: Vec<Encode> = queries.clone().map(|wanted| list(vec![wanted])).collect();
    all.push(list(queries.collect()));
    all.extend(rows.map(|wanted| call(read(SCOPE.namespace, TieOrder::Ascending, wanted).into())));
    for k in [10, 10_000] {
        all.push(Box::new(move |encoder, out| encoder.within(SCOPE).top_k(out, 1, k, ReadConsistency::Linearizable)));
    }
    all.push(Box::new(|encoder, out| encoder.within(SCOPE).size(out, 1, ReadConsistency::Linearizable)));
    all
}

/// What a shard with many keys might answer.
fn answer(body: &PartBody) -> PartResult {
    match body.unscoped() {
        PartBody::Rankings(list) => {
            let large = |(_, wanted): &(_, Wanted)| Ok(Ranking { total: 200_000, ..Ranking::of_nothing(wanted) });
            PartResult::Rankings(RankingList(list.queries.iter().map(large).collect()))
        }
        PartBody::Rank(_) => {
            PartResult::Ranked(Box::new(RankWindow { total: 200_000, count: Some(5), ..RankWindow::default() }))
        }
        PartBody::Prefix { .. } => PartResult::Matches(Some(Box::default())),
        PartBody::TopK { .. } => PartResult::Top {
            index: Index(1),
            age_micros: 0,
            keys: PackedKeys::default(),
            counts: Vec::new(),
            exhausted: false,
            totals: Default::default(),
            highest_due: None,
            window: None,
            expiring: 0,
        },
        other => panic!("{other:?}"),
    }
}

impl Subject {
    /// The only part that the gateway has sent. Its shard must own the namespace.
    fn only_part(&mut self) -> PartRequest {
        let (replies, mut parts) = self.output();
        assert!(replies.is_empty() && parts.len() == 1, "{replies:?} {parts:?}");
        let range = self.gateway.view.config.founding_map.range_of(parts[0].shard).expect("a shard");
        assert!(range.contains(HashRange::of_one_shard(SCOPE.namespace.routing_seed(9)).first));
        parts.remove(0)
    }
}

#[test]
fn every_read_takes_one_part_and_one_more_for_each_split_that_it_meets() {
    for (shards, splits) in [4, 48, 192].into_iter().flat_map(|shards| [(shards, 0), (shards, 4)]) {
        for encode in reads() {
            let mut subject = subject(shards, true);
            subject.send(encode);
            for _ in 0..splits {
                let PartRequest { ticket, shard, body, .. } = subject.only_part();
                subject.gateway.on_reply(PartReply { ticket, shard, body: PartResult::Split { body: Box::new(body) } });
            }
            let PartRequest { ticket, shard, body, .. } = subject.only_part();
            subject.gateway.on_reply(PartReply { ticket, shard, body: answer(&body) });
            let (replies, parts) = subject.output();
            assert!(
                parts.is_empty() && matches!(replies[..], [(_, Reply::Call(_) | Reply::TopK(_))]),
                "{body:?}: {replies:?}"
            );
        }
    }
}

#[test]
fn a_write_of_many_keys_takes_one_part() {
    let mut subject = subject(48, true);
    subject.encoder.within(SCOPE);
    subject.increment(1, &keys(500));
    subject.only_part();
}

#[test]
fn a_scan_asks_only_the_shard_of_the_namespace() {
    for (is_one_shard, asked) in [(true, 1), (false, 4)] {
        let mut subject = subject(4, is_one_shard);
        for shard in (1..=4).map(ShardId) {
            let scan = ScanRequest { shard, scan: 1, piece: 0, cursor: 0 };
            subject.send(|encoder, out| encoder.within(SCOPE).scan(out, shard.0.into(), &scan, &[]));
        }
        let (replies, parts) = subject.output();
        assert_eq!((parts.len(), replies.len()), (asked, 4 - asked));
        assert!(
            replies.iter().all(|(_, reply)| matches!(reply, Reply::Scan(piece) if piece.last && piece.keys.is_empty()))
        );
    }
}
