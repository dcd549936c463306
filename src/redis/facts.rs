//! What the server says about itself: `INFO` and `CONFIG GET`.

use std::fmt::Write as _;
use std::ops::ControlFlow;

use super::node::Node;
pub use super::node::Statistics;
use super::reply::{Effect, Failure, Outcome};
use super::request::Call;
use super::words::is;
use dkc_types::ids::NamespaceId;
use dkc_types::status::StoreStatus;
use dkc_wire::client::{Reply, Status};
use dkc_wire::resp::{Replies, WordsOf};

/// Clients choose by this what they may ask for.
pub const REDIS_VERSION: &str = "7.4.0";

/// The settings that clients ask for. `maxmemory` has the node's own value.
const SETTINGS: [(&str, Option<&str>); 7] = [
    ("appendfsync", Some("always")),
    ("appendonly", Some("yes")),
    ("databases", Some("1")),
    ("maxmemory", None),
    ("maxmemory-policy", Some("noeviction")),
    ("save", Some("")),
    ("timeout", Some("0")),
];

/// Which of the [`SETTINGS`] `CONFIG GET` asks for.
#[derive(Debug)]
pub(super) struct ConfigQuery([bool; SETTINGS.len()]);

impl ConfigQuery {
    pub(super) fn matching(patterns: &WordsOf<'_>) -> ConfigQuery {
        ConfigQuery(SETTINGS.map(|(name, _)| patterns.clone().any(|pattern| matches_glob(pattern, name.as_bytes()))))
    }

    pub(super) fn answer(&self, status: &Status, replies: &mut Replies<'_>) {
        let memory_max = status.stores.iter().map(|store| store.memory_bytes_max).sum::<u64>().to_string();
        replies.map(self.0.iter().filter(|is_wanted| **is_wanted).count());
        for ((name, value), _) in SETTINGS.iter().zip(self.0).filter(|(_, is_wanted)| *is_wanted) {
            replies.string(name.as_bytes());
            replies.string(value.unwrap_or(&memory_max).as_bytes());
        }
    }
}

/// Whether a name matches a pattern with `*`, `?`, `[a-z]`, `[^a]` and `\`, in any case. The name is in lower case, and
/// has less than 32 bytes. The pattern is read once.
fn matches_glob(mut pattern: &[u8], name: &[u8]) -> bool {
    // Bit n: the pattern so far matches the first n bytes of the name.
    let mut reached = 1_u32;
    // Bit n: byte n of the name is in this range of characters.
    let within = |low: u8, high: u8| {
        let low = low.to_ascii_lowercase();
        let high = high.to_ascii_lowercase();
        let is_within = |at: &usize| (low.min(high)..=low.max(high)).contains(&name[*at]);
        (0..name.len()).filter(is_within).fold(0_u32, |bits, at| bits | 1 << at)
    };

    while reached != 0 {
        // The bytes of the name that the next element matches.
        let accepted;
        (accepted, pattern) = match pattern {
            [] => return reached >> name.len() & 1 == 1,
            [b'*', rest @ ..] => {
                // A star extends the shortest match to every greater length.
                reached = u32::MAX << reached.trailing_zeros();
                pattern = rest;
                continue;
            }
            [b'?', rest @ ..] => (u32::MAX, rest),
            [b'[', rest @ ..] => {
                let mut class = rest.strip_prefix(b"^").unwrap_or(rest);
                let mut bits = 0;
                let is_negated = class.len() < rest.len();
                loop {
                    (bits, class) = match class {
                        [] | [b']', ..] => {
                            break (if is_negated { !bits } else { bits }, class.get(1..).unwrap_or_default());
                        }
                        [b'\\', byte, rest @ ..] => (bits | within(*byte, *byte), rest),
                        [low, b'-', high, rest @ ..] => (bits | within(*low, *high), rest),
                        [byte, rest @ ..] => (bits | within(*byte, *byte), rest),
                    };
                }
            }
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (within(*byte, *byte), rest),
        };

        // Each match whose next byte is accepted grows by that byte.
        reached = (reached & accepted) << 1;
    }
    false
}

const SECTIONS: [&str; 8] =
    ["Server", "Clients", "Memory", "Persistence", "Stats", "Replication", "Commandstats", "Keyspace"];

/// The numbers of the section `Keyspace`.
#[derive(Clone, Copy, Debug)]
struct KeyTotals {
    /// What `DBSIZE` returns.
    keys: u64,
    /// How many of these keys expire.
    expiring: u64,
}

/// An `INFO`, and what is known for its reply.
#[derive(Debug)]
pub(super) struct InfoQuery {
    is_wanted: [bool; SECTIONS.len()],
    /// Whether the number of counters has still to be read.
    pub(super) lacks_keys: bool,
    /// Without it the other sections are still answered.
    keys: Option<KeyTotals>,
    statistics: Statistics,
}

impl InfoQuery {
    /// Without names, all sections.
    pub(super) fn of_sections(mut names: WordsOf<'_>) -> InfoQuery {
        let wants_all = names.len() == 0
            || names.clone().any(|name| ["all", "default", "everything"].iter().any(|all| is(name, all)));
        let is_wanted = SECTIONS.map(|section| wants_all || names.clone().any(|name| is(name, section)));
        let lacks_keys = wants_all || names.any(|name| is(name, "Keyspace"));
        InfoQuery { is_wanted, lacks_keys, keys: None, statistics: Statistics::default() }
    }

    pub(super) fn call(&mut self, node: &dyn Node) -> Call {
        // Libraries send `INFO` when they connect, so it is also answered without the login namespace.
        let namespace = match node.login_namespace() {
            Some(name) => node.namespace(name).map(|namespace| namespace.id),
            None => Some(NamespaceId::DEFAULT),
        };
        if std::mem::take(&mut self.lacks_keys)
            && let Some(namespace) = namespace
        {
            return Call::counters_in(namespace);
        }
        self.statistics = node.statistics();
        Call::Status
    }

    /// Takes the outcome of its call. Breaks if it has written its reply.
    pub(super) fn take(&mut self, call: &Call, outcome: Outcome<'_>, replies: &mut Replies<'_>) -> ControlFlow<()> {
        match outcome {
            Outcome::Reply(Reply::TopK(top)) => {
                self.keys = Some(KeyTotals { keys: top.totals.keys, expiring: top.expiring });
            }
            Outcome::Reply(Reply::Status(status)) => replies.string(self.text(status).as_bytes()),
            _ if *call != Call::Status => {}
            Outcome::Failed(failure) => replies.error(&failure.text(Effect::Reads)),
            _ => replies.error(&Failure::Late.text(Effect::Reads)),
        }
        if *call == Call::Status { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn text(&self, status: &Status) -> String {
        let mut text = String::new();
        let sections = SECTIONS.iter().zip(fields(status, &self.statistics, self.keys)).zip(self.is_wanted);
        for ((name, fields), _) in sections.filter(|(_, is_wanted)| *is_wanted) {
            let separator = if text.is_empty() { "" } else { "\r\n" };
            // Writing to a string does not fail.
            let _ = write!(text, "{separator}# {name}\r\n");
            fields.iter().for_each(|field| _ = write!(text, "{field}\r\n"));
        }
        text
    }
}

/// The lines of each of the [`SECTIONS`].
fn fields(status: &Status, statistics: &Statistics, keys: Option<KeyTotals>) -> [Vec<String>; SECTIONS.len()] {
    let sum = |of: fn(&StoreStatus) -> u64| -> u64 { status.stores.iter().map(of).sum() };
    let memory = sum(|store| store.memory_bytes);
    let uptime = status.uptime_micros / 1_000_000;
    let refused = |(name, count): (&&str, &u64)| {
        format!("cmdstat_{name}:calls=0,usec=0,usec_per_call=0.00,rejected_calls={count},failed_calls=0")
    };
    let database = |KeyTotals { keys, expiring }: &KeyTotals| format!("db0:keys={keys},expires={expiring},avg_ttl=0");

    [
        // Server
        vec![
            format!("redis_version:{REDIS_VERSION}"),
            format!("dkc_version:{}", status.server_version),
            "redis_mode:standalone".into(),
            "os:Linux".into(),
            format!("uptime_in_seconds:{uptime}"),
            format!("uptime_in_days:{}", uptime / 86_400),
        ],
        // Clients
        vec![format!("connected_clients:{}", sum(|store| store.connections.into())), "blocked_clients:0".into()],
        // Memory
        vec![
            format!("used_memory:{memory}"),
            format!("used_memory_human:{:.2}M", memory as f64 / f64::from(1 << 20)),
            format!("maxmemory:{}", sum(|store| store.memory_bytes_max)),
        ],
        // Persistence
        vec!["loading:0".into(), "aof_enabled:1".into()],
        // Stats
        vec![
            format!("total_connections_received:{}", statistics.connections),
            format!("total_commands_processed:{}", statistics.commands),
            format!("total_commands_refused:{}", statistics.refused.values().sum::<u64>()),
        ],
        // Replication
        vec!["role:master".into(), "connected_slaves:0".into()],
        // Commandstats
        statistics.refused.iter().map(refused).collect(),
        // Keyspace
        keys.iter().map(database).collect(),
    ]
}
