//! `cargo xtask instructions --turns`: counts the instructions of the longest turn under each load, and fails if more
//! keys, shards or namespaces lengthen it.
//!
//! `benches/longest_turn` first names the turns that may be the longest. Then it runs again under callgrind, which counts
//! only these. The choice depends on CPU times, so it can miss the longest turn. If a load seems to grow, all of its turns
//! are counted at both sizes, and these counts decide.
//!
//! The check allows for one trim of the trend sketch. Its cost depends on the size of the sketch, not on the keys, and by
//! chance it falls into a full turn at one size only.

use crate::executables::benchmark;
use crate::process::output;
use anyhow::{Context, Result, ensure};
use std::fs;

/// Where the profiles are written.
const PROFILES: &str = "target/longest_turn";
/// A size is multiplied by this, and may lengthen the longest turn by that many percent.
const FACTOR: u64 = 4;
const GROWTH_PERCENT_MAX: f64 = 25.0;
/// The function that trims the trend sketch, and the cost of one trim.
const TRIM_FUNCTION: &str = "drop_members";
const TRIM_INSTRUCTIONS: u64 = 1_000_000;
const SIZE_NAMES: [&str; 3] = ["keys", "shards", "namespaces"];
/// Each scenario, with its base sizes. A size of 0 does not apply.
const SCENARIOS: [(&str, [u64; 3]); 2] = [("keys", [250_000, 4, 0]), ("sets", [20_000, 4, 250])];

/// A turn that may be the longest of its load.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Turn {
    load: String,
    number: String,
    work: u64,
    costliest_job: String,
    cpu_micros: u64,
    instructions: u64,
    /// Whether it has trimmed the trend sketch.
    has_trim: bool,
    /// The path of its profile, for `callgrind_annotate`.
    profile: String,
}

impl Turn {
    /// Its instructions without one trim of the sketch. Turns are compared by these.
    fn without_trim(&self) -> u64 {
        self.instructions.saturating_sub(if self.has_trim { TRIM_INSTRUCTIONS } else { 0 }).max(1)
    }
}

pub(super) fn run() -> Result<()> {
    fs::create_dir_all(PROFILES).with_context(|| format!("cannot create {PROFILES}"))?;
    let program = benchmark("longest_turn")?.to_string_lossy().into_owned();
    let mut grown = Vec::new();
    for (scenario, base_sizes) in SCENARIOS {
        let base = longest_turns(&program, scenario, base_sizes)?;
        base.iter().for_each(|turn| println!("{}: {}", turn.load, describe(turn)));

        for (position, size_name) in SIZE_NAMES.iter().enumerate().filter(|(position, _)| base_sizes[*position] > 0) {
            let mut sizes = base_sizes;
            sizes[position] *= FACTOR;
            let name = |turn: &Turn| format!("{} with {FACTOR} times the {size_name}", turn.load);
            let mut suspects = Vec::new();
            for (before, turn) in base.iter().zip(longest_turns(&program, scenario, sizes)?) {
                let percent = growth_percent(before, &turn);
                println!("{}: {percent:+.0} %, {}", name(&turn), describe(&turn));
                suspects.extend((percent > GROWTH_PERCENT_MAX).then_some(before.load.as_str()));
            }
            if suspects.is_empty() {
                continue;
            }

            // The candidates may have missed the longest turn at either size.
            let exact = |sizes| {
                let profiles = format!("all-for-{size_name}");
                count(&program, scenario, sizes, &suspects, &profiles).map(|turns| longest_of_each_load(&turns))
            };
            for (before, turn) in exact(base_sizes)?.iter().zip(exact(sizes)?) {
                let percent = growth_percent(before, &turn);
                println!("{}, all turns: {percent:+.0} %, {} instructions", name(&turn), turn.instructions);
                if percent > GROWTH_PERCENT_MAX {
                    grown.push(format!("{}: compare {} with {}", name(&turn), before.profile, turn.profile));
                }
            }
        }
    }

    let grown = grown.join("\n");
    ensure!(grown.is_empty(), "turns grow by over {GROWTH_PERCENT_MAX} %; see why with callgrind_annotate:\n{grown}");
    Ok(())
}

fn describe(Turn { instructions, cpu_micros, work, costliest_job, .. }: &Turn) -> String {
    format!("{instructions} instructions, {cpu_micros} µs, work {work}, mostly {costliest_job}")
}

fn growth_percent(before: &Turn, after: &Turn) -> f64 {
    100.0 * (after.without_trim() as f64 / before.without_trim() as f64 - 1.0)
}

/// The longest of the candidates under each load of a scenario.
fn longest_turns(program: &str, scenario: &str, sizes: [u64; 3]) -> Result<Vec<Turn>> {
    let [keys, shards, namespaces] = sizes.map(|size| size.to_string());
    let timed = parse(&output(program, &[scenario, &keys, &shards, &namespaces])?)?;
    let numbers: Vec<&str> = timed.iter().map(|turn| turn.number.as_str()).collect();
    let mut turns = count(program, scenario, sizes, &numbers, "candidates")?;
    ensure!(
        turns.iter().map(|turn| turn.work).eq(timed.iter().map(|turn| turn.work)),
        "{scenario} {sizes:?}: the turns differ under valgrind; find what is not repeatable"
    );

    turns.iter_mut().zip(&timed).for_each(|(turn, timed)| turn.cpu_micros = timed.cpu_micros);
    Ok(longest_of_each_load(&turns))
}

/// Counts the instructions of the turns with these numbers or loads. The names of their profiles begin with `prefix`.
fn count(program: &str, scenario: &str, sizes: [u64; 3], selected: &[&str], prefix: &str) -> Result<Vec<Turn>> {
    let sizes = sizes.map(|size| size.to_string());
    let arguments = [scenario, &sizes[0], &sizes[1], &sizes[2]];
    let profiles = format!("{PROFILES}/{prefix}-{}", arguments.join("-"));
    let out_file = format!("--callgrind-out-file={profiles}");
    let options = ["-q", "--tool=callgrind", "--instr-atstart=no", &out_file, program];
    let mut turns = parse(&output("valgrind", &[&options[..], &arguments, selected].concat())?)?;
    for name in selected {
        ensure!(turns.iter().any(|turn| turn.number == *name || turn.load == *name), "{profiles} lacks {name}");
    }

    // Callgrind numbers the profiles of a run from 1.
    for (turn, number) in turns.iter_mut().zip(1..) {
        turn.profile = format!("{profiles}.{number}");
        let text = fs::read_to_string(&turn.profile);
        let text = text.with_context(|| format!("cannot read {}; is this x86-64?", turn.profile))?;
        let total = text.lines().find_map(|line| line.strip_prefix("totals: ")?.trim().parse().ok());
        turn.instructions = total.with_context(|| format!("{} has no count of instructions", turn.profile))?;
        turn.has_trim = text.contains(TRIM_FUNCTION);
    }
    Ok(turns)
}

/// The turn with the most instructions, but with the highest CPU time of its load.
fn longest_of_each_load(turns: &[Turn]) -> Vec<Turn> {
    let longest = |of_load: &[Turn]| {
        let cpu_micros = of_load.iter().map(|turn| turn.cpu_micros).max()?;
        Some(Turn { cpu_micros, ..of_load.iter().max_by_key(|turn| turn.without_trim())?.clone() })
    };
    turns.chunk_by(|one, next| one.load == next.load).filter_map(longest).collect()
}

fn parse(printed: &str) -> Result<Vec<Turn>> {
    let turn = |line: &str| {
        let [load, number, work, costliest_job, cpu_micros] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Turn {
            load: load.to_owned(),
            number: number.to_owned(),
            work: work.parse().ok()?,
            costliest_job: costliest_job.to_owned(),
            cpu_micros: cpu_micros.parse().ok()?,
            instructions: 0,
            has_trim: false,
            profile: String::new(),
        })
    };
    printed.lines().map(|line| turn(line).with_context(|| format!("the benchmark printed no turn: {line:?}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_trim_of_the_sketch_is_allowed_and_growth_with_the_keys_is_not() {
        let turn = |instructions, has_trim| Turn {
            instructions,
            has_trim,
            ..parse("old-keys 7 1 tables 1").unwrap().remove(0)
        };
        let grows = |before: Turn, after: &[Turn]| {
            growth_percent(&before, &longest_of_each_load(after)[0]) > GROWTH_PERCENT_MAX
        };
        let full = || turn(3_000_000, false);
        assert!(!grows(full(), &[turn(3_960_000, true)]));
        assert!(grows(full(), &[turn(4_920_000, true)]), "two trims, or a trim and a third more work");
        assert!(grows(full(), &[turn(3_960_000, true), turn(3_900_000, false)]), "a trim hides no other turn");
        assert!(grows(turn(3_960_000, true), &[turn(4_900_000, true)]), "both have a trim");
    }

    #[test]
    fn each_load_has_its_highest_count_and_its_highest_time() {
        let mut turns = parse("hour 7 4100 tables 900\nhour 9 4200 applying 800\nsplit 12 5000 tables 700").unwrap();
        turns.iter_mut().zip([30, 40, 20]).for_each(|(turn, instructions)| turn.instructions = instructions);
        let longest = longest_of_each_load(&turns);
        let shown: Vec<_> = longest.iter().map(|turn| (&turn.number[..], turn.instructions, turn.cpu_micros)).collect();
        assert_eq!(shown, [("9", 40, 900), ("12", 20, 700)]);
        assert!(parse("hour 7").is_err());
    }
}
