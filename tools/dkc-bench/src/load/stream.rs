//! The sequence of requests that a connection sends.
//!
//! It depends only on the seed and the connection's number. So nothing has to be stored to know what the counts must
//! be: the sequences are generated again.

use crate::load::distribution::{Sampler, Share};
use crate::load::mix::{Mix, Operation};
use crate::load::owners::Owners;
use crate::plan::Plan;
use dkc::types::keys::PackedKeys;
use dkc::types::prng::{Prng, mix};
use std::collections::BTreeMap;
use std::sync::Arc;

/// After this many keys of other stores, a connection concludes that its store owns none.
const OWNED_DRAWS_MAX: usize = 1 << 20;
/// The keys of token buckets have numbers from here on. A counter's key cannot be a bucket.
const BUCKET_NUMBERS_MIN: u64 = 1 << 63;

/// The operations of one connection, and the numbers of their keys.
#[derive(Clone, Debug)]
pub(crate) struct RequestStream {
    prng: Prng,
    mix: Mix,
    sampler: Sampler,
    batch: usize,
    store_filter: Option<StoreFilter>,
    /// With batches by shard: the numbers that were drawn for each shard and not sent yet, by whether they are buckets.
    by_shard: Option<BTreeMap<(usize, bool), Vec<u64>>>,
}

/// The filter of a connection that only sends keys of its own store.
#[derive(Clone, Debug)]
struct StoreFilter {
    owners: Arc<Owners>,
    /// The stores are divided into this many groups, and the connection has the one at `position`.
    groups: usize,
    position: usize,
    column: KeyColumn,
}

impl StoreFilter {
    /// `None` if the connection may send any key in any request.
    fn new(plan: &Plan, connection: usize) -> Option<StoreFilter> {
        // A single store owns all keys, so only batches by shard need their hashes.
        let owners = plan.owners.clone().filter(|owners| owners.stores() > 1 || plan.by_shard)?;
        // Connections are assigned to the stores in turn. If they are too few for batches by shard, each one also serves
        // other stores, through its own.
        let groups = if plan.by_shard { owners.stores().min(plan.connections) } else { owners.stores() };
        Some(StoreFilter { owners, groups, position: connection % groups, column: KeyColumn::new(plan) })
    }

    /// The position of a key's shard, if the connection sends the key.
    fn shard_of(&mut self, number: u64) -> Option<usize> {
        self.column.clear();
        self.column.push(number);
        let (shard, store) = self.owners.of_key(&self.column.keys().bytes);
        (store % self.groups == self.position).then_some(shard)
    }
}

impl RequestStream {
    /// The sequence of a connection, from its beginning.
    pub(crate) fn new(plan: &Plan, connection: usize) -> RequestStream {
        let share = Share { number: connection as u64, of: plan.connections as u64 };
        RequestStream {
            prng: Prng::new(plan.seed_of(connection as u64)),
            mix: plan.mix.clone(),
            sampler: Sampler::new(plan.distribution, plan.keys, share),
            batch: plan.batch,
            store_filter: StoreFilter::new(plan, connection),
            by_shard: plan.by_shard.then(BTreeMap::new),
        }
    }

    fn draw(&mut self, operation: Operation) -> Option<u64> {
        match self.store_filter {
            Some(_) => self.draw_owned(operation).map(|(_, number)| number),
            None => draw_number(&mut self.sampler, &mut self.prng, operation),
        }
    }

    /// Draws a key that passes the filter. Returns the position of its shard, and its number.
    fn draw_owned(&mut self, operation: Operation) -> Option<(usize, u64)> {
        let store_filter = self.store_filter.as_mut()?;
        // If there are very few keys, the store may own none of them.
        (0..OWNED_DRAWS_MAX).find_map(|_| {
            let number = draw_number(&mut self.sampler, &mut self.prng, operation)?;
            Some((store_filter.shard_of(number)?, number))
        })
    }

    /// Draws keys until one shard has a whole batch, as a producer does.
    fn draw_shard_batch(&mut self, operation: Operation) -> Option<Vec<u64>> {
        loop {
            let (shard, number) = self.draw_owned(operation)?;
            let numbers = self.by_shard.as_mut()?.entry((shard, operation == Operation::Throttle)).or_default();
            numbers.push(number);
            if numbers.len() == self.batch {
                return Some(std::mem::take(numbers));
            }
        }
    }

    /// The next request: returns its operation, and calls `each` with the number of each key. `None` if there are no
    /// more.
    #[inline]
    pub(crate) fn next(&mut self, mut each: impl FnMut(u64)) -> Option<Operation> {
        let operation = self.mix.draw(&mut self.prng);
        if operation == Operation::Top {
            return Some(operation);
        }
        if self.by_shard.is_some() {
            self.draw_shard_batch(operation)?.into_iter().for_each(each);
            return Some(operation);
        }
        if let Some(filter) = &self.store_filter
            && let Some(list) = filter.owners.listed_keys(filter.position, operation)
        {
            let first = first_number(operation);
            for _ in 0..self.batch {
                each(first + list.draw(&mut self.prng)?);
            }
            return Some(operation);
        }
        for position in 0..self.batch {
            match self.draw(operation) {
                Some(number) => each(number),
                // The last batch may be incomplete.
                None => return (position > 0).then_some(operation),
            }
        }
        Some(operation)
    }
}

/// The number of the next key of an operation.
#[inline]
fn draw_number(sampler: &mut Sampler, prng: &mut Prng, operation: Operation) -> Option<u64> {
    sampler.draw(prng, operation.writes()).map(|number| first_number(operation) + number)
}

/// The number of the first key of an operation.
#[inline]
pub(crate) fn first_number(operation: Operation) -> u64 {
    if operation == Operation::Throttle { BUCKET_NUMBERS_MIN } else { 0 }
}

/// The seed for a random stream. It is mixed twice, so that neighbouring seeds and streams begin at unrelated points of
/// the generator's single cycle.
pub(crate) fn stream_seed(seed: u64, stream: u64) -> u64 {
    mix(mix(seed.wrapping_add(1)).wrapping_add(stream + 1))
}

/// Bytes of a key that distinguish it from all other keys of the run.
pub(crate) const KEY_NAME_BYTES: usize = size_of::<u64>();

/// A column of keys, made from numbers. A key is the prefix, the number scrambled by a bijection, and padding that does
/// not repeat itself.
///
/// All keys of a run have the same length and prefix. So the column's memory is reused, and only the differing bytes
/// are written, which takes a store or two per key.
#[derive(Clone, Debug)]
pub(crate) struct KeyColumn {
    packed: PackedKeys,
    /// How many keys of `packed` are in use; the others are from an earlier request.
    count: usize,
    /// The prefix, and zeros for the rest of a key.
    blank: Vec<u8>,
    prefix_bytes: usize,
}

impl KeyColumn {
    /// An empty column for a plan's keys, which have room for [`KEY_NAME_BYTES`] after the prefix.
    pub(crate) fn new(plan: &Plan) -> KeyColumn {
        let mut blank = plan.prefix.clone().into_bytes();
        let prefix_bytes = blank.len();
        blank.resize(plan.key_bytes, 0);
        KeyColumn { packed: PackedKeys::default(), count: 0, blank, prefix_bytes }
    }

    /// Removes all keys.
    pub(crate) fn clear(&mut self) {
        self.count = 0;
    }

    /// Adds the key of a number. Distinct numbers have distinct keys.
    #[inline]
    pub(crate) fn push(&mut self, number: u64) {
        if self.count == self.packed.len() {
            self.packed.push(&self.blank);
        }
        let start = self.count * self.blank.len();
        self.count += 1;
        let key = &mut self.packed.bytes[start + self.prefix_bytes..start + self.blank.len()];
        let mut word = mix(number);
        let (whole, rest) = key.as_chunks_mut::<KEY_NAME_BYTES>();
        for chunk in whole {
            *chunk = word.to_le_bytes();
            word = mix(word.wrapping_add(1));
        }
        if !rest.is_empty() {
            rest.copy_from_slice(&word.to_le_bytes()[..rest.len()]);
        }
    }

    /// The keys of this request.
    pub(crate) fn keys(&mut self) -> &PackedKeys {
        if self.count < self.packed.len() {
            self.packed.ends.truncate(self.count);
            self.packed.bytes.truncate(self.count * self.blank.len());
        }
        &self.packed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn keys_are_distinct_and_have_prefix_and_length() {
        for (prefix, key_bytes) in [("", "8"), ("abc", "11"), ("abc", "16"), ("abc", "200")] {
            let plan = Plan::parse(&["--prefix", prefix, "--key-bytes", key_bytes]).expect("valid");
            let mut column = KeyColumn::new(&plan);
            (0..10_000).for_each(|number| column.push(number));
            let distinct: BTreeSet<Vec<u8>> = column.keys().iter().map(<[u8]>::to_vec).collect();
            assert_eq!(distinct.len(), 10_000);
            assert!(distinct.iter().all(|key| key.len() == plan.key_bytes && key.starts_with(prefix.as_bytes())));
        }
    }

    #[test]
    fn a_reused_key_column_equals_a_new_one() {
        let plan = Plan::parse(&["--prefix", "abc", "--key-bytes", "21"]).expect("valid");
        let keys = |column: &mut KeyColumn, numbers: std::ops::Range<u64>| {
            column.clear();
            numbers.for_each(|number| column.push(number));
            column.keys().clone()
        };
        let mut used = KeyColumn::new(&plan);
        for numbers in [0..100, 50..60, 0..0, 7..200] {
            assert_eq!(keys(&mut used, numbers.clone()), keys(&mut KeyColumn::new(&plan), numbers));
        }
    }

    fn numbers(arguments: &[&str], connection: usize, requests: usize) -> Vec<u64> {
        let mut stream = RequestStream::new(&Plan::parse(arguments).expect("valid"), connection);
        let mut numbers = Vec::new();
        for _ in 0..requests {
            stream.next(|number| numbers.push(number)).expect("no end");
        }
        numbers
    }

    #[test]
    fn streams_repeat_and_differ_between_connections_and_seeds() {
        let numbers = |seed: &str, connection| {
            let arguments =
                ["--seed", seed, "--distribution", "zipf:0.99", "--batch", "3", "--mix", "increment=2,top=1"];
            numbers(&arguments, connection, 100)
        };
        assert_eq!(numbers("1", 0), numbers("1", 0));
        let distinct: BTreeSet<Vec<u64>> =
            ["0", "1", "2"].iter().flat_map(|seed| (0..3).map(|connection| numbers(seed, connection))).collect();
        assert_eq!(distinct.len(), 9);
    }

    #[test]
    fn a_routed_connection_asks_only_for_what_its_store_owns() {
        let mut plan = Plan::parse(&["--route", "--connections", "4", "--batch", "5"]).expect("valid");
        plan.owners = Some(Arc::new(crate::load::owners::tests::halves()));
        let mut column = KeyColumn::new(&plan);
        let mut all = BTreeSet::new();
        for connection in 0..4 {
            let mut stream = RequestStream::new(&plan, connection);
            for _ in 0..50 {
                column.clear();
                stream.next(|number| column.push(number)).expect("no end");
                assert_eq!(column.keys().len(), 5);
                for key in column.keys().iter() {
                    assert_eq!(crate::load::owners::tests::halves().of_key(key).1, connection % 2);
                    all.insert(key.to_vec());
                }
            }
        }
        assert!(all.len() > 900, "drawn from a million");
        assert!(Plan::parse(&["--route", "--distribution", "sequential"]).is_err());
    }

    /// How often a routed connection sends each key in 100 requests.
    fn frequencies(plan: &Plan, owners: &Owners, connection: usize) -> BTreeMap<u64, f64> {
        let plan = Plan { owners: Some(Arc::new(owners.clone())), ..plan.clone() };
        let mut stream = RequestStream::new(&plan, connection);
        let mut counts = BTreeMap::new();
        for _ in 0..100 {
            stream.next(|number| *counts.entry(number).or_default() += 1.0).expect("no end");
        }
        counts
    }

    #[test]
    fn listed_keys_have_the_distribution_that_a_routed_connection_would_find_by_drawing() {
        let drawn = Owners::of(&crate::load::owners::tests::welcome(&[0, 1, 2, 1], 3)).expect("a map");
        // In the last two, hot keys are slightly likelier than the others, and less likely.
        for distribution in
            ["uniform", "zipf:0.2", "zipf:0.99", "zipf:1.5", "hot:0.1:0.9", "hot:0.5:0.51", "hot:0.5:0.2"]
        {
            for operation in [Operation::Get, Operation::Throttle] {
                let line =
                    format!("--route --prefix a --keys 300 --distribution {distribution} --op {}", operation.name());
                let plan = Plan::parse(&line.split(' ').collect::<Vec<_>>()).expect("valid");
                let listed = drawn.clone().with_listed_keys(&plan);
                for store in 0..3 {
                    assert!(listed.listed_keys(store, operation).is_some(), "{line}");
                    let [ours, theirs] = [&listed, &drawn].map(|owners| frequencies(&plan, owners, store));

                    // The chi-squared test for two samples of equal size. It tolerates five standard deviations.
                    let numbers: BTreeSet<_> = ours.keys().chain(theirs.keys()).collect();
                    let term = |number: &&u64| {
                        let [a, b] = [&ours, &theirs].map(|counts| counts.get(number).copied().unwrap_or(0.0));
                        (a - b).powi(2) / (a + b)
                    };
                    let chi_squared: f64 = numbers.iter().map(term).sum();
                    let freedom = numbers.len() as f64 - 1.0;
                    assert!(
                        chi_squared < freedom + 5.0 * (2.0 * freedom).sqrt(),
                        "{line}, store {store}: {chi_squared}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_single_store_gets_the_keys_of_an_unrouted_run_without_a_filter() {
        let arguments = ["--route", "--distribution", "zipf:0.99", "--mix", "get=1,throttle=1", "--batch", "3"];
        let plan = Plan::parse(&arguments).expect("valid");
        let owners = Owners::of(&crate::load::owners::tests::welcome(&[0, 0], 1)).expect("a map");
        let owners = Some(Arc::new(owners.with_listed_keys(&plan)));
        let mut stream = RequestStream::new(&Plan { owners: owners.clone(), ..plan.clone() }, 2);
        assert!(stream.store_filter.is_none());

        let mut sent = Vec::new();
        (0..50).for_each(|_| _ = stream.next(|number| sent.push(number)));
        assert_eq!(sent, numbers(&arguments[1..], 2, 50));
        assert!(StoreFilter::new(&Plan { owners, by_shard: true, ..plan }, 2).is_some(), "its shards still differ");
    }

    #[test]
    fn batches_by_shard_reach_every_shard_with_any_number_of_connections() {
        let welcome = crate::load::owners::tests::welcome(&[0, 1, 2, 0, 1, 2, 0, 1], 3);
        let owners = Arc::new(Owners::of(&welcome).expect("a map"));
        for connections in [1, 2, 5] {
            let plan = Plan::parse(&["--connections", &connections.to_string(), "--batch", "5"]).expect("valid");
            let plan = Plan { by_shard: true, owners: Some(Arc::clone(&owners)), ..plan };
            let (mut column, mut shards) = (KeyColumn::new(&plan), BTreeSet::new());
            for connection in 0..connections {
                let mut stream = RequestStream::new(&plan, connection);
                for _ in 0..30 {
                    column.clear();
                    stream.next(|number| column.push(number)).expect("no end");
                    let owned: Vec<_> = column.keys().iter().map(|key| owners.of_key(key)).collect();
                    assert_eq!(owned, [owned[0]; 5]);
                    assert!(connections < 3 || owned[0].1 == connection % 3, "it goes to the shard's leader");
                    shards.insert(owned[0].0);
                }
            }
            assert_eq!(shards.len(), 8);
        }
    }

    #[test]
    fn in_sequence_the_last_request_has_what_is_left() {
        let arguments = ["--distribution", "sequential", "--keys", "10", "--batch", "4", "--connections", "2"];
        let mut stream = RequestStream::new(&Plan::parse(&arguments).expect("valid"), 1);
        let mut requests = Vec::new();
        loop {
            let mut numbers = Vec::new();
            match stream.next(|number| numbers.push(number)) {
                Some(operation) => requests.push((operation, numbers)),
                None => break,
            }
        }
        let increment = Operation::Increment;
        assert_eq!(requests, [(increment, vec![1, 3, 5, 7]), (increment, vec![9])]);
    }

    #[test]
    fn buckets_and_counters_have_different_keys_also_in_batches_by_shard() {
        let owners = Arc::new(crate::load::owners::tests::halves());
        let plain = Plan::parse(&["--mix", "event=1,throttle=1", "--keys", "9", "--batch", "5"]).expect("valid");
        for plan in [Plan { by_shard: true, owners: Some(owners), ..plain.clone() }, plain] {
            let mut stream = RequestStream::new(&plan, 0);
            for _ in 0..50 {
                let mut are_counters = Vec::new();
                let operation = stream.next(|number| are_counters.push(number < 9));
                assert_eq!(are_counters, [operation == Some(Operation::Event); 5]);
            }
        }
    }
}
