//! Parses the words of a command. A command has a standard name only if its standard meaning holds in full.

mod event;
pub(super) mod partial;
pub(super) mod sorted_set;

use super::command::{Command, Local};
use super::command_table::{self, CommandQuery};
use super::counter::command::Returned;
use super::facts::{ConfigQuery, InfoQuery};
use super::keyspace::Keyspace;
use super::login::Login;
use super::reply::ReadKind;
use super::request::checked_keys;
use super::words::{
    NAME_BYTES_MAX, NOT_A_NUMBER, Refusal, SYNTAX, credentials, ends_with_time, is, is_valid_key, key, readable,
    wrong_arity,
};
use super::work::Work;
use super::{throttle, unsupported};
use dkc_types::limits::{NUMBER_MAX, TOP_KEYS_MAX, TOP_RECENT_SECONDS_MAX};
use dkc_types::session::Credentials;
use dkc_wire::resp::{COMMAND_BYTES_MAX, INLINE_BYTES_MAX, RespVersion, Skip, WordsOf, number};

pub(super) const UNBALANCED: &str = "ERR Protocol error: unbalanced quotes in request";
const KEYS_WITH_TIME: &str = "ERR this command has no option AT; ZMSCORE and ZCARD read a past period";

/// Parses a command.
#[inline]
pub(super) fn command(mut words: WordsOf<'_>) -> Command<'_> {
    let Some(name) = words.next() else { return Command::Nothing };
    parse(name, words).unwrap_or_else(Command::Refused)
}

/// Parses a command within `MULTI`.
pub(super) fn command_in_transaction(words: WordsOf<'_>) -> Command<'_> {
    let name = words.clone().next().unwrap_or_default();
    if ["EXEC", "DISCARD", "MULTI", "RESET", "QUIT"].iter().any(|at_once| is(name, at_once))
        && let at_once @ Command::Local(_) = command(words.clone())
    {
        return at_once;
    }
    Command::Queued(words)
}

/// The key of a `GET`, if it is one that can exist. A probe is left out: the fast path would count its refusal.
#[inline]
pub(super) fn plain_get(mut words: WordsOf<'_>) -> Option<&[u8]> {
    let is_get = words.len() == 2 && is(words.next()?, "GET");
    if is_get { words.next().filter(|key| is_valid_key(key) && !unsupported::is_tie_breaker(key)) } else { None }
}

/// Whether a line is part of an HTTP request. A browser sends a request line first, and `Host:` before the body.
pub(super) fn is_http(line: &[u8], mut words: WordsOf<'_>, is_first: bool) -> bool {
    // The line itself is checked, because its quotes need not match.
    let begins_with = |start: &str| line.get(..start.len()).is_some_and(|bytes| is(bytes, start));
    let is_request_line = is_first
        && words.len() == 3
        && words.nth(1).is_some_and(|target| target.starts_with(b"/") || target == b"*" || target.starts_with(b"http"))
        && words.next().is_some_and(|version| version.starts_with(b"HTTP/"));
    is_request_line || begins_with("POST ") || begins_with("Host:")
}

/// The error for a command that was skipped.
pub(super) fn oversized(skip: Skip) -> Refusal {
    match skip {
        Skip::Line => format!(
            "ERR the inline command is too large, and was not applied: the limit is {INLINE_BYTES_MAX} bytes (64 KiB); \
             send it as an array, or send fewer keys per command"
        ),
        Skip::Array { .. } => format!(
            "ERR the command is too large, and was not applied: the limit is {COMMAND_BYTES_MAX} bytes (1 MiB); send \
             fewer keys per command"
        ),
    }
    .into()
}

/// Copies a name in upper case, and returns its length: 0 if it is too long.
fn capitals(word: &[u8], buffer: &mut [u8; NAME_BYTES_MAX]) -> usize {
    let Some(name) = buffer.get_mut(..word.len()) else { return 0 };
    name.copy_from_slice(word);
    name.make_ascii_uppercase();
    word.len()
}

/// Parses a command by its name and the number of its arguments. `rest` are the words behind the name.
fn parse<'a>(name: &[u8], mut rest: WordsOf<'a>) -> Result<Command<'a>, Refusal> {
    let mut buffer = [0; NAME_BYTES_MAX];
    let length = capitals(name, &mut buffer);
    if buffer[0] == b'Z'
        && let Some(command) = sorted_set::parse(&buffer[..length], rest.clone())
    {
        return command;
    }

    let task = |keys, work| Ok(Command::Task { set: None, keys, work });
    match (&buffer[..length], rest.len()) {
        // Increments.
        (b"INCR", 1) => Ok(Command::Add { key: key(&mut rest)?, delta: 1 }),
        (b"DECR", 1) => Ok(Command::Add { key: key(&mut rest)?, delta: -1 }),
        (b"INCRBY", 2) => Ok(Command::Add { key: key(&mut rest)?, delta: integer(&mut rest)? }),
        (b"DECRBY", 2) => {
            let key = key(&mut rest)?;
            let delta = integer(&mut rest)?.checked_neg().ok_or("ERR decrement would overflow")?;
            Ok(Command::Add { key, delta })
        }
        (b"INCRBY", 5) => {
            let keys = rest.first_only();
            key(&mut rest)?;
            let delta = integer(&mut rest)?;
            if !rest.next().is_some_and(|word| is(word, "IDMP")) {
                return Err(SYNTAX.into());
            }
            let (credentials, number) = numbered(&mut rest)?;
            task(Some(keys), Work::Numbered { delta, number, credentials })
        }

        // Reads and deletes.
        (b"GET", 1) => task(checked_keys(rest)?, Work::Read(ReadKind::Get, None)),
        (b"MGET" | b"EXISTS" | b"DEL" | b"UNLINK", 3..) if ends_with_time(&rest) => Err(KEYS_WITH_TIME.into()),
        (b"MGET", 1..) => task(checked_keys(rest)?, Work::Read(ReadKind::MGet, None)),
        (b"EXISTS", 1..) => task(checked_keys(rest)?, Work::Keyspace(Keyspace::exists())),
        (b"DEL" | b"UNLINK", count @ 1..) => task(checked_keys(rest)?, Work::Keyspace(Keyspace::delete(count))),
        (b"DBSIZE", 0) => task(None, Work::Size(None)),

        // Commands that Redis itself does not have.
        (b"DKC.INCR", 4..) => event::increment(rest),
        (b"DKC.RESERVE", 4..) => event::reserve(rest),
        (b"DKC.SETTLE", 4..) => event::settle(rest),
        (b"DKC.RELEASE", 3..) => event::release(rest),
        (b"DKC.LOOKUP", 1..) => event::lookup(rest),
        (name @ b"DKC.AROUND", _) if let Some(command) = sorted_set::parse(name, rest.clone()) => command,
        (b"CL.THROTTLE", 4 | 5) => throttle::parse(rest),
        (b"DKC.TOP", 1 | 3) => task(None, top(rest)?),
        (b"DKC.SESSION", 0) => task(None, Work::OpenSession),
        (b"DKC.RESOLVE", 2) => {
            let (credentials, number) = numbered(&mut rest)?;
            task(None, Work::Resolve { number, credentials })
        }

        // Commands about the server.
        (b"CONFIG", 2..) if rest.next().is_some_and(|word| is(word, "GET")) => {
            task(None, Work::Config(ConfigQuery::matching(&rest)))
        }
        (b"CONFIG", _) => Err("ERR only CONFIG GET is supported; `dkc-server --help` shows all settings".into()),
        (b"INFO", _) => task(None, Work::Info(Box::new(InfoQuery::of_sections(rest)))),
        (b"COMMAND", _) => task(None, Work::Commands(CommandQuery::parse(rest)?)),

        (known, _) => local(known, rest.clone())?.map_or_else(|| other(name, rest), |local| Ok(Command::Local(local))),
    }
}

/// A command for `prepare`, or the refusal of one that is unknown or has the wrong number of arguments.
fn other<'a>(name: &[u8], rest: WordsOf<'a>) -> Result<Command<'a>, Refusal> {
    if unsupported::is_config_subscription(name, rest.clone()) {
        return Ok(Command::Reply(Returned::Error(unsupported::refusal(name))));
    }
    let entry = command_table::find(name).ok_or_else(|| unsupported::refusal(name))?;
    let needs_preparing = entry.is_about_counters() || entry.is_about_scripts();
    if needs_preparing && entry.takes(1 + rest.len()) {
        Ok(Command::Unprepared(entry, rest))
    } else {
        Err(wrong_arity(name))
    }
}

/// A command that concerns only the connection. `None` for other commands, and for a wrong number of arguments.
fn local<'a>(name: &[u8], mut rest: WordsOf<'a>) -> Result<Option<Local<'a>>, Refusal> {
    Ok(Some(match (name, rest.len()) {
        (b"PING", 0 | 1) => Local::Ping(rest.next()),
        (b"ECHO", 1) => Local::Echo(rest.next().unwrap_or_default()),
        (b"QUIT", _) => Local::Quit,
        (b"RESET", 0) => Local::Reset,
        (b"SELECT", 1) => Local::Select(integer(&mut rest)?),
        (b"READONLY" | b"READWRITE" | b"ASKING", 0) => Local::NoOp,
        (b"MULTI", 0) => Local::Multi,
        (b"EXEC", 0) => Local::Exec,
        (b"DISCARD", 0) => Local::Discard,
        (b"HELLO", _) => hello(rest)?,
        (b"AUTH", 1) => Local::Auth(Login::new(None, rest.next().unwrap_or_default())),
        (b"AUTH", 2) => Local::Auth(Login::new(rest.next(), rest.next().unwrap_or_default())),
        (b"CLIENT", 1..) => client(rest)?,
        _ => return Ok(None),
    }))
}

fn integer(words: &mut WordsOf<'_>) -> Result<i64, Refusal> {
    words.next().and_then(number).ok_or(NOT_A_NUMBER.into())
}

/// `DKC.TOP k [LAST seconds]`.
fn top(mut rest: WordsOf<'_>) -> Result<Work, Refusal> {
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
    Ok(Work::Top { k: k as u32, last_seconds })
}

/// A session, as `DKC.SESSION` returned it, and the number of a request in it.
fn numbered(words: &mut WordsOf<'_>) -> Result<(Box<Credentials>, u64), Refusal> {
    let session = words.next().and_then(credentials).ok_or("ERR no session; DKC.SESSION returns one")?;
    match integer(words)?.try_into() {
        Ok(number @ 1..=NUMBER_MAX) => Ok((Box::new(session), number)),
        _ => Err("ERR the numbers of a session begin with 1".into()),
    }
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`.
fn hello(mut rest: WordsOf<'_>) -> Result<Local<'_>, Refusal> {
    let version = match rest.next() {
        None => None,
        Some(b"2") => Some(RespVersion::Two),
        Some(b"3") => Some(RespVersion::Three),
        Some(_) => return Err("NOPROTO unsupported protocol version".into()),
    };

    let mut name = None;
    let mut login = None;
    while let Some(option) = rest.next() {
        match (option, rest.len()) {
            (word, 2..) if is(word, "AUTH") => login = Some(Login::new(rest.next(), rest.next().unwrap_or_default())),
            (word, 1..) if is(word, "SETNAME") => name = Some(client_name(&mut rest)?),
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok(Local::Hello { version, name, login })
}

fn client_name<'a>(words: &mut WordsOf<'a>) -> Result<&'a [u8], Refusal> {
    let name = words.next().filter(|name| name.iter().all(u8::is_ascii_graphic));
    name.ok_or("ERR Client names cannot contain spaces, newlines or special characters.".into())
}

fn client(mut rest: WordsOf<'_>) -> Result<Local<'_>, Refusal> {
    let mut buffer = [0; NAME_BYTES_MAX];
    let word = rest.next().unwrap_or_default();
    let length = capitals(word, &mut buffer);
    Ok(match (&buffer[..length], rest.len()) {
        (b"SETNAME", 1) => Local::SetName(client_name(&mut rest)?),
        (b"GETNAME", 0) => Local::GetName,
        (b"ID", 0) => Local::Id,
        (b"SETINFO", 2) | (b"NO-EVICT" | b"NO-TOUCH", 1) => Local::NoOp,
        _ => return Err(format!("ERR unknown subcommand or wrong number of arguments for '{}'", readable(word)).into()),
    })
}
