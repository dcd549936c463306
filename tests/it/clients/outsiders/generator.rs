//! Random commands, transactions and scripts for the comparison with `redis-server`.

use std::ops::Range;

use dkc::types::prng::Prng;

use crate::harness::redis_client::array;

/// The numbers in replies that are times.
pub(super) const TIMES: Range<i64> = 1_000_000..1 << 48;

/// Makes commands whose replies Redis defines. No name is used for both a counter and a set, which Redis refuses.
pub(super) struct Generator {
    pub(super) prng: Prng,
    /// Redis has it since 8.8.
    has_increx: bool,
    /// Until the first set exists, `DBSIZE` is comparable: Redis counts sets, too.
    pub(super) has_sets: bool,
    /// Whether it makes only commands on sorted sets, mostly those of leaderboards.
    pub(super) is_game: bool,
    /// How many times it has made.
    times: u64,
    /// The last call of a script, until it is repeated.
    last_script: Option<Vec<String>>,
}

impl Generator {
    pub(super) fn new(seed: u64, has_increx: bool) -> Generator {
        Generator { prng: Prng::new(seed), has_increx, has_sets: false, is_game: false, times: 0, last_script: None }
    }

    pub(super) fn pick<'a>(&mut self, words: &[&'a str]) -> &'a str {
        words[self.prng.below(words.len() as u64) as usize]
    }

    /// Few names are hot. Some need quotes in a line.
    fn name(&mut self, prefix: &str) -> String {
        let range = if self.prng.below(3) == 0 { 3 } else { 40 };
        let suffix = self.pick(&["", "", "", "", " x", "\"", "'", "\\n", "é", "\r\n"]);
        format!("{prefix}{}{suffix}", self.prng.below(range))
    }

    fn number(&mut self) -> String {
        (self.prng.below(21) as i64 - 8).to_string()
    }

    fn words(&mut self) -> Vec<String> {
        let (key, other, member) = (self.name("c"), self.name("c"), self.name("m"));
        let (set, number, second) = (format!("s{}", self.prng.below(6)), self.number(), self.number());
        let words: Vec<&str> = match self.prng.below(if self.has_sets { 200 } else { 100 }) {
            0..20 => vec![self.pick(&["INCR", "incr", "DECR"]), &key],
            20..35 => vec![self.pick(&["INCRBY", "DECRBY"]), &key, &number],
            35..38 => vec!["INCRBY", &key, self.pick(&["9223372036854775807", "1.5", "", "x", "+1"])],
            38..55 => vec!["GET", &key],
            55..62 => vec!["MGET", &key, "", &other, &key],
            62..68 => vec!["EXISTS", &key, &other, &set, &key],
            68..76 => vec![self.pick(&["DEL", "UNLINK"]), &key],
            76..80 => vec!["DEL", &key, "", &other, &key],
            80..86 if self.has_increx => vec!["INCREX", &key, "BYINT", &number, "LBOUND", "-5", "UBOUND", "9"],
            86..88 if self.has_increx => vec!["INCREX", &key, "UBOUND", "9", self.pick(&["SATURATE", "UBOUND"])],
            88..90 if !self.has_sets => vec!["DBSIZE"],
            90..93 => vec![self.pick(&["GET", "INCRBY", "MGET", "ZCARD", "nonsense"])],
            93..96 => vec!["CLIENT", "SETNAME", &member],
            96..98 => vec!["CLIENT", "GETNAME"],
            80..100 => vec![self.pick(&["PING", "ECHO"]), &key],
            100..130 => vec!["ZINCRBY", &set, &number, &member],
            130..150 => {
                let mut words = vec!["ZADD", &set];
                words.extend((0..self.prng.below(4)).map(|_| self.pick(&["NX", "XX", "xx", "GT", "LT", "CH", "CH"])));
                words.extend([number.as_str(), &member]);
                match self.prng.below(8) {
                    0 => words.extend([second.as_str(), &member]),
                    1 | 2 => words.extend([second.as_str(), "m0", &number, "m1"]),
                    3 => words.extend(&[self.pick(&["x", "2.0", "1e2"]), "m2"][..1 + self.prng.below(2) as usize]),
                    _ => {}
                }
                words
            }
            150..155 => vec![self.pick(&["ZREVRANK", "ZRANK"]), &set, &member],
            155..160 => vec!["ZSCORE", &set, &member],
            160..168 => vec!["ZMSCORE", &set, "m1", "", &member],
            168..180 => vec!["ZREM", &set, &member, "m0", &member],
            180..186 => vec!["ZCARD", &set],
            186..190 => vec!["ZRANGE", &set, &number, &second, self.pick(&["REV", "WITHSCORES"])],
            190..197 => vec!["ZREVRANGE", &set, &number, &second, "WITHSCORES"],
            197 => vec!["DEL", &key, &set, "s0"],
            _ => vec!["DEL", &set],
        };
        words.into_iter().map(str::to_owned).collect()
    }

    /// A bound of a range by score.
    fn bound(&mut self) -> String {
        match self.prng.below(12) {
            0..3 => self.pick(&["-inf", "+inf", "inf", "(-inf", "(inf"]).into(),
            3 => self.pick(&["x", "nan", "", "(", "1e1", "((1", "-1e300"]).into(),
            _ => format!("{}{}{}", self.pick(&["", "("]), self.number(), self.pick(&["", "", ".0", ".5"])),
        }
    }

    /// A command that a transaction on one member may have.
    fn on_member(&mut self, set: &str, member: &str) -> Vec<String> {
        let number = self.number();
        let words: Vec<&str> = match self.prng.below(10) {
            0..4 => vec!["ZINCRBY", set, &number, member],
            4..8 => {
                let mut words = vec!["ZADD", set];
                words.extend(
                    (0..self.prng.below(3)).map(|_| self.pick(&["NX", "XX", "GT", "LT", "CH", "INCR", "incr"])),
                );
                words.extend([if self.prng.chance(1, 30) { "x" } else { &number }, member]);
                words
            }
            _ => vec![self.pick(&["ZSCORE", "ZSCORE", "ZREM"]), set, member],
        };
        words.into_iter().map(str::to_owned).collect()
    }

    /// A command or a transaction of a leaderboard. Most can share a log write.
    fn leaderboard(&mut self) -> Vec<Vec<String>> {
        let (set, member) = (format!("s{}", self.prng.below(3)), self.name("m"));
        let [number, second, low, high] = [self.number(), self.number(), self.bound(), self.bound()];
        let (mut words, options): (Vec<&str>, &[&[&str]]) = match self.prng.below(100) {
            0..40 => return vec![self.on_member(&set, &member)],
            40..46 => {
                let queued: Vec<_> = (0..self.prng.below(4)).map(|_| self.on_member(&set, &member)).collect();
                return [vec![vec!["MULTI".to_owned()]], queued, vec![vec!["EXEC".to_owned()]]].concat();
            }
            46..70 => (vec![self.pick(&["ZRANK", "ZREVRANK", "ZSCORE"]), &set, &member], &[]),
            70..77 => (vec!["ZCARD", &set], &[]),
            77..88 => (vec!["ZCOUNT", &set, &low, &high], &[]),
            88..94 => (
                vec![self.pick(&["ZRANGEBYSCORE", "ZREVRANGEBYSCORE", "ZRANGE"]), &set, &low, &high],
                &[
                    &["BYSCORE"],
                    &["WITHSCORES"],
                    &["LIMIT", &number, &second],
                    &["LIMIT", "1", "3"],
                    &["REV"],
                    &["LIMIT"],
                ],
            ),
            94..97 => (vec![self.pick(&["ZRANGE", "ZREVRANGE"]), &set, &number, &second], &[&["WITHSCORES"]]),
            97 => (vec!["ZREMRANGEBYSCORE", &set, &low, &high], &[]),
            98 => (vec!["ZREMRANGEBYRANK", &set, &number, &second], &[]),
            _ => (vec!["ZADD", &set, self.pick(&["INCR", "CH"]), &number, &member, &second, "m0"], &[]),
        };
        for _ in 0..if options.is_empty() { 0 } else { self.prng.below(3) } {
            words.extend(options[self.prng.below(options.len() as u64) as usize]);
        }
        vec![words.into_iter().map(str::to_owned).collect()]
    }

    /// A count or an increment: small, or near an end of the range. None is in [`TIMES`].
    fn count(&mut self) -> String {
        let ends = ["9223372036854775807", "9223372036854775806", "-9223372036854775808", "-9223372036854775807"];
        match self.prng.below(12) {
            0 => self.pick(&ends).into(),
            1 => self.pick(&["1152921504606846977", "x", "1.0"]).into(),
            _ => self.number(),
        }
    }

    /// A time for a unit such as `PX`. The two servers apply a command at different moments. So a valid time is in the past,
    /// or far in the future and hours away from all others.
    fn time(&mut self, unit: &str) -> String {
        self.times += 1;
        let seconds = 2_000_000 + self.times * 7_919 % 1_000_003 * 10_000;
        let seconds = if unit.ends_with("AT") { seconds + 4_000_000_000 } else { seconds };
        match self.prng.below(16) {
            0 => self
                .pick(&["0", "-1", "-9223372036854775808", "9223372036854775807", "9223372036854775", "x", "070"])
                .into(),
            // Redis 7 still counts such a key in DBSIZE.
            1 if unit.ends_with("AT") && self.has_increx => "1000".into(),
            _ if unit.starts_with('P') => (seconds * 1_000 + self.prng.below(1_000)).to_string(),
            _ => seconds.to_string(),
        }
    }

    /// A command that a transaction or a script may have.
    fn on_key(&mut self, key: &str) -> Vec<String> {
        let unit = self.pick(&["EX", "PX", "EXAT", "PXAT"]);
        let (count, bound, time) = (self.count(), self.count(), self.time(unit));
        let expire = format!("{}EXPIRE{}", if unit.starts_with('P') { "P" } else { "" }, &unit[2..]);
        let (mut words, options): (Vec<&str>, &[&[&str]]) = match self.prng.below(16) {
            0..3 => (vec![self.pick(&["INCR", "DECR"]), key], &[]),
            3 => (vec![self.pick(&["INCRBY", "DECRBY", "SETNX", "GETSET"]), key, &count], &[]),
            4..7 => (vec![&expire, key, &time], &[&["NX"], &["XX"], &["GT"], &["LT"], &["gt"], &["lt"]]),
            7..9 => (vec!["SET", key, &count], &[&["NX"], &["XX"], &["GET"], &["KEEPTTL"], &[unit, &time]]),
            9 if unit.len() == 2 => (vec![if unit == "EX" { "SETEX" } else { "PSETEX" }, key, &time, &count], &[]),
            10 => (vec!["GETEX", key], &[&["PERSIST"], &[unit, &time]]),
            11 => (vec![self.pick(&["PERSIST", "GETDEL", "DEL", "EXISTS", "MGET"]), key], &[]),
            12..14 if self.has_increx => (
                vec!["INCREX", key, self.pick(&["UBOUND", "LBOUND"]), &bound],
                &[&["BYINT", &count], &["SATURATE"], &["PERSIST"], &[unit, &time], &[unit, &time, "ENX"], &["ENX"]],
            ),
            _ => (vec![self.pick(&["GET", "GET", "TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"]), key], &[]),
        };
        for _ in 0..if options.is_empty() { 0 } else { self.prng.below(3) } {
            words.extend(options[self.prng.below(options.len() as u64) as usize]);
        }
        words.into_iter().map(str::to_owned).collect()
    }

    /// A call of a command in a script, and whether it returns a time.
    fn call(&mut self) -> (String, bool) {
        let words = self.on_key("KEYS[1]");
        let argument = |word: &String| match word.parse::<i64>() {
            _ if word == "KEYS[1]" => word.clone(),
            Ok(1) => "ARGV[1]".into(),
            // Lua has one constant for 0 and -0. After `0 * -4`, Redis 7.0 would store a literal 0 as the text "-0".
            Ok(0) if !self.has_increx => "'0'".into(),
            Ok(-8..=12) => word.clone(),
            _ => format!("'{word}'"),
        };
        let arguments: Vec<String> = words.iter().map(argument).collect();
        let is_time = words[0].ends_with("TTL") || words[0].ends_with("TIME");
        (format!("redis.{}({})", self.pick(&["call", "call", "pcall"]), arguments.join(", ")), is_time)
    }

    /// An expression with the variables `a` and `b`, which hold no times.
    fn expression(&mut self, depth: u32) -> String {
        if depth == 0 {
            return self.pick(&["a", "a", "a", "b", "b", "1", "2", "0", "0.5", "3", "ARGV[1]", "ARGV[2]"]).into();
        }
        let (left, right, number) = (self.expression(depth - 1), self.expression(0), self.number());
        match self.prng.below(8) {
            0..2 => format!("{left} {} {number}", self.pick(&["+", "-", "*", "/"])),
            2 => format!("({right} {} {left})", self.pick(&["+", "-", "and", "or"])),
            3 => format!("math.{}({left}, {number})", self.pick(&["min", "max"])),
            4 => format!("{}({left})", self.pick(&["math.floor", "math.ceil", "tonumber", "- "])),
            _ => format!("tonumber({left} or 0)"),
        }
    }

    fn condition(&mut self) -> String {
        let comparison = self.pick(&["==", "~=", "<", "<=", ">", ">="]);
        match self.prng.below(8) {
            0 => format!("{} {} not {}", self.condition(), self.pick(&["and", "or"]), self.expression(0)),
            1 => format!("a {} '{}'", self.pick(&["==", "~="]), self.number()),
            2 => format!("t {comparison} {}", self.pick(&["-2", "-1", "0", "5000005000"])),
            3 => format!("#KEYS[1] {comparison} 3"),
            _ => format!("{} {comparison} {}", self.expression(2), self.number()),
        }
    }

    fn block(&mut self, depth: u32) -> String {
        let statement = |generator: &mut Generator| match (generator.prng.below(8), generator.call()) {
            (0..3, _) if depth > 0 => {
                let (first, second) = (generator.condition(), generator.condition());
                let [one, two, three] = [(); 3].map(|()| generator.block(depth - 1));
                format!("if {first} then {one} elseif {second} then {two} else {three} end")
            }
            (3, _) => format!("{}b, a = a, {}", generator.pick(&["", "local "]), generator.expression(1)),
            (_, (call, true)) => format!("t = {call}"),
            (_, (call, false)) => format!("{}{call}", generator.pick(&["", "", "", "a = ", "local b = "])),
        };
        let statements: Vec<String> = (0..=self.prng.below(2)).map(|_| statement(self)).collect();
        statements.join("\n") + self.pick(&["", "", "", "", " return a", "; return {b, t}"])
    }

    /// Each script is called again with another key, which may find its operation cached. With the same key, its times
    /// would be close to those of the first call.
    fn script(&mut self, key: &str) -> Vec<String> {
        if let Some(mut words) = self.last_script.take_if(|words| words[3] != key) {
            key.clone_into(&mut words[3]);
            return words;
        }
        let first = self.pick(&["redis.call('incr', KEYS[1])", "redis.call('get', KEYS[1])"]);
        let (block, last) = (self.block(2), self.expression(2));
        let script =
            format!("local a, b, t = {first}, 1, redis.call('ttl', KEYS[1]) do {block} end return {{t, {last}}}");
        let words = ["EVAL", &script, "1", key, &self.number(), &self.number()].map(str::to_owned);
        self.last_script.insert(words.into()).clone()
    }

    /// One command, or those of a transaction.
    pub(super) fn commands(&mut self) -> Vec<Vec<u8>> {
        let (key, word) = (self.name("c"), |name: &str| vec![name.to_owned()]);
        let commands = match self.prng.below(10) {
            _ if self.is_game || (self.has_sets && self.prng.chance(1, 10)) => self.leaderboard(),
            0..4 => vec![self.words()],
            4..7 => vec![self.on_key(&key)],
            7..9 => vec![self.script(&key)],
            _ => {
                let mut commands = vec![word("MULTI")];
                commands.extend((0..self.prng.below(6)).map(|_| match self.prng.below(40) {
                    0 => word(self.pick(&["PING", "GET", "MULTI"])),
                    1 => self.on_key("c0"),
                    2..5 => self.script(&key),
                    _ => self.on_key(&key),
                }));
                commands.push(word(self.pick(&["EXEC", "EXEC", "EXEC", "EXEC", "DISCARD"])));
                commands
            }
        };
        commands.into_iter().map(|words| self.encoded(words)).collect()
    }

    /// A command as an array, or as a line with any quotes.
    fn encoded(&mut self, words: Vec<String>) -> Vec<u8> {
        if self.prng.below(2) == 0 {
            return array(words);
        }
        let mut line = String::new();
        for word in words {
            line += self.pick(&[" ", " ", "  ", "\t"]);
            line += &match self.prng.below(4) {
                0 | 1 if !word.is_empty() && !word.contains([' ', '"', '\'', '\n']) => word,
                2 if !word.contains('\n') => format!("'{}'", word.replace('\'', "\\'")),
                _ => format!("\"{}\"", word.as_bytes().escape_ascii()),
            };
        }
        (line + self.pick(&["\n", "\r\n"])).into_bytes()
    }
}
