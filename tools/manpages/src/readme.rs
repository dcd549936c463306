//! Checks the commands and flags in the documents against the definitions of the command lines.

use super::programs;
use clap::Command;
use clap::error::ErrorKind;
use std::fs;
use std::path::Path;

/// The documents and folders with commands.
const PAGES: [&str; 7] = [
    "README.md",
    "docs",
    "tools/monitoring/README.md",
    "tools/monitoring/alerts.yml",
    "tests/README.md",
    "tests/it/network/README.md",
    "benches/README.md",
];
const MANIFEST: &str = include_str!("../../../Cargo.toml");
const MOVE_SCRIPT: &str = include_str!("../../clients/python/move_from_redis.py");

/// The text of all [`PAGES`].
fn pages() -> String {
    fn read(path: &Path) -> String {
        match fs::read_dir(path) {
            Ok(entries) => entries.map(|entry| read(&entry.expect("an entry").path())).collect(),
            Err(_) => fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display())),
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    PAGES.map(|path| read(&root.join(path))).concat()
}

/// Parses a command line that begins with the program's name.
fn check(words: &[&str]) {
    let program = programs().into_iter().find(|program| program.get_name() == words[0]);
    let parsed = program.unwrap_or_else(|| panic!("there is no program {}", words[0])).try_get_matches_from(words);
    if let Err(error) = parsed.map_err(|error| error.kind()) {
        assert_eq!(error, ErrorKind::DisplayHelp, "{words:?}");
    }
}

#[test]
fn the_commands_in_the_documents_exist() {
    let mut checked = 0;
    // Commands whose input or output is not shown have no prompt.
    let is_bare = |line: &str| line.starts_with("dkc ") && !line.starts_with("dkc = ");
    let pages = pages();
    let lines = pages.lines().filter_map(|line| line.strip_prefix("$ ").or(is_bare(line).then_some(line)));
    for command in lines.flat_map(|line| line.split("  #").next().unwrap_or_default().trim().split(" && ")) {
        let command = command.split(" > ").next().unwrap_or_default().replace("\"$event_time\"", "2026-12-24T18:30");
        let is_prefix = |word: &&str| {
            ["sudo", "AWS_LC_SYS_NO_JITTER_ENTROPY=1"].contains(word) || word.starts_with("REDISCLI_AUTH=")
        };
        // The shell removes the quotes around a pattern.
        let words: Vec<&str> = command.split(' ').skip_while(is_prefix).map(|word| word.trim_matches('\'')).collect();
        match words[..] {
            ["cargo", "run", "--release", "-p", program, "--", ..] => check(&[&[program], &words[6..]].concat()),
            ["cargo", "run", "--release"] => check(&["dkc-server"]),
            ["cargo", "run", "--release", "--", ..] => check(&[&["dkc-server"], &words[4..]].concat()),
            ["dkc" | "dkc-bench" | "dkc-server", ..] => {
                check(words.split(|word| *word == "|").next().unwrap_or_default());
            }
            ["cargo", "bench", "--bench", name] => {
                assert!(MANIFEST.contains(&format!("[[bench]]\nname = \"{name}\"")), "{command}");
            }
            ["cargo", "install", "--locked", "--git", "URL", "distributed-key-counter", "dkc"] => {
                assert!(MANIFEST.contains("\"tools/dkc\"") && MANIFEST.contains("name = \"distributed-key-counter\""));
            }
            ["cargo", "build" | "test" | "xtask", ..] | ["kill", "-9", _] | ["redis-cli", ..] | ["rm", "-r", _] => {
                continue;
            }
            ["apt-get" | "echo" | "export" | "sed" | "systemctl" | "umask" | "{", ..] => continue,
            // The tests of the Python client run the recipes.
            ["python", "meter.py" | "billing.py" | "prepaid.py" | "top_ten.py", ..] => continue,
            ["python", "daily_cap.py" | "billing_day.py" | "prune.py" | "notice.py" | "friends.py", ..] => continue,
            ["printf", .., "|", "python", "visitors.py"] | ["printf", .., "|", "python", "best_scores.py", _] => {
                continue;
            }
            ["now=$(date" | "day=$(date" | "today=$(TZ=America/New_York", ..] => continue,
            _ => panic!("nobody checks `{command}`"),
        }
        checked += 1;
    }
    assert!(checked > 0);
}

fn has_flag(command: &Command, name: &str) -> bool {
    has_own_flag(command, name) || command.get_subcommands().any(|below| has_flag(below, name))
}

fn has_own_flag(command: &Command, name: &str) -> bool {
    command.get_arguments().any(|flag| flag.get_long_and_visible_aliases().is_some_and(|names| names.contains(&name)))
}

/// Whether a piece of code in a document may have a flag. If it begins with the name of a program, and perhaps of a
/// command, the flag has to be one of these. Otherwise it may be of any program.
fn may_have_flag(code: &str, flag: &str) -> bool {
    // `dkc-bench` passes the flags after `--` on to the servers that it starts.
    if let Some((_, passed_on)) = code.split_once(" -- ").filter(|_| code.starts_with("dkc-bench "))
        && passed_on.split([' ', '=']).any(|word| word.strip_prefix("--") == Some(flag))
    {
        return may_have_flag("dkc-server", flag);
    }
    let mut words = code.split_whitespace();
    let (first, programs) = (words.next().unwrap_or_default(), programs());
    let Some(mut command) = programs.iter().find(|program| program.get_name() == first) else {
        return programs.iter().any(|program| has_flag(program, flag))
            || MOVE_SCRIPT.contains(&format!("add_argument(\"--{flag}\""));
    };
    for word in words {
        let Some(below) = command.find_subcommand(word) else { break };
        if has_own_flag(command, flag) {
            return true;
        }
        command = below;
    }
    has_flag(command, flag)
}

#[test]
fn the_flags_in_the_documents_exist() {
    let pages = pages();
    let lines = pages.lines().filter(|line| !line.starts_with('$'));
    let other_programs = ["cargo ", "UPDATE_GOLDENFILES=1 cargo ", "cp ", "curl ", "docker ", "redis-cli "];
    let is_ours = |code: &&str| !other_programs.iter().any(|program| code.starts_with(program));
    for code in lines.flat_map(|line| line.split('`').skip(1).step_by(2)).filter(is_ours) {
        let flags = code.split_whitespace().filter_map(|word| word.strip_prefix("--"));
        for flag in flags.map(|flag| flag.split('=').next().unwrap_or_default()) {
            // `--` alone only separates arguments.
            let is_known = flag.is_empty() || flag == "help" || may_have_flag(code, flag);
            assert!(is_known, "there is no --{flag} for `{code}`");
        }
    }
}

#[test]
fn a_flag_of_another_program_or_command_is_noticed() {
    assert!(may_have_flag("--validate", "validate") && may_have_flag("dkc-bench run --validate", "validate"));
    assert!(!may_have_flag("dkc-server --validate", "validate"), "only dkc-bench has it");
    assert!(may_have_flag("dkc get --local", "local") && !may_have_flag("dkc incr --local", "local"));
    assert!(may_have_flag("dkc get --endpoints a:1", "endpoints"), "every command has it");
    assert!(may_have_flag("dkc-bench large -- --stores 1", "stores"), "the server has it");
    assert!(!may_have_flag("dkc-bench large -- --keys 1", "keys"), "the server lacks it");
    assert!(!may_have_flag("dkc-bench large --stores 1", "stores"), "it is not passed on");
}
