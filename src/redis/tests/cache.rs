//! The cache of operations saves work, and changes nothing else.

use super::scripts::{LIMITER, array};
use super::{START, Subject, named};
use crate::BATCH_STEPS_MAX;
use crate::counter::cache::{MEMORY_BYTES_MAX, OPERATIONS_MAX, OperationCache};
use dkc_types::limits::KEY_BYTES_MAX;
use dkc_types::prng::Prng;

const COUNT: &str = "return redis.call('incr', KEYS[1])";

/// Scripts whose paths hold for every key.
const ADDRESSING: [&str; 6] = [
    LIMITER,
    "local keys = KEYS local key = #keys > 0 and keys[1] or 'a' return redis.pcall('incrby', key, ARGV[1])",
    "return {redis.call('incr', KEYS[1]), #KEYS, ARGV, KEYS[2]}",
    "redis.call('set', KEYS[1], 1, 'px', ARGV[1]) return redis.call('pexpiretime', KEYS[1])",
    "redis.call('set', KEYS[1], 5, 'pxat', 1800000010000) return redis.call('incr', KEYS[1])",
    "return redis.call('pttl', KEYS[1])",
];

/// Statements that depend on the name of the key.
const NAMING: [&str; 17] = [
    "return KEYS[1]",
    "return KEYS",
    "return {0, KEYS[1]}",
    "return {0, {KEYS}}",
    "local key = nil or KEYS[1] return #key",
    "return tonumber(KEYS[1])",
    "return tostring(KEYS[1])",
    "return -KEYS[1]",
    "return 'x' .. KEYS[1]",
    "return {err = KEYS[1]}",
    "return ({ok = 'x'})[KEYS[1]]",
    "if KEYS[1] == 'a' then redis.call('del', KEYS[1]) end",
    "return redis.pcall('incrby', KEYS[1], KEYS[1])",
    "return redis.call(KEYS[1], KEYS[1])",
    "return redis.call('del', 'a')",
    "return redis.call('del', KEYS[2] or ARGV[1])",
    "local large = {KEYS, KEYS, KEYS, KEYS, KEYS}",
];

impl Subject {
    /// The work that a command takes.
    fn steps(&mut self, words: &[&str]) -> usize {
        self.session.take_steps();
        self.ask(array(words));
        self.session.take_steps()
    }

    /// Loads a script, and returns its name.
    fn load(&mut self, script: &str) -> String {
        self.ask(array(&["SCRIPT", "LOAD", script])).lines().nth(1).expect("a name").to_owned()
    }
}

/// Sends commands to a store with a cache, and to a store whose cache is always empty. Returns the last reply.
fn compare(commands: impl IntoIterator<Item = String>) -> String {
    let (mut subjects, mut last) = ([Subject::new(), Subject::new()], String::new());
    for (number, command) in (0..).zip(commands) {
        subjects[1].scratch.shared.operations = OperationCache::default();
        let [cached, uncached] = subjects.each_mut().map(|subject| {
            subject.time.0 = START.0 + 300 * number;
            subject.send(&command);
            (subject.requests.clone(), subject.say(""))
        });
        assert_eq!(cached, uncached, "{command}");
        last = cached.1;
    }
    last
}

#[test]
fn cached_and_uncached_scripts_agree() {
    let (longest, too_long) = ("k".repeat(KEY_BYTES_MAX), "k".repeat(KEY_BYTES_MAX + 1));
    let keys = ["a", "2", "ok", "get", "*", "", &longest, &too_long];
    // The first call of a key does not take the path that reads its name.
    let naming = NAMING.map(|rare| format!("if redis.call('incr', KEYS[1]) > 1 then {rare} end"));
    let others = ["return redis.call('incr', KEYS[1] .. ':x')", "return redis.call('incr', ARGV[1])", "return 1"];
    for script in naming.iter().map(String::as_str).chain(ADDRESSING).chain(others) {
        let shapes = [("1", "2", "60"), ("1", "2", "60"), ("2", "2", "60"), ("0", "2", "60"), ("1", "26", "0")];
        let calls = |(count, first, second)| keys.map(|key| array(&["EVAL", script, count, key, first, second]));
        compare(shapes.into_iter().flat_map(calls));
    }
}

#[test]
fn a_cache_that_ignores_the_use_of_names_is_noticed() {
    dkc_testkit::mutant::assert_caught("scripts-cached-despite-key-names", cached_and_uncached_scripts_agree);
}

#[test]
fn cached_and_uncached_commands_agree_while_sets_and_scripts_change() {
    let (by_source, by_name) = (format!("EVAL \"{COUNT}\" 1 @"), format!("EVALSHA {} 1 @", Subject::new().load(COUNT)));
    let commands = [
        "SET @ # EX #",
        "SET @ # PX # NX GET",
        "INCRBY @ #\nEXPIRE @ # NX",
        "MULTI\nINCR @\nEXPIRE @ #\nPEXPIRETIME @\nEXEC",
        "INCREX @ UBOUND # EX 1 ENX",
        "TTL @",
        "EXPIRE @ #",
        "DEL @",
        "ZINCRBY @ # a",
        "SCRIPT FLUSH",
        &by_source,
        &by_name,
    ];
    let mut prng = Prng::new(1);
    let mut pick = |words: &[&str]| words[prng.below(words.len() as u64) as usize].to_owned();
    let command = |_| pick(&commands).replace('@', &pick(&["a", "b", "c"])).replace('#', &pick(&["0", "1", "2"]));
    compare((0..2_000).map(command).map(|command| command + "\n"));
}

#[test]
fn a_repeated_call_takes_one_run() {
    let mut subject = Subject::new();
    for script in ADDRESSING {
        let (first, name) = (subject.steps(&["EVAL", script, "1", "a", "2", "60"]), subject.load(script));
        assert!(2 * subject.steps(&["EVAL", script, "1", "other", "2", "60"]) <= first, "{script}");
        assert!(2 * subject.steps(&["EVALSHA", &name, "1", "b", "2", "60"]) <= first, "{script}");
    }
    let [first, second] = ["a", "b"].map(|key| subject.steps(&["SET", key, "1", "EX", "60"]));
    assert_eq!(first, 2 * second);
}

#[test]
fn a_script_gets_the_name_of_its_own_key() {
    let script = "redis.call('incrby', KEYS[1], KEYS[1]) return {KEYS, #KEYS[1], redis.call('get', KEYS[1])}";
    assert_eq!(compare(["7", "42"].map(|key| array(&["EVAL", script, "1", key]))), "*3 *1 $2 42 :2 $2 42 ");
}

#[test]
fn rights_and_names_of_scripts_are_checked_for_each_call() {
    let mut subject = Subject::new();
    let (by_source, by_name) = (array(&["EVAL", COUNT, "1", "k"]), array(&["EVALSHA", &subject.load(COUNT), "1", "k"]));
    assert_eq!(subject.say(by_name.repeat(2)), ":1 :2 ");
    subject.view.has_rights = false;
    assert!([&by_source, &by_name].iter().all(|call| subject.say(call).starts_with("-NOPERM")));
    subject.view.has_rights = true;
    assert!(subject.say(format!("{by_name}SCRIPT FLUSH\n{by_name}")).starts_with(":3 +OK -NOSCRIPT"));
    assert_eq!(subject.say(by_source + &by_name), ":4 :5 ");
}

#[test]
fn sorted_sets_are_checked_for_each_call() {
    let mut subject = Subject::new();
    subject.create(named("set")).insert(b"a".to_vec(), 7);
    let replies = subject.say("ZCARD set\n") + &subject.say("EXPIRE a 1\nEXPIRE set 1\nEXPIRE b 1\n");
    assert!(replies.starts_with(":1 :0 -UNSUPPORTED this key is a sorted set") && replies.ends_with(" :0 "));
    let calls = ["b", "a", "set"].map(|key| array(&["EVAL", COUNT, "1", key])).concat();
    assert_eq!(subject.say(calls + "ZSCORE set a\n"), ":1 :1 :1 $1 7 ", "a script means the counter");
}

#[test]
fn the_cache_is_limited_in_operations_and_in_memory() {
    let large_script = format!("local a if a then {} end {COUNT}", "a = 1 ".repeat(600));
    for (script, padding, capacity) in [
        (COUNT, 0, OPERATIONS_MAX),
        (COUNT, MEMORY_BYTES_MAX / 64, 64),
        (&large_script, 0, MEMORY_BYTES_MAX / (128 << 10)),
    ] {
        let (mut subject, padding) = (Subject::new(), "x".repeat(padding));
        let mut call = |number: usize| subject.steps(&["EVAL", script, "1", "k", &number.to_string(), &padding]);
        let miss = call(0);
        assert!((1..capacity / 2).all(|number| call(number) == miss) && call(0) < miss);
        assert!((capacity / 2..=capacity).all(|number| call(number) == miss));
        assert!(call(0) == miss && call(0) < miss, "it was dropped, and is cached again");
    }
}

#[test]
fn cached_scripts_count_for_the_limits_of_batches_and_transactions() {
    let script = format!("local a {} {COUNT}", "a = ARGV[1] ".repeat(100));
    let call = array(&["EVAL", &script, "1", "k", &"x".repeat(2_000)]);
    let transaction = [vec!["MULTI\n".to_owned()], vec![call.clone(); 50], vec!["EXEC\n".to_owned()]];
    assert!(compare(transaction.concat()).contains("the transaction is too large"));
    let mut subject = Subject::new();
    subject.ask(&call);
    subject.session.take_steps();
    subject.send(call.repeat(100));
    assert!(!subject.unread.is_empty() && subject.session.take_steps() >= BATCH_STEPS_MAX);
}
