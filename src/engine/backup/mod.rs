//! Backups: the file that `dkc backup` and `dkc-server salvage` write, and what `dkc restore` takes from several of
//! them.
//!
//! | file | what it holds |
//! |---|---|
//! | `walk` | the order of the range reads that cover a cluster; which session names are in doubt |
//! | `read_ahead` | runs such a walk with many reads in flight |
//! | `content` | what a backup file holds, as plain values |
//! | `envelope` | checksums and compression |
//! | `block` | how keys and counts are encoded |
//! | `ids` | how event ids are read, stored and restored |
//! | `writer`, `reader` | write and read a file from front to back, in constant memory |
//! | `summary` | checks a whole file, and keeps all of it but the keys |
//! | `selection` | chooses the newest source for each hash |
//!
//! # The file
//!
//! Later versions must read this format. They may add kinds of envelopes. A reader refuses
//! a kind that it does not know, so it never restores a part of a backup unnoticed.
//!
//! ```text
//! file       "DKCBACK" 01 │ header │ range │ block │ block │ … │ range │ … │ catalog │ names │ … │ users │ end
//!                                                                          └────────── optional ───────┘
//!
//! envelope    0  u64  XXH3-64 of the rest of the envelope; the seed is the checksum before, or 0
//!             8  u8   kind
//!             9  u32  bytes stored
//!            13  u32  bytes of the content
//!            17  the content, as an LZ4 block
//!
//! 1 header   cluster id (low half, high half) │ routing seed │ option: the salvaged node
//! 2 range    first hash │ last hash │ shard │ freshness │ last session │ the shard's list of namespaces
//! 3 block    see `block`
//! 4 catalog  freshness │ cluster settings │ last namespace │ list: namespaces │ list: expired periods │ last session
//! 5 names    list: name │ session │ option: progress │ option: input digest │ whether the input is complete
//! 6 users    a `UserList` of schema/client.fbs
//! 7 end      blocks │ keys
//! 8 block    a block of which some keys have a deadline
//! 9 calendars  a `CalendarList` of schema/client.fbs; after the catalog, if a namespace has calendar periods
//! 10 ids     event ids of keys of the last block, which they follow; see `ids`
//! 11 quotas  a `QuotaList` of schema/client.fbs; after the catalog, if the cluster has memory quotas
//! 12 keyless event ids of the present range whose keys do not exist; see `ids`
//! 13 history a `NamespaceHistory` of schema/client.fbs; anywhere before the catalog, and perhaps one for each shard
//! 14 range   revision of the newest committed list │ a range whose list has a namespace that was ever closed
//! 15 catalog a catalog with such a namespace
//! 16 users   as 6, if a user has the `increment` permission
//! 105 catalog as 15, if a namespace has an id TTL
//! 140 range  list: namespace, and its closing in the newest committed list │ quorum │ as 14
//! 141 restores  list: id │ list: hashes of cluster ids; after the catalog, if the cluster has records of restores
//! 142 range  as 140, if its list has a metered namespace
//! 143 block  as 3, of a metered namespace or a companion; its table has a role
//! 144 keyless as 12, of such a table
//! 145 catalog as 105, if it has a metered namespace
//! 146 users  as 16, if a user has the `bill` permission
//!
//! freshness  term │ index │ committed index │ entries lost │ whether more may be lost │ option: complete before
//! ```
//!
//! Integers of fixed size are little-endian. Contents other than blocks, ids and flatbuffers are encoded as in
//! [`dkc_cluster::codec`].
//!
//! The checksums form a chain. So an envelope passes only at its position in its file, and the last checksum is a
//! digest of the whole file. A file without its end is refused. The file has no secret of the cluster, and no token.

mod block;
mod content;
mod envelope;
mod ids;
mod read_ahead;
mod reader;
mod selection;
mod summary;
#[cfg(test)]
mod tests;
mod walk;
mod writer;

pub use block::BLOCK_KEYS_MAX;
pub use content::{Block, Catalog, Freshness, Header, Range, SavedRestore, Table, Totals};
pub use envelope::{EnvelopeWriter, ReadError};
pub(crate) use ids::hash_keys_max;
pub use ids::{GROUPED_HASH_KEYS_MAX, HASH_KEYS_MAX, IdBlock, IdQueue, IdWalk, IdsLeftOut, KeylessIds, Row};
pub use read_ahead::{Piece, Read, ReadAhead, Reply, Wanted};
pub use reader::{Item, Reader};
pub use selection::{MixedClusters, Prefer, Selection, SourceId, Span};
pub use summary::{RangeSummary, Summary};
pub use walk::{BadReply, Step, Walk, mark_names_in_doubt};
pub use writer::Writer;
