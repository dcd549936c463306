//! The fuzz targets, as plain functions. libFuzzer calls them, and so do the tests.
//!
//! | target | what the bytes go to |
//! |---|---|
//! | [`client_frame`] | the frame decoder, and the codec of requests and replies |
//! | [`peer_frame`] | the codec between stores |
//! | [`gateway`] | a gateway in front of a store, with answers that arrive late and in any order |
//! | [`redis`] | the Redis protocol, in front of a gateway that refuses everything |
//! | [`lua`] | the parser and the interpreter of Redis scripts |
//! | [`before_login`] | a secure port, from a client without a token |
//! | [`wal_record`] | log records, segment headers, log entries, cluster maps |
//! | [`checkpoint`] | the loader of checkpoints |
//! | [`page_image`] | the loader of page images, behind checksum and archive |
//! | [`recovery`] | recovery; the bytes damage a log that was written correctly |
//! | [`damaged_log`] | the tolerant reader of salvage, with the same damage |
//! | [`backup`] | the reader of backup files, and the choice among their ranges |
//! | [`key_codes`] | the training of symbol tables, and the encoder and decoder of compressed keys |
//! | [`reader`] | the reader of `dkc import` and `dkc count` |
//!
//! What must hold:
//!
//! - [`client_frame`]: the result does not depend on how the stream is sliced. What can be decoded is the same after
//!   encoding and decoding it again. Memory is limited.
//! - [`peer_frame`]: the same, without slices.
//! - [`gateway`]: every request is answered once, by a reply of its kind, and nothing stays in flight.
//! - [`redis`]: the replies do not depend on how the stream is sliced.
//! - [`lua`]: a script is refused before any request, or gets its reply in every state of the key. Cached and uncached
//!   calls agree.
//! - [`before_login`]: no request reaches a shard, and little plain text is buffered.
//! - [`wal_record`]: what can be read is what was written. What can be decoded is the same after encoding and decoding
//!   it again.
//! - [`checkpoint`]: a file is refused or makes a state, which saving and loading does not change. Pages that were
//!   saved at different moments, with the rest of the log, make the right state.
//! - [`page_image`]: an image is refused, or makes a table with exactly its counters, with and without compression. The table
//!   stays right when its keys change.
//! - [`recovery`]: the log is refused with an error that names the damage, or it yields records that were written, in
//!   order. Only zeros and missing files may lose records.
//! - [`damaged_log`]: every intact write is found, nothing else is, and each loss is reported as a gap.
//! - [`backup`]: a file is refused, or has content that writing and reading does not change. Memory is limited.
//! - [`key_codes`]: any key decodes to itself with any table. Any codes are refused, or decode within their buffer.
//! - [`reader`]: the keys do not depend on how the input is sliced, and all messages are printable.
//!
//! A new format needs a function here, a row in [`Target::ALL`], seeds in [`seeds`], and a file of a few lines in
//! `libfuzzer/targets`. The tests check the rest.
//!
//! Each target has one [`Fault`] that can be planted, to show that its checks work: `cargo xtask fuzz --canary` runs
//! the fuzzer until it finds the fault, and `canaries/` has an input for each that the tests repeat.
//!
//! The fuzzer itself is a package in a workspace of its own, `libfuzzer`, so nothing else depends on it.

#![allow(clippy::disallowed_methods, reason = "a tool that is told by a variable whether to plant a fault")]

mod allocator;
mod backup;
mod before_login;
mod checkpoint;
mod client_frame;
mod damaged_log;
#[cfg(test)]
#[path = "../../../tests/environment.rs"]
mod environment;
mod gateway;
mod key_codes;
mod lua;
mod page_image;
mod peer_frame;
mod reader;
mod recovery;
mod redis;
mod script;
pub mod seeds;
mod wal_record;

pub use backup::backup;
pub use before_login::before_login;
pub use checkpoint::checkpoint;
pub use client_frame::client_frame;
pub use damaged_log::damaged_log;
pub use gateway::gateway;
pub use key_codes::key_codes;
pub use lua::lua;
pub use page_image::page_image;
pub use peer_frame::peer_frame;
pub use reader::reader;
pub use recovery::recovery;
pub use redis::redis;
pub use wal_record::wal_record;

/// The longest input, in bytes. Longer ones are ignored.
pub const INPUT_BYTES_MAX: usize = 8 << 10;

/// If this environment variable is set, the fuzzers plant their faults.
pub const CANARY_VARIABLE: &str = "DKC_FUZZ_CANARY";

/// Whether the tested code is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// No fault.
    None,
    /// The one fault that the target can plant.
    Planted,
}

impl Fault {
    /// The fault that [`CANARY_VARIABLE`] requests.
    #[must_use]
    pub fn from_environment() -> Fault {
        if std::env::var_os(CANARY_VARIABLE).is_some() { Fault::Planted } else { Fault::None }
    }

    fn is_planted(self) -> bool {
        self == Fault::Planted
    }
}

/// A fuzz target. It panics if the input shows a bug.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the target and of its folder of seeds.
    pub name: &'static str,
    /// The function.
    pub run: fn(&[u8], Fault),
}

impl Target {
    /// All targets.
    pub const ALL: [Target; 14] = [
        Target { name: "backup", run: backup },
        Target { name: "before_login", run: before_login },
        Target { name: "checkpoint", run: checkpoint },
        Target { name: "client_frame", run: client_frame },
        Target { name: "damaged_log", run: damaged_log },
        Target { name: "reader", run: reader },
        Target { name: "gateway", run: gateway },
        Target { name: "key_codes", run: key_codes },
        Target { name: "lua", run: lua },
        Target { name: "page_image", run: page_image },
        Target { name: "peer_frame", run: peer_frame },
        Target { name: "redis", run: redis },
        Target { name: "wal_record", run: wal_record },
        Target { name: "recovery", run: recovery },
    ];
}
