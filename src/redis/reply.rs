//! How the gateway's answers look in the Redis protocol.

use std::borrow::Cow;

use super::command::{Local, session_word};
use super::command_table::CommandQuery;
use super::facts::{REDIS_VERSION, SETTINGS, ServerFacts, info};
use super::sorted_set::{Absent, Lookup, Range, Ranked};
use crate::types::error::ErrorCode;
use crate::types::ids::NamespaceId;
use crate::types::update::Update;
use crate::wire::client::{IncrementReply, Reply, Resolution, TopKReply, decode_reply};
use crate::wire::frame::Frame;
use crate::wire::resp::{Replies, RespVersion};

/// What a request answers.
#[derive(Debug)]
pub(super) enum Answering {
    /// So many of `INCR` and the like, each with one increment; or of `ZINCRBY`.
    Increments {
        count: usize,
        are_scores: bool,
    },
    /// Commands that read counts, in order.
    Reads(Vec<Read>),
    /// An increment with a number.
    Numbered,
    /// `DEL` and `ZREM`.
    Deletes {
        /// Whether the only key is also the name of a sorted set.
        is_set: bool,
    },
    /// `INCREX`.
    Bounded {
        delta: i64,
        update: Update,
    },
    Top,
    /// `DBSIZE` and `ZCARD`.
    Size,
    /// `ZREVRANGE`.
    Range(NamespaceId, Range),
    /// The namespaces were listed, or one was created.
    FindSet {
        creates: bool,
    },
    Session,
    Resolution,
    Commands(CommandQuery),
    Info {
        section: Option<String>,
        facts: ServerFacts,
    },
}

impl Answering {
    /// Whether another request may follow from the answer.
    pub(super) fn may_need_more(&self) -> bool {
        matches!(self, Answering::Range(..) | Answering::FindSet { .. })
    }
}

/// A command that reads counts, and the number of its keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum Read {
    Get,
    MGet(usize),
    Exists(usize),
    /// `ZSCORE`.
    Score,
    /// `ZMSCORE`.
    Scores(usize),
}

/// What follows from an answer.
#[derive(Debug)]
pub(super) enum Then {
    /// The replies are written.
    Done,
    /// More of the highest counts have to be asked for.
    Wider(NamespaceId, Range),
    /// The command that needs a namespace can go on.
    Found(Lookup),
}

/// Writes the new count or the refusal of each increment.
pub(super) fn increments(answering: &Answering, reply: &IncrementReply, replies: &mut Replies<'_>) {
    let are_scores = matches!(answering, Answering::Increments { are_scores: true, .. });
    for (position, value) in reply.values.iter().enumerate() {
        match reply.outcome(position) {
            ErrorCode::Ok if are_scores => replies.score(*value),
            ErrorCode::Ok => replies.integer(*value),
            code => replies.error(&refusal(code, matches!(answering, Answering::Numbered))),
        }
    }
}

/// Writes the replies to the commands of a request, unless something else comes first.
pub(super) fn answer(answering: &Answering, frame: Frame<'_>, replies: &mut Replies<'_>) -> Then {
    // Only if this process has a bug is it no reply.
    let unknown = Reply::Error { code: ErrorCode::Unknown, text: String::new() };
    let reply = decode_reply(frame.kind, frame.payload).unwrap_or(unknown);
    match (answering, reply) {
        (Answering::FindSet { .. }, Reply::Error { code: ErrorCode::Refused, text }) => {
            return Then::Found(Lookup::Failed(format!("ERR {text}")));
        }
        (Answering::FindSet { .. }, Reply::Error { code, .. }) => {
            return Then::Found(Lookup::Failed(refusal(code, false).into_owned()));
        }
        (Answering::FindSet { creates }, _) => {
            return Then::Found(if *creates { Lookup::Created } else { Lookup::Listed });
        }
        (Answering::Commands(query), _) => query.answer(replies),
        (_, Reply::Error { code, .. }) => refuse(answering, code, replies),
        (Answering::Numbered, Reply::Increment(reply)) => increments(answering, &reply, replies),
        (Answering::Reads(reads), Reply::Get(reply)) => {
            let mut counts =
                reply.found.iter().zip(&reply.counts).map(|(found, count)| (*found != 0).then_some(*count));
            reads.iter().for_each(|read| write_read(*read, &mut counts, replies));
        }
        (Answering::Deletes { is_set: true }, Reply::Increment(reply)) if reply.outcome(0) == ErrorCode::NoKey => {
            replies.error("ERR this is a sorted set; ZREM deletes members, and `dkc namespace clear` all of them");
        }
        (Answering::Deletes { .. }, Reply::Increment(reply)) => delete_reply(&reply, replies),
        (Answering::Bounded { delta, update }, Reply::Increment(reply)) => {
            bounded_reply(*delta, *update, &reply, replies);
        }
        (Answering::Top, Reply::TopK(TopKReply { keys, counts, .. })) => {
            // Not a map, because some languages have maps without an order.
            replies.array(2 * counts.len());
            for (key, count) in keys.iter().zip(counts) {
                replies.string(key);
                replies.integer(count);
            }
        }
        (Answering::Size, Reply::TopK(reply)) => match reply.totals {
            Some(totals) => replies.integer(totals.keys.try_into().unwrap_or(i64::MAX)),
            None => replies.error("ERR some node has an older program, which does not know the number of keys"),
        },
        (Answering::Range(namespace, range), Reply::TopK(top)) => match range.of(&top) {
            Ranked::Wider(range) => return Then::Wider(*namespace, range),
            Ranked::Refused(text) => replies.error(text),
            Ranked::Members(members) => write_members(&members, range.with_scores, replies),
        },
        (Answering::Session, Reply::OpenSession(opened)) => {
            replies.string(session_word(&opened.credentials).as_bytes());
        }
        (Answering::Resolution, Reply::Resolve(reply)) => {
            let is = |resolution| reply.parts.iter().any(|part| part.resolution == resolution);
            match (is(Resolution::Applied), is(Resolution::Forgotten)) {
                (true, _) => replies.simple("applied"),
                (false, true) => {
                    replies.error("UNKNOWN it may have been counted: a later number has ended the wait for it");
                }
                (false, false) => replies.simple("not applied"),
            }
        }
        (Answering::Info { section, facts }, Reply::Status(status)) => {
            replies.string(info(section.as_deref(), &status, facts).as_bytes());
        }
        _ => refuse(answering, ErrorCode::Unknown, replies),
    }
    Then::Done
}

/// Pairs with scores are one list in RESP 2, and a list of lists in RESP 3.
fn write_members(members: &[(&[u8], i64)], with_scores: bool, replies: &mut Replies<'_>) {
    let has_pairs = with_scores && replies.version == RespVersion::Three;
    replies.array(if with_scores && !has_pairs { 2 * members.len() } else { members.len() });
    for (member, score) in members {
        if has_pairs {
            replies.array(2);
        }
        replies.string(member);
        if with_scores {
            replies.score(*score);
        }
    }
}

/// Answers a command about a sorted set that does not exist.
pub(super) fn absent(absent: Absent, replies: &mut Replies<'_>) {
    match absent {
        Absent::Nil => replies.nil(),
        Absent::Nils(members) => {
            replies.array(members);
            (0..members).for_each(|_| replies.nil());
        }
        Absent::Zero => replies.integer(0),
        Absent::Nothing => replies.array(0),
    }
}

/// Writes the replies to commands whose request was not answered in time.
pub(super) fn too_late(answering: &Answering, replies: &mut Replies<'_>) {
    refuse(answering, ErrorCode::Unknown, replies);
}

/// Refuses every command of a request.
fn refuse(answering: &Answering, code: ErrorCode, replies: &mut Replies<'_>) {
    let commands = match answering {
        Answering::Increments { count, .. } => *count,
        Answering::Reads(reads) => reads.len(),
        _ => 1,
    };
    let is_read = matches!(
        answering,
        Answering::Reads(_)
            | Answering::Top
            | Answering::Size
            | Answering::Range(..)
            | Answering::Info { .. }
            | Answering::Session
            | Answering::Commands(_)
    );
    let text = match code {
        ErrorCode::Unknown if is_read => "UNAVAILABLE no answer in time; try again".into(),
        code => refusal(code, matches!(answering, Answering::Numbered)),
    };
    (0..commands).for_each(|_| replies.error(&text));
}

/// The error for a refusal. Libraries send a command again after some that they know, so only increments that count once
/// get these.
fn refusal(code: ErrorCode, is_numbered: bool) -> Cow<'static, str> {
    let text = match code {
        ErrorCode::Overflow => "ERR increment or decrement would overflow",
        ErrorCode::MemoryFull => "OOM the memory limit is reached: there is no room for new keys; raise --memory-max",
        ErrorCode::DiskFull => "MISCONF the log's disk is full; free space and try again",
        ErrorCode::Overloaded
        | ErrorCode::Unavailable
        | ErrorCode::ShuttingDown
        | ErrorCode::WrongShard
        | ErrorCode::Unknown
            if is_numbered =>
        {
            "LOADING no definite answer yet; send it again with the same number, it counts once"
        }
        ErrorCode::Overloaded => "UNAVAILABLE the server is overloaded; this attempt was not counted",
        ErrorCode::Unavailable => "UNAVAILABLE the shard has no leader at the moment; this attempt was not counted",
        ErrorCode::ShuttingDown => "UNAVAILABLE the server is stopping; this attempt was not counted",
        ErrorCode::WrongShard => "UNAVAILABLE the shard has moved; this attempt was not counted",
        ErrorCode::Unknown => "UNKNOWN it may have been counted: no answer came",
        ErrorCode::Forgotten => "UNKNOWN it may have been counted: the session has gone on to much later numbers",
        ErrorCode::SessionExpired | ErrorCode::SessionTaken => {
            "UNKNOWN it may have been counted: the session has ended; DKC.SESSION opens another one"
        }
        ErrorCode::OtherContent => {
            "ERR the session has used this number for another increment; this one was not counted"
        }
        ErrorCode::Fenced => "ERR the number was resolved as not applied; use the next one",
        ErrorCode::BadSession => "ERR no such session; DKC.SESSION opens one",
        ErrorCode::Unsupported => {
            "ERR the cluster's format level is too low for this; finish the upgrade with `dkc cluster finalize`"
        }
        ErrorCode::TooLarge => "ERR the request is too large; send less at once",
        ErrorCode::NoNamespace => "UNAVAILABLE the sorted set was just deleted; this attempt was not counted",
        code => return format!("ERR {}", code.cause()).into(),
    };
    text.into()
}

fn write_read(read: Read, counts: &mut impl Iterator<Item = Option<i64>>, replies: &mut Replies<'_>) {
    let keys = match read {
        Read::Get | Read::Score => 1,
        Read::MGet(keys) | Read::Scores(keys) => {
            replies.array(keys);
            keys
        }
        Read::Exists(keys) => return replies.integer(counts.take(keys).flatten().count() as i64),
    };
    counts.take(keys).for_each(|count| match count {
        Some(count) if matches!(read, Read::Score | Read::Scores(_)) => replies.score(count),
        Some(count) => replies.string(count.to_string().as_bytes()),
        None => replies.nil(),
    });
}

/// The number of keys that existed. If some shard has refused its part, the whole command has failed: it can be repeated.
fn delete_reply(reply: &IncrementReply, replies: &mut Replies<'_>) {
    let outcomes = || (0..reply.len()).map(|position| reply.outcome(position));
    match outcomes().find(|code| !matches!(code, ErrorCode::Ok | ErrorCode::NoKey)) {
        Some(code) => replies.error(&refusal(code, false)),
        None => replies.integer(outcomes().filter(|code| *code == ErrorCode::Ok).count() as i64),
    }
}

/// The new count, and what was added.
fn bounded_reply(delta: i64, update: Update, reply: &IncrementReply, replies: &mut Replies<'_>) {
    let value = reply.values.first().copied().unwrap_or_default();
    let (count, added) = match (reply.outcome(0), update) {
        (ErrorCode::Ok, _) => (value, delta),
        (ErrorCode::OutOfBounds, Update::Saturate(bounds)) => (bounds.reached(delta, value), value),
        (ErrorCode::OutOfBounds, _) => (value, 0),
        (code, _) => return replies.error(&refusal(code, false)),
    };
    replies.array(2);
    replies.integer(count);
    replies.integer(added);
}

/// Answers a command that concerns only the connection.
pub(super) fn local(local: Local<'_>, replies: &mut Replies<'_>, id: u64, name: &[u8], was_in_transaction: bool) {
    match local {
        Local::Ping(None) => replies.simple("PONG"),
        Local::Ping(Some(text)) | Local::Echo(text) => replies.string(text),
        Local::Select(database) if database != 0 => replies.error("ERR DB index is out of range: there is only 0"),
        Local::Multi if was_in_transaction => replies.error("ERR MULTI calls can not be nested"),
        Local::Exec if was_in_transaction => {
            let why = super::command::NO_TRANSACTIONS.trim_start_matches("ERR ");
            replies.error(&format!("EXECABORT Transaction discarded because of previous errors: {why}"));
        }
        Local::Exec => replies.error("ERR EXEC without MULTI"),
        Local::Discard if !was_in_transaction => replies.error("ERR DISCARD without MULTI"),
        Local::Reset => replies.simple("RESET"),
        Local::Fine | Local::Quit | Local::Select(_) | Local::Multi | Local::Discard | Local::SetName(_) => {
            replies.simple("OK");
        }
        Local::GetName if name.is_empty() => replies.nil(),
        Local::GetName => replies.string(name),
        Local::Id => replies.integer(id as i64),
        Local::Config(names) => {
            let is_asked =
                |setting: &str| names.clone().any(|name| name == b"*" || name.eq_ignore_ascii_case(setting.as_bytes()));
            let found: Vec<_> = SETTINGS.iter().filter(|(setting, _)| is_asked(setting)).collect();
            replies.map(found.len());
            for (setting, value) in found {
                replies.string(setting.as_bytes());
                replies.string(value.as_bytes());
            }
        }
        Local::Hello { .. } => {
            let version = if replies.version == RespVersion::Three { 3 } else { 2 };
            replies.map(7);
            for (field, value) in
                [("server", "redis"), ("version", REDIS_VERSION), ("mode", "standalone"), ("role", "master")]
            {
                replies.string(field.as_bytes());
                replies.string(value.as_bytes());
            }
            for (field, value) in [("proto", version), ("id", id as i64)] {
                replies.string(field.as_bytes());
                replies.integer(value);
            }
            replies.string(b"modules");
            replies.array(0);
        }
    }
}
