//! Arguments of the commands that write, check and restore backups.

use super::{KeyArgs, ScopeArgs};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use dkc::backup::Prefer;
use std::ffi::OsString;
use std::path::PathBuf;

pub(super) const BACKUP_EXAMPLES: &str = "\
Examples:
  dkc backup night.dkc
  dkc backup - | ssh vault 'cat > night.dkc'";

pub(super) const RESTORE_EXAMPLES: &str = "\
Examples:
  dkc restore night.dkc                           into an empty cluster
  dkc restore night.dkc -n shop                   after a mistaken drop or clear
  dkc restore night.dkc --prefix user: --missing  after a mistaken delete
  dkc restore night.dkc --key user:7 --add        if it was incremented since
  dkc restore db1.dkc db4.dkc night.dkc           the newest of several sources
  dkc restore --list                              what has run, and what is unfinished";

#[derive(clap::Args, Debug)]
pub struct BackupArgs {
    /// Fail if a named session is in doubt, instead of only printing its name
    #[arg(long)]
    pub strict: bool,
    /// Replace FILE even if it is a backup of another cluster, or holds salvaged data
    #[arg(long)]
    pub overwrite: bool,
    #[command(flatten)]
    pub key: KeyArgs,
    /// File to write; `-` means standard output. The file appears only when it is complete
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

#[derive(clap::Args, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct RestoreArgs {
    /// Restore only the keys that begin with PREFIX, in the default namespace or the one selected by --namespace
    #[arg(long, group = "selected")]
    pub prefix: Option<OsString>,
    /// Restore only this exact key; requires --add or --missing, and can be repeated
    #[arg(long = "key", value_name = "KEY", group = "selected", requires = "mode")]
    pub keys: Vec<OsString>,
    /// PREFIX and KEY are in escaped form: \xNN for a byte, \\ for a backslash
    #[arg(long, requires = "selected")]
    pub escaped: bool,
    /// Restore only the keys that do not exist, and leave the others unchanged. Safe to repeat
    #[arg(long, group = "mode")]
    pub missing: bool,
    /// Write the keys that were skipped because they exist to FILE, as tab-separated lines: escaped key, count in the
    /// backup, current count. FILE must not exist; `-` means standard output
    #[arg(long, value_name = "FILE", conflicts_with_all = ["add", "add_skipped"])]
    pub skipped: Option<PathBuf>,
    /// Add to existing counts instead of refusing. This doubles the count of any key that was not lost. Keys that an
    /// earlier restore has covered are refused
    #[arg(long, group = "mode")]
    pub add: bool,
    /// Add the saved counts of the keys that an earlier restore left out because clients had written them first
    #[arg(long, group = "mode", conflicts_with = "keys")]
    pub add_skipped: bool,
    /// Which source to use when the newest one has lost data and an older one is complete
    #[arg(long, value_name = "SOURCE", value_parser = preference())]
    pub prefer: Option<Prefer>,
    /// Skip anything that cannot be restored, instead of refusing the restore. This applies to hash ranges that no file
    /// covers, future periods, periods that are too old because retention was lowered, event ids of deleted keys that would
    /// take too much memory, and users (unless you are logged in as an admin)
    #[arg(long)]
    pub partial: bool,
    /// Instead of restoring, list the restores that the cluster has records of: number, state and command
    #[arg(long, group = "record")]
    pub list: bool,
    /// Instead of restoring, give up the unfinished restore with this number. The keys that it has restored stay
    #[arg(long, value_name = "NUMBER", group = "record")]
    pub abandon: Option<u64>,
    /// Instead of restoring, remove the record with this number, so that the same counts can be restored again. Can be
    /// repeated
    #[arg(long, value_name = "NUMBER", group = "record")]
    pub forget: Vec<u64>,
    #[command(flatten)]
    pub key: KeyArgs,
    /// The values of --namespace and --at. The namespace need not exist in the cluster.
    #[arg(skip)]
    pub scope: ScopeArgs,
    /// Backup files of a single cluster, from `dkc backup` or `dkc-server salvage`; `-` means standard input
    #[arg(required_unless_present = "record", conflicts_with = "record", value_name = "FILE")]
    pub files: Vec<PathBuf>,
}

impl RestoreArgs {
    /// The option that says what happens to existing keys, after a space. Empty if there is none.
    #[must_use]
    pub fn mode_option(&self) -> &'static str {
        let options = [(self.missing, " --missing"), (self.add, " --add"), (self.add_skipped, " --add-skipped")];
        options.into_iter().find(|(is_given, _)| *is_given).map_or("", |(_, option)| option)
    }
}

#[derive(clap::Args, Debug)]
pub struct InspectBackupArgs {
    /// A file from `dkc backup` or `dkc-server salvage`; `-` means standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

fn preference() -> impl TypedValueParser<Value = Prefer> {
    PossibleValuesParser::new(["complete", "newest"])
        .map(|word| if word == "newest" { Prefer::Newest } else { Prefer::Complete })
}
