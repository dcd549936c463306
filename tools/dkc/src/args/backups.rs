//! Arguments of the commands that write, check and restore backups.

use super::{KeyArgs, ScopeArgs};
use std::ffi::OsString;
use std::path::PathBuf;

pub(super) const BACKUP_EXAMPLES: &str = "\
Examples:
  dkc backup night.dkc
  dkc backup - | ssh vault 'cat > night.dkc'";

pub(super) const RESTORE_EXAMPLES: &str = "\
Examples:
  dkc restore night.dkc                         into an empty cluster
  dkc restore night.dkc -n shop                 after a mistaken drop or clear
  dkc restore night.dkc --prefix user:7: --add  after a mistaken delete
  dkc restore db1.dkc db4.dkc night.dkc         the newest of several sources";

#[derive(clap::Args, Debug)]
pub struct BackupArgs {
    /// Fail if a named session is in doubt, instead of only printing its name
    #[arg(long)]
    pub strict: bool,
    #[command(flatten)]
    pub key: KeyArgs,
    /// File to write; `-` means standard output. The file appears only when it is complete
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

#[derive(clap::Args, Debug)]
pub struct RestoreArgs {
    /// Restore only the keys that begin with PREFIX, in the default namespace or that of --namespace
    #[arg(long)]
    pub prefix: Option<OsString>,
    /// PREFIX is in escaped form: \xNN for a byte, \\ for a backslash
    #[arg(long, requires = "prefix")]
    pub escaped: bool,
    /// Add to the counts that exist, instead of refusing
    #[arg(long)]
    pub add: bool,
    /// Leave out what cannot be restored, instead of refusing: hash ranges that no file has, periods of the future, and
    /// users without the login of an admin
    #[arg(long)]
    pub partial: bool,
    #[command(flatten)]
    pub key: KeyArgs,
    /// The values of --namespace and --at. The namespace need not exist in the cluster.
    #[arg(skip)]
    pub scope: ScopeArgs,
    /// Files of one cluster, from `dkc backup` or `dkc-server salvage`; `-` means standard input
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
}

#[derive(clap::Args, Debug)]
pub struct InspectBackupArgs {
    /// A file from `dkc backup` or `dkc-server salvage`; `-` means standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}
