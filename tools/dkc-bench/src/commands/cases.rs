//! The cases: their data, their commands, and the correct replies.

use super::server::Server;
use super::{libraries, pipelines};
use crate::compare::redis::{Value, write_command};
use anyhow::{bail, ensure};
use clap::ValueEnum;
use dkc::client::{ListQuotas, Namespace, Periods, Scope, SetQuotas};
use dkc::types::ids::UnixSeconds;
use dkc::types::prng::mix;
use std::time::SystemTime;

/// A case asks about this many members or keys in turn, at most.
const VARIANTS: u64 = 1_000;
/// Keys in a batch or a command that loads data.
const LOAD_KEYS: usize = 1_000;
/// The keys of a customer, which share a prefix.
const ITEMS: u64 = 100;
const PIPELINE_PAIRS: u64 = 100;
pub(super) const DAYS: u64 = 365;
pub(super) const DAY_SECONDS: u64 = 86_400;
const NAMESPACES: u64 = 1_000;
const QUOTAS: u64 = 250;

/// Sends the commands of the step with this number, and checks their replies.
pub(super) type Step = Box<dyn FnMut(&mut Server, u64) -> anyhow::Result<()>>;

// The cases run in this order on the same servers, so those that add many namespaces come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Case {
    /// ZREVRANK behind 0.5 % of the members
    Rank,
    /// ZREVRANK behind 75 % of the members
    DeepRank,
    /// Twice: ZINCRBY of another member, and then the deep ZREVRANK that it has changed
    RankWithWrites,
    /// ZREVRANGE of ten members behind 75 % of them
    DeepRange,
    /// ZREVRANGE 0 9 when all scores are equal
    Ties,
    /// Listing 100 keys by their prefix with the Rust client; HGETALL in Redis
    Prefix,
    /// The same among a tenth of the keys
    PrefixSmall,
    /// A pipeline that alternates INCR and GET of one key 100 times
    Pipeline,
    /// A pipeline of 20 times ZINCRBY, ZREVRANK and ZCARD
    SubmitAndRank,
    /// A pipeline of 50 times ZINCRBY and ZCARD
    SubmitAndSize,
    /// A pipeline of the first 20 pages of 25 members
    AdjacentPages,
    /// A pipeline of 20 pages of 25 members, spread over the set
    DeepPages,
    /// A pipeline of 50 ZREVRANK, spread over the set
    FriendRanks,
    /// A pipeline of 100 ZADD that change nothing
    UnchangedScores,
    /// A member and five on either side: DKC.AROUND; ZREVRANK and then ZREVRANGE in Redis
    Around,
    /// ZSCORE, and then the ZCOUNT of the higher scores, as in Python's leaderboard
    SharedRank,
    /// ZREVRANGEBYSCORE of 25 members without LIMIT, as in Python's leaderboard
    ScoreRange,
    /// A transaction of one ZADD, and then a ZREMRANGEBYRANK that keeps 100 members, as in Python's leaderboard
    CappedBoard,
    /// A pipeline of ZCARD and ZREVRANGE -10 -1, as in redis-rank
    Bottom,
    /// A script that counts in a fixed window, and then a transaction of GET and PTTL, as in rate-limiter-flexible
    Limiter,
    /// A pipeline of ZREVRANGE 0 9 in 100 sets
    ManyTops,
    /// A pipeline of ZINCRBY in 100 sets
    ManySets,
    /// The ten highest sums of 365 days with the Rust client; ZUNIONSTORE and ZREVRANGE in Redis
    TopOfPeriods,
    /// A key's counts on 365 days with the Rust client; MGET in Redis
    Series,
    /// The same on three nodes; Redis has one
    SeriesCluster,
    /// EXISTS of a missing key, with 1,000 sorted sets
    ExistsMissing,
    /// ZINCRBY that creates a sorted set, and DEL of the set, with 1,000 others
    CreateDrop,
    /// The same with 250 memory quotas in dkc
    CreateDropQuotas,
}

impl Case {
    pub(super) const LEADERBOARD_PIPELINES: [Case; 6] = [
        Case::SubmitAndRank,
        Case::AdjacentPages,
        Case::DeepPages,
        Case::FriendRanks,
        Case::UnchangedScores,
        Case::ManyTops,
    ];

    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("no case is hidden").get_name().to_owned()
    }

    /// The number of nodes, if it needs a certain one.
    pub(super) fn nodes(self) -> Option<u8> {
        (self == Case::SeriesCluster).then_some(3)
    }

    /// Whether dkc builds an index once it is asked repeatedly.
    pub(super) fn uses_index(self) -> bool {
        use Case::{Around, Bottom, DeepPages, FriendRanks, ScoreRange, SharedRank, SubmitAndRank};
        use Case::{DeepRange, DeepRank, Prefix, PrefixSmall, Rank, RankWithWrites, Ties};
        matches!(self, Rank | DeepRank | RankWithWrites | DeepRange | Ties | Prefix | PrefixSmall)
            || matches!(self, SubmitAndRank | DeepPages | FriendRanks | Around | SharedRank | ScoreRange | Bottom)
    }

    /// Loads its data, unless an earlier case has.
    pub(super) fn prepare(self, server: &mut Server, keys: u64) -> anyhow::Result<Step> {
        match self {
            Case::Rank => rank(server, keys, keys / 200),
            Case::DeepRank => rank(server, keys, keys / 4 * 3),
            Case::RankWithWrites => rank_with_writes(server, keys),
            Case::DeepRange => deep_range(server, keys),
            Case::Ties => ties(server, keys),
            Case::Prefix => prefix(server, "items", keys / ITEMS),
            Case::PrefixSmall => prefix(server, "few-items", keys / ITEMS / 10),
            Case::Pipeline => Ok(pipeline()),
            Case::SubmitAndRank => pipelines::submit(server, keys, 20, true),
            Case::SubmitAndSize => pipelines::submit(server, keys, 50, false),
            Case::AdjacentPages => pipelines::pages(server, keys, true),
            Case::DeepPages => pipelines::pages(server, keys, false),
            Case::FriendRanks => pipelines::friend_ranks(server, keys),
            Case::UnchangedScores => pipelines::unchanged_scores(server, keys),
            Case::Around => pipelines::around(server, keys),
            Case::SharedRank => libraries::shared_rank(server, keys),
            Case::ScoreRange => libraries::score_range(server, keys),
            Case::CappedBoard => libraries::capped_board(server),
            Case::Bottom => libraries::bottom(server, keys),
            Case::Limiter => libraries::limiter(server),
            Case::ManyTops => pipelines::many_tops(server, keys),
            Case::ManySets => pipelines::many_sets(server, keys),
            Case::TopOfPeriods => pipelines::top_of_periods(server, keys),
            Case::Series | Case::SeriesCluster => series(server, keys / DAYS),
            Case::ExistsMissing => {
                create_sets(server)?;
                Ok(in_turn(vec![Exchange::new(&["EXISTS", "missing"], text(0))]))
            }
            Case::CreateDrop => create_and_drop(server),
            Case::CreateDropQuotas => {
                set_quotas(server)?;
                create_and_drop(server)
            }
        }
    }
}

/// A command or a pipeline, encoded in advance, and its correct replies.
#[derive(Default)]
pub(super) struct Exchange {
    commands: Vec<u8>,
    replies: Vec<Value>,
}

impl Exchange {
    pub(super) fn new(words: &[impl AsRef<[u8]>], reply: Value) -> Exchange {
        Exchange::default().and(words, reply)
    }

    /// The same pipeline with one more command.
    pub(super) fn and(mut self, words: &[impl AsRef<[u8]>], reply: Value) -> Exchange {
        write_command(&mut self.commands, words);
        self.replies.push(reply);
        self
    }

    pub(super) fn run(&self, server: &mut Server) -> anyhow::Result<()> {
        let replies = server.pipeline.ask(&self.commands, self.replies.len())?;
        match replies.iter().zip(&self.replies).find(|(reply, correct)| reply != correct) {
            None => Ok(()),
            Some((reply, correct)) => bail!("a reply is {reply:?} instead of {correct:?}"),
        }
    }
}

/// Each step is the next exchange.
pub(super) fn in_turn(exchanges: Vec<Exchange>) -> Step {
    Box::new(move |server, step| exchanges[step as usize % exchanges.len()].run(server))
}

/// Each step is the next group of exchanges, one after another.
pub(super) fn groups_in_turn<const N: usize>(groups: Vec<[Exchange; N]>) -> Step {
    Box::new(move |server, step| groups[step as usize % groups.len()].iter().try_for_each(|one| one.run(server)))
}

pub(super) fn text(value: impl std::fmt::Display) -> Value {
    Value::Text(value.to_string())
}

/// Sends a command such as `ZADD name` for pairs of words, in portions.
pub(super) fn load(
    server: &mut Server,
    command: &[&str],
    pairs: impl Iterator<Item = [String; 2]>,
) -> anyhow::Result<()> {
    if let ["ZADD", set] = command {
        server.prepare_set(set)?;
    }
    let mut pairs = pairs.peekable();
    while pairs.peek().is_some() {
        let portion: Vec<String> = pairs.by_ref().take(LOAD_KEYS).flatten().collect();
        let words = command.iter().copied().chain(portion.iter().map(String::as_str));
        server.pipeline.push(&words.map(str::as_bytes).collect::<Vec<_>>())?;
        server.pipeline.flush()?;
    }
    Ok(())
}

/// The member at a rank. The factor is a prime above any number of keys, so names are distinct, and unrelated to ranks.
pub(super) fn member(keys: u64, rank: u64) -> String {
    format!("player:{:08}", rank * 2_654_435_761 % keys)
}

/// The set `board`, in which the score at each rank is `keys - rank`.
pub(super) fn load_board(server: &mut Server, keys: u64) -> anyhow::Result<()> {
    if !server.loaded.insert("board") {
        return Ok(());
    }
    load(server, &["ZADD", "board"], (0..keys).map(|rank| [(keys - rank).to_string(), member(keys, rank)]))
}

fn ask_rank(keys: u64, rank: u64, expected: u64) -> Exchange {
    Exchange::new(&["ZREVRANK", "board", &member(keys, rank)], text(expected))
}

/// Some ranks from this one on.
fn ranks_near(keys: u64, first: u64) -> impl Iterator<Item = u64> {
    first..first + VARIANTS.min(keys / 1_000)
}

fn rank(server: &mut Server, keys: u64, first: u64) -> anyhow::Result<Step> {
    load_board(server, keys)?;
    Ok(in_turn(ranks_near(keys, first).map(|rank| ask_rank(keys, rank, rank)).collect()))
}

/// A member from the last fifth overtakes the one that is asked about, and falls back.
fn rank_with_writes(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    load_board(server, keys)?;
    let group = |rank: u64| {
        let behind = keys - 1 - mix(rank) % (keys / 5);
        let (mover, score, jump) = (member(keys, behind), keys - behind, keys / 2);
        [
            Exchange::new(&["ZINCRBY", "board", &jump.to_string(), &mover], text(score + jump)),
            ask_rank(keys, rank, rank + 1),
            Exchange::new(&["ZINCRBY", "board", &format!("-{jump}"), &mover], text(score)),
            ask_rank(keys, rank, rank),
        ]
    };
    Ok(groups_in_turn(ranks_near(keys, keys / 4 * 3).map(group).collect()))
}

fn deep_range(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    load_board(server, keys)?;
    let range = |first: u64| {
        let members = (first..first + 10).map(|rank| text(member(keys, rank))).collect();
        Exchange::new(&["ZREVRANGE", "board", &first.to_string(), &(first + 9).to_string()], Value::List(members))
    };
    Ok(in_turn(ranks_near(keys, keys / 4 * 3).map(range).collect()))
}

fn ties(server: &mut Server, keys: u64) -> anyhow::Result<Step> {
    load(server, &["ZADD", "tied"], (0..keys).map(|rank| ["1".to_owned(), member(keys, rank)]))?;
    let highest = (keys - 10..keys).rev().map(|number| text(format!("player:{number:08}"))).collect();
    Ok(in_turn(vec![Exchange::new(&["ZREVRANGE", "tied", "0", "9"], Value::List(highest))]))
}

fn prefix(server: &mut Server, name: &str, customers: u64) -> anyhow::Result<Step> {
    let prefix_of = |customer: u64| format!("customer:{customer:05}:");
    let items = |customer: u64| (0..ITEMS).map(move |item| (format!("item:{item:02}"), (customer + item + 1) as i64));
    let keys = move |customer: u64| items(customer).map(move |(item, count)| (prefix_of(customer) + &item, count));
    let asked = (0..VARIANTS).map(|variant| mix(variant) % customers);

    let Some(client) = &mut server.client else {
        let hash = |customer| format!("{name}:{}", prefix_of(customer));
        for customer in 0..customers {
            let fields = items(customer).flat_map(|(item, count)| [item, count.to_string()]);
            let words: Vec<String> = ["HSET".to_owned(), hash(customer)].into_iter().chain(fields).collect();
            server.pipeline.push(&words.iter().map(String::as_bytes).collect::<Vec<_>>())?;
        }
        server.pipeline.flush()?;
        // A small hash keeps the order of its fields.
        let fields = |customer| items(customer).flat_map(|(item, count)| [text(item), text(count)]).collect();
        let get = |customer| Exchange::new(&["HGETALL", &hash(customer)], Value::List(fields(customer)));
        return Ok(in_turn(asked.map(get).collect()));
    };

    let scope = client.create_namespace(Namespace { name: name.to_owned(), ..Namespace::default() })?.scope();
    client.select(scope);
    for portion in Vec::from_iter(0..customers).chunks(LOAD_KEYS / ITEMS as usize) {
        client.increment_many(&portion.iter().copied().flat_map(keys).collect::<Vec<_>>())?;
    }
    let listing =
        |customer| (prefix_of(customer), keys(customer).map(|(key, count)| (key.into_bytes(), count)).collect());
    let listings: Vec<(String, Vec<_>)> = asked.map(listing).collect();
    Ok(Box::new(move |server, step| {
        let (prefix, expected) = &listings[step as usize % listings.len()];
        let client = server.client.as_mut().expect("it has loaded the data");
        let mut listed = client.items(prefix).collect::<Result<Vec<_>, _>>()?;
        // The counts ascend with the keys, and are cheaper to compare.
        listed.sort_unstable_by_key(|(_, count)| *count);
        ensure!(listed == *expected, "the listing of {prefix} is wrong; it has {} keys", listed.len());
        Ok(())
    }))
}

fn pipeline() -> Step {
    let mut commands = Vec::new();
    for command in ["INCR", "GET"].repeat(PIPELINE_PAIRS as usize) {
        write_command(&mut commands, &[command, "hits"]);
    }
    Box::new(move |server, step| {
        for (position, reply) in (0..).zip(server.pipeline.ask(&commands, 2 * PIPELINE_PAIRS as usize)?) {
            let expected = step * PIPELINE_PAIRS + position / 2 + 1;
            let is_correct = matches!(&reply, Value::Text(count) if count.parse() == Ok(expected));
            ensure!(is_correct, "a reply is {reply:?} instead of {expected}");
        }
        Ok(())
    })
}

fn series(server: &mut Server, pages: u64) -> anyhow::Result<Step> {
    let page = |number: u64| format!("page:{number:06}");
    let count = |number: u64, day: u64| 1 + mix(number * DAYS + day) % 10_000;
    let asked = (0..VARIANTS.min(pages)).map(|variant| mix(variant) % pages);

    let Some(client) = &mut server.client else {
        let key = |number, day| format!("{}:{day:03}", page(number));
        if server.loaded.insert("series") {
            let all = (0..DAYS).flat_map(|day| (0..pages).map(move |number| (number, day)));
            load(server, &["MSET"], all.map(|(number, day)| [key(number, day), count(number, day).to_string()]))?;
        }
        let get = |number| {
            let words: Vec<String> =
                ["MGET".to_owned()].into_iter().chain((0..DAYS).map(|day| key(number, day))).collect();
            Exchange::new(&words, Value::List((0..DAYS).map(|day| text(count(number, day))).collect()))
        };
        return Ok(in_turn(asked.map(get).collect()));
    };

    // It keeps a day more than is read, so midnight may pass.
    let periods = Some(Periods { seconds: DAY_SECONDS as u32, kept: DAYS as u32 });
    let namespace =
        client.create_namespace(Namespace { name: "views".to_owned(), periods, ..Namespace::default() })?.id;
    let today = SystemTime::UNIX_EPOCH.elapsed()?.as_secs() / DAY_SECONDS;
    let start_of = move |day: u64| UnixSeconds((today + 1 + day - DAYS) * DAY_SECONDS);
    if server.loaded.insert("series") {
        for day in 0..DAYS {
            client.select(Scope { namespace, at: Some(start_of(day)) });
            let increments: Vec<_> = (0..pages).map(|number| (page(number), count(number, day) as i64)).collect();
            increments.chunks(LOAD_KEYS).try_for_each(|portion| client.increment_many(portion).map(drop))?;
        }
    }
    client.select(Scope { namespace, at: Some(start_of(DAYS - 1)) });
    let counts = |number| (0..DAYS).map(|day| (start_of(day), count(number, day) as i64)).collect();
    let all: Vec<(String, Vec<(UnixSeconds, i64)>)> = asked.map(|number| (page(number), counts(number))).collect();
    Ok(Box::new(move |server, step| {
        let (key, expected) = &all[step as usize % all.len()];
        let series = server.client.as_mut().expect("it has loaded the data").series(key, DAYS as u32)?;
        let read = series.periods.iter().map(|period| (period.start, period.count));
        ensure!(read.eq(expected.iter().copied()), "the series of {key} is wrong: {series:?}");
        Ok(())
    }))
}

fn create_sets(server: &mut Server) -> anyhow::Result<()> {
    if server.loaded.insert("sets") {
        pipelines::drop_guilds(server)?;
        for number in 0..NAMESPACES {
            server.pipeline.call(&["ZINCRBY", &format!("team-{number:04}"), "1", "member"])?;
        }
    }
    Ok(())
}

fn create_and_drop(server: &mut Server) -> anyhow::Result<Step> {
    create_sets(server)?;
    let group = |number: u64| {
        let name = format!("match-{number:04}");
        [Exchange::new(&["ZINCRBY", &name, "1", "member"], text(1)), Exchange::new(&["DEL", &name], text(1))]
    };
    Ok(groups_in_turn((0..VARIANTS).map(group).collect()))
}

/// Gives some of the sets a quota each. Redis has no quotas.
fn set_quotas(server: &Server) -> anyhow::Result<()> {
    let Some(mut operator) = server.operator()? else { return Ok(()) };
    let changes = (0..QUOTAS).map(|number| format!("team-{number:04}*=1MiB").parse().map_err(anyhow::Error::msg));
    let revision = operator.control(ListQuotas)?.revision;
    operator.control(SetQuotas::new(changes.collect::<anyhow::Result<_>>()?, revision))?;
    Ok(())
}
