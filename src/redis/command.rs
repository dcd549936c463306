//! What the words of a command mean. A command has a standard name only if its standard meaning holds in full.

use std::borrow::Cow;

use super::command_table::{self, CommandQuery};
use super::reply::{Answering, Read};
use super::sorted_set::{self, Absent, Range, SetCommand};
use crate::types::ids::{SessionEpoch, SessionId, SessionToken};
use crate::types::limits::{KEY_BYTES_MAX, NUMBER_MAX, TOP_KEYS_MAX, TOP_RECENT_SECONDS_MAX};
use crate::types::session::Credentials;
use crate::types::update::{Bounds, Update};
use crate::wire::resp::{RespVersion, Words, WordsOf, number};

/// The longest name of a command or an option.
const NAME_BYTES_MAX: usize = 24;

pub(super) const NO_TRANSACTIONS: &str = "ERR MULTI is not supported, nothing was applied; send a pipeline without MULTI (redis-py: pipeline(transaction=False))";
pub(super) const NO_DATABASES: &str =
    "ERR another database was selected, but only 0 exists; send SELECT 0, and use a prefix for your keys instead";
pub(super) const NOT_HTTP: &str = "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n\r\n\
                                   This port counts, and speaks no HTTP. Metrics and status are on the port for operators, \
                                   usually 2000 above this one.\n";
const NOT_A_NUMBER: &str = "ERR value is not an integer or out of range";
pub(super) const SYNTAX: &str = "ERR syntax error";

/// A command.
#[derive(Debug)]
pub(super) enum Command<'a> {
    /// No words.
    Nothing,
    /// Add to a count.
    Add { key: &'a [u8], delta: i64 },
    /// Read counts.
    Read { keys: WordsOf<'a>, read: Read },
    /// Add within bounds, or delete keys.
    Update { keys: WordsOf<'a>, update: Update, delta: i64, answering: Answering },
    /// Add to a count, exactly once however often it is sent.
    Numbered { key: &'a [u8], delta: i64, credentials: Credentials, number: u64 },
    /// Read the highest counts, or which keys rose most in the last seconds.
    Top { k: u32, last_seconds: Option<u32> },
    /// Read the number of keys.
    Size,
    /// Read the highest counts from one position to another.
    Range(Range),
    /// About a sorted set.
    InSet(SetCommand<'a>),
    /// List the namespaces, or create this one. The command that needs it comes again.
    FindSet { creates: Option<String> },
    /// About a sorted set that does not exist.
    Absent(Absent),
    /// Open a session for numbered increments.
    OpenSession,
    /// Find out whether a numbered increment was applied, and cancel it if not.
    Resolve { credentials: Credentials, number: u64 },
    /// Describe the server: this section, or all.
    Info(Option<String>),
    /// Describe commands.
    Commands(CommandQuery),
    /// It concerns only the connection.
    Local(Local<'a>),
    /// It is refused.
    Refused { text: Cow<'static, str>, closes: bool },
    /// It is no command but the beginning of an HTTP request.
    HttpRequest,
}

/// A command that concerns only the connection.
#[derive(Debug)]
pub(super) enum Local<'a> {
    Ping(Option<&'a [u8]>),
    Echo(&'a [u8]),
    /// `OK`, for commands without any effect here.
    Fine,
    Quit,
    Reset,
    Select(i64),
    Multi,
    Exec,
    Discard,
    Hello {
        version: Option<RespVersion>,
        name: Option<&'a [u8]>,
    },
    SetName(&'a [u8]),
    GetName,
    Id,
    /// Names of settings.
    Config(WordsOf<'a>),
}

/// Commands that are refused, and what there is instead.
const ELSEWHERE: &[(&[&str], &str)] = &[
    (&["SET", "SETNX", "SETEX", "GETSET", "APPEND", "INCRBYFLOAT"], "counts are changed by INCRBY, and deleted by DEL"),
    (
        &["EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT", "TTL", "PTTL", "PERSIST"],
        "counts do not expire; put the time into the key, such as hits:2026-12-22, or use a namespace that begins anew (dkc namespace create --every)",
    ),
    (&["EVAL", "EVALSHA", "EVAL_RO", "EVALSHA_RO", "SCRIPT", "FUNCTION", "FCALL"], "there are no scripts"),
    (&["SCAN", "KEYS"], "DKC.TOP returns the highest counts, and `dkc list` all keys"),
    (&["CLUSTER", "SENTINEL"], "any node takes any request, so use the plain client"),
    (&["WAIT", "WAITAOF"], "what is answered is durable on a majority already"),
    (&["WATCH", "UNWATCH"], "INCREX with LBOUND and UBOUND compares and adds in one step"),
    (&["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "PUBLISH", "MONITOR"], "there are no messages, only counts"),
    (
        &["TOPK.RESERVE", "TOPK.ADD", "TOPK.INCRBY", "TOPK.QUERY", "TOPK.COUNT", "TOPK.LIST", "TOPK.INFO"],
        "the highest counts are exact here; use ZINCRBY and ZREVRANGE, or INCRBY and DKC.TOP",
    ),
    (&["FLUSHDB", "FLUSHALL"], "delete keys with DEL, or with `dkc delete --prefix`"),
    (
        &["ZADD", "ZRANK", "ZREVRANK", "ZCOUNT", "ZRANGEBYSCORE", "ZREVRANGEBYSCORE", "ZPOPMAX", "ZPOPMIN", "ZSCAN"],
        "sorted sets have ZINCRBY, ZSCORE, ZMSCORE, ZREVRANGE, ZCARD and ZREM",
    ),
];

impl<'a> Command<'a> {
    /// The command with these words.
    pub(super) fn of(words: &'a Words, bytes: &'a [u8]) -> Command<'a> {
        let mut rest = words.of(bytes);
        let Some(name) = rest.next() else { return Command::Nothing };
        if words.is_inline && words.of(bytes).last().is_some_and(|word| word.starts_with(b"HTTP/")) {
            return Command::HttpRequest;
        }
        let command = parse(name, rest).unwrap_or_else(|text| Command::Refused { text, closes: false });
        match command {
            // A browser can be made to send such lines, with commands behind them.
            Command::Refused { text, .. } if words.is_inline => Command::Refused { text, closes: true },
            command => command,
        }
    }

    /// Whether it is about counts.
    pub(super) fn has_keys(&self) -> bool {
        matches!(
            self,
            Command::Add { .. }
                | Command::Read { .. }
                | Command::Update { .. }
                | Command::Numbered { .. }
                | Command::Top { .. }
                | Command::Size
                | Command::InSet(_)
        )
    }
}

pub(super) type Refusal = Cow<'static, str>;

/// A name in capitals. Longer ones are no names.
fn capitals(word: &[u8], buffer: &mut [u8; NAME_BYTES_MAX]) -> usize {
    let Some(name) = buffer.get_mut(..word.len()) else { return 0 };
    name.copy_from_slice(word);
    name.make_ascii_uppercase();
    word.len()
}

pub(super) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn parse<'a>(name: &[u8], mut rest: WordsOf<'a>) -> Result<Command<'a>, Refusal> {
    let mut buffer = [0; NAME_BYTES_MAX];
    let length = capitals(name, &mut buffer);
    let arity = || Cow::from(format!("ERR wrong number of arguments for '{}' command", readable(name).to_lowercase()));
    let all = rest.clone();
    if buffer[0] == b'Z'
        && let Some(command) = sorted_set::parse(&buffer[..length], all.clone())
    {
        return command;
    }
    let local = |local| Ok(Command::Local(local));
    match (&buffer[..length], rest.len()) {
        (b"INCR", 1) => Ok(Command::Add { key: key(&mut rest)?, delta: 1 }),
        (b"DECR", 1) => Ok(Command::Add { key: key(&mut rest)?, delta: -1 }),
        (b"INCRBY", 2) => Ok(Command::Add { key: key(&mut rest)?, delta: integer(&mut rest)? }),
        (b"DECRBY", 2) => {
            let (key, delta) = (key(&mut rest)?, integer(&mut rest)?);
            let delta = delta.checked_neg().ok_or("ERR decrement would overflow")?;
            Ok(Command::Add { key, delta })
        }
        (b"INCRBY", 5) => {
            let (key, delta) = (key(&mut rest)?, integer(&mut rest)?);
            if !rest.next().is_some_and(|word| is(word, "IDMP")) {
                return Err(SYNTAX.into());
            }
            let (credentials, number) = numbered(&mut rest)?;
            Ok(Command::Numbered { key, delta, credentials, number })
        }
        (b"GET", 1) => Ok(Command::Read { keys: keys(all)?, read: Read::Get }),
        (b"MGET", count @ 1..) => Ok(Command::Read { keys: keys(all)?, read: Read::MGet(count) }),
        (b"EXISTS", count @ 1..) => Ok(Command::Read { keys: keys(all)?, read: Read::Exists(count) }),
        (b"DEL" | b"UNLINK", 1..) => {
            let answering = Answering::Deletes { is_set: false };
            Ok(Command::Update { keys: keys(all)?, update: Update::Delete, delta: 0, answering })
        }
        (b"INCREX", 1..) => increx(&all, rest),
        (b"DBSIZE", 0) => Ok(Command::Size),
        (b"DKC.TOP", 1 | 3) => top(rest),
        (b"DKC.SESSION", 0) => Ok(Command::OpenSession),
        (b"DKC.RESOLVE", 2) => {
            let (credentials, number) = numbered(&mut rest)?;
            Ok(Command::Resolve { credentials, number })
        }
        (b"PING", 0 | 1) => local(Local::Ping(rest.next())),
        (b"ECHO", 1) => local(Local::Echo(rest.next().unwrap_or_default())),
        (b"QUIT", _) => local(Local::Quit),
        (b"RESET", 0) => local(Local::Reset),
        (b"SELECT", 1) => local(Local::Select(integer(&mut rest)?)),
        (b"READONLY" | b"READWRITE" | b"ASKING", 0) => local(Local::Fine),
        (b"MULTI", 0) => local(Local::Multi),
        (b"EXEC", 0) => local(Local::Exec),
        (b"DISCARD", 0) => local(Local::Discard),
        (b"HELLO", _) => hello(rest),
        (b"AUTH", 1) => {
            Err("ERR AUTH <password> called without any password configured for the default user. Are you \
                             sure your configuration is correct?"
                .into())
        }
        (b"AUTH", 2) => {
            authenticate(rest.next().unwrap_or_default())?;
            local(Local::Fine)
        }
        (b"CLIENT", 1..) => client(rest),
        (b"CONFIG", 2..) if rest.next().is_some_and(|word| is(word, "GET")) => local(Local::Config(rest)),
        (b"CONFIG", _) => Err("ERR only CONFIG GET is supported; `dkc-server --help` shows all settings".into()),
        (b"INFO", 0 | 1) => Ok(Command::Info(rest.next().map(|word| readable(word).to_lowercase()))),
        (b"COMMAND", _) => CommandQuery::parse(rest).map(Command::Commands),
        (known, _) if command_table::find(known).is_some() => Err(arity()),
        (known, _) => match ELSEWHERE.iter().find(|(names, _)| names.iter().any(|name| name.as_bytes() == known)) {
            Some((_, instead)) => Err(format!("ERR {} is not supported: {instead}", readable(name)).into()),
            None => Err(format!("ERR unknown command '{}'", readable(name)).into()),
        },
    }
}

/// A word as text for an error.
pub(super) fn readable(word: &[u8]) -> String {
    word.iter().take(2 * NAME_BYTES_MAX).flat_map(|byte| byte.escape_ascii()).map(char::from).collect()
}

fn check_key(key: &[u8]) -> Result<(), Refusal> {
    match key.len() {
        0 => Err("ERR the key is empty".into()),
        1..=KEY_BYTES_MAX => Ok(()),
        length => Err(format!("ERR the key has {length} bytes, at most {KEY_BYTES_MAX} are allowed").into()),
    }
}

pub(super) fn key<'a>(words: &mut WordsOf<'a>) -> Result<&'a [u8], Refusal> {
    let key = words.next().unwrap_or_default();
    check_key(key).map(|()| key)
}

fn integer(words: &mut WordsOf<'_>) -> Result<i64, Refusal> {
    words.next().and_then(number).ok_or(NOT_A_NUMBER.into())
}

/// All words, which are keys.
pub(super) fn keys(words: WordsOf<'_>) -> Result<WordsOf<'_>, Refusal> {
    words.clone().try_for_each(check_key).map(|()| words)
}

/// `DKC.TOP k [LAST seconds]`.
fn top(mut rest: WordsOf<'_>) -> Result<Command<'_>, Refusal> {
    let k = integer(&mut rest)?;
    if !(1..=TOP_KEYS_MAX as i64).contains(&k) {
        return Err(format!("ERR DKC.TOP takes a number from 1 to {TOP_KEYS_MAX}").into());
    }
    let last_seconds = match rest.next() {
        None => None,
        Some(word) if is(word, "LAST") => match integer(&mut rest)? {
            seconds if (1..=i64::from(TOP_RECENT_SECONDS_MAX)).contains(&seconds) => Some(seconds as u32),
            _ => return Err(format!("ERR LAST takes seconds from 1 to {TOP_RECENT_SECONDS_MAX}").into()),
        },
        Some(_) => return Err(SYNTAX.into()),
    };
    Ok(Command::Top { k: k as u32, last_seconds })
}

/// `INCREX key [BYINT increment] [LBOUND lowest] [UBOUND highest] [SATURATE]`.
fn increx<'a>(all: &WordsOf<'a>, mut rest: WordsOf<'a>) -> Result<Command<'a>, Refusal> {
    key(&mut rest)?;
    let (mut delta, mut bounds, mut saturates) = (1, Bounds::NONE, false);
    while let Some(option) = rest.next() {
        match option {
            word if is(word, "BYINT") => delta = integer(&mut rest)?,
            word if is(word, "LBOUND") => bounds.minimum = integer(&mut rest)?,
            word if is(word, "UBOUND") => bounds.maximum = integer(&mut rest)?,
            word if is(word, "SATURATE") => saturates = true,
            word if ["EX", "PX", "EXAT", "PXAT", "PERSIST", "ENX"].iter().any(|name| is(word, name)) => {
                return Err(
                    "ERR counts do not expire; put the time into the key, such as user:7:2026-12-22T10:05".into()
                );
            }
            word if is(word, "BYFLOAT") => return Err("ERR counts are whole numbers; use BYINT".into()),
            _ => return Err(SYNTAX.into()),
        }
    }
    if bounds.minimum > bounds.maximum {
        return Err("ERR LBOUND must be less than or equal to UBOUND".into());
    }
    let update = if saturates { Update::Saturate(bounds) } else { Update::AddWithin(bounds) };
    Ok(Command::Update { keys: all.first_only(), update, delta, answering: Answering::Bounded { delta, update } })
}

/// A session, as `DKC.SESSION` returned it, and the number of a request in it.
fn numbered(words: &mut WordsOf<'_>) -> Result<(Credentials, u64), Refusal> {
    let session = words.next().and_then(credentials).ok_or("ERR no session; DKC.SESSION returns one")?;
    match integer(words)?.try_into() {
        Ok(number @ 1..=NUMBER_MAX) => Ok((session, number)),
        _ => Err("ERR the numbers of a session begin with 1".into()),
    }
}

/// The word for a session.
pub(super) fn session_word(Credentials { session, epoch, token }: &Credentials) -> String {
    format!("{:x}-{:x}-{:032x}", session.0, epoch.0, token.0)
}

fn credentials(word: &[u8]) -> Option<Credentials> {
    let mut parts = std::str::from_utf8(word).ok()?.splitn(3, '-');
    let session = u64::from_str_radix(parts.next()?, 16).ok().filter(|session| *session > 0)?;
    let epoch = u32::from_str_radix(parts.next()?, 16).ok()?;
    let token = u128::from_str_radix(parts.next()?, 16).ok()?;
    Some(Credentials { session: SessionId(session), epoch: SessionEpoch(epoch), token: SessionToken(token) })
}

/// There are no passwords. So the user `default` may have any, as in a Redis without one.
fn authenticate(user: &[u8]) -> Result<(), Refusal> {
    if user == b"default" {
        Ok(())
    } else {
        Err("WRONGPASS invalid username-password pair or user is disabled.".into())
    }
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`.
fn hello(mut rest: WordsOf<'_>) -> Result<Command<'_>, Refusal> {
    let version = match rest.next() {
        None => None,
        Some(b"2") => Some(RespVersion::Two),
        Some(b"3") => Some(RespVersion::Three),
        Some(_) => return Err("NOPROTO unsupported protocol version".into()),
    };
    let mut name = None;
    while let Some(option) = rest.next() {
        match (option, rest.len()) {
            (word, 2..) if is(word, "AUTH") => {
                authenticate(rest.next().unwrap_or_default())?;
                rest.next();
            }
            (word, 1..) if is(word, "SETNAME") => name = rest.next(),
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok(Command::Local(Local::Hello { version, name }))
}

fn client(mut rest: WordsOf<'_>) -> Result<Command<'_>, Refusal> {
    let mut buffer = [0; NAME_BYTES_MAX];
    let word = rest.next().unwrap_or_default();
    let length = capitals(word, &mut buffer);
    Ok(Command::Local(match (&buffer[..length], rest.len()) {
        (b"SETNAME", 1) => Local::SetName(rest.next().unwrap_or_default()),
        (b"GETNAME", 0) => Local::GetName,
        (b"ID", 0) => Local::Id,
        (b"SETINFO", 2) | (b"NO-EVICT" | b"NO-TOUCH", 1) => Local::Fine,
        _ => return Err(format!("ERR unknown subcommand or wrong number of arguments for '{}'", readable(word)).into()),
    }))
}
