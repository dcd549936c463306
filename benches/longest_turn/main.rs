//! The longest turns of a core under heavy loads, for `cargo xtask instructions --turns`, which counts their
//! instructions.
//!
//! `cargo bench --bench longest_turn -- SCENARIO KEYS SHARDS NAMESPACES [TURN...]`
//!
//! Counting all turns would take an hour. But every run has the same turns. So without `TURN`, the scenario runs a few
//! times, and a line is printed for each turn that may be the longest of its load: by its CPU time, which is the least of
//! all runs, or by the work that was charged. With `TURN`, it runs once, and callgrind counts these turns.
//! A `TURN` is a number, or the name of a load for all of its turns.
//!
//! Without a scenario it does a little of each.

#[path = "../capacity/callgrind.rs"]
mod callgrind;
mod loads;
mod node;

use std::cmp::Reverse;

use loads::Size;
use node::{Counted, Node, Turn};

/// How often a scenario runs to find the candidates. Other programs rarely slow down the same turn each time.
const RUNS: usize = 3;
/// The candidates of a load: this many by CPU time, and the one with the most work.
const SLOWEST_TURNS: usize = 3;

type Scenario = fn(&mut Node, Size);

const SCENARIOS: [(&str, Scenario); 2] = [("keys", loads::keys), ("sets", loads::sets)];

fn run(scenario: Scenario, size: Size, counted: Counted) -> Vec<Turn> {
    let mut node = Node::start(size.shards, counted);
    scenario(&mut node, size);
    node.turns
}

/// The turns of a scenario, each with its least CPU time.
fn fastest_turns(scenario: Scenario, size: Size) -> Vec<Turn> {
    let mut turns = run(scenario, size, Counted::default());
    for _ in 1..RUNS {
        let again = run(scenario, size, Counted::default());
        let identity = |turn: &Turn| (turn.number, turn.work);
        assert!(turns.iter().map(identity).eq(again.iter().map(identity)), "every run has the same turns");
        turns.iter_mut().zip(again).for_each(|(turn, again)| turn.cpu_nanos = turn.cpu_nanos.min(again.cpu_nanos));
    }
    turns
}

fn print(Turn { number, load, cpu_nanos, work, costliest_job }: &Turn) {
    println!("{load} {number} {work} {costliest_job} {}", cpu_nanos / 1_000);
}

/// Prints the turns that may be the longest of their load, in the order in which they ran.
fn print_candidates(turns: &[Turn]) {
    for of_load in turns.chunk_by(|one, next| one.load == next.load) {
        let mut candidates: Vec<&Turn> = of_load.iter().collect();
        candidates.sort_by_key(|turn| Reverse(turn.cpu_nanos));
        candidates.truncate(SLOWEST_TURNS);
        candidates.extend(of_load.iter().max_by_key(|turn| turn.work));
        candidates.sort_by_key(|turn| turn.number);
        candidates.dedup_by_key(|turn| turn.number);
        candidates.into_iter().for_each(print);
    }
}

fn main() {
    let mut words = std::env::args().skip(1).filter(|word| !word.starts_with('-'));
    let Some(name) = words.next() else {
        let size = Size { keys: 2_000, shards: 2, namespaces: 3 };
        return SCENARIOS.iter().for_each(|(_, scenario)| print_candidates(&run(*scenario, size, Counted::default())));
    };
    // Cargo passes the filter of `cargo bench FILTER` to this program, too.
    let Some((_, scenario)) = SCENARIOS.into_iter().find(|(known, _)| *known == name) else {
        return println!("nothing to run for {name:?}");
    };
    let numbers = words.by_ref().take(3).filter_map(|word| word.parse().ok()).collect::<Vec<usize>>();
    let [keys, shards, namespaces] = numbers[..] else {
        return println!("nothing to run: a scenario needs the numbers KEYS SHARDS NAMESPACES");
    };
    let size = Size { keys, shards: shards as u32, namespaces };

    let mut counted = Counted::default();
    for word in words {
        match word.parse() {
            Ok(number) => counted.turns.insert(number),
            Err(_) => counted.loads.insert(word),
        };
    }

    if counted.is_empty() {
        print_candidates(&fastest_turns(scenario, size));
    } else {
        let turns = run(scenario, size, counted.clone());
        turns.iter().filter(|turn| counted.contains(turn)).for_each(print);
    }
}
