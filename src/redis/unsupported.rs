//! The commands of Redis that are not offered, and what to use instead.
//!
//! Their errors begin with `UNSUPPORTED`. Some libraries turn `ERR` into `false`, and a rate limiter would then let
//! everybody in. Commands with which clients probe a server keep `ERR`, and so do unknown names.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::command_table;
use super::words::{NAME_BYTES_MAX, Refusal, is, readable};
use dkc_wire::resp::WordsOf;

/// Stands for all unknown names in metrics. Otherwise clients could create labels without limit.
pub const UNKNOWN_NAME: &str = "unknown";

/// See [`is_probe`].
const PROBES: [&str; 7] = ["client", "cluster", "command", "config", "hello", "sentinel", UNKNOWN_NAME];

/// Commands that are refused for the same reason.
struct Family {
    code: &'static str,
    /// Separated by spaces.
    names: &'static str,
    advice: &'static str,
}

const fn data(names: &'static str, advice: &'static str) -> Family {
    Family { code: "UNSUPPORTED", names, advice }
}

const FAMILIES: &[Family] = &[
    data("mset msetnx msetex", "keys are in different shards, and cannot be set atomically; send a pipeline of SET"),
    data(
        "append incrbyfloat setrange getrange substr strlen lcs delex digest",
        "values are integers; use INCRBY, SET, GET and DEL",
    ),
    data("eval_ro evalsha_ro function fcall fcall_ro", "use EVAL or EVALSHA"),
    data(
        "hincrby hincrbyfloat hget hmget hgetall hset hmset hsetnx hdel hexists hkeys hvals hlen hscan hstrlen \
         hrandfield hgetdel hgetex hsetex hexpire hexpireat hexpiretime hpexpire hpexpireat hpexpiretime hpersist httl \
         hpttl",
        "there are no hashes; use INCRBY key:field. ZINCRBY key increment field also ranks the fields, but a cluster \
         has at most 1,024 sorted sets",
    ),
    data(
        "zlexcount zrangebylex zrevrangebylex zrangestore zremrangebylex zpopmax zpopmin zmpop bzpopmax bzpopmin \
         bzmpop zscan zrandmember zunion zunionstore zinter zintercard zinterstore zdiff zdiffstore",
        "sorted sets have ZINCRBY, ZADD, ZSCORE, ZMSCORE, ZRANK, ZREVRANK, ZCARD, ZCOUNT and ZREM, and ranges by \
         position and by score",
    ),
    data("scan keys randomkey", "DKC.TOP returns the highest counts, and `dkc list` all keys"),
    data("wait waitaof", "every acknowledged write is already durable on a majority"),
    data("watch unwatch", "INCREX with bounds, or a script, compares and writes in one step"),
    data(
        "subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe publish spublish pubsub monitor",
        "there are no messages, only counts",
    ),
    data(
        "topk.reserve topk.add topk.incrby topk.query topk.count topk.list topk.info cms.initbydim cms.initbyprob \
         cms.incrby cms.query cms.merge cms.info",
        "the highest counts are exact here; use INCRBY and DKC.TOP, or ZINCRBY and ZREVRANGE with at most 1,024 sorted \
         sets",
    ),
    data("flushdb flushall", "delete keys with DEL, or with `dkc delete --prefix`"),
    data(
        "type rename renamenx copy move swapdb touch object sort sort_ro dump restore migrate",
        "keys can be counted, read and deleted; `dkc export` and `dkc import` copy them",
    ),
    data(
        "sadd srem scard sismember smismember smembers smove spop srandmember sscan sdiff sdiffstore sinter sintercard \
         sinterstore sunion sunionstore pfadd pfcount pfmerge",
        "`DKC.INCR page 1 ID visitor` counts unique visitors exactly, if IDTTL covers the time that you count",
    ),
    data(
        "lpush rpush lpushx rpushx lpop rpop blpop brpop lmpop blmpop lmove blmove rpoplpush brpoplpush llen lrange \
         ltrim lindex linsert lpos lrem lset setbit getbit bitcount bitfield bitfield_ro bitop bitpos xadd xlen xrange \
         xrevrange xread xreadgroup xack xdel xtrim xgroup xinfo xpending xclaim xautoclaim xsetid geoadd geodist \
         geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore",
        "there are only counters and sorted sets",
    ),
    Family { code: "ERR", names: "cluster sentinel", advice: "any node takes any request, so use the plain client" },
];

/// The family of a command, and its name in lower case.
fn find(name: &[u8]) -> Option<(&'static Family, &'static str)> {
    static BY_NAME: LazyLock<BTreeMap<&str, &Family>> = LazyLock::new(|| {
        FAMILIES.iter().flat_map(|family| family.names.split(' ').map(move |name| (name, family))).collect()
    });
    let name = std::str::from_utf8(name).ok().filter(|name| name.len() <= NAME_BYTES_MAX)?.to_ascii_lowercase();
    BY_NAME.get_key_value(name.as_str()).map(|(name, family)| (*family, *name))
}

/// The error for a command that is not offered.
pub(super) fn refusal(name: &[u8]) -> Refusal {
    match find(name) {
        Some((Family { code, advice, .. }, _)) => {
            format!("{code} {} is not supported: {advice}", readable(name)).into()
        }
        None => format!("ERR unknown command '{}'", readable(name)).into(),
    }
}

/// The name of a command in lower case, or [`UNKNOWN_NAME`].
pub(super) fn known_name(name: &[u8]) -> &'static str {
    let offered = command_table::find(name).map(|entry| entry.name);
    offered.or_else(|| find(name).map(|(_, name)| name)).unwrap_or(UNKNOWN_NAME)
}

/// A copy of a command's name, in case the command is refused later. Looking up each name would take longer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CommandName {
    bytes: [u8; NAME_BYTES_MAX],
    length: u8,
}

impl CommandName {
    pub(super) fn new(name: &[u8]) -> CommandName {
        let mut copy = CommandName::default();
        if let Some(bytes) = copy.bytes.get_mut(..name.len()) {
            bytes.copy_from_slice(name);
            copy.length = name.len() as u8;
        }
        copy
    }

    /// See [`known_name`].
    pub(super) fn known(&self) -> &'static str {
        known_name(&self.bytes[..self.length.into()])
    }
}

/// What to use instead of a command that is not offered.
#[must_use]
pub fn advice(name: &str) -> Option<&'static str> {
    if name == "select" {
        return Some("only database 0 exists; remove the number from the client's URL, and prefix its keys instead");
    }
    find(name.as_bytes()).map(|(family, _)| family.advice)
}

/// Whether libraries and tools send this command to find out what a server offers. Its refusal is then no problem.
#[must_use]
pub fn is_probe(name: &str) -> bool {
    PROBES.contains(&name)
}

/// Whether this is the subscription that StackExchange.Redis tries when it connects, perhaps with a channel prefix. It
/// says nothing about the application, so its refusal is neither counted nor logged.
pub(super) fn is_config_subscription(name: &[u8], mut channels: WordsOf<'_>) -> bool {
    is(name, "SUBSCRIBE")
        && channels.len() == 1
        && channels.all(|channel| channel.ends_with(b"__Booksleeve_MasterChanged"))
}

/// Whether this is the key that StackExchange.Redis reads when it connects, perhaps with a key prefix.
#[inline]
pub(super) fn is_tie_breaker(key: &[u8]) -> bool {
    key.ends_with(b"__Booksleeve_TieBreak")
}

#[cfg(test)]
mod tests {
    use super::{FAMILIES, PROBES};
    use dkc_types::limits::NAMESPACES_MAX;

    /// A sorted set for each page or user would soon use up the namespaces.
    #[test]
    fn advice_to_use_a_sorted_set_names_their_limit() {
        assert_eq!(NAMESPACES_MAX, 1_024);
        for family in FAMILIES.iter().filter(|family| !family.names.starts_with('z')) {
            assert_eq!(family.advice.contains("ZINCRBY"), family.advice.contains("at most 1,024"), "{}", family.advice);
        }
        assert!(super::advice("pfadd").is_some_and(|advice| advice.contains("DKC.INCR page 1 ID visitor")));
    }

    #[test]
    fn the_alert_leaves_out_exactly_the_probes() {
        let alerts = include_str!("../../tools/monitoring/alerts.yml");
        assert!(alerts.contains(&format!("{{command!~\"{}\"}}", PROBES.join("|"))));
    }
}
