//! Exactly-once requests: sessions, and the deduplication table in which each shard remembers their requests.
//!
//! A client opens a *session* and gives each request in it a sequence number, from 1 on, whatever shards the request
//! touches. It may retry a request as often as it likes under the same number: requests are idempotent. Each shard that
//! it touches keeps a *window* for the session: the outcome of every sequence number that was decided there. A number
//! that has an outcome is not applied again, and the answer is the original one.
//!
//! | file | what it holds |
//! |---|---|
//! | `token` | tokens, which prove that a client owns a session |
//! | `window` | the deduplication table of a shard: part of its replicated state |
//! | `registry` | the meta shard's list of sessions: ids, names, ages |
//! | `ended` | ids of ended sessions, as ranges |
//!
//! **When outcomes are dropped.** A shard cannot keep outcomes for ever. Three things end them, and none of them can
//! turn a retry into a second application:
//! - *Acknowledgement*: with each request a client says up to which number it has received all answers (acknowledged up
//!   to). Outcomes up to that number are dropped, and a retry of such a request gets the error `Forgotten`. Only the
//!   client raises the number.
//! - *Expiry*: the meta shard expires sessions that are old enough, in the order of their ids, by entries of its log.
//!   Each shard learns by an entry of its own log up to which id sessions have expired. It drops the windows of exactly
//!   those sessions, and answers their requests with `SessionExpired`. Because sessions expire in this order, that id
//!   never passes a session that is not old enough itself. Ids are never reused, so a request of an expired session is
//!   never taken for new.
//! - *End*: from format level 1 on, a session also ends when its client closes it, when its name is forgotten, or when
//!   there is no slot for another session. In that case the oldest sessions without a name are ended. The meta shard's
//!   leader repeatedly tells all nodes the ranges of ended ids, because a shard may change its leader right after it
//!   was told. Each shard writes them into its own log, drops the windows, and refuses these ids from then on.
//!   From level 8 on, idle sessions without a name also end if a store needs their memory
//!   (`store/counting/idle_sessions.rs`).
//!
//! **Content.** Each part of a request carries a digest of the whole request. The same sequence number with another
//! digest is another request, and is refused (`OtherContent`). Outcomes are stored by the position of an increment in
//! the original request, so they still fit a retry after the shard has been split.
//!
//! **Resolving.** Instead of retrying a request, a client can ask for its outcome. A shard that has none records
//! `Fenced` for the sequence number. That refuses copies that are still on their way, so the answer "not applied" stays
//! true.
//!
//! **Names.** A named session outlives its client. A client that opens it again gets the next *epoch*, and shards
//! refuse requests of an earlier epoch (`SessionTaken`) as soon as they have seen the new one. The requests come from a
//! source that can be read again, so the new client sends everything after the acknowledged requests again, and each
//! request counts once.
//!
//! **Input.** A client may track the input of a named session. Then the digest in each request covers all input up to
//! it (`InputProgress`). Shards keep it as the digest of the request, and the registry keeps the one of the last
//! close. So a later run can compare its input before it sends anything. Other input under the same name is refused,
//! and never counted in part.

mod chunked_map;
pub mod ended;
pub mod join;
#[cfg(test)]
mod late_copies_tests;
pub mod registry;
pub mod secrets;
pub mod token;
pub mod window;
