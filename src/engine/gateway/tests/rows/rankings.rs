//! Many queries in one request.

use super::*;
use dkc_types::ranking::{Around, Place, Positions, Ranking, Wanted};
use dkc_wire::calls::rankings::ReadRankings;

const SCOPE: Scope = Scope { namespace: NAMESPACE, at: None };

impl Cluster {
    fn send_queries(&mut self, queries: impl IntoIterator<Item = (Scope, Wanted)>) {
        let call = ReadRankings { ties: self.ties, queries: queries.into_iter().collect() }.into();
        self.subject.send(|encoder, out| encoder.control(out, 1, &call));
    }

    fn ask(&mut self, queries: &[Wanted], change: impl FnMut(&mut Cluster)) -> Vec<Ranking> {
        self.send_queries(queries.iter().map(|wanted| (SCOPE, wanted.clone())));
        answers(self.serve(change)).into_iter().map(|answer| answer.expect("it has a table")).collect()
    }

    fn check(&mut self, queries: &[Wanted]) {
        let found = self.ask(queries, |_| {});
        let rows: Vec<_> = self.all.iter().map(|(count, key)| (*count, &key[..])).collect();
        assert_eq!(found.len(), queries.len());
        for (found, wanted) in found.iter().zip(queries) {
            assert!(*found == model::answer(&rows, self.ties, wanted, false), "{wanted:?}: {found:?}");
        }
    }

    fn random_query(&mut self) -> Wanted {
        let total = self.all.len() as u64;
        let [(count, key), (_, other)] = [(); 2].map(|()| {
            self.all.get(self.prng.below(total + 1 + total / 8) as usize).cloned().unwrap_or((1, b"missing".to_vec()))
        });
        let [before, after] = [(); 2].map(|()| self.prng.below(60) as u32);
        match self.prng.below(5) {
            0 => Wanted::Range { start: i64::from(before) * [1, -1][after as usize % 2], rows: after + 1 },
            1 => Wanted::Range { start: self.prng.below(2 * total + 2) as i64 - total as i64, rows: after + 1 },
            2 => {
                let places = [Place::Count(count), Place::Row(count, 1), Place::Key(0)];
                let (keys, _) = columns(&[(0, key), (0, [b"x", &other[..]].concat()), (0, other)]);
                Wanted::Positions(Positions { keys, places: places[..before as usize % 4].to_vec() }.into())
            }
            3 => Wanted::Around(Around { key, count: None, before, after, counts: Bounds::NONE }.into()),
            _ => {
                let counts = Bounds { minimum: count - 1, maximum: count.saturating_add(1 << 36) };
                Wanted::Around(Around { key: Vec::new(), count: Some(count), before, after, counts }.into())
            }
        }
    }
}

fn answers(reply: Reply) -> Vec<Result<Ranking, ErrorCode>> {
    let Reply::Call(encoded) = reply else { panic!("{reply:?}") };
    RankingList::decode(&encoded).expect("valid").0
}

#[test]
fn each_query_gets_the_answer_of_the_sorted_table() {
    for seed in 0..80 {
        let mut cluster = Cluster::random(seed);
        let queries: Vec<_> = (0..=cluster.prng.below(12)).map(|_| cluster.random_query()).collect();
        cluster.check(&queries);
    }
}

#[test]
fn queries_share_their_parts() {
    let mut cluster = Cluster::new(1, 4, 20_000, |prng, _| prng.below(1 << 30) as i64);
    let pages: Vec<_> = (1..=15).map(|page| Wanted::Range { start: page * 1_300, rows: 25 }).collect();
    cluster.check(&pages);
    assert!(cluster.cost.0 <= 5 * 4, "{} parts", cluster.cost.0);
    cluster.check(&vec![Wanted::Range { start: 0, rows: 10 }; 100]);
    assert_eq!(cluster.cost.0, 4);
    cluster.check(&[(-10, 10), (-100, 10), (-3, 10)].map(|(start, rows)| Wanted::Range { start, rows }));
    assert_eq!(cluster.cost.0, 4);
}

/// Before each step, a key is added below all others. So a total shows when it was read.
#[test]
fn no_query_shows_an_older_state_than_an_earlier_one() {
    for seed in 0..60 {
        let mut cluster = Cluster::random(seed);
        let queries: Vec<_> = (0..8).map(|_| cluster.random_query()).collect();
        let found = cluster.ask(&queries, |cluster| {
            let number = cluster.all.len() as i64;
            cluster.all.push((-10 - number, format!("new{number}").into_bytes()));
            cluster.shards.clear();
        });
        let is_whole =
            |(found, wanted): &(&Ranking, &Wanted)| !matches!(wanted, Wanted::Positions(_)) && found.total > 0;
        let totals: Vec<_> = found.iter().zip(&queries).filter(is_whole).map(|(found, _)| found.total).collect();
        assert!(totals.is_sorted(), "seed {seed}: {totals:?}");
    }
}

#[test]
fn a_query_without_a_table_fails_by_itself() {
    let mut cluster = Cluster::new(1, 2, 10, |_, _| 1);
    let top = || Wanted::Range { start: 0, rows: 1 };
    let unknown = Scope { namespace: NamespaceId(99), at: None };
    cluster.send_queries([(unknown, top()), (SCOPE, top())]);
    assert!(matches!(answers(cluster.serve(|_| {}))[..], [Err(ErrorCode::Unavailable), Ok(Ranking { total: 10, .. })]));
    cluster.send_queries([(unknown, top())]);
    assert!(matches!(cluster.serve(|_| {}), Reply::Error { code: ErrorCode::Unavailable, .. }));
    cluster.check(&[top()]);
}

#[test]
fn early_answers_are_noticed() {
    mutant::assert_caught("merges-trust-the-first-share", each_query_gets_the_answer_of_the_sorted_table);
    mutant::assert_caught("queries-overtake-a-miss", no_query_shows_an_older_state_than_an_earlier_one);
}
