//! How exact the answers of `dkc top --last` are, and what they cost.
//!
//! The shards have the sizes that a server gives them: 4 shards as with one store, and 12 as with three. Their merged answer
//! is compared with an exact count of all keys, and a wrong bound ends the benchmark.
//! Beside it is classic Space-Saving (Metwally, Agrawal, El Abbadi 2005) with 4,096 counters, which sees only the
//! increments of the window: once with one sketch for the whole window, and once with a sketch for each minute, because
//! only these can answer for any window. The columns of each are:
//!
//! - **found**: how many of the keys that rose most are listed;
//! - **error**: which part of a listed rise is uncertain according to the answer itself, on average;
//! - **others**: by how much any other key rose at most, according to the answer.
//!
//! The keys have a Zipf distribution, and large counts from before the window. 5 % of the increments go to 50 keys that were
//! rare before. They begin to rise with the window, or in its middle. With only 1,000 keys the answers have to be exact.
//!
//! In test mode (`cargo test --benches`) there are only a few thousand keys.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a benchmark reads clocks")]

mod filter;
mod mode;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use dkc::cluster::FoundingMap;
use dkc::counters::{Counters, CountersConfig, Increment};
use dkc::types::ids::{Index, KeyHash, NodeId, UnixSeconds};
use dkc::types::limits::APPLY_CHUNK_KEYS;
use dkc::types::prng::{Prng, mix};
use mode::is_measuring;

/// Counters of classic Space-Saving.
const MEMBERS: usize = 4_096;
/// Shards of the servers that are measured.
const SHARDS: [u32; 2] = [4, 12];
/// In the middle of an hour, so that an hour's window consists of minutes.
const FIRST_MINUTE: UnixSeconds = UnixSeconds(1_800_001_800);

/// How much to measure.
struct Scale {
    keys: u32,
    /// Increments of a minute: if it is the whole window, and if it is one of 60.
    minutes: [usize; 2],
    /// Keys of the tables for which the time of an increment is measured.
    large: u32,
    pairs: usize,
}

/// The numbers of the keys that are incremented in a minute.
struct Minute {
    start: UnixSeconds,
    numbers: Vec<u32>,
}

impl Minute {
    /// The keys of each second.
    fn seconds(&self) -> impl Iterator<Item = (UnixSeconds, Vec<[u8; 16]>)> {
        let keys = self.numbers.chunks(self.numbers.len().div_ceil(60)).map(|some| lay_out(some.iter().copied()));
        (self.start.0..).map(UnixSeconds).zip(keys)
    }
}

/// The keys that rose most.
struct Answer {
    /// The number, rise and error of each key, the highest rise first.
    rows: Vec<(u32, u64, u64)>,
    unlisted_max: u64,
}

/// Classic Space-Saving: a key without a counter takes over the lowest one, whose count becomes its error.
#[derive(Default)]
struct Classic {
    /// The count and the error of each key.
    counters: HashMap<u32, (u64, u64)>,
    /// The keys in the order of their counts.
    order: BTreeSet<(u64, u32)>,
}

impl Classic {
    fn increment(&mut self, number: u32) {
        let (count, error) = match self.counters.remove(&number) {
            Some(known) => known,
            None if self.counters.len() < MEMBERS => (0, 0),
            None => {
                let (lowest, replaced) = self.order.pop_first().expect("all counters are in use");
                self.counters.remove(&replaced);
                (lowest, lowest)
            }
        };
        self.order.remove(&(count, number));
        self.order.insert((count + 1, number));
        self.counters.insert(number, (count + 1, error));
    }

    /// A key without a counter rose by at most this.
    fn lowest(&self) -> u64 {
        if self.counters.len() < MEMBERS { 0 } else { self.order.first().map_or(0, |(count, _)| *count) }
    }

    /// The keys that rose most during all these sketches together.
    fn top(sketches: &[Classic], k: usize) -> Answer {
        let lowest = sketches.iter().map(Classic::lowest).sum();
        // By how much each rose, at most and at least.
        let mut bounds = BTreeMap::new();
        for sketch in sketches {
            for (&number, (count, error)) in &sketch.counters {
                let (most, least) = bounds.entry(number).or_insert((lowest, 0));
                (*most, *least) = (*most + count - sketch.lowest(), *least + count - error);
            }
        }
        let mut rows: Vec<_> = bounds.into_iter().map(|(number, (most, least))| (number, most, most - least)).collect();
        rows.sort_by_key(|&(_, rise, _)| Reverse(rise));
        let unlisted_max = rows.get(k).map_or(lowest, |&(_, rise, _)| rise);
        rows.truncate(k);
        Answer { rows, unlisted_max }
    }
}

/// Numbers with a Zipf distribution: the weight of number n is 1 / (n + 1)^exponent. With exponent 0 all are equally likely.
struct Zipf {
    bounds: Vec<f64>,
}

impl Zipf {
    fn new(keys: u32, exponent: f64) -> Zipf {
        let mut sum = 0.0;
        let mut bound = |rank: u32| {
            sum += f64::from(rank).powf(-exponent);
            sum
        };
        Zipf { bounds: (1..=keys).map(&mut bound).collect() }
    }

    fn draw(&self, prng: &mut Prng) -> u32 {
        let unit = (prng.bits() >> 11) as f64 / (1u64 << 53) as f64;
        let at = unit * self.bounds[self.bounds.len() - 1];
        self.bounds.partition_point(|&bound| bound <= at) as u32
    }
}

/// Keys of 16 bytes, one after another. The last bytes are the number.
fn lay_out(numbers: impl IntoIterator<Item = u32>) -> Vec<[u8; 16]> {
    let key = |number: u32| (u128::from(mix(number.into())) << 64 | u128::from(number)).to_be_bytes();
    numbers.into_iter().map(key).collect()
}

/// The counters of all shards of a server.
struct Server {
    map: FoundingMap,
    shards: Vec<Counters>,
}

impl Server {
    fn empty(shards: u32) -> Server {
        let map = FoundingMap::even(0, NodeId(1), 1, shards);
        let shard = |position| Counters::new(CountersConfig::of_shard(map.range(position), 0, map.shards.len()));
        Server { shards: (0..map.shards.len()).map(shard).collect(), map }
    }

    /// All keys have large counts from before the first minute.
    fn filled(shards: u32, keys: u32, time: Option<UnixSeconds>) -> Server {
        let (mut server, mut prng) = (Server::empty(shards), Prng::new(1));
        for start in (0..keys).step_by(4_096) {
            let keys = lay_out(start..keys.min(start + 4_096));
            let mut parts = server.split(&keys);
            parts.iter_mut().flatten().for_each(|increment| increment.delta = prng.below(1 << 30) as i64);
            server.apply(time, &parts);
        }
        server
    }

    /// The increments of each shard.
    fn split<'a>(&self, keys: &'a [[u8; 16]]) -> Vec<Vec<Increment<'a>>> {
        let mut parts = vec![Vec::new(); self.shards.len()];
        for key in keys {
            let hash = KeyHash::of(0, key);
            parts[self.map.position_of(hash)].push(Increment { hash, key, delta: 1 });
        }
        parts
    }

    /// Applies them in log entries of 32 increments.
    fn apply(&mut self, time: Option<UnixSeconds>, parts: &[Vec<Increment<'_>>]) {
        let mut outcomes = Vec::with_capacity(APPLY_CHUNK_KEYS);
        for (counters, part) in self.shards.iter_mut().zip(parts) {
            for batch in part.chunks(APPLY_CHUNK_KEYS) {
                outcomes.clear();
                counters.begin_entry(Index(0), time);
                counters.apply_batch(batch, &mut outcomes);
            }
        }
    }

    /// Applies a minute, and closes it.
    fn count(&mut self, minute: &Minute) {
        minute.seconds().for_each(|(time, keys)| self.apply(Some(time), &self.split(&keys)));
        let next = Some(UnixSeconds(minute.start.0 + 60));
        self.shards.iter_mut().for_each(|counters| counters.begin_entry(Index(0), next));
    }

    /// Merges the lists of all shards as a gateway does. Also returns the sum of all increments of the window.
    fn top(&self, k: usize, from: UnixSeconds) -> (Answer, i128) {
        let tops: Vec<_> =
            self.shards.iter().map(|counters| counters.top_recent(k, from..=UnixSeconds(u64::MAX))).collect();
        assert!(tops.iter().all(|top| top.since == from), "the whole window");
        let mut all: Vec<_> = tops.iter().flat_map(|top| top.keys.iter().zip(&top.rises).zip(&top.errors)).collect();
        all.sort_by_key(|&((key, rise), _)| (Reverse(rise), key));
        let number = |key: &[u8]| u32::from_be_bytes(*key.last_chunk().expect("16 bytes"));
        let mut rows: Vec<_> =
            all.iter().map(|&((key, &rise), &error)| (number(key), rise as u64 + error, error)).collect();
        let cut = rows.drain(k.min(rows.len())..).map(|(_, rise, _)| rise);
        let unlisted_max = cut.chain(tops.iter().map(|top| top.unlisted_max)).max().unwrap_or(0);
        (Answer { rows, unlisted_max }, tops.iter().map(|top| top.total).sum())
    }
}

/// Checks the bounds of an answer, and returns its columns of the table.
fn judge(answer: &Answer, rises: &[u64], k: usize) -> String {
    let mut unlisted = rises.to_vec();
    for &(number, rise, error) in &answer.rows {
        let exact = std::mem::take(&mut unlisted[number as usize]);
        assert!((rise - error..=rise).contains(&exact), "key {number} rose by {exact}, not {rise} - {error}");
    }
    let highest = unlisted.into_iter().max().unwrap_or(0);
    assert!(highest <= answer.unlisted_max, "a key that is not listed rose by {highest}");
    let mut sorted = rises.to_vec();
    let (_, last, _) = sorted.select_nth_unstable_by_key(k - 1, |rise| Reverse(*rise));
    let found = answer.rows.iter().filter(|(number, ..)| rises[*number as usize] >= *last).count();
    let errors = answer.rows.iter().map(|&(_, rise, error)| error as f64 / rise as f64);
    let error = 100.0 * errors.sum::<f64>() / answer.rows.len() as f64;
    format!("{found:>5} {error:>7.3} % {:>6}", answer.unlisted_max)
}

/// Applies the minutes, and compares the answers for a window of those since `from`. Returns the time of
/// an answer of the first server in milliseconds.
fn compare(window: &str, servers: &mut [Server; 2], minutes: &[Minute], from: UnixSeconds, k: usize) -> f64 {
    let keys = minutes.iter().flat_map(|minute| &minute.numbers).max().map_or(0, |number| *number as usize + 1);
    let (mut rises, mut whole, mut by_minute) = (vec![0; keys.max(k)], [Classic::default()], Vec::new());
    for minute @ Minute { start, numbers } in minutes {
        servers.iter_mut().for_each(|server| server.count(minute));
        if *start < from {
            continue;
        }
        let mut sketch = Classic::default();
        for &number in numbers {
            rises[number as usize] += 1;
            whole[0].increment(number);
            sketch.increment(number);
        }
        by_minute.push(sketch);
    }
    let mut millis = Vec::new();
    for _ in 0..9 {
        let begin = processor_nanos();
        std::hint::black_box(servers[0].top(k, from));
        millis.push((processor_nanos() - begin) as f64 / 1e6);
    }
    let [few, many] = servers.each_ref().map(|server| {
        let (answer, total) = server.top(k, from);
        assert_eq!(total, i128::from(rises.iter().sum::<u64>()), "the whole window");
        answer
    });
    let columns = [few, many, Classic::top(&whole, k), Classic::top(&by_minute, k)].map(|one| judge(&one, &rises, k));
    println!("{window:<32}{}", columns.join(" |"));
    median(millis)
}

/// The minutes of a window. If `is_late`, the 50 keys begin to rise in its middle.
fn window(numbers: Range<u64>, increments: usize, is_late: bool, zipf: &Zipf, prng: &mut Prng) -> Vec<Minute> {
    let total = (numbers.end - numbers.start) as usize * increments;
    let (from, one_of) = if is_late { (total / 2, 10) } else { (0, 20) };
    let mut draw = |at: usize| {
        let is_trending = at >= from && prng.chance(1, one_of);
        if is_trending { zipf.bounds.len() as u32 / 2 + prng.below(50) as u32 } else { zipf.draw(prng) }
    };
    let drawn: Vec<u32> = (0..total).map(&mut draw).collect();
    let minute = |(number, drawn): (u64, &[u32])| Minute {
        start: UnixSeconds(FIRST_MINUTE.0 + 60 * number),
        numbers: drawn.to_vec(),
    };
    numbers.zip(drawn.chunks(increments)).map(minute).collect()
}

/// Windows of a minute and of an hour.
fn windows(scale: &Scale) {
    let mut millis = Vec::new();
    for exponent in [0.8, 0.99, 1.2] {
        let (zipf, mut prng) = (Zipf::new(scale.keys, exponent), Prng::new(2));
        let mut servers = SHARDS.map(|shards| Server::filled(shards, scale.keys, Some(FIRST_MINUTE)));
        let mut first = 1;
        for (is_late, since) in [(false, ""), (true, ", from the middle")] {
            for (length, name, increments) in [(1, "a minute", scale.minutes[0]), (60, "an hour", scale.minutes[1])] {
                let minutes = window(first..first + length, increments, is_late, &zipf, &mut prng);
                first += length;
                let name = format!("{exponent}, {name}{since}");
                let time = compare(&name, &mut servers, &minutes, minutes[0].start, 100);
                millis.extend((length > 1).then_some(time));
            }
        }
    }
    println!("top_recent for an hour took {:.2} ms in {} shards together", median(millis), SHARDS[0]);
}

/// With 1,000 keys, all are listed without an error.
fn few_keys(scale: &Scale) {
    let mut servers = SHARDS.map(|shards| Server::filled(shards, 1_000, Some(FIRST_MINUTE)));
    let minutes = window(1..61, scale.minutes[1], false, &Zipf::new(1_000, 0.8), &mut Prng::new(4));
    compare("0.8, an hour, all of 1,000 keys", &mut servers, &minutes, minutes[0].start, 1_000);
    for (answer, _) in servers.map(|server| server.top(1_000, minutes[0].start)) {
        assert!(answer.unlisted_max == 0 && answer.rows.iter().all(|(.., error)| *error == 0), "few keys are exact");
    }
}

/// The time of an increment if entries have a time, and if they have none and no window is kept. Two servers take turns
/// each second. The rates are those of all shards together.
fn cost(scale: &Scale, shards: u32) {
    let mut contenders = [None, Some(FIRST_MINUTE)].map(|time| Server::filled(shards, scale.large, time));
    let (mut prng, mut minute) = (Prng::new(3), Minute { start: FIRST_MINUTE, numbers: Vec::new() });
    for (name, exponent) in [("equally frequent keys", 0.0), ("Zipf 0.99", 0.99)] {
        let zipf = Zipf::new(scale.large, exponent);
        for count in [1, 10, 50].map(|times| times * scale.minutes[0]) {
            minute.numbers = (0..count).map(|_| zipf.draw(&mut prng)).collect();
            let mut pairs = Vec::new();
            for _ in 0..scale.pairs {
                minute.start.0 += 60;
                let mut nanos = [0.0; 2];
                for (turn, (time, keys)) in minute.seconds().enumerate() {
                    let parts = contenders[0].split(&keys);
                    for contender in [turn % 2, 1 - turn % 2] {
                        let begin = processor_nanos();
                        contenders[contender].apply((contender == 1).then_some(time), &parts);
                        nanos[contender] += (processor_nanos() - begin) as f64 / count as f64;
                    }
                }
                pairs.push(nanos);
            }
            let [without, with] = [0, 1].map(|contender| median(pairs.iter().map(|pair| pair[contender]).collect()));
            let ratio = median(pairs.iter().map(|pair| pair[1] / pair[0]).collect());
            println!(
                "{shards} shards, {count} a minute, {name}: {without:.1} ns, with a time {with:.1} ns (x {ratio:.2})"
            );
        }
    }
}

/// Processor time of this thread. Other threads on the same core do not count.
fn processor_nanos() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn main() {
    if filter::matches_nothing(&["recent"]) {
        return;
    }
    let scale = if is_measuring() {
        Scale { keys: 2_000_000, minutes: [1_000_000, 100_000], large: 8_000_000, pairs: 3 }
    } else {
        Scale { keys: 20_000, minutes: [10_000, 1_000], large: 20_000, pairs: 1 }
    };
    let [few, many] = SHARDS.map(|shards| format!("{shards} shards"));
    println!("{:<32}{few:>22} |{many:>22} |{:>22} |{:>22}", "", "classic", "classic, by minutes");
    println!("{:<32}{}", "Zipf exponent, window", ["found     error others"; 4].join(" |"));
    windows(&scale);
    few_keys(&scale);
    SHARDS.into_iter().for_each(|shards| cost(&scale, shards));
}
