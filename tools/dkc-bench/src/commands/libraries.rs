//! The cases that send the commands of a library's calls, in the same round trips. The libraries are leaderboard 3.7.3
//! for Python, and redis-rank 2.2.3 and rate-limiter-flexible 11.10 for Node.js.

use super::cases::{Exchange, Step, groups_in_turn, in_turn, load, load_board, member, text};
use super::pipelines::{PAGE_ROWS, rows, single_ranks};
use super::server::Server;
use crate::compare::redis::{Value, write_command};
use anyhow::ensure;

/// The members that a capped set keeps.
const KEPT: u64 = 100;
const BOTTOM_ROWS: u64 = 10;
const LIMITED_USERS: u64 = 1_000;
/// No window ends during a measurement.
const WINDOW_SECONDS: u64 = 86_400;
/// Opens a window unless the key has one, and counts in it. A key without a deadline gets one.
const WINDOW_SCRIPT: &str = "local key, points, seconds = KEYS[1], ARGV[1], ARGV[2]
redis.call('SET', key, 0, 'EX', seconds, 'NX')
local used, left = redis.call('INCRBY', key, points), redis.call('PTTL', key)
if left ~= -1 then return {used, left} end
redis.call('EXPIRE', key, seconds)
return {used, seconds * 1000}";

/// `CompetitionRankingLeaderboard.rank_for`. It formats the score as a float.
pub(super) fn shared_rank(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    load_board(server, keys)?;
    let group = |rank: u64| {
        [
            Exchange::new(&["ZSCORE", "board", &member(keys, rank)], text(keys - rank)),
            Exchange::new(&["ZCOUNT", "board", &format!("({}.0", keys - rank), "+inf"], text(rank)),
        ]
    };
    Ok(groups_in_turn(single_ranks(keys).map(group).collect()))
}

/// `Leaderboard.members_from_score_range` with `members_only`.
pub(super) fn score_range(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    load_board(server, keys)?;
    let range = |first: u64| {
        let [maximum, minimum] = [first, first + PAGE_ROWS - 1].map(|rank| (keys - rank).to_string());
        let members = (first..first + PAGE_ROWS).map(|rank| text(member(keys, rank))).collect();
        Exchange::new(&["ZREVRANGEBYSCORE", "board", &maximum, &minimum], Value::List(members))
    };
    Ok(in_turn(single_ranks(keys).map(range).collect()))
}

/// `Leaderboard.rank_member` and `remove_members_outside_rank`. Each new member has the highest score.
pub(super) fn capped_board(server: &mut Server) -> anyhow::Result<Step> {
    let pair = |number: u64| [number.to_string(), format!("game:{number}")];
    load(server, &["ZADD", "capped"], (0..KEPT).map(pair))?;
    let trim = Exchange::new(&["ZREMRANGEBYRANK", "capped", "0", &format!("-{}", KEPT + 1)], text(1));
    Ok(Box::new(move |server, step| {
        let [score, name] = pair(KEPT + step);
        let queued = Exchange::new(&["MULTI"], text("OK")).and(&["ZADD", "capped", &score, &name], text("QUEUED"));
        queued.and(&["EXEC"], Value::List(vec![text(1)])).run(server)?;
        trim.run(server)
    }))
}

/// `Leaderboard.bottom` of redis-rank.
pub(super) fn bottom(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    load_board(server, keys)?;
    let range = ["ZREVRANGE", "board", &format!("-{BOTTOM_ROWS}"), "-1", "WITHSCORES"];
    Ok(in_turn(vec![Exchange::new(&["ZCARD", "board"], text(keys)).and(&range, rows(keys, keys - BOTTOM_ROWS..keys))]))
}

/// `RateLimiterRedis.consume` and `get`, on ioredis. The script makes the same calls as the library's.
pub(super) fn limiter(server: &mut Server) -> anyhow::Result<Step> {
    let (script, seconds) = (server.pipeline.call(&["SCRIPT", "LOAD", WINDOW_SCRIPT])?, WINDOW_SECONDS.to_string());
    let calls_of = |user: u64| {
        let (key, mut consume, mut get) = (format!("rlflx:user:{user}"), Vec::new(), Vec::new());
        write_command(&mut consume, &["EVALSHA", &script, "1", &key, "1", &seconds, "100", &seconds]);
        for command in [&["MULTI"][..], &["GET", &key], &["PTTL", &key], &["EXEC"]] {
            write_command(&mut get, command);
        }
        [(consume, 1), (get, 4)]
    };
    let calls: Vec<_> = (0..LIMITED_USERS).map(calls_of).collect();
    Ok(Box::new(move |server, step| {
        let count = step / LIMITED_USERS + 1;
        for (commands, replies) in &calls[(step % LIMITED_USERS) as usize] {
            let replies = server.pipeline.ask(commands, *replies)?;
            ensure!(replies.last().is_some_and(|last| shows_window(last, count)), "{replies:?} lack the count {count}");
        }
        Ok(())
    }))
}

/// Whether a reply has this count, and the milliseconds that are left of a window.
fn shows_window(reply: &Value, count: u64) -> bool {
    matches!(reply, Value::List(pair) if matches!(&pair[..], [Value::Text(used), Value::Text(left)]
        if used.parse() == Ok(count) && left.parse().is_ok_and(|left| (1..=WINDOW_SECONDS * 1_000).contains(&left))))
}
