//! Keeps commands from destroying a backup that they do not renew.

use anyhow::bail;
use dkc::backup::{Header, ReadError, Reader};
use dkc::output_file::is_standard_output;
use dkc::types::ids::ClusterId;
use std::fs::{self, File};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

/// Fails if `path` holds a backup, unless it is one of the cluster whose backup is `renewed`.
///
/// # Errors
/// Also if the file cannot be read, because it may be a backup.
pub(crate) fn check(path: &Path, renewed: Option<ClusterId>) -> anyhow::Result<()> {
    let stores_data = fs::metadata(path).is_ok_and(|found| found.is_file() || found.file_type().is_block_device());
    if !stores_data || is_standard_output(path) {
        return Ok(());
    }
    let header = File::open(path).map_err(ReadError::from).and_then(Reader::new).map(|reader| reader.header());
    let content = match header {
        // A file that ends before its header does has no counts.
        Err(ReadError::NotABackup | ReadError::Truncated(_)) => return Ok(()),
        Ok(Header { cluster, salvaged: None, .. }) if Some(cluster) == renewed => return Ok(()),
        Ok(Header { salvaged: Some(_), .. }) => "holds the salvaged data of a node".to_owned(),
        Ok(_) if renewed.is_none() => "is a backup".to_owned(),
        Ok(Header { cluster, .. }) => format!("is a backup of another cluster ({:032x})", cluster.0),
        Err(error) => format!("may be a backup ({error})"),
    };
    bail!("{} {content}; choose another name, or replace it with --overwrite", path.display())
}
