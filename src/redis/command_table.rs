//! The table of all commands, and the replies to `COMMAND`. `redis-cli` takes its help and its hints from them.

use super::words::{Refusal, is};
use Access::{Other, Read, Write};
use KeyArguments::{All, No, One};
use dkc_wire::resp::{Replies, WordsOf};

/// Names that one `COMMAND INFO` may have. Each makes the reply longer.
const NAMES_MAX: usize = 1_024;

/// What a command does with counts.
#[derive(Clone, Copy, Debug)]
enum Access {
    Read(KeyArguments),
    Write(KeyArguments),
    Other,
}

/// Which arguments are keys, from the first one on.
#[derive(Clone, Copy, Debug)]
enum KeyArguments {
    No,
    One,
    All,
}

/// The description of a command.
#[derive(Debug)]
pub(super) struct CommandEntry {
    pub(super) name: &'static str,
    /// The number of words, with the name. If negative, the minimum.
    pub(super) arity: i64,
    access: Access,
    group: &'static str,
    /// Separated by commas: `value`, `TOKEN value`, `[optional]`, `repeated...`.
    arguments: &'static str,
    summary: &'static str,
}

const fn entry(
    name: &'static str,
    arity: i64,
    access: Access,
    group: &'static str,
    arguments: &'static str,
    summary: &'static str,
) -> CommandEntry {
    CommandEntry { name, arity, access, group, arguments, summary }
}

pub(super) const COMMANDS: &[CommandEntry] = &[
    entry("incr", 2, Write(One), "string", "key", "Adds 1 to a count."),
    entry(
        "incrby",
        -3,
        Write(One),
        "string",
        "key, increment, [IDMP session number]",
        "Adds to a count; with IDMP exactly once.",
    ),
    entry("decr", 2, Write(One), "string", "key", "Subtracts 1 from a count."),
    entry("decrby", 3, Write(One), "string", "key, decrement", "Subtracts from a count."),
    entry(
        "increx",
        -2,
        Write(One),
        "string",
        "key, [BYINT increment], [LBOUND lowest], [UBOUND highest], [SATURATE], [EX seconds], [PX milliseconds], \
         [EXAT unix-seconds], [PXAT unix-milliseconds], [ENX], [PERSIST]",
        "Adds to a count within bounds, and sets its TTL.",
    ),
    entry("get", 2, Read(One), "string", "key", "Returns a count."),
    entry("mget", -2, Read(All), "string", "key...", "Returns counts."),
    entry("exists", -2, Read(All), "generic", "key...", "Returns how many of the counters or sorted sets exist."),
    entry("del", -2, Write(All), "generic", "key...", "Deletes counters or sorted sets."),
    entry("unlink", -2, Write(All), "generic", "key...", "Deletes counters or sorted sets."),
    entry(
        "set",
        -3,
        Write(One),
        "string",
        "key, count, [NX], [XX], [GET], [KEEPTTL], [EX seconds], [PX milliseconds], [EXAT unix-seconds], \
         [PXAT unix-milliseconds]",
        "Sets a count.",
    ),
    entry("setnx", 3, Write(One), "string", "key, count", "Sets a count if the key is missing."),
    entry("setex", 4, Write(One), "string", "key, seconds, count", "Sets a count and its TTL."),
    entry("psetex", 4, Write(One), "string", "key, milliseconds, count", "Sets a count and its TTL."),
    entry("getset", 3, Write(One), "string", "key, count", "Sets a count and returns its previous value."),
    entry("getdel", 2, Write(One), "string", "key", "Deletes a counter, and returns its count."),
    entry(
        "getex",
        -2,
        Write(One),
        "string",
        "key, [PERSIST], [EX seconds], [PX milliseconds], [EXAT unix-seconds], [PXAT unix-milliseconds]",
        "Returns a count, and sets its TTL.",
    ),
    entry("expire", -3, Write(One), "generic", "key, seconds, [NX], [XX], [GT], [LT]", "Sets the TTL of a counter."),
    entry(
        "pexpire",
        -3,
        Write(One),
        "generic",
        "key, milliseconds, [NX], [XX], [GT], [LT]",
        "Sets the TTL of a counter.",
    ),
    entry(
        "expireat",
        -3,
        Write(One),
        "generic",
        "key, unix-seconds, [NX], [XX], [GT], [LT]",
        "Sets when a counter expires.",
    ),
    entry(
        "pexpireat",
        -3,
        Write(One),
        "generic",
        "key, unix-milliseconds, [NX], [XX], [GT], [LT]",
        "Sets when a counter expires.",
    ),
    entry("persist", 2, Write(One), "generic", "key", "Removes the TTL of a counter."),
    entry("ttl", 2, Read(One), "generic", "key", "Returns the TTL of a counter in seconds."),
    entry("pttl", 2, Read(One), "generic", "key", "Returns the TTL of a counter in milliseconds."),
    entry("expiretime", 2, Read(One), "generic", "key", "Returns when a counter expires, in seconds."),
    entry("pexpiretime", 2, Read(One), "generic", "key", "Returns when a counter expires, in milliseconds."),
    entry("zincrby", 4, Write(One), "sorted-set", "key, increment, member", "Adds an integer to a score."),
    entry(
        "zadd",
        -4,
        Write(One),
        "sorted-set",
        "key, [NX], [XX], [GT], [LT], [CH], [INCR], score member...",
        "Sets scores to integers.",
    ),
    entry("zscore", -3, Read(One), "sorted-set", "key, member, [AT unix-seconds]", "Returns a score."),
    entry("zmscore", -3, Read(One), "sorted-set", "key, member..., [AT unix-seconds]", "Returns scores."),
    entry("zrem", -3, Write(One), "sorted-set", "key, member...", "Deletes members."),
    entry("zcard", -2, Read(One), "sorted-set", "key, [AT unix-seconds]", "Returns the number of members."),
    entry(
        "zrevrange",
        -4,
        Read(One),
        "sorted-set",
        "key, start, stop, [WITHSCORES], [AT unix-seconds]",
        "Returns members by position, the highest score first.",
    ),
    entry(
        "zrevrank",
        -3,
        Read(One),
        "sorted-set",
        "key, member, [WITHSCORE], [AT unix-seconds]",
        "Returns the position of a member, from the highest score.",
    ),
    entry(
        "zrank",
        -3,
        Read(One),
        "sorted-set",
        "key, member, [WITHSCORE], [AT unix-seconds]",
        "Returns the position of a member, from the lowest score.",
    ),
    entry(
        "zrange",
        -4,
        Read(One),
        "sorted-set",
        "key, start, stop, [BYSCORE], [REV], [LIMIT offset count], [WITHSCORES], [AT unix-seconds]",
        "Returns members by position or by score, the lowest score first.",
    ),
    entry(
        "zrangebyscore",
        -4,
        Read(One),
        "sorted-set",
        "key, min, max, [WITHSCORES], [LIMIT offset count], [AT unix-seconds]",
        "Returns members by score, the lowest first.",
    ),
    entry(
        "zrevrangebyscore",
        -4,
        Read(One),
        "sorted-set",
        "key, max, min, [WITHSCORES], [LIMIT offset count], [AT unix-seconds]",
        "Returns members by score, the highest first.",
    ),
    entry(
        "zcount",
        -4,
        Read(One),
        "sorted-set",
        "key, min, max, [AT unix-seconds]",
        "Returns the number of members within two scores.",
    ),
    entry("zremrangebyscore", 4, Write(One), "sorted-set", "key, min, max", "Deletes members by score, one by one."),
    entry(
        "zremrangebyrank",
        4,
        Write(One),
        "sorted-set",
        "key, start, stop",
        "Deletes members by position, one by one.",
    ),
    entry(
        "dkc.around",
        -4,
        Read(One),
        "sorted-set",
        "key, member, count, [AT unix-seconds]",
        "Returns the position of a member, and the members on either side of it.",
    ),
    entry("dbsize", 1, Read(No), "server", "", "Returns the number of counters."),
    entry(
        "dkc.incr",
        -5,
        Write(One),
        "server",
        "key, increment, ID id, [IDTTL seconds], [IN namespace], [AT unix-seconds], [LBOUND lowest], [UBOUND highest], \
         [ALSO key...]",
        "Adds to a count, once per event id.",
    ),
    entry(
        "dkc.reserve",
        -7,
        Write(One),
        "server",
        "key, amount, ID id, TTL seconds, [UBOUND highest], [IDTTL seconds], [IN namespace], [AT unix-seconds], \
         [ALSO key...]",
        "Holds an amount against the maximum of a count.",
    ),
    entry(
        "dkc.settle",
        -5,
        Write(One),
        "server",
        "key, amount, ID id, [IDTTL seconds], [IN namespace], [AT unix-seconds], [ALSO key...]",
        "Ends a hold and counts the actual amount, once per id.",
    ),
    entry(
        "dkc.release",
        -4,
        Write(One),
        "server",
        "key, ID id, [IN namespace], [AT unix-seconds], [ALSO key...]",
        "Ends a hold without counting.",
    ),
    entry(
        "dkc.lookup",
        -2,
        Read(One),
        "server",
        "key, [ID id], [IN namespace], [AT unix-seconds]",
        "Returns a count, its held amount, and the state of an id.",
    ),
    entry(
        "cl.throttle",
        -5,
        Write(One),
        "server",
        "key, max-burst, count, period-seconds, [quantity]",
        "Takes tokens from a bucket.",
    ),
    entry("dkc.top", -2, Read(No), "server", "k, [LAST seconds]", "Returns the highest counts, or the trending keys."),
    entry("dkc.session", 1, Write(No), "server", "", "Opens a session for numbered increments."),
    entry(
        "dkc.resolve",
        3,
        Write(No),
        "server",
        "session, number",
        "Says whether an increment was applied, or cancels it.",
    ),
    entry("info", -1, Other, "server", "[section...]", "Describes the server."),
    entry("config", -2, Other, "server", "GET pattern...", "Returns settings."),
    entry("command", -1, Other, "server", "[subcommand], [name...]", "Describes commands: COUNT, DOCS, INFO, LIST."),
    entry("ping", -1, Other, "connection", "[message]", "Returns PONG, or the message."),
    entry("echo", 2, Other, "connection", "message", "Returns the message."),
    entry("quit", -1, Other, "connection", "", "Closes the connection."),
    entry("reset", 1, Other, "connection", "", "Resets the connection."),
    entry("select", 2, Other, "connection", "index", "Selects a database. Only 0 exists."),
    entry("hello", -1, Other, "connection", "[version], [AUTH user password], [SETNAME name]", "Chooses RESP 2 or 3."),
    entry("auth", -2, Other, "connection", "[user], token", "Logs in with the token of a user."),
    entry(
        "client",
        -2,
        Other,
        "connection",
        "subcommand, [argument...]",
        "Names the connection: SETNAME, GETNAME, ID.",
    ),
    entry("readonly", 1, Other, "cluster", "", "Has no effect."),
    entry("readwrite", 1, Other, "cluster", "", "Has no effect."),
    entry("asking", 1, Other, "cluster", "", "Has no effect."),
    entry("multi", 1, Other, "transactions", "", "Begins a transaction on one counter."),
    entry("exec", 1, Other, "transactions", "", "Applies the commands since MULTI atomically."),
    entry("discard", 1, Other, "transactions", "", "Ends MULTI, and applies nothing."),
    entry(
        "eval",
        -3,
        Write(No),
        "scripting",
        "script, numkeys, [key...], [argument...]",
        "Runs a script without loops on one counter.",
    ),
    entry(
        "evalsha",
        -3,
        Write(No),
        "scripting",
        "sha1, numkeys, [key...], [argument...]",
        "Runs a script that was loaded.",
    ),
    entry(
        "script",
        -2,
        Other,
        "scripting",
        "subcommand, [argument...]",
        "Manages the scripts of this node: LOAD, EXISTS, FLUSH.",
    ),
];

/// The command with this name.
pub(super) fn find(name: &[u8]) -> Option<&'static CommandEntry> {
    COMMANDS.iter().find(|entry| is(name, entry.name))
}

/// What `COMMAND` asks for.
#[derive(Debug)]
pub(super) enum CommandQuery {
    Count,
    List,
    /// `None` for a name that is no command.
    Info(Vec<Option<&'static CommandEntry>>),
    Docs(Vec<&'static CommandEntry>),
}

impl CommandQuery {
    /// From the words after `COMMAND`.
    pub(super) fn parse(mut rest: WordsOf<'_>) -> Result<CommandQuery, Refusal> {
        let word = rest.next().unwrap_or(b"INFO");
        Ok(match rest.len() {
            names if names > NAMES_MAX => return Err(format!("ERR COMMAND takes at most {NAMES_MAX} names").into()),
            0 if is(word, "COUNT") => CommandQuery::Count,
            0 if is(word, "LIST") => CommandQuery::List,
            0 if is(word, "INFO") => CommandQuery::Info(COMMANDS.iter().map(Some).collect()),
            _ if is(word, "INFO") => CommandQuery::Info(rest.map(find).collect()),
            names if is(word, "DOCS") => {
                let is_asked = |entry: &&CommandEntry| names == 0 || rest.clone().any(|name| is(name, entry.name));
                CommandQuery::Docs(COMMANDS.iter().filter(is_asked).collect())
            }
            _ => return Err("ERR COMMAND has COUNT, LIST, INFO [name ...] and DOCS [name ...]".into()),
        })
    }

    /// The memory of its list, which can be much longer than the command.
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            CommandQuery::Count | CommandQuery::List => 0,
            CommandQuery::Info(entries) => entries.capacity() * size_of::<&CommandEntry>(),
            CommandQuery::Docs(entries) => entries.capacity() * size_of::<&CommandEntry>(),
        }
    }

    /// Writes the reply, with the fields of Redis 7.
    pub(super) fn answer(&self, replies: &mut Replies<'_>) {
        match self {
            CommandQuery::Count => replies.integer(COMMANDS.len() as i64),
            CommandQuery::List => {
                replies.array(COMMANDS.len());
                COMMANDS.iter().for_each(|entry| replies.string(entry.name.as_bytes()));
            }
            CommandQuery::Info(entries) => {
                replies.array(entries.len());
                entries.iter().for_each(|entry| match entry {
                    Some(entry) => entry.write_info(replies),
                    None => replies.nil(),
                });
            }
            CommandQuery::Docs(entries) => {
                replies.map(entries.len());
                entries.iter().for_each(|entry| entry.write_docs(replies));
            }
        }
    }
}

impl CommandEntry {
    /// Whether it may have this many words, with its name.
    pub(super) fn takes(&self, words: usize) -> bool {
        words as i64 == self.arity || (self.arity < 0 && words as i64 >= -self.arity)
    }

    /// Whether its keys are counters. Transactions and scripts may have these commands.
    pub(super) fn is_about_counters(&self) -> bool {
        matches!(self.group, "string" | "generic")
    }

    pub(super) fn is_about_scripts(&self) -> bool {
        self.group == "scripting"
    }

    fn write_info(&self, replies: &mut Replies<'_>) {
        let (flag, keys) = match self.access {
            Read(keys) => (Some("readonly"), keys),
            Write(keys) => (Some("write"), keys),
            Other => (None, No),
        };

        replies.array(10);
        replies.string(self.name.as_bytes());
        replies.integer(self.arity);
        write_flags(&[flag], replies);
        let first_last_and_step = match keys {
            No => [0, 0, 0],
            One => [1, 1, 1],
            All => [1, -1, 1],
        };
        first_last_and_step.into_iter().for_each(|number| replies.integer(number));
        // No ACL categories, tips, key specifications or subcommands.
        (0..4).for_each(|_| replies.array(0));
    }

    fn write_docs(&self, replies: &mut Replies<'_>) {
        replies.string(self.name.as_bytes());
        replies.map(3);
        write_field("summary", self.summary, replies);
        write_field("group", self.group, replies);
        write_arguments(&self.arguments.split_terminator(", ").collect::<Vec<_>>(), replies);
    }
}

fn write_field(name: &str, value: &str, replies: &mut Replies<'_>) {
    replies.string(name.as_bytes());
    replies.string(value.as_bytes());
}

fn write_flags(flags: &[Option<&str>], replies: &mut Replies<'_>) {
    replies.array(flags.iter().flatten().count());
    flags.iter().flatten().for_each(|flag| replies.simple(flag));
}

/// Writes the field `arguments` of `COMMAND DOCS`. See [`CommandEntry::arguments`] for their notation.
fn write_arguments(arguments: &[&str], replies: &mut Replies<'_>) {
    replies.string(b"arguments");
    replies.array(arguments.len());
    for argument in arguments {
        let mut words = argument.trim_matches(['[', ']', '.']).split(' ').peekable();
        let token = words.next_if(|word| word.starts_with(char::is_uppercase));
        let values: Vec<&str> = words.collect();
        let (name, kind) = match values[..] {
            [] => (token.unwrap_or_default(), "pure-token"),
            ["key"] => ("key", "key"),
            [value] => (value, "string"),
            _ => (token.unwrap_or("data"), "block"),
        };

        replies.map(3 + usize::from(token.is_some()) + usize::from(values.len() > 1));
        write_field("name", name, replies);
        write_field("type", kind, replies);
        if let Some(token) = token {
            write_field("token", token, replies);
        }
        replies.string(b"flags");
        write_flags(
            &[argument.starts_with('[').then_some("optional"), argument.contains("...").then_some("multiple")],
            replies,
        );
        if values.len() > 1 {
            write_arguments(&values, replies);
        }
    }
}
