//! The cases of leaderboards: the pipelines that games send. Each step leaves `board` as it was.

use super::cases::{DAY_SECONDS, DAYS, Exchange, Step, groups_in_turn, in_turn, load, load_board, member, text};
use super::server::Server;
use crate::compare::redis::Value;
use anyhow::ensure;
use dkc::client::{Namespace, Periods, Scope};
use dkc::types::ids::UnixSeconds;
use dkc::types::prng::mix;
use std::ops::Range;
use std::time::SystemTime;

/// A case sends this many different pipelines in turn.
const VARIANTS: u64 = 50;
pub(super) const PAGE_ROWS: u64 = 25;
const GUILDS: u64 = 100;

/// Loads `board`, and sends each variant in turn. A variant gets distinct ranks, spread over the set.
fn on_board(server: &mut Server, keys: u64, count: u64, pipeline: impl Fn(&[u64]) -> Exchange) -> anyhow::Result<Step> {
    load_board(server, keys)?;
    Ok(in_turn((0..VARIANTS).map(|variant| pipeline(&spread_ranks(keys, count, variant))).collect()))
}

/// One rank from each of `count` stretches of the set. None is within a page of either end.
fn spread_ranks(keys: u64, count: u64, variant: u64) -> Vec<u64> {
    let stretch = (keys - 2 * PAGE_ROWS) / count;
    (0..count).map(|nth| PAGE_ROWS + nth * stretch + mix(variant * count + nth) % stretch).collect()
}

/// One rank for each variant, spread over the set.
pub(super) fn single_ranks(keys: u64) -> impl Iterator<Item = u64> {
    (0..VARIANTS).flat_map(move |variant| spread_ranks(keys, 1, variant))
}

/// The members at these ranks, each with its score.
pub(super) fn rows(keys: u64, ranks: Range<u64>) -> Value {
    Value::List(ranks.flat_map(|rank| [text(member(keys, rank)), text(keys - rank)]).collect())
}

fn and_page(pipeline: Exchange, keys: u64, ranks: Range<u64>) -> Exchange {
    let [start, stop] = [ranks.start, ranks.end - 1].map(|rank| rank.to_string());
    pipeline.and(&["ZREVRANGE", "board", &start, &stop, "WITHSCORES"], rows(keys, ranks))
}

/// Each member gets a higher score than all others, and then its own again. The members come from the highest rank on,
/// so each rises to just below those before it.
pub(super) fn submit(server: &mut Server, keys: u64, writes: u64, reads_rank: bool) -> anyhow::Result<Step> {
    on_board(server, keys, writes / 2, |ranks| {
        let rising = (0..).zip(ranks).map(|(risen, rank)| (*rank, keys as i64, 2 * keys - rank, risen));
        let falling = ranks.iter().rev().map(|rank| (*rank, -(keys as i64), keys - rank, *rank));
        rising.chain(falling).fold(Exchange::default(), |pipeline, (rank, delta, score, position)| {
            let name = member(keys, rank);
            let pipeline = pipeline.and(&["ZINCRBY", "board", &delta.to_string(), &name], text(score));
            let pipeline =
                if reads_rank { pipeline.and(&["ZREVRANK", "board", &name], text(position)) } else { pipeline };
            pipeline.and(&["ZCARD", "board"], text(keys))
        })
    })
}

pub(super) fn pages(server: &mut Server, keys: u64, are_adjacent: bool) -> anyhow::Result<Step> {
    on_board(server, keys, 20, |ranks| {
        let firsts = (0..).zip(ranks).map(|(page, rank)| if are_adjacent { page * PAGE_ROWS } else { *rank });
        firsts.fold(Exchange::default(), |pipeline, first| and_page(pipeline, keys, first..first + PAGE_ROWS))
    })
}

/// A pipeline with the same commands for each of `count` members.
fn for_members(
    server: &mut Server,
    keys: u64,
    count: u64,
    add: impl Fn(Exchange, &str, u64) -> Exchange,
) -> anyhow::Result<Step> {
    on_board(server, keys, count, |ranks| {
        ranks.iter().fold(Exchange::default(), |pipeline, rank| add(pipeline, &member(keys, *rank), *rank))
    })
}

pub(super) fn friend_ranks(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    for_members(server, keys, 50, |pipeline, name, rank| pipeline.and(&["ZREVRANK", "board", name], text(rank)))
}

pub(super) fn unchanged_scores(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    for_members(server, keys, 100, |pipeline, name, _| pipeline.and(&["ZADD", "board", "GT", "0", name], text(0)))
}

pub(super) fn around(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    if server.client.is_some() {
        return for_members(server, keys, 1, |pipeline, name, rank| {
            pipeline
                .and(&["DKC.AROUND", "board", name, "5"], Value::List(vec![text(rank), rows(keys, rank - 5..rank + 6)]))
        });
    }
    load_board(server, keys)?;
    let group = |rank: u64| {
        let page = and_page(Exchange::default(), keys, rank - 5..rank + 6);
        [Exchange::new(&["ZREVRANK", "board", &member(keys, rank)], text(rank)), page]
    };
    Ok(groups_in_turn(single_ranks(keys).map(group).collect()))
}

fn guild(number: u64) -> String {
    format!("guild-{number:03}")
}

/// Small sets like `board`, which have its keys together. Returns the size of each.
fn load_guilds(server: &mut Server, keys: u64) -> anyhow::Result<u64> {
    let members = keys / GUILDS;
    if server.loaded.insert("guilds") {
        for name in (0..GUILDS).map(guild) {
            let pairs = (0..members).map(|rank| [(members - rank).to_string(), member(members, rank)]);
            load(server, &["ZADD", &name], pairs)?;
        }
    }
    Ok(members)
}

/// Makes room for the sets of other cases.
pub(super) fn drop_guilds(server: &mut Server) -> anyhow::Result<()> {
    if server.loaded.remove("guilds") {
        (0..GUILDS).try_for_each(|number| server.pipeline.call(&["DEL", &guild(number)]).map(drop))?;
    }
    Ok(())
}

pub(super) fn many_tops(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    let members = load_guilds(server, keys)?;
    let add = |pipeline: Exchange, name: String| {
        pipeline.and(&["ZREVRANGE", &name, "0", "9", "WITHSCORES"], rows(members, 0..10))
    };
    Ok(in_turn(vec![(0..GUILDS).map(guild).fold(Exchange::default(), add)]))
}

/// The best member of each set rises and falls in turn.
pub(super) fn many_sets(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    let members = load_guilds(server, keys)?;
    let pipeline = |(delta, score): (&str, u64)| {
        let add = |pipeline: Exchange, name: String| {
            pipeline.and(&["ZINCRBY", &name, delta, &member(members, 0)], text(score))
        };
        (0..GUILDS).map(guild).fold(Exchange::default(), add)
    };
    Ok(in_turn([("1", members + 1), ("-1", members)].map(pipeline).into()))
}

/// Counts fall with the square of the rank, as is usual for views, and vary from day to day.
pub(super) fn top_of_periods(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    let pages = (keys / DAYS).max(10);
    let page = |rank: u64| format!("page:{:06}", mix(rank) % 1_000 * 1_000_000 + rank);
    let count = |rank: u64, day: u64| (1_000_000 / (rank + 1).pow(2) + 1 + mix(rank * DAYS + day) % 3) as i64;
    let top: Vec<_> = (0..10).map(|rank| (page(rank), (0..DAYS).map(|day| count(rank, day)).sum::<i64>())).collect();

    let Some(client) = &mut server.client else {
        let days: Vec<_> = (0..DAYS).map(|day| format!("day-{day:03}")).collect();
        for (day, name) in (0..).zip(&days) {
            load(server, &["ZADD", name], (0..pages).map(|rank| [count(rank, day).to_string(), page(rank)]))?;
        }
        let union = [vec!["ZUNIONSTORE".to_owned(), "year".to_owned(), DAYS.to_string()], days].concat();
        let rows = Value::List(top.iter().flat_map(|(key, sum)| [text(key), text(sum)]).collect());
        return Ok(in_turn(vec![
            Exchange::new(&union, text(pages)).and(&["ZREVRANGE", "year", "0", "9", "WITHSCORES"], rows),
        ]));
    };

    // It keeps a day more than is read, so midnight may pass. The last day stays selected.
    let periods = Some(Periods { seconds: DAY_SECONDS as u32, kept: DAYS as u32 });
    let namespace = client.create_namespace(Namespace { name: "year".to_owned(), periods, ..Namespace::default() })?.id;
    let today = SystemTime::UNIX_EPOCH.elapsed()?.as_secs() / DAY_SECONDS;
    for day in 0..DAYS {
        client.select(Scope { namespace, at: Some(UnixSeconds((today + 1 + day - DAYS) * DAY_SECONDS)) });
        let increments: Vec<_> = (0..pages).map(|rank| (page(rank), count(rank, day))).collect();
        increments.chunks(1_000).try_for_each(|portion| client.increment_many(portion).map(drop))?;
    }
    let expected: Vec<_> = top.into_iter().map(|(key, sum)| (key.into_bytes(), sum)).collect();
    Ok(Box::new(move |server, _| {
        let top = server.client.as_mut().expect("it has loaded the data").top_of_periods(10, DAYS as u32)?;
        ensure!(top.rows == expected, "the top is wrong: {top:?}");
        Ok(())
    }))
}
