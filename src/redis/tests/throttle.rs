//! `CL.THROTTLE`.

use super::*;
use dkc_testkit::mutant::assert_caught;
use dkc_types::prng::Prng;

/// A textbook token bucket. It counts in parts of a token: one part for each millisecond of the period.
struct ExactBucket {
    rate: i64,
    period_millis: i64,
    burst: i64,
    parts: i64,
}

impl ExactBucket {
    fn pass(&mut self, millis: i64) {
        self.add(millis * self.rate);
    }

    fn add(&mut self, parts: i64) {
        self.parts = (self.parts + parts).min(self.burst * self.period_millis);
    }

    /// The whole seconds after which it has this many tokens.
    fn seconds_until(&self, tokens: i64) -> i64 {
        (0..).find(|seconds| self.parts + seconds * 1_000 * self.rate >= tokens * self.period_millis).expect("it fills")
    }

    /// The reply of redis-cell.
    fn take(&mut self, cost: i64) -> String {
        let is_limited = self.parts < cost * self.period_millis;
        let wait = if is_limited && cost <= self.burst { self.seconds_until(cost) } else { -1 };
        if !is_limited {
            self.add(-cost * self.period_millis);
        }
        let remaining = self.parts / self.period_millis;
        format!(
            "*5 :{} :{} :{remaining} :{wait} :{} ",
            u8::from(is_limited),
            self.burst,
            self.seconds_until(self.burst)
        )
    }
}

#[test]
fn random_calls_equal_an_exact_bucket_in_all_five_numbers() {
    for seed in 0..200 {
        let mut prng = Prng::new(seed);
        let mut up_to = |highest: i64| prng.below(highest as u64 + 1) as i64;
        let rate = 1 + up_to([3, 300, 20_000][seed as usize % 3]);
        let period = 1 + up_to(9);
        let burst = 1 + up_to(30);
        let mut bucket = ExactBucket { rate, period_millis: period * 1_000, burst, parts: burst * period * 1_000 };
        let mut subject = Subject::new();
        for _ in 0..40 {
            // A pipeline, after about the time of a few tokens.
            let millis = up_to(1 + 6_000 * period / rate);
            subject.time.0 += millis as u64;
            bucket.pass(millis);
            let costs: Vec<i64> = (0..=up_to(3)).map(|_| [1, 1, 1, up_to(burst + 4) - 3][up_to(3) as usize]).collect();
            let command = |cost: &i64| format!("CL.THROTTLE k {} {rate} {period} {cost}\n", burst - 1);
            let said = subject.say(costs.iter().map(command).collect::<String>());
            assert_eq!(said, costs.iter().map(|cost| bucket.take(*cost)).collect::<String>(), "seed {seed}");
        }
        assert_eq!(subject.writes, 40, "a pipeline is one request");
    }
}

#[test]
fn a_wrong_throttle_gets_a_clear_error_and_sends_nothing() {
    let mut subject = Subject::new();
    for (words, error) in [
        ("k 4 10", "wrong number of arguments"),
        ("k 4 10 1 1 1", "wrong number of arguments"),
        ("'' 4 10 1", "the key is empty"),
        ("k 4 0 1", "the rate of a token bucket"),
        ("k 4 10 0", "the period of a token bucket"),
        ("k 4 10 9223372036854775807", "the period of a token bucket"),
        ("k -1 10 1", "max_burst must be"),
        ("k 9223372036854775807 10 1", "max_burst must be"),
        ("k 9223372036854775806 10 1", "more than 4,000 years"),
        ("k 4 10 1 9223372036854775808", "not an integer"),
        ("k 4 1.5 1", "not an integer"),
    ] {
        let said = subject.say(format!("cl.throttle {words}\n"));
        assert!(said.starts_with("-ERR ") && said.contains(error), "{words}: {said}");
    }
    assert!(subject.say("multi\ncl.throttle k 4 10 1\nexec\n").contains("-UNSUPPORTED CL.THROTTLE in MULTI"));
    for (command, works_alone) in [("'cl.throttle'", true), ("ARGV[1]", true), ("'hset'", false)] {
        let said = subject.say(format!("eval \"return redis.call({command}, KEYS[1], 4, 10, 1)\" 1 k cl.throttle\n"));
        assert!(said.starts_with("-UNSUPPORTED"), "{said}");
        assert_eq!(said.contains("send it as a command of its own"), works_alone, "{said}");
    }
    assert_eq!(subject.writes, 0);
}

#[test]
fn a_counter_is_no_bucket() {
    let said = talk(&["set k 7", "cl.throttle k 4 10 1", "get k", "ttl k", "cl.throttle new 4 10 1"]);
    assert!(said[1].starts_with("-WRONGTYPE the key is a counter without a TTL"), "{}", said[1]);
    assert_eq!(said[2..], ["$1 7 ", ":-1 ", "*5 :0 :5 :4 :-1 :1 "]);
}

fn a_pipeline_meets_full_memory() {
    let mut subject = Subject::new();
    subject.ask("incr a\n");
    subject.is_full = true;
    let said = subject.say("cl.throttle k 4 10 1\ncl.throttle other 4 10 1 0\ndel a\n");
    assert!(said.starts_with("-OOM") && said.ends_with(" *5 :0 :5 :5 :-1 :0 :1 "), "{said}");
}

#[test]
fn at_full_memory_a_throttle_keeps_no_other_command_from_making_room() {
    a_pipeline_meets_full_memory();
    assert_caught("throttles-sent-again-without-room", a_pipeline_meets_full_memory);
}
