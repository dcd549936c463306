//! Reads files for `dkc count` and `dkc import`: `source` opens them, `decode` makes plain text, and `split` or
//! `records` find the keys and pass them to a `sink`. `backups` opens and checks backup files.

pub(crate) mod backups;
pub(crate) mod byte_order_mark;
mod cells;
pub(crate) mod columns;
pub(crate) mod decode;
mod escapes;
pub(crate) mod key_reader;
pub(crate) mod records;
mod signs;
pub(crate) mod sink;
pub(crate) mod source;
pub(crate) mod split;
mod surrogates;
