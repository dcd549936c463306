//! Sends the same random writes with boundary values to the previous release and to this version, and compares the
//! replies. In between, each version replays the log of the other.

use std::time::UNIX_EPOCH;

use dkc::types::ids::FormatLevel;
use dkc::types::prng::Prng;
use dkc_testkit::size;

use super::{finalize, format_level, operate};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::stdout;

const NUMBERS: [i64; 13] = [i64::MIN, i64::MIN + 1, -101, -100, -1, 0, 1, 7, 99, 100, 101, i64::MAX - 1, i64::MAX];
/// The periods are long, so that none ends during the test.
const NAMESPACES: [(&str, &str); 4] = [
    ("plain", ""),
    ("bounded", " --min -100 --max 100"),
    ("yearly", " --every 366d --max 100"),
    ("tokens", " --every 366d --metered --max 100"),
];
/// Each group of commands has its own key, so that few counts are stuck at a bound.
const GROUP_COMMANDS: usize = 12;
const IDS: u64 = 4;
const OUT_OF_BOUNDS: &str = "-ERR the count would leave its bounds";

struct Writes {
    prng: Prng,
    now: u64,
    groups: u64,
    /// Leaves out the writes whose results the changelog says have changed.
    spares_new_rules: bool,
}

impl Writes {
    fn number(&mut self) -> i64 {
        NUMBERS[self.prng.below(NUMBERS.len() as u64) as usize]
    }

    fn bound(&mut self, name: &str) -> String {
        if self.prng.chance(1, 3) { format!(" {name} {}", self.number()) } else { String::new() }
    }

    /// The commands for one key, and then those that read all they can have changed.
    fn group(&mut self) -> (Vec<String>, Vec<String>) {
        self.groups += 1;
        let key = format!("k{}", self.groups);
        let Some((name, settings)) = NAMESPACES.get(self.prng.below(NAMESPACES.len() as u64 + 1) as usize) else {
            return ((0..GROUP_COMMANDS).map(|_| self.string_command(&key)).collect(), vec![format!("GET {key}")]);
        };
        let at = if settings.contains("--every") { format!(" AT {}", self.now) } else { String::new() };
        let amounts = [(); IDS as usize].map(|()| self.number());
        let writes = (0..GROUP_COMMANDS).map(|_| self.namespace_command(name, &at, &key, amounts)).collect();
        let read = |id| ["", "/team"].map(|end| format!("DKC.LOOKUP {key}{end} ID {id} IN {name}{at}"));
        (writes, (0..IDS).flat_map(read).collect())
    }

    fn string_command(&mut self, key: &str) -> String {
        let (number, bounds) = (self.number(), self.bound("LBOUND") + &self.bound("UBOUND"));
        match self.prng.below(6) {
            0 => format!("INCRBY {key} {number}"),
            1 => format!("SET {key} {number}"),
            2 => format!("DKC.RESERVE {key} {number} ID 0 TTL 3600"),
            3 => format!("INCREX {key} BYINT {number}{bounds} SATURATE"),
            4 if !self.spares_new_rules => format!("INCREX {key} BYINT {number}{bounds} EX 86400 ENX"),
            _ => format!("INCREX {key} BYINT {number}{bounds}"),
        }
    }

    fn namespace_command(&mut self, name: &str, at: &str, key: &str, amounts: [i64; IDS as usize]) -> String {
        let (id, number, is_metered) = (self.prng.below(IDS), self.number(), name == "tokens");
        // The new rules want the same keys and the same amount in each step of a call.
        let varies = !self.spares_new_rules && self.prng.chance(1, 3);
        let amount = if varies { number } else { amounts[id as usize] };
        let (key, also) = match if varies { self.prng.below(3) } else { id % 2 } {
            1 if is_metered => (key.to_owned(), format!(" ALSO {key}/team")),
            2 => (format!("{key}/team"), String::new()),
            _ => (key.to_owned(), String::new()),
        };
        let (call, lower, upper) =
            (format!("{also} ID {id} IN {name}{at}"), self.bound("LBOUND"), self.bound("UBOUND"));
        let limit = if self.spares_new_rules { number.max(1) } else { number.max(0) };
        match self.prng.below(10) {
            0 | 1 => format!("DKC.INCR {key} {amount}{call}{lower}{upper}"),
            2 | 3 => format!("DKC.RESERVE {key} {number}{call} TTL 3600{upper}"),
            4 => format!("DKC.SETTLE {key} {amount}{call}"),
            5 => format!("DKC.RELEASE {key}{call}"),
            6 => format!("ZADD {name} {number} {key}"),
            7 if is_metered => format!("ZADD tokens:limits {limit} {key}"),
            8 if is_metered => format!("DKC.INCR {key} {amount} ID {id} IN tokens:topups{at}"),
            7 => format!("ZREM {name} {key}"),
            _ => format!("ZINCRBY {name} {number} {key}"),
        }
    }
}

/// Of a refusal by a bound, only the cause is compared: this version explains it better.
fn replies(cluster: &Cluster, commands: &[String]) -> Vec<String> {
    let mut redis = RedisClient::connect(&cluster.endpoints()[0]);
    let pipeline = Vec::from_iter(commands.iter().map(|command| array(command.split(' '))));
    let replies = pipeline.chunks(100).flat_map(|commands| redis.pipeline(commands));
    let shorten = |(command, reply): (&String, String)| {
        // If an overflow also leaves the bounds, either version names the one or the other, depending on whether the
        // command has shared an operation with others of its pipeline.
        let is_either = command.starts_with("ZINCRBY") && reply.ends_with("would overflow");
        if is_either || reply.starts_with(OUT_OF_BOUNDS) { OUT_OF_BOUNDS.to_owned() } else { reply }
    };
    commands.iter().zip(replies).map(shorten).collect()
}

#[track_caller]
fn assert_equal([one, other]: &[Cluster; 2], commands: &[String]) -> Vec<String> {
    let expected = replies(one, commands);
    for (position, (expected, found)) in expected.iter().zip(replies(other, commands)).enumerate() {
        assert_eq!(*expected, found, "after {:#?}", &commands[position.saturating_sub(GROUP_COMMANDS)..=position]);
    }
    expected
}

/// Returns the reads of the keys that it has written.
fn compare_writes(clusters: &[Cluster; 2], writes: &mut Writes) -> Vec<String> {
    let (commands, reads): (Vec<_>, Vec<_>) = (0..size(400, 10_000)).map(|_| writes.group()).unzip();
    let replies = assert_equal(clusters, &commands.concat());
    let count = |is_kind: fn(&str) -> bool| replies.iter().filter(|reply| is_kind(reply)).count();
    let (applied, refused) = (count(|reply| !reply.starts_with('-')), count(|reply| reply == OUT_OF_BOUNDS));
    assert!(applied > replies.len() / 3 && refused > replies.len() / 20, "{applied} applied, {refused} refused");
    reads.concat()
}

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn writes_have_the_results_of_the_previous_release_apart_from_the_new_rules() {
    let mut clusters = [(); 2].map(|()| Cluster::start(Setup { older: true, ..Setup::default() }));
    for (name, settings) in NAMESPACES {
        clusters.iter().for_each(|one| _ = stdout(&operate(one, 0, &format!("namespace create {name}{settings}"))));
    }
    let restart = |cluster: &mut Cluster, older| {
        (0..cluster.len()).for_each(|node| cluster.change_program(node, older));
        cluster.await_leaders();
    };
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let mut writes = Writes { prng: Prng::new(1), now, groups: 0, spares_new_rules: false };

    restart(&mut clusters[1], false);
    assert_eq!(format_level(&clusters[1]), FormatLevel::OLDEST);
    let reads = compare_writes(&clusters, &mut writes);
    let state = assert_equal(&clusters, &reads);

    // The nodes make no checkpoints, so they replay everything.
    restart(&mut clusters[0], false);
    restart(&mut clusters[1], true);
    assert!(assert_equal(&clusters, &reads) == state);

    stdout(&finalize(&clusters[0], "120"));
    writes.spares_new_rules = true;
    let reads = compare_writes(&clusters, &mut writes);
    assert_equal(&clusters, &reads);
}
