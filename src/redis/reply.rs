//! The results and errors of requests, and how they look in the Redis protocol.

pub(super) mod plain;

use core::fmt::NumBuffer;
use std::borrow::Cow;

use super::sorted_set::query::Found;
use dkc_types::error::{ErrorCode, NO_CLUSTER_TIME};
use dkc_types::ids::UnixMillis;
use dkc_types::load::{Load, RefusalReason};
use dkc_types::namespace::Limit;
use dkc_types::operation::KeyState;
use dkc_types::reservation::IdState;
use dkc_types::user::Right;
use dkc_wire::calls::rows::RowList;
use dkc_wire::client::{Reply, Resolution, ResolveReply, TopKReply};
use dkc_wire::resp::{Replies, RespVersion};

/// The first word of the error for a missing right.
pub(super) const LACKS_RIGHT: &str = "NOPERM";

/// The error of a command for which there is no memory.
pub(super) const NO_MEMORY: &str =
    "UNAVAILABLE the server is short of memory, and the command was not applied; try again, or send less at a time";

/// The result of a request for one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyResult {
    pub(super) code: ErrorCode,
    /// The count. For an operation, the count before it.
    pub(super) value: i64,
    /// The sum of the key's holds, if the request reports it.
    pub(super) held: i64,
    /// What a lookup has found out about its id.
    pub(super) id_state: IdState,
    pub(super) deadline: Option<UnixMillis>,
    /// The time of the operation, of a read that has found a deadline, or of a read of a period.
    pub(super) time: UnixMillis,
}

impl KeyResult {
    pub(super) const MISSING: KeyResult = KeyResult::of(ErrorCode::NoKey, 0);

    pub(super) const fn of(code: ErrorCode, value: i64) -> KeyResult {
        KeyResult { code, value, held: 0, id_state: IdState::Unknown, deadline: None, time: UnixMillis(0) }
    }

    /// Whether the shard has run the read or the operation.
    pub(super) fn was_taken(&self) -> bool {
        matches!(self.code, ErrorCode::Ok | ErrorCode::NoKey)
    }

    /// The key as a read or an operation has found it.
    pub(super) fn state(&self) -> Option<KeyState> {
        (self.code == ErrorCode::Ok).then_some(KeyState { count: self.value, deadline: self.deadline })
    }
}

/// A task's share of the gateway's reply.
#[derive(Clone, Copy)]
pub(super) enum Outcome<'a> {
    /// A result for each of its keys, and the namespace's limit if that refused any.
    Keys(&'a [KeyResult], Option<Limit>),
    Reply(&'a Reply),
    Rows(&'a RowList),
    /// Its share of the answer to a query.
    Found(&'a Found<'a>),
    Failed(&'a Failure),
}

/// Why a call has failed as a whole.
#[derive(Clone, Debug)]
pub(super) enum Failure {
    Code(ErrorCode),
    /// The cluster refuses a change, for this reason.
    Refused(String),
    /// The user lacks a right; the text says which.
    Forbidden(String),
    /// A call that comes before the command's own got no answer.
    Late,
    /// It was not sent, because another request of the batch has stalled.
    Skipped,
    /// It was not sent, because the node reaches no leader.
    CutOff,
    /// It was refused, because it needs the cluster's time.
    NoClusterTime,
}

/// What a command does. Its errors say whether that was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Reads,
    Counts,
    /// A numbered increment.
    CountsOnce,
    Deletes,
    /// Any other change of a counter.
    Writes,
    Resolves,
}

impl Failure {
    /// The user lacks a right for a key. The text is the same whether it exists or not.
    pub(super) fn lacks(right: Right) -> Failure {
        Failure::Forbidden(format!(
            "the user does not have the `{}` permission for this key; an admin can grant it with `dkc user set`",
            right.name()
        ))
    }

    /// Counts the keys that it has failed, if it is a refusal.
    pub(super) fn count(&self, keys: usize, load: &mut Load) {
        match self {
            Failure::Code(code) => load.note(*code, keys),
            Failure::Forbidden(_) => load.refuse(RefusalReason::Right, keys),
            _ => {}
        }
    }

    /// Why it may work later or on another node, if it may.
    fn passing_cause(&self) -> Option<&'static str> {
        Some(match self {
            Failure::Code(ErrorCode::Overloaded) => "the server is overloaded",
            Failure::Code(ErrorCode::Unavailable) => {
                "the shard has no leader, does not reply, or is waiting for the cluster's clock (see `dkc status`)"
            }
            Failure::Code(ErrorCode::ShuttingDown) => "the server is stopping",
            Failure::Code(ErrorCode::WrongShard) => "the shard has moved",
            Failure::Code(ErrorCode::NoNamespace) => "the sorted set was just deleted",
            Failure::Code(ErrorCode::Unknown) | Failure::Late => "no reply arrived in time",
            Failure::Skipped => "another command in the pipeline got no reply from its shard",
            Failure::CutOff => "this node is cut off from the cluster, so connect to another one",
            Failure::NoClusterTime => NO_CLUSTER_TIME,
            Failure::Code(_) | Failure::Refused(_) | Failure::Forbidden(_) => return None,
        })
    }

    /// What has happened. It does not say whether anything was applied.
    pub(super) fn cause(&self) -> &str {
        match self {
            Failure::Refused(why) | Failure::Forbidden(why) => why,
            Failure::Code(code) => self.passing_cause().unwrap_or(code.cause()),
            _ => self.passing_cause().unwrap_or_default(),
        }
    }

    /// Whether the command will keep failing until the application or the cluster's setup is changed.
    pub(super) fn is_permanent(&self) -> bool {
        use ErrorCode::{BadSession, Forbidden, Malformed, Refused, TooLarge, Unsupported};
        match self {
            // A set that is still being dropped has no error code of its own.
            Failure::Refused(why) => !why.ends_with("try again"),
            Failure::Forbidden(_) => true,
            Failure::Code(code) => {
                matches!(code, BadSession | Forbidden | Malformed | Refused | TooLarge | Unsupported)
            }
            Failure::Late | Failure::Skipped | Failure::CutOff | Failure::NoClusterTime => false,
        }
    }

    /// Writes the error.
    pub(super) fn write(&self, effect: Effect, replies: &mut Replies<'_>) {
        let text = self.text(effect);
        if self.is_permanent() { replies.refusal(&text) } else { replies.error(&text) }
    }

    /// The error. Libraries send a command again after some errors that they know, so only numbered increments get
    /// these.
    pub(super) fn text(&self, effect: Effect) -> Cow<'static, str> {
        let is_unknown = matches!(self, Failure::Code(ErrorCode::Unknown));
        let Some(cause) = self.passing_cause() else {
            return match self {
                Failure::Refused(why) => format!("ERR {why}").into(),
                Failure::Forbidden(why) => format!("{LACKS_RIGHT} {why}").into(),
                Failure::Code(code) => lasting_refusal(*code),
                Failure::Late | Failure::Skipped | Failure::CutOff | Failure::NoClusterTime => {
                    unreachable!("they pass")
                }
            };
        };
        match effect {
            Effect::CountsOnce if matches!(self, Failure::CutOff) => {
                format!("LOADING {cause}; retry with the same number, and it will be applied only once").into()
            }
            Effect::CountsOnce => {
                "LOADING the outcome is not known yet; retry with the same number, and it will be applied only once"
                    .into()
            }
            Effect::Counts if is_unknown => "UNKNOWN no reply arrived, so the increment may have been applied".into(),
            Effect::Counts => format!("UNAVAILABLE {cause}; this attempt was not applied").into(),
            Effect::Deletes if is_unknown => partly_deleted(self),
            Effect::Deletes => format!("UNAVAILABLE {cause}; this attempt deleted nothing").into(),
            Effect::Writes if is_unknown => "UNKNOWN no reply arrived, so the command may have been applied".into(),
            Effect::Writes => format!("UNAVAILABLE {cause}; this attempt was not applied").into(),
            Effect::Reads => format!("UNAVAILABLE {cause}; try again").into(),
            Effect::Resolves => format!("UNAVAILABLE the outcome is not known yet; ask again: {cause}").into(),
        }
    }
}

/// The error for a refusal that a retry will not change.
fn lasting_refusal(code: ErrorCode) -> Cow<'static, str> {
    let text = match code {
        ErrorCode::Overflow => "ERR increment or decrement would overflow",
        ErrorCode::MemoryFull => {
            "OOM the memory limit or a memory quota has been reached, so there is no room for new keys, event ids or \
             holds; `dkc status` says which"
        }
        ErrorCode::DiskFull => {
            "MISCONF the log's disk is full or not writable; free space and try again, or see `dkc status`"
        }
        ErrorCode::Forgotten => {
            "UNKNOWN FORGOTTEN the increment may have been applied: the session has since used much higher numbers; \
             do not retry"
        }
        ErrorCode::SessionExpired | ErrorCode::SessionTaken => {
            "UNKNOWN FORGOTTEN the increment may have been applied: the session has ended; open a new one with \
             DKC.SESSION"
        }
        ErrorCode::OtherContent => {
            "ERR the session already used this number for a different increment; the new increment was not applied"
        }
        ErrorCode::Fenced => "ERR the number was resolved as not applied; use the next one",
        ErrorCode::BadSession => "ERR no such session; open one with DKC.SESSION",
        ErrorCode::Unsupported => {
            "ERR the cluster's format level is too low for this; finish the upgrade with `dkc cluster finalize`"
        }
        ErrorCode::Unauthenticated => "NOAUTH the user of this connection was dropped",
        ErrorCode::TooLarge => "ERR the request is too large; split it into smaller ones",
        ErrorCode::OmitsGroup => {
            "ERR a write that raises GROUP/... in a metered namespace must name GROUP too; link both keys, as in DKC.INCR \
             acme 5 ALSO acme/red ID id; if the / is part of a customer's name, escape it, for example as %2F"
        }
        ErrorCode::OmitsHeldKey => return format!("ERR {}", code.advice()).into(),
        code => return format!("ERR {}", code.cause()).into(),
    };
    text.into()
}

/// The error for a count that would leave its bounds. `delta` is that of the command, if it only increments.
pub(super) fn refused_count(result: &KeyResult, delta: Option<i64>, limit: Option<Limit>) -> String {
    let KeyResult { value: count, held, .. } = *result;
    let cause = ErrorCode::OutOfBounds.cause();
    match (limit, delta) {
        (Some(limit), Some(delta)) => format!("ERR {cause}: {}", limit.explain_held(count, held, delta)),
        (_, None) if held > 0 => format!("ERR {cause}: the count is {count}, and {held} more are held"),
        (Some(limit), None) => format!("ERR {cause}: {}", limit.explain(count)),
        (None, _) => format!("ERR {cause}"),
    }
}

/// The error of a delete that may have been applied in part.
pub(super) fn partly_deleted(failure: &Failure) -> Cow<'static, str> {
    format!("UNKNOWN some keys may have been deleted: {}", failure.cause()).into()
}

/// The number of keys that existed. Shards decide one by one, so the error of one says nothing about the keys of
/// others.
pub(super) fn deleted(results: &[KeyResult]) -> Result<i64, Cow<'static, str>> {
    let codes = || results.iter().map(|result| result.code);
    let found = codes().filter(|code| *code == ErrorCode::Ok).count();
    match codes().find(|code| !matches!(code, ErrorCode::Ok | ErrorCode::NoKey | ErrorCode::NoNamespace)) {
        None => Ok(found as i64),
        Some(code) if found > 0 || !codes().all(ErrorCode::is_definite) => Err(partly_deleted(&Failure::Code(code))),
        Some(code) => Err(Failure::Code(code).text(Effect::Deletes)),
    }
}

/// Writes the reply to a `GET`.
#[inline]
pub(super) fn count(count: Option<i64>, replies: &mut Replies<'_>) {
    match count {
        Some(count) => replies.string(count.format_into(&mut NumBuffer::new()).as_bytes()),
        None => replies.nil(),
    }
}

/// A command that reads counts.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadKind {
    Get,
    MGet,
    /// `ZSCORE`.
    Score,
    /// `ZMSCORE`.
    Scores,
}

pub(super) fn read(kind: ReadKind, results: &[KeyResult], replies: &mut Replies<'_>) {
    if matches!(kind, ReadKind::MGet | ReadKind::Scores) {
        replies.array(results.len());
    }
    for KeyResult { code, value, .. } in results {
        match (code, kind) {
            (ErrorCode::Ok, ReadKind::Score | ReadKind::Scores) => replies.score(*value),
            (ErrorCode::Ok, _) => replies.string(value.format_into(&mut NumBuffer::new()).as_bytes()),
            _ => replies.nil(),
        }
    }
}

/// Keys and counts in one list. It is not a map, because some languages have maps without an order.
pub(super) fn top(top: &TopKReply, replies: &mut Replies<'_>) {
    replies.array(2 * top.counts.len());
    for (key, count) in top.keys.iter().zip(&top.counts) {
        replies.string(key);
        replies.integer(*count);
    }
}

/// Pairs with scores are one list in RESP 2, and a list of lists in RESP 3.
pub(super) fn members(members: &[(&[u8], i64)], with_scores: bool, replies: &mut Replies<'_>) {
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

pub(super) fn resolution(reply: &ResolveReply, replies: &mut Replies<'_>) {
    let is = |resolution| reply.parts.iter().any(|part| part.resolution == resolution);
    match (is(Resolution::Applied), is(Resolution::Forgotten)) {
        (true, _) => replies.simple("applied"),
        (false, true) => {
            replies.error(
                "UNKNOWN FORGOTTEN the increment may have been applied: the session has used a later number, and no \
                 longer remembers this one",
            );
        }
        (false, false) => replies.simple("not applied"),
    }
}
