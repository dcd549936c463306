//! Pipelines on sorted sets: their replies and their requests. And the commands on scores, neighbours and one member.

use super::ranks::set_of;
use super::{Subject, array, named, talk};
use crate::request::whole;
use dkc_testkit::mutant::assert_caught;
use dkc_types::error::ErrorCode;
use dkc_types::prng::Prng;
use dkc_wire::frame::FrameKind;

impl Subject {
    /// The replies to a pipeline, and the number of its requests that write and that read.
    fn count_requests(&mut self, commands: impl Iterator<Item = String>) -> (String, [usize; 2]) {
        self.send(commands.map(|command| array(&command)).collect::<String>());
        let (before, mut requests) = (self.writes, 0);
        while !self.requests.is_empty() {
            requests += 1;
            self.answer(None);
            self.run();
        }
        (self.take(), [self.writes - before, requests - (self.writes - before)])
    }
}

/// The set `s` with the members a to e, whose scores are 10 to 50.
fn five_members() -> Subject {
    let mut subject = Subject::new();
    subject.ask("ZADD s 10 a 20 b 30 c 40 d 50 e\n");
    subject
}

/// A command on few sets and members. The first `kinds` of them are possible.
fn random_command(prng: &mut Prng, kinds: u64) -> String {
    let (set, member) = (["s", "s", "s", "t"][prng.below(4) as usize], format!("m{}", prng.below(8)));
    let [one, other] = [(); 2].map(|()| prng.below(12) as i64 - 4);
    match prng.below(kinds) {
        0..=3 => format!("ZINCRBY {set} {one} {member}"),
        4 | 5 => format!("ZREVRANK {set} {member} WITHSCORE"),
        6 | 11 if one < 2 => format!("ZSCORE {set} {member}"),
        6 => format!("ZRANK {set} {member}"),
        7 | 8 => format!("ZCARD {set}"),
        9 => format!("ZREM {set} {member}"),
        10 => format!("ZADD {set} {} {one} {member} {other} m0", ["GT", "XX", "NX", "CH"][prng.below(4) as usize]),
        11 => format!("ZMSCORE {set} {member} m1"),
        12 => format!("ZADD {set} GT INCR {one} {member}"),
        13 => format!("MULTI\nZINCRBY {set} {one} {member}\nPING\nZSCORE {set} {member}\nEXEC"),
        14 => format!("ZREVRANGE {set} {one} {other} WITHSCORES"),
        15 => format!("ZRANGE {set} {one} {other}"),
        16 => format!("ZREM {set} {member} m2"),
        17 => ["DEL t", "EXISTS s", "INCR s", "ZRANK s ''"][prng.below(4) as usize].to_owned(),
        18 | 19 => format!("ZCOUNT {set} ({one} {other}"),
        20 => format!("DKC.AROUND {set} {member} 2"),
        21 => format!("ZRANGEBYSCORE {set} {one} +inf LIMIT 1 3"),
        22 => format!("ZREVRANGEBYSCORE {set} {} {other}", ["+inf", "3"][prng.below(2) as usize]),
        _ => format!("{} {set} {one} {}", ["ZREMRANGEBYRANK", "ZREMRANGEBYSCORE"][prng.below(2) as usize], one + 1),
    }
}

#[test]
fn a_pipeline_on_sets_gets_the_replies_of_single_commands() {
    for seed in 0..240 {
        let mut prng = Prng::new(seed);
        let kinds = [14, 18, 24][seed as usize % 3];
        let length = if seed % 40 == 0 { 700 } else { 40 };
        let commands: Vec<_> = (0..length).map(|_| random_command(&mut prng, kinds) + "\n").collect();
        let [mut single, mut pipelined] = [(); 2].map(|()| {
            let mut subject = Subject::new();
            subject.ask(["ZADD s 1 m0 1 m5 2 x\nZADD t 3 m1\n", "PING\n"][usize::from(seed % 7 == 0)]);
            subject
        });
        let expected: String = commands.iter().map(|command| single.ask(command)).collect();
        pipelined.send(commands.concat());
        while !pipelined.requests.is_empty() {
            pipelined.requests.swap(0, prng.below(pipelined.requests.len() as u64) as usize);
            pipelined.answer(None);
            pipelined.run();
        }
        assert!(!expected.contains("-ERR"), "seed {seed}: {expected}");
        assert_eq!(pipelined.take(), expected, "seed {seed}: {commands:?}");
    }
}

#[test]
fn the_pipelines_of_games_take_few_requests() {
    let (mut subject, _) = set_of(2_000);
    (0..100).for_each(|guild| _ = subject.create(named(&format!("g{guild}"))));
    subject.ask("ZCARD s\n");
    for (commands, times, requests) in [
        ("ZINCRBY s 1 m#,ZREVRANK s m#,ZCARD s", 20, [1, 1]),
        ("ZINCRBY s 1 m#,ZCARD s", 50, [1, 1]),
        ("ZINCRBY s 1 m#,ZSCORE s m#,ZRANK s m#,ZCOUNT s (1 +inf", 50, [1, 1]),
        ("ZINCRBY s 1 m#,ZREVRANK s m#", 300, [3, 3]),
        ("ZINCRBY s 1 m#,ZINCRBY g1 1 m#,ZREVRANK s m#,ZREVRANK g1 m#", 20, [2, 1]),
        ("ZREVRANK s 000#", 50, [0, 1]),
        ("ZREVRANK s 000#,ZSCORE s 000#", 50, [0, 1]),
        ("ZSCORE s 000#,ZCOUNT s (# +inf", 20, [0, 2]),
        ("ZREVRANK s 000#,ZSCORE s 000#,ZCARD s,ZREVRANGE s 0 9", 3, [0, 1]),
        // A score does not cause a search.
        ("ZCARD s,ZSCORE s 000#", 2, [0, 4]),
        ("ZREVRANGE s #0 #9", 100, [0, 1]),
        ("ZREVRANGE g# 0 9,ZCARD g#,ZREVRANK g# m1", 100, [0, 1]),
        ("ZREVRANGE s 0 3999", 5, [0, 3]),
    ] {
        let all =
            (0..times).flat_map(|number| commands.split(',').map(move |one| one.replace('#', &number.to_string())));
        assert_eq!(subject.count_requests(all).1, requests, "{commands}");
    }
}

/// Another client adds a member before each request. The open range has to read twice.
#[test]
fn a_later_read_of_a_set_never_shows_fewer_members() {
    let reads = ["ZCARD s", "ZREVRANGE s 0 -1", "ZRANGEBYSCORE s -inf +inf", "ZCOUNT s -9 9", "ZREVRANGE s 0 9000"];
    for choice in 0..2 * reads.len().pow(3) {
        let (mut subject, _) = set_of(300);
        let pipeline = [0, 1, 2].map(|place| reads[choice / reads.len().pow(place) % reads.len()]).join("\n") + "\n";
        // Ranges wait for the last `INFO`. Other reads could be sent once the set is looked up.
        subject.send("INFO server\n".repeat(if choice < reads.len().pow(3) { 0 } else { 4 }) + &pipeline);
        while !subject.requests.is_empty() {
            let set = subject.set("s").unwrap();
            set.insert(format!("new{}", set.len()).into_bytes(), 0);
            subject.requests.rotate_right(1);
            subject.answer(None);
            subject.run();
        }
        let replies = subject.take();
        let sizes: Vec<u32> = replies.lines().filter_map(|line| line.strip_prefix([':', '*'])?.parse().ok()).collect();
        assert!(sizes.len() == 3 && sizes.is_sorted(), "{pipeline}{sizes:?}");
    }
}

#[test]
fn ranks_are_answered_although_writes_around_them_are_refused() {
    const PIPELINE: &str =
        "ZINCRBY s 15 a\nZREVRANK s b\nZREVRANK s a\nZCARD s\nZINCRBY s 99 b\nZINCRBY s 99 f\nZREVRANK s c\n";
    let codes =
        |replies: String| replies.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ");
    let mut subject = five_members();
    subject.failing_key = Some((b"b", ErrorCode::Overloaded));
    assert_eq!(codes(subject.ask(PIPELINE)), "$2 25 :4 :3 :5 -UNAVAILABLE $2 99 :3");

    for (code, expected) in [
        (ErrorCode::DiskFull, "-MISCONF :3 :4 :5 -MISCONF -MISCONF :2"),
        (ErrorCode::Unknown, "-UNKNOWN -UNAVAILABLE -UNAVAILABLE -UNAVAILABLE -UNKNOWN -UNKNOWN -UNAVAILABLE"),
    ] {
        let mut subject = five_members();
        subject.send(PIPELINE);
        subject.answer(Some(code));
        assert_eq!(codes(subject.ask("")), expected);
    }

    let overflow = format!("ZINCRBY s {} a\nZREVRANK s a\nZINCRBY s 99 a\nZREVRANK s a\n", i64::MAX);
    assert_eq!(codes(five_members().ask(overflow)), "-ERR :4 $3 109 :0");
}

#[test]
fn reads_that_overtake_others_in_a_set_are_noticed() {
    for mutant in ["ranks-see-later-writes", "groups-ignore-other-commands"] {
        assert_caught(mutant, a_pipeline_on_sets_gets_the_replies_of_single_commands);
    }
    for mutant in ["reads-pass-a-wider-range", "ranks-pass-a-range"] {
        assert_caught(mutant, a_later_read_of_a_set_never_shows_fewer_members);
    }
    assert_caught("trims-delete-members-that-have-risen", a_member_that_rises_out_of_the_range_of_a_trim_stays);
}

#[test]
fn commands_on_scores_and_neighbours_get_the_replies_of_redis() {
    for (command, expected) in [
        ("ZCOUNT s (20.0 40", ":2"),
        ("ZCOUNT s -inf +inf", ":5"),
        ("ZCOUNT s 19.5 (30.5", ":2"),
        ("ZCOUNT s (9223372036854775807 inf", ":0"),
        ("ZCOUNT s 40 20", ":0"),
        ("ZCOUNT s nan 1", "-ERR min or max is not a float"),
        ("ZCOUNT missing 0 1", ":0"),
        ("ZRANGEBYSCORE s (10 30 WITHSCORES", "*4 $1 b $2 20 $1 c $2 30"),
        ("ZREVRANGEBYSCORE s 40 -inf LIMIT 1 2", "*2 $1 c $1 b"),
        ("ZRANGE s +inf (30 BYSCORE REV", "*2 $1 e $1 d"),
        ("ZRANGEBYSCORE s -inf inf LIMIT 3 -1", "*2 $1 d $1 e"),
        ("ZRANGEBYSCORE s -inf inf LIMIT -1 2", "*0"),
        ("ZRANGEBYSCORE s 0 99 REV", "-ERR syntax error"),
        ("DKC.AROUND s d 2", "*2 :1 *8 $1 e $2 50 $1 d $2 40 $1 c $2 30 $1 b $2 20"),
        ("DKC.AROUND s a 0", "*2 :4 *2 $1 a $2 10"),
        ("DKC.AROUND s x 1\nDKC.AROUND missing a 1\nDKC.AROUND s '' 1", "*-1 *-1 *-1"),
        ("DKC.AROUND s a 5000", "-ERR DKC.AROUND reads from 0 to 4999 members on either side"),
        ("ZADD s INCR 5 a\nZADD s NX INCR 5 a\nZADD s XX INCR 5 x\nZADD s GT INCR 0 a", "$2 15 $-1 $-1 $-1"),
        ("ZADD s LT INCR -1 a\nZADD s GT INCR -1 x\nZADD missing XX INCR 1 a", "$1 9 $2 -1 $-1"),
        ("ZADD s INCR 1 a 2 b", "-ERR INCR option supports a single increment-element pair"),
        ("ZREMRANGEBYSCORE s 20 (40\nZRANGE s 0 -1", ":2 *3 $1 a $1 d $1 e"),
        ("ZREMRANGEBYRANK s 0 -3\nZREMRANGEBYRANK s 0 -3\nZRANGE s 0 -1", ":3 :0 *2 $1 d $1 e"),
    ] {
        assert_eq!(five_members().say(format!("{command}\n")).trim_end(), expected, "{command}");
    }
}

#[test]
fn more_than_ten_thousand_members_are_refused_and_never_truncated() {
    let mut subject = Subject::new();
    *subject.create(named("s")) = (0..10_001).map(|number| (format!("{number:0200}").into_bytes(), number)).collect();
    for command in [
        "ZRANGEBYSCORE s 0 inf",
        "ZREVRANGEBYSCORE s inf 0 LIMIT 9999 2",
        "ZREMRANGEBYSCORE s 0 inf",
        "ZREMRANGEBYRANK s 0 -1",
    ] {
        let reply = subject.ask(format!("{command}\n"));
        assert!(reply.starts_with("-ERR") && reply.contains("10,000"), "{command}: {reply}");
    }
    assert!(subject.ask("ZRANGEBYSCORE s 1 inf LIMIT 0 99999\n").starts_with("*10000\r\n"));
    assert_eq!(subject.say("ZREMRANGEBYRANK s 0 9999\nZCARD s\n"), ":10000 :1 ");
    assert!(subject.writes > 1, "the members take several requests");
}

#[test]
fn a_member_that_rises_out_of_the_range_of_a_trim_stays() {
    for (command, score, expected) in [
        ("ZREMRANGEBYRANK s 0 1", 11, ":2 cde"),
        ("ZREMRANGEBYRANK s 0 1", 31, ":2 ade"),
        ("ZREMRANGEBYRANK s 0 -4", 99, ":2 ade"),
        ("ZREMRANGEBYSCORE s 0 20", 21, ":1 acde"),
        ("ZREMRANGEBYSCORE s 0 20", 11, ":2 cde"),
    ] {
        let mut subject = five_members();
        subject.send(format!("{command}\n"));
        subject.answer(None);
        subject.set("s").unwrap().insert(b"a".to_vec(), score);
        assert_eq!(subject.say("") + &members_of(&mut subject), expected, "{command}");
    }
}

fn members_of(subject: &mut Subject) -> String {
    subject.set("s").unwrap().keys().map(|member| String::from_utf8_lossy(member)).collect()
}

#[test]
fn a_trim_by_rank_whose_member_another_client_deletes_first_acts_as_if_it_came_second() {
    for (start, stop) in (-6..6).flat_map(|start| (-6..6).map(move |stop| (start, stop))) {
        let command = format!("ZREMRANGEBYRANK s {start} {stop}\n");
        let mut first = five_members();
        first.ask(&command);
        let kept = members_of(&mut first);
        for member in "abcde".chars().filter(|member| !kept.contains(*member)) {
            let [mut serial, mut racing] = [five_members(), five_members()];
            serial.ask(format!("ZREM s {member}\n"));
            racing.send(&command);
            racing.answer(None);
            racing.set("s").unwrap().remove(&[member as u8][..]);
            let expected = serial.say(&command) + &members_of(&mut serial);
            assert_eq!(racing.say("") + &members_of(&mut racing), expected, "{command}without {member}");
        }
    }
}

#[test]
fn a_trim_outlasts_other_trims_but_gives_up_a_member_that_keeps_changing() {
    for (is_deleted, races, expected) in [(true, 50, ":1 "), (false, 3, ":1 "), (false, 4, ":0 ")] {
        let mut subject = Subject::new();
        subject.ask(String::from_iter((0..60).map(|number| format!("ZADD s {number}00 m{number:02}\n"))));
        subject.send("ZREMRANGEBYRANK s 0 0\n");
        for _ in 0..races {
            subject.answer(None);
            subject.run();
            let mut lowest = subject.set("s").unwrap().first_entry().unwrap();
            *lowest.get_mut() += 1;
            is_deleted.then(|| lowest.remove());
            subject.answer(None);
            subject.run();
        }
        assert_eq!(subject.say(""), expected, "{races} races");
    }
}

#[test]
fn the_steps_that_a_large_trim_advises_remove_exactly_its_range() {
    // The command, how many members share a score, and the members that it covers.
    for (command, tied, removed) in [
        ("ZREMRANGEBYRANK s 100 -1", 1, 100..10_500),
        ("ZREMRANGEBYRANK s 0 -101", 1, 0..10_400),
        ("ZREMRANGEBYRANK s 7 10100", 1, 7..10_101),
        ("ZREMRANGEBYRANK s -10100 -3", 1, 400..10_498),
        ("ZREMRANGEBYRANK s -99999 10200", 1, 0..10_201),
        ("ZREMRANGEBYSCORE s 100 +inf", 1, 100..10_500),
        ("ZREMRANGEBYSCORE s 2 1499", 7, 14..10_500),
        ("ZREMRANGEBYSCORE s (5 10300", 1, 6..10_301),
        ("ZREMRANGEBYSCORE s 0 0", 10_200, 0..10_200),
    ] {
        let mut subject = Subject::new();
        let member = |number: i64| (format!("{number:05}").into_bytes(), number / tied);
        *subject.create(named("s")) = (0..10_500).map(member).collect();
        let refusal = subject.ask(format!("{command}\n")).replace("this command again", command);
        let (_, steps) = refusal.split_once("first ").expect("it is refused");
        let replies = subject.say(steps.replace(" key ", " s ").replace(", and then ", "\n"));
        let kept = (0..10_500).filter(|number| !removed.contains(number)).map(member).collect();
        assert!(*subject.set("s").unwrap() == kept, "{command}: {steps}{replies}");
    }
}

#[test]
fn a_transaction_on_one_member_is_one_request() {
    let mut subject = five_members();
    subject.batches.clear();
    let replies =
        subject.say("MULTI\nPING\nZADD s GT CH 15 a\nZINCRBY s x a\nZINCRBY s 1 a\nZREM s a\nZSCORE s a\nEXEC\n");
    let (_, executed) = replies.split_once('*').expect("it has run");
    assert_eq!(
        (executed, &subject.batches[..]),
        ("6 +PONG :1 -ERR value is not a valid float $2 16 :1 $-1 ", &[4][..])
    );

    let writes = subject.writes;
    assert!(subject.say("MULTI\nZSCORE s b\nZSCORE s b\nEXEC\n").ends_with("*2 $2 20 $2 20 "));
    assert!(subject.say("MULTI\nZREM new a\nZSCORE new a\nEXEC\n").ends_with("*2 :0 $-1 "));
    assert_eq!(subject.writes, writes);
    assert!(subject.say("MULTI\nZREM new a\nZINCRBY new 2 a\nEXEC\n").ends_with("*2 :0 $1 2 "));
}

#[test]
fn a_transaction_that_could_not_be_atomic_applies_nothing() {
    for second in ["ZINCRBY s 1 b", "ZINCRBY t 1 a", "ZADD s 1 a 1 b", "ZREVRANK s a", "INCR a", "ZADD s 1.5 a"] {
        let said = talk(&["MULTI", "ZINCRBY s 1 a", second, "EXEC", "ZCARD s"]);
        assert!(said[2].starts_with('-') && said[3].starts_with("-EXECABORT") && said[4] == ":0 ", "{said:?}");
    }
    assert!(talk(&["MULTI", "INCR a", "ZINCRBY s 1 a", "EXEC"])[3].starts_with("-EXECABORT"));
}

/// The `DEL` needs many rounds. Meanwhile the replies of the ranges behind it must not pile up.
#[test]
fn only_one_list_of_rows_waits_behind_a_slow_command() {
    let (mut subject, _) = set_of(10);
    (0..20).for_each(|guild| _ = subject.create(named(&format!("g{guild}"))).insert(b"m".to_vec(), 1));
    subject.ask("ZCARD s\n");
    let guilds: String = (0..20).map(|guild| format!(" g{guild}")).collect();
    subject.send(format!("DEL{guilds}\n{}", "ZREVRANGE s 0 9999\n".repeat(50)));
    let mut lists = 0;
    while subject.out.is_empty() {
        lists += usize::from(whole(&subject.requests[0]).kind == FrameKind::Call as u8);
        subject.answer(None);
        subject.run();
    }
    assert_eq!(lists, 1);
    assert_eq!(subject.ask("").matches("*10\r\n").count(), 50);
}

#[test]
fn rows_that_a_pipeline_keeps_count_as_its_memory() {
    const MEMBERS_BYTES: usize = 1_000 * 200;
    for commands in ["ZREMRANGEBYRANK s 0 999\n", "DEL g0 g1 g2 g3\nZREVRANGE s 0 999\nZREVRANGE s 0 0\n"] {
        let mut subject = Subject::new();
        *subject.create(named("s")) = (0..1_000).map(|score| (format!("{score:0200}").into_bytes(), score)).collect();
        (0..4).for_each(|guild| _ = subject.create(named(&format!("g{guild}"))).insert(b"m".to_vec(), 1));
        subject.ask("ZCARD s\n");
        subject.send(commands);
        let mut most = 0;
        while !subject.requests.is_empty() {
            subject.answer(None);
            subject.run();
            most = most.max(subject.session.memory_bytes());
        }
        assert!((MEMBERS_BYTES..3 * MEMBERS_BYTES).contains(&most), "{commands}: {most}");
        assert_eq!(subject.session.memory_bytes(), 0);
    }
}
