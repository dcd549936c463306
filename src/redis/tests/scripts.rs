//! Scripts. In tests, each reply also checks that the operation has done what the script does.

use super::{START, Subject};
use crate::BATCH_STEPS_MAX;
use crate::script::STEPS_MAX;

pub(super) fn array(words: &[&str]) -> String {
    words.iter().fold(format!("*{}\r\n", words.len()), |all, word| format!("{all}${}\r\n{word}\r\n", word.len()))
}

impl Subject {
    /// Runs a script with the key `k`.
    fn eval(&mut self, script: &str, arguments: &[&str]) -> String {
        self.say(array(&[&["EVAL", script, "1", "k"], arguments].concat())).trim_end().to_owned()
    }
}

pub(super) const LIMITER: &str = "
    -- Returns what is left of the limit, and of the window.
    local limit, window = tonumber(ARGV[1]), ARGV[2]
    local used = tonumber(redis.call('GET', KEYS[1]) or '0')
    if used + 1 > limit then
        return {0, math.ceil(redis.call('PTTL', KEYS[1]) / 1000)}
    elseif redis.call('INCR', KEYS[1]) == 1 or redis.call('TTL', KEYS[1]) < 0 then
        redis.call('EXPIRE', KEYS[1], window)
    end
    return {limit - used, redis.call('TTL', KEYS[1])}";

#[test]
fn a_limiter_passes_its_limit_in_each_window() {
    let mut subject = Subject::new();
    for start in [START.0, START.0 + 60_000] {
        subject.time.0 = start;
        assert_eq!(subject.eval(LIMITER, &["2", "60"]), "*2 :2 :60");
        subject.time.0 = start + 58_999;
        assert_eq!(subject.eval(LIMITER, &["2", "60"]), "*2 :1 :1");
        assert_eq!(subject.eval(LIMITER, &["2", "60"]), "*2 :0 :2");
    }
    subject.ask("SET k 1\n");
    assert_eq!(subject.eval(LIMITER, &["2", "60"]), "*2 :1 :60");
}

#[test]
fn values_are_those_of_lua() {
    for (script, reply) in [
        ("return {1, 2.7, -2.7, true, false, 'a', {}, nil, 3}", "*7 :1 :2 :-2 :1 $-1 $1 a *0"),
        ("local a, b, c = 1, 2 a, b = b, a return {a, b, c}", "*2 :2 :1"),
        ("local a = 1 do local a = a + 1 end if a then local b = 5 end local c return {a, c}", "*1 :1"),
        ("return {2 ^ 3 ^ 2, -2 ^ 2, 1 + 2 * 3 - 4 - 1, -7 % 3, '5' + 0x10, 1e2}", "*6 :512 :-4 :2 :2 :21 :100"),
        ("return {not nil == true, 1 < 2 and 'x' or 'y', 1 == '1', #ARGV, #'abc'}", "*5 :1 $1 x $-1 :0 :3"),
        ("return 'a\\tb\\65' .. 1 .. [==[\n]]]==] --[[ ]] .. tostring(nil)", "$10 a\tbA1]]nil"),
        (
            "return {math.min(3, '2'), math.max(1, 2, 5), math.floor(-0.5), tonumber('x') or type(KEYS)}",
            "*4 :2 :5 :-1 $5 table",
        ),
        ("return 1e19", ":-9223372036854775808"),
        ("return redis.call('set', KEYS[1], 1e15).ok", "$2 OK"),
        ("return redis.pcall('incrby', KEYS[1], 'x')", "-ERR value is not an integer or out of range"),
        ("return {{ok = 'fine'}, {err = 'bad'}, redis.error_reply('worse')}", "*3 +fine -bad -ERR worse"),
        ("", "$-1"),
    ] {
        assert_eq!(Subject::new().eval(script, &[]), reply, "{script}");
    }
}

#[test]
fn a_string_becomes_the_number_of_lua_or_is_refused() {
    for (texts, reply) in [
        (&["5\0", "5 \0x", " 0X5 "][..], ":5"),
        (&["\0", "0x", "0xg", "0x1p", "0x+1", "5x"], "$-1"),
        (&["0x1p4", "-0X.8", "0x1.P-1\0", "0x100000000000000000000000000000000", "nan(1)"], "-UNSUPPORTED"),
    ] {
        for text in texts {
            assert!(Subject::new().eval("return tonumber(ARGV[1])", &[text]).starts_with(reply), "{text:?}");
        }
    }
    for script in ["return '0x1p4' + 1", "return 0x1p4", "return {ok = 'a\\0b'}"] {
        assert!(Subject::new().eval(script, &[]).starts_with("-UNSUPPORTED"), "{script}");
    }
}

#[test]
fn a_script_may_reach_its_stated_limits() {
    let mut subject = Subject::new();
    assert_eq!(subject.eval(&format!("{}return a", "local a = 7 ".repeat(64)), &[]), ":7");
    for script in [format!("return {{{}}}", "1,".repeat(1_022)), format!("return '{}'", "x".repeat(4_086))] {
        assert_eq!(subject.ask(array(&["EVAL", &script, "0"])).len(), 4_095);
    }
    assert!(subject.eval("return ARGV[1]", &[&"x".repeat(4_097)]).contains("more than 4096 bytes"));
}

/// Above 2^53, several counts are the same number in Lua.
#[test]
fn comparisons_round_as_lua_does() {
    let script = "if redis.call('incr', KEYS[1]) == 2 ^ 60 then return redis.call('del', KEYS[1]) end return 0";
    for (distance, reply) in [(-65_i64, ":0"), (-64, ":1"), (128, ":1"), (129, ":0")] {
        let mut subject = Subject::new();
        subject.ask(format!("SET k {}\n", (1 << 60) + distance - 1));
        assert_eq!((subject.eval(script, &[]).as_str(), subject.counts.is_empty()), (reply, reply == ":1"));
    }
}

#[test]
fn a_deadline_in_the_past_deletes_the_key_within_the_script() {
    let script = "redis.call('set', KEYS[1], 5, 'pxat', ARGV[1]) return redis.call('incr', KEYS[1])";
    for (deadline, reply) in [(START.0, ":1"), (START.0 + 1, ":6")] {
        let mut subject = Subject::new();
        assert_eq!(subject.eval(script, &[&deadline.to_string()]), reply);
        assert_eq!(format!(":{}", subject.counts[&b"k"[..]]), reply);
    }
}

#[test]
fn writes_before_an_error_stay() {
    let mut subject = Subject::new();
    let reply = subject.eval("redis.call('incr', KEYS[1])\nreturn ARGV[1] + 1", &[]);
    assert!(reply.starts_with("-ERR user_script:2: attempt to perform arithmetic on a nil value script: "), "{reply}");
    let reply = subject.eval("return redis.call('incrby',KEYS[1],'x')", &[]);
    let script = "script: f618d214121ca759c0f11964dbcd94774cc0390a, on @user_script:1.";
    assert_eq!(
        (reply, subject.counts[&b"k"[..]]),
        (format!("-ERR value is not an integer or out of range {script}"), 1)
    );
}

#[test]
fn what_the_language_lacks_is_refused_at_load_by_name_and_line() {
    for (script, error) in [
        ("local a = 1\nfor i = 1, 2 do end".to_owned(), "line 2: `for`: there are no loops"),
        ("\n\nlocal function f() end".into(), "line 3: `function`"),
        ("if false then\nredis.call('HGET', KEYS[1], 'f') end".into(), "line 2: `HGET` is not supported"),
        ("return cjson.encode(1)".into(), "`cjson.encode`"),
        ("count = 1".into(), "`count`"),
        ("KEYS = 1".into(), "`KEYS` is not a local variable"),
        ("local t = {} t[1] = 2".into(), "`[` is not possible here"),
        ("local redis = 1 return redis.call('get', 'a')".into(), "`(` is not possible here"),
        ("return tonumber('f', 16)".into(), "only one argument"),
        ("return {map = {}}".into(), "no fields"),
        ("return 1 return 2".into(), "`return` is not possible here"),
        ("return 'a".into(), "a string does not end"),
        ("#!lua flags=no-writes".into(), "`!` is not valid Lua"),
        (format!("return {}1", "(".repeat(500)), "nested more than 32"),
        (format!("return {}1", "- ".repeat(500)), "nested more than 32"),
        (format!("return 1{}", "+1".repeat(500)), "nested more than 32"),
        ("do ".repeat(500), "nested more than 32"),
        ("local a ".repeat(1_100), "more than 2048"),
        ("local a ".repeat(65), "more than 64 variables"),
        (" ".repeat(20_000), "more than 16384 bytes"),
    ] {
        let reply = Subject::new().ask(array(&["SCRIPT", "LOAD", &script]));
        assert!(reply.starts_with("-UNSUPPORTED") && reply.contains(error), "{script}: {reply}");
    }
}

#[test]
fn a_call_is_refused_if_any_path_is_impossible() {
    let many_paths: String = (0..70).map(|count| format!("if n == {count} then redis.call('del', 'k') end ")).collect();
    for (rare, error) in [
        ("redis.call('incr', KEYS[1] .. ':blocked')", "line 2: a transaction or a script can use only one key"),
        ("redis.call('expire', KEYS[1], n)", "it passes a value that comes from the key"),
        ("if n % 2 == 0 then return end", "not about a range"),
        ("if n > redis.call('ttl', KEYS[1]) then return end", "two values that both come from the key"),
        ("redis.call('set', KEYS[1], 'blocked')", "values are 64-bit integers"),
        ("redis.call(ARGV[1], KEYS[1])", "`yes` is not supported"),
        (&format!("local t = {{n}} {}", "t = {t, t} ".repeat(40)), "a value has more than"),
        (&format!("local t = 'x' {}", "t = t .. t ".repeat(40)), "a value has more than"),
        (&format!("n = n - 101 {many_paths}"), "more than"),
    ] {
        let script = format!("local n = redis.call('incr', KEYS[1])\nif ARGV[1] == 'yes' and n > 100 then {rare} end");
        let mut subject = Subject::new();
        let reply = subject.eval(&script, &["yes"]);
        assert!(reply.starts_with("-UNSUPPORTED") && reply.contains(error) && subject.writes == 0, "{rare}: {reply}");
        assert_eq!((subject.eval(&script, &["no"]).as_str(), subject.writes), ("$-1", 1), "the argument turns it off");
    }
}

#[test]
fn a_path_with_a_maximum_counts_as_three() {
    for (plain_paths, expected) in [(61, "$-1"), (62, "more than 64 paths that write; one with an UBOUND may count")] {
        let write = |count| match count {
            30 => "redis.call('increx', KEYS[1], 'UBOUND', 100)",
            _ => "redis.call('del', KEYS[1])",
        };
        let paths =
            String::from_iter((0..=plain_paths).map(|count| format!("if n == {count} then {} end ", write(count))));
        let reply = Subject::new().eval(&format!("local n = tonumber(redis.call('get', KEYS[1])) {paths}"), &[]);
        assert!(reply.contains(expected), "{plain_paths}: {reply}");
    }
}

#[test]
fn scripts_are_known_by_name_until_others_take_their_place() {
    const NAME: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let mut subject = Subject::new();
    let call = format!("EVALSHA {} 0\n", NAME.to_uppercase());
    assert!(subject.ask(&call).starts_with("-NOSCRIPT") && subject.session.take_refused().is_empty());
    assert_eq!(
        subject.say(format!("SCRIPT LOAD 'return 1'\n{call}SCRIPT EXISTS {NAME} x\n")),
        format!("$40 {NAME} :1 *2 :1 :0 ")
    );
    let others = |from: usize, count: usize| -> String {
        (from..from + count).map(|n| format!("EVAL 'return {n}' 0\n")).collect()
    };
    for round in 1..4 {
        assert!(subject.say(others(round * 1_000, 200) + &call).ends_with(" :1 "), "a script that is used stays");
    }
    assert!(subject.ask(others(2, 256) + &call).contains("-NOSCRIPT"));
    assert!(subject.say(format!("EVAL 'return 1' 0\n{call}SCRIPT FLUSH\n{call}")).starts_with(":1 :1 +OK -NOSCRIPT"));
}

#[test]
fn a_transaction_keeps_few_large_scripts_in_memory() {
    let script = |number: usize| array(&["EVAL", &format!("local a {} return {number}", "a = 1 ".repeat(600)), "0"]);
    for (distinct, start) in [(1, "*10 :0"), (10, "-EXECABORT")] {
        let mut subject = Subject::new();
        subject.ask(format!("MULTI\n{}", (0..10).map(|number| script(number % distinct)).collect::<String>()));
        assert!(subject.say("EXEC\n").starts_with(start));
    }
}

/// A short command can name a script that takes long. The runtime gives other connections a turn after each step.
#[test]
fn slow_scripts_are_run_a_few_at_a_time() {
    let paths: String = (0..200).map(|count| format!("if n == {count} then return end ")).collect();
    let mut subject = Subject::new();
    let loaded =
        subject.ask(array(&["SCRIPT", "LOAD", &format!("local n = tonumber(redis.call('get', 'k')) {paths}")]));
    let calls = format!("EVALSHA {} 0\n", loaded.lines().nth(1).unwrap()).repeat(100);
    let Subject { session, view, scratch, written, now, .. } = &mut subject;
    let (taken, _) = session.next(*now, calls.as_bytes(), view, scratch, written);
    assert!(
        taken <= calls.len() / 10 && (BATCH_STEPS_MAX..BATCH_STEPS_MAX + 2 * STEPS_MAX).contains(&session.take_steps())
    );
}

#[test]
fn a_script_can_read_a_deadline_that_it_sets_and_then_removes() {
    let script =
        "redis.call('set', 'k', 1, 'px', 5) return {redis.call('pexpiretime', 'k'), redis.call('persist', 'k')}";
    assert_eq!(Subject::new().eval(script, &[]), format!("*2 :{} :1", START.0 + 5));
}
