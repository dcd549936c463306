//! Checkpoints: the state of a shard on disk, so that a restart need not replay the whole log. Raft calls this a
//! snapshot. It is written while the shard keeps serving.
//!
//! | module | what it does |
//! |---|---|
//! | `scheduler` | schedules checkpoints, and knows which of them are valid |
//! | `builder` | writes one checkpoint, piece by piece |
//! | `rate_limit` | rate limit |
//! | `purge` | when and how deleted keys leave the disk |
//! | `dkc_counters::archive` | the content: rkyv archives |
//! | `envelope` | the file format around it: checksums, compression, size limits |
//! | `dkc_wal::CheckpointRef` | how the log refers to a checkpoint |
//! | `loader` | reads and checks a checkpoint |
//! | `check` | checks the checkpoints that a log refers to, for recovery and for the offline checks |
//! | `files` | operations on files, and the directory as seen at a start |
//! | `transfers`, `decoder` | snapshot transfer: sending checkpoints to other stores, and receiving them |
//! | `scrub` | checks a file for damage while the store runs |
//! | `inspection` | reads a file for tools |
//!
//! ```text
//! file       head │ sessions at A │ page │ page │ … │ page │ sessions at B │ trending keys at B │ foot
//! a                               ≥ A                ≤ B
//! log        ─────A────────────────────────────────────────B──────[A, B, digest of the file]────►
//!                 └─── replayed, page by page, from a ───┘       names the file: valid from here on
//! ```
//!
//! A checkpoint is *fuzzy*: counters are not copied on write, and no request waits. It begins after some applied entry
//! A and stores the session state at A. Then it copies one page of the counter table after another. With each page it
//! stores the last entry that had been applied when the page was copied: its a, with A ≤ a ≤ B. (ARIES calls it
//! pageLSN: Mohan et al., ACM TODS 1992.) B is the last entry that had been applied when the last page was copied. The
//! session state at B comes last. The pages of one file are from different times, but together with the log from A to B
//! they determine the state at B.
//!
//! A page with compressed keys is stored as a *page image*: its blocks as they are in memory, and its symbols
//! (`counters::arena::image`). Other pages, and all pages below format level 7, are columns of plain keys and counts.
//!
//! # Why replay restores the exact state
//!
//! *Claim.* Load the pages. Apply the entries after A in order, but skip an increment of entry i if its key's page has
//! a ≥ i. After B, replace the session state by the copy at B. Then the state is exactly what it was after B, and every
//! later entry has the same effect as the first time.
//!
//! *Three facts* hold for the state machine (`store::machine`), and the proof needs nothing else about it:
//! 1. Whether an increment is accepted depends only on its session, on the count and the holds of its own key, and on
//!    what the file saves for it: not on a page, memory or a queue (rule C1). Wherever it depends on an id or on another
//!    key, the file saves its verdict or its limit, as described below. One key's count decides about overflow.
//!    Everything that refuses requests for lack of space does so before they are logged.
//! 2. Session state never depends on counters, except for what it remembers of single increments: which ones
//!    were refused, and the new counts. No decision reads that memory; it is only returned when a request is repeated.
//! 3. A page is copied between two entries, never while one is being applied (rule C6).
//!
//! *Sessions.* They start exactly as at A. By 2, replay repeats every decision about a request between A and B,
//! whatever the counters are. Only what is remembered of skipped increments is wrong, and the copy at B replaces it
//! (rule C3). Nobody sees the wrong values: a store replays up to B before it serves the shard.
//!
//! *Counters.* Take a key k. The pages cover the whole table exactly once, so exactly one copied page covers k, with
//! some a. If a < i, then by 3 entry i had not been applied when the page was copied, and replay applies it to k. If a
//! ≥ i it had been, and replay skips it. So replay applies the entries after a to k, in order, starting from k's count
//! after a. By 1, each is accepted or refused as it was the first time. If k is in no copied page, it did not exist at
//! a, and every entry that touches it is after a. A page that splits during replay changes no key's a, because a is
//! looked up by the key's position in the order of the walk. A page that split while the checkpoint was written had
//! been copied either completely or not at all: the walk is a cursor over key positions, and those never change.
//!
//! *Event ids* are the exception to 1: an event also depends on its id. So the file has the verdict of each event from
//! A to B, and replay follows these instead of asking the id map. Counters then see the same increments as the first
//! time. The file has the ids of the entries up to A, less some that a sweep up to B has removed. Replay writes all
//! later ids and repeats all sweeps, so the map is exact at B.
//!
//! *Markers* (rule V2) are in the id map too. A sweep of entry i ≤ B leaves one if it removes an id x, and replay may lack
//! x. If x is in the file or from an entry after A, replay removes it at i too, and leaves the marker. Otherwise i came
//! before the walk got to x. The marker follows all ids of its key, and is never left out as being after A, so the walk
//! copies it. Conversely, the file has only markers that exist at B, because they go only with their table; and a
//! marker has no content that depends on the sweep. Until B replay may see a marker too early, but no decision reads
//! one there: events and reservations follow their verdicts. The *flag* of a short TTL (rule V3) is an id that no sweep
//! removes. The first new event that needs it stores it: before A, and the file has it, or after A, and replay does.
//!
//! *Holds* are not fuzzy: the file has those of all tables as of A. They are exact after every replayed entry, by
//! induction, because nothing that changes them reads a page or the id map. A release ends the hold with its id, a sweep
//! ends the first due holds, and a table takes its holds with it; replay does all that even where it skips the key's page.
//! Events and reservations depend on a count and on an id, so the file has their verdicts, and replay ends, adds, renews
//! or doubts the hold as these say. An increment that replay applies therefore sees the same count and the same holds as
//! the first time, which is all that 1 needs.
//!
//! *Metered namespaces* add two dependencies on other keys, whose pages may be newer than the entry that is replayed.
//! - An event or a reservation depends on its limit, and on the keys that it is linked with. Each key has its own saved
//!   verdict, and replay follows it without any bound, so it reads no other key. Whether a release omits a held key
//!   depends only on holds, and so do a release by handle and the holds that an erasure ends.
//! - Any other write depends on its key's limit. If the limit has refused or capped it, the file has that limit, and
//!   replay uses it. Otherwise replay uses no limit. That gives the same result, because a change that fits below a limit
//!   also fits without one. Limits and top-ups themselves depend on nothing but their own key, so they are exact at B.
//!
//! *The walk ends* although pages ahead of it split: each step copies one page, and one more for each page that the
//! table has gained since the last, up to a bound. A table that grows even faster does so only until memory is full.
//!
//! *Top-k.* The candidate set is a function of all counters at *one* time, so it is not saved. It is selected from all
//! keys while the pages are loaded, and replay updates it like any other change of counts (rule C2). It may differ from
//! the set before the restart, because answers are exact with either.
//!
//! *Trending keys* (`counters::trending`) are taken at B, like the second copy of the sessions. Until then replay
//! leaves them alone, because it does not see the increments that it skips.
//!
//! *The log.* The record that names the checkpoint is appended after all entries up to B, which had been applied and so
//! were committed (rule C4). Earlier in the log there may be other entries with the same indexes, which were truncated.
//! Recovery uses a checkpoint only if a record or segment header names it, and it checks index and term of A and B
//! against the entries that it applies.
//!
//! # Which checkpoints are valid
//!
//! A checkpoint is valid once the record that names it is durable. Its content and its file name were durable before
//! that record was appended. The record names two checkpoints, the new one and the one before, and every segment header
//! repeats them (rule W4). The log is kept from the *older* one's A on, so recovery can start from either (rule C5).
//! Files that are not named are removed. A crash at any step leaves the previous two valid, or the new two.
//!
//! A damaged checkpoint is rejected as a whole. Recovery then tries the older one. If that is damaged too, it replays
//! the log from the first entry, if the log still contains it. Otherwise the store refuses to open and names the
//! damaged file.
//!
//! # Disk space
//!
//! A full disk must not prevent the checkpoint that would free the log (rule W6). So a full disk triggers a checkpoint,
//! however little the log has grown. Its space is reserved in advance: a file whose blocks are already allocated, as
//! large as the largest shard's state in memory, which its checkpoint rarely exceeds. A checkpoint that is no longer
//! needed becomes the new reserve instead of being removed. While the reserve cannot be allocated, new keys are refused
//! (`DiskFull`). Increments of existing keys are limited only by the space for the log.
//!
//! This is no guarantee. Between two checkpoints the state may grow by more than the disk has space for, while the
//! reserve still has its old size. Then increments are refused and nothing is lost, but an operator has to free disk
//! space.
//!
//! # Limits
//!
//! The session state, the holds and the trends are captured between two entries. That is cheap, because they and the
//! meta shard's registry are copied on write. Checkpoints are not incremental: each contains all
//! pages, changed or not.

pub mod builder;
pub mod check;
pub(super) mod decoder;
pub mod envelope;
pub mod files;
pub mod inspection;
pub mod loader;
pub(super) mod purge;
pub mod rate_limit;
pub mod scheduler;
pub mod scrub;
mod transfers;

pub use files::{CheckpointDir, FileAction, FileDone, FileOp, FileOpId, OpenProgress, RESERVE_FILE_NAME, StoreDir};
pub use purge::PurgeDelay;
pub use scheduler::{CheckpointNotice, CheckpointScheduler};
pub(crate) use transfers::{ChunkResult, ReceivedChunk, Transfers};

use dkc_types::limits::{CHECKPOINT_LOG_BYTES_DEFAULT, CHECKPOINT_RATE_DEFAULT};

/// When checkpoints are written, and how fast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointConfig {
    /// Log growth between two checkpoints of a shard, in bytes on disk. It is more if all newest checkpoints of the
    /// store together are more than [`CHECKPOINTS_PER_LOG`](dkc_types::limits::CHECKPOINTS_PER_LOG) times as large.
    /// So checkpoints write at most that many times as much as the log does.
    pub log_bytes: u64,
    /// Rate limit of a store's checkpoints, in bytes per second. Its snapshot transfers have the same limit.
    pub bytes_per_second: u64,
    /// The store's share of the node's disk. Checkpoints exceed it only to keep up with the log, or on a full disk.
    pub share_bytes_per_second: u64,
}

impl CheckpointConfig {
    /// For a store whose share of the disk is its whole rate limit.
    #[must_use]
    pub fn new(log_bytes: u64, bytes_per_second: u64) -> CheckpointConfig {
        CheckpointConfig { log_bytes, bytes_per_second, share_bytes_per_second: bytes_per_second }
    }
}

impl Default for CheckpointConfig {
    fn default() -> CheckpointConfig {
        CheckpointConfig::new(CHECKPOINT_LOG_BYTES_DEFAULT, CHECKPOINT_RATE_DEFAULT)
    }
}
