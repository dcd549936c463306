//! The command line's arguments.

mod backups;
mod columns;
mod event;
mod expiry;
mod hot;
mod nodes;
mod reading;
mod resolve_id;
mod scope;
mod throttle;
mod users;
mod watch;

pub use backups::{BackupArgs, InspectBackupArgs, RestoreArgs};
pub use columns::{Column, ColumnArgs, FieldArgs, FieldFormat, Separator};
pub use dkc::at::At;
pub use event::{
    CallKeyArgs, CorrectArgs, EventArgs, HoldArgs, LookupArgs, OneKeyArgs, ReleaseArgs, ReserveArgs, SettleArgs,
    UsageArgs,
};
pub use expiry::{ExpireArgs, Lifetime, TtlArgs};
pub use hot::HotArgs;
pub use nodes::{KeyArgs, NewNodes, NodeCommand, PlanArgs, SettingArgs, Switch};
pub use reading::{ReadingArgs, TextEncoding, TotalRows};
pub use resolve_id::ResolveId;
pub use scope::{Every, NamespaceCommand, ScopeArgs, ScopeUse};
pub use throttle::{Rate, ThrottleArgs};
pub use users::{SetUserArgs, UserCommand, refuse_paired_permissions};
pub use watch::WatchArgs;

use clap::{Parser, Subcommand, ValueEnum};
use dkc::client::parse_endpoint;
use dkc::client::request_id::RequestIdError;
use dkc::types::limits::{NAMESPACE_PERIODS_MAX, SESSION_NAME_BYTES_MAX, TOP_KEYS_MAX};
use dkc::types::units::parse_seconds;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The other programs, the meaning of the exit codes, and the escaped form of keys, for the help.
pub const EXIT_CODES: &str = "\
Other binaries:
  dkc server ...  runs dkc-server, the server
  dkc bench ...   runs dkc-bench, the load generator

Exit codes:
  0  success
  1  some input was skipped, files are damaged, or another failure
  2  usage error
  3  no server could be reached or verified, or none replied to a read in
     time; nothing was counted
  4  refused by the server, and not applied; includes an invalid token or a
     missing permission
  5  unknown outcome: some or all of it may have been applied; the message
     says why, and what to do
  129, 130, 143  stopped by SIGHUP, Ctrl-C or SIGTERM; `count` and `import` say
     how to resume

Keys:
  Any 1 to 1,024 bytes. In text output, a byte that is not printable UTF-8 is shown as \\xNN and a backslash as \\\\; \
with --escaped, keys given as arguments are read the same way. CSV output escapes only keys that are not text, or that \
would be misread as another key or evaluated as a formula. In JSON, a key that is not UTF-8 appears as `key_base64` \
instead of `key`.";

/// The heading in the help for the options that every command takes.
const GLOBAL_OPTIONS: &str = "Global options";

const COUNT_EXAMPLES: &str = "\
Examples:
  dkc count names.txt                          each line
  dkc count --words book.txt                   each word
  dkc count --field path access.log            the paths in an access log
  dkc count --field 3 app.log                  the third field, like awk's $3
  dkc count --field country orders.csv         a column, by its header
  dkc count --field request.path log.jsonl     a nested field of JSON lines
  dkc count --session monday access.log.gz     resumes after a crash";

const IMPORT_EXAMPLES: &str = "\
Examples:
  dkc import counts.csv
  dkc import --add monday.csv
  sort names.txt | uniq -c | dkc import -
  dkc import --key-column page --count-column views report.csv
  dkc import --key-column 2 --count-column 3 --separator tab words.txt
  dkc import --key-column request.path --count-column hits stats.jsonl
  dkc import --unescape --key-column 1 postgres-copy.tsv
  dkc import --dry-run --key-column 1 --count-column 4 report.csv";

/// Command-line client for a DistributedKeyCounter cluster.
#[derive(Debug, Parser)]
#[command(name = "dkc", version, after_help = EXIT_CODES)]
pub struct Args {
    /// Servers to connect to, tried in this order; the default port is 7400. One server is enough to discover the rest
    /// of its cluster. With --credentials, defaults to the servers in that file
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL_OPTIONS,
        env = "DKC_ENDPOINTS",
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        value_parser = parse_endpoint,
        default_value = "127.0.0.1:7400"
    )]
    pub endpoints: Vec<String>,

    /// Connect with TLS and log in with this credentials file, from `dkc-server credentials` or `dkc user create`
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, env = "DKC_CREDENTIALS", value_name = "FILE")]
    pub credentials: Option<PathBuf>,

    /// Output format
    #[arg(
        short = 'o',
        long,
        global = true,
        help_heading = GLOBAL_OPTIONS,
        env = "DKC_OUTPUT",
        value_enum,
        default_value_t = Format::Text
    )]
    pub output: Format,

    /// Timeout per request, in seconds or with a unit (500ms, 5s, 2m). Requests are retried until it expires, but are
    /// never applied twice
    #[arg(
        long,
        global = true,
        help_heading = GLOBAL_OPTIONS,
        env = "DKC_TIMEOUT",
        value_name = "TIME",
        value_parser = parse_timeout,
        default_value = "15"
    )]
    pub timeout: Duration,

    /// The counters.
    #[command(flatten)]
    pub scope: ScopeArgs,

    /// Without a command, starts an interactive prompt. If standard input is not a terminal, reads commands from it,
    /// one per line
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Commands of the interactive prompt. `exit` or Ctrl-D leaves the prompt, and Ctrl-C cancels a running command.
#[derive(Debug, Parser)]
#[command(name = "", no_binary_name = true, disable_help_flag = true, override_usage = "COMMAND [ARGUMENTS]")]
pub struct PromptLine {
    /// Output format
    #[arg(short = 'o', long, global = true, help_heading = GLOBAL_OPTIONS, value_enum)]
    pub output: Option<Format>,

    #[command(subcommand)]
    pub command: Command,
}

/// How results are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable: a bare number for a single key, or `key<TAB>count` lines for several keys
    Text,
    /// One line: an object for one key, an array of objects for several. Some programs (jq before 1.7, JavaScript)
    /// round counts above 2^53
    Json,
    /// One `key,count` line per key, without a header (RFC 4180). Keys that a spreadsheet would evaluate as a formula
    /// are escaped
    Csv,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Add DELTA to the count of KEY, and print the new count
    ///
    /// The increment is applied exactly once, even if it has to be retried. If no reply arrives before the timeout, dkc
    /// prints a request id and exits with code 5. Pass that id to `dkc resolve` to find out whether the increment was
    /// applied. If you used --id, just run the command again.
    #[command(visible_alias = "increment")]
    Incr {
        /// The key to increment
        key: OsString,
        /// The amount to add; a negative amount subtracts, and 0 only creates the key
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        delta: i64,
        /// Lower bound: if the new count would be below it, the count does not change and the exit code is 4
        #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
        min: Option<i64>,
        /// Upper bound: if the new count would be above it, the count does not change and the exit code is 4
        #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
        max: Option<i64>,
        /// Clamp the count to the lower or upper bound instead of refusing the increment. A positive DELTA never lowers
        /// the count, and a negative one never raises it
        #[arg(long)]
        saturate: bool,
        /// TTL to set if the key has none, in seconds or with a unit (500ms, 90s, 1h, 30d). Combine it with --max for a
        /// rate limit. A refused increment sets no TTL
        #[arg(long, value_name = "TIME", value_parser = expiry::parse_ttl, conflicts_with = "saturate")]
        ttl: Option<Duration>,
        #[command(flatten)]
        event: EventArgs,
        /// KEY is in escaped form: \xNN for a byte, \\ for a backslash
        #[arg(long)]
        escaped: bool,
    },
    /// Print the counts of keys; 0 for a key that does not exist (JSON: "found" is false)
    ///
    /// With -o json, one key is printed as an object, several keys as an array of objects.
    Get {
        /// The keys to read
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<OsString>,
        /// Keys are in escaped form: \xNN for a byte, \\ for a backslash
        #[arg(long)]
        escaped: bool,
        /// Print one key's count in each of N periods, and their sum; a terminal also shows bars. The series ends with
        /// the current period, or the one selected by --at. CSV output: start, count
        #[arg(long, value_name = "N", conflicts_with_all = ["local", "watch"])]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=NAMESPACE_PERIODS_MAX as i64))]
        periods: Option<u32>,
        /// Read from any replica, even one that is cut off from the others. Counts may be stale; their maximum age is
        /// printed to standard error
        #[arg(long)]
        local: bool,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Print the keys with the highest counts, highest first; equal counts are sorted by key
    #[command(visible_alias = "topk")]
    Top {
        /// Number of keys
        #[arg(short, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=TOP_KEYS_MAX as i64))]
        k: u32,
        /// Same as -k
        #[arg(
            value_name = "K",
            conflicts_with = "k",
            value_parser = clap::value_parser!(u32).range(1..=TOP_KEYS_MAX as i64)
        )]
        count: Option<u32>,
        /// Skip the N highest counts, at any depth: `dkc top --offset 75000` begins at rank 75,001
        #[arg(long, value_name = "N", conflicts_with_all = ["local", "last", "periods"])]
        offset: Option<u64>,
        /// Rank only keys without a /, such as customers without their teams and users
        #[arg(long, conflicts_with_all = ["local", "last", "periods", "offset"])]
        groups: bool,
        /// Show trending keys: those with the largest increase in this time window, such as 5m, 2h or 7d (at most 30d)
        ///
        /// The increase is measured from the key's lowest count in the window, and the last column is its maximum
        /// error. The list is approximate, so a short or empty list does not mean that no other key increased. An upper
        /// bound for the unlisted keys is printed to standard error. For exact results, use a namespace with periods
        /// and --periods.
        ///
        /// The start of the window is rounded down to a whole minute. For windows longer than 1h it is rounded down to
        /// an hour, and for those longer than 1d, to a day (UTC). As a result, 61m can cover about 2 hours, and 25h
        /// about 2 days.
        #[arg(long, value_name = "TIME", value_parser = nodes::parse_window)]
        last: Option<Duration>,
        /// Rank keys by their sum over N periods, ending with the current period or the one selected by --at
        #[arg(long, value_name = "N", conflicts_with_all = ["local", "last"])]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=NAMESPACE_PERIODS_MAX as i64))]
        periods: Option<u32>,
        /// Read from any replica of each shard, even one that is cut off from the others. Counts may be stale; their
        /// maximum age is printed to standard error
        #[arg(long)]
        local: bool,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Print the position of KEY in `dkc top`, starting at 1, or `missing` if it does not exist
    ///
    /// CSV output: key, count, rank.
    Rank {
        /// The key
        key: OsString,
        /// Print KEY and up to N keys on either side of it, each with its count and its rank
        #[arg(long, value_name = "N")]
        #[arg(value_parser = clap::value_parser!(u32).range(..=dkc::types::limits::AROUND_ROWS_MAX as i64))]
        around: Option<u32>,
        /// KEY is in escaped form: \xNN for a byte, \\ for a backslash
        #[arg(long)]
        escaped: bool,
    },
    /// Set the count of KEY to COUNT
    ///
    /// Without --ttl, the key keeps any TTL that it has. This differs from the client libraries and from Redis, where a
    /// set without a TTL removes it. To remove a TTL, run `dkc expire KEY never`.
    Set {
        /// The key
        key: OsString,
        /// Its new count
        #[arg(allow_negative_numbers = true)]
        count: i64,
        /// Expire the key after this time, in seconds or with a unit (500ms, 90s, 1h, 30d)
        #[arg(long, value_name = "TIME", value_parser = expiry::parse_ttl)]
        ttl: Option<Duration>,
        /// KEY is in escaped form: \xNN for a byte, \\ for a backslash
        #[arg(long)]
        escaped: bool,
    },
    /// Set or remove the TTL of KEY, and print the new TTL
    ///
    /// A key is deleted when it expires. If KEY does not exist, the exit code is 4. Keys in a namespace with periods
    /// cannot have a TTL.
    Expire(ExpireArgs),
    /// Print the TTL of KEY in seconds, rounded up; `never` if it has no TTL, `missing` if it does not exist
    ///
    /// JSON output contains the count and "ttl_millis", which is null if the key has no TTL.
    Ttl(TtlArgs),
    /// Take tokens from the token bucket KEY, and print how many are left
    ///
    /// If the bucket has too few tokens, nothing changes, the exit code is 4, and the message says how long to wait.
    /// JSON output contains "allowed", "remaining", "retry_after_millis" (null for never) and "reset_after_millis". CSV
    /// output: key, remaining.
    Throttle(ThrottleArgs),
    /// Hold AMOUNT against the maximum of KEY, for work whose cost is not known yet
    ///
    /// Prints the count, the sum of the key's holds, and `held`. Do the work only if the exit code is 0. It is 4 if the
    /// amount does not fit, or if the id was already counted or refused. Repeating the command renews the hold. CSV
    /// output: key, count, held, state.
    Reserve(ReserveArgs),
    /// End a hold, add the actual AMOUNT to the count of KEY, and print the new count
    ///
    /// The amount is counted once per id (JSON: "new" is false for a duplicate), even if it exceeds a maximum or the
    /// hold has expired. After a timeout, just run the command again.
    Settle(SettleArgs),
    /// End a hold without counting, and print `released`, or `missing` if there was no hold
    ///
    /// The exit code is 0 in both cases. JSON output contains "released".
    Release(ReleaseArgs),
    /// Print the live holds of KEY: handle, amount and deadline
    ///
    /// `dkc release KEY --handle HANDLE` ends one. With -o json, each line is an object.
    Holds(OneKeyArgs),
    /// Print the count of KEY, the sum of its holds, and the state of an event id
    ///
    /// The state is `held`, `counted`, `refused` or `unknown`, and is printed only with --id. A metered namespace adds
    /// the key's limit with its top-ups, or `none`; past periods have none. CSV output: key, count, held, state, limit.
    Lookup(LookupArgs),
    /// Print the keys of a metered namespace with their count, held amount and limit
    ///
    /// Those closest to their limit come first. Default limits such as acme/user:* have no line of their own. With
    /// -o json, each line is an object.
    Usage(UsageArgs),
    /// Add AMOUNT to the count of KEY, even in a closed period or beyond a limit, and print the new count
    ///
    /// It is applied once per id (JSON: "new" is false for a duplicate), so after a timeout, just run the command again.
    /// It needs the `bill` permission, and is written to the audit log.
    Correct(CorrectArgs),
    /// Remove KEY and all keys that begin with KEY/ from all periods, even closed ones
    ///
    /// Their holds, limits and top-ups are removed too; their event ids stay. Prints how many counts, limits and
    /// top-ups it has removed. If it is interrupted, run it again. It needs the `bill` permission, and is written to the
    /// audit log.
    Erase(OneKeyArgs),
    /// Delete keys, and print their last counts; 0 for a key that does not exist (JSON: "found" is false)
    ///
    /// If a deleted key is incremented again, it starts from 0.
    Delete {
        /// The keys to delete
        #[arg(value_name = "KEY", required_unless_present = "prefix")]
        keys: Vec<OsString>,
        /// Delete all keys that begin with PREFIX, and print how many there were. Use `dkc list --prefix` to preview
        /// them. If the command is interrupted, run it again to delete the rest
        #[arg(long, conflicts_with = "keys")]
        prefix: Option<OsString>,
        /// Delete from every retained period of the namespace, one after another, and print the sums. By default, keys
        /// are deleted only from the current period, or the one selected by --at
        #[arg(long)]
        all_periods: bool,
        /// Keys and PREFIX are in escaped form: \xNN for a byte, \\ for a backslash
        #[arg(long)]
        escaped: bool,
    },
    /// Print all keys with their counts, or those that begin with a prefix
    ///
    /// One line per key, in no particular order. With -o json, each line is an object.
    List {
        /// Print only keys that begin with PREFIX
        #[arg(long)]
        prefix: Option<OsString>,
        /// Print only keys without a /, such as customers without their teams and users
        #[arg(long)]
        groups: bool,
        /// Sort by key, byte by byte; long lists need a temporary file
        #[arg(long)]
        sorted: bool,
        /// PREFIX is in escaped form: \xNN for a byte, \\ for a backslash
        #[arg(long)]
        escaped: bool,
    },
    /// Find out whether a request with an unknown outcome was applied, and cancel it if not
    ///
    /// Once a request is cancelled, it can never be applied. Without KEYs, all shards are queried. Given several
    /// requests, the command prints how many of their increments were applied.
    Resolve {
        /// The request id that was printed with the unknown outcome; separate several ids with commas. `-` reads them
        /// from standard input, which is safer: an id contains its session's token, and command-line arguments are
        /// visible to other users
        #[arg(value_name = "ID", value_parser = parse_ids)]
        ids: RequestIds,
        /// The keys of the request
        #[arg(value_name = "KEY")]
        keys: Vec<OsString>,
        /// Keys are in escaped form: \xNN for a byte, \\ for a backslash
        #[arg(long)]
        escaped: bool,
    },
    /// Count the lines, words or fields of files or of standard input: each occurrence adds 1 to its key
    ///
    /// By default, each line is a key, including its spaces but not its line ending (LF, CRLF or CR). Empty lines are
    /// skipped. Keys over 1,024 bytes are skipped and reported with their line number. Totals are printed to standard
    /// error.
    ///
    /// Each occurrence is counted exactly once, even if connections break. With --session, this holds even if dkc
    /// itself is killed: run the same command again to resume. Once all input has been counted, running it again adds
    /// nothing. A session cannot be reused with different input or a different field. If data was appended to the
    /// input, dkc refuses the new part and prints a command that you can run to count it. `dkc session forget NAME`
    /// frees a name for reuse.
    ///
    /// Input from a pipe is sent within 100 ms of being read, so `tail -f log | dkc count` follows a growing log. With
    /// --session, it is sent in batches of 4,096 keys instead. Ctrl-C waits for in-flight requests and prints how to
    /// resume; a second Ctrl-C exits immediately.
    ///
    /// Files are read as UTF-8, or as UTF-16 if they start with a UTF-16 byte order mark; lines may contain any bytes.
    /// gzip and zstd files are decompressed (zstd with a window of up to 128 MiB). Other compressed files and archives
    /// are refused. All files are checked first: if one cannot be opened, lacks the field or has two readings,
    /// nothing is counted. A pipe is counted up to the first doubtful row.
    #[command(after_long_help = COUNT_EXAMPLES)]
    Count(CountArgs),
    /// Write all keys and their counts, one line per key
    ///
    /// The result is a consistent snapshot of each shard, and increments can continue during the export. The period,
    /// the number of keys and the number of escaped keys are printed to standard error.
    ///
    /// To load the export into a database, use -o json, which writes one object per line. CSV escapes keys that begin
    /// with =, +, - or @, so they no longer match the originals. Only JSON includes the expiry times of keys, as
    /// "expires_at_millis".
    Export(ExportArgs),
    /// Load the counts from a file of keys and counts: an export, a table, or JSON
    ///
    /// The file may be CSV or TSV, with or without a header; JSON lines or a JSON array; or the output of `uniq -c`. It
    /// may be compressed with gzip or zstd. The whole file is checked before anything is added; --dry-run prints what
    /// would be added.
    ///
    /// A file with two columns needs no options: the key comes first, unless a header names the columns `key` and
    /// `count`. If a file is ambiguous, dkc refuses it and lists its columns, so that you can choose with --key-column
    /// and --count-column. Counts are integers without thousands separators: 1,200 is refused, because in some
    /// countries it means 1.2.
    ///
    /// In JSON, "expires_at_millis" sets the expiry time of a key that the row creates. If that time has passed, the
    /// row adds nothing.
    ///
    /// An import is refused if one of its keys exists. To add to existing counts, pass --add or --session.
    ///
    /// Each count is added exactly once. If an import is interrupted, run it again to resume. Importing the same
    /// content again with the same columns adds nothing, even if the file was renamed or compressed differently. To add
    /// it a second time, pass a different --session. Reusing a --session for a different file or different columns is
    /// refused.
    ///
    /// In a namespace with periods, a file that was imported into an earlier period is refused, unless --at names a
    /// date. A namespace's --min and --max do not apply to imports.
    #[command(after_long_help = IMPORT_EXAMPLES)]
    Import(ImportArgs),
    /// Write all namespaces, periods, settings, session names and event ids to one checksummed, compressed file
    ///
    /// Clients can keep counting during a backup. Each key is saved with a count that it had at some moment during the
    /// backup, so the file contains everything that was acknowledged before it started. A named session that was open
    /// at any time during the backup is "in doubt", because the file may contain only some of its increments. Its name
    /// is printed, and its job cannot be resumed on a restored cluster. Users are included only if an admin takes the
    /// backup.
    #[command(after_long_help = backups::BACKUP_EXAMPLES)]
    Backup(BackupArgs),
    /// Restore all or part of a backup into a cluster of any size
    ///
    /// All files are checked before anything changes; input from a pipe is first copied to a temporary file. The
    /// restore is refused if the keys already exist, or if a namespace exists with a different period length. An
    /// existing namespace keeps its other settings, such as --max. If a restore is interrupted, run it again to resume.
    /// Once it has finished, the same command adds nothing.
    ///
    /// With --namespace, only that namespace is restored: all its periods, or the one selected by --at. If you pass
    /// several files, each key is restored from the one with the newest data for that key.
    #[command(after_long_help = backups::RESTORE_EXAMPLES)]
    Restore(RestoreArgs),
    /// Manage namespaces: separate sets of counters, which can reset every hour, day, week or month and retain past
    /// periods
    #[command(subcommand)]
    Namespace(NamespaceCommand),
    /// Create, change, list and drop users, who log in with a token
    #[command(subcommand)]
    User(UserCommand),
    /// List or forget named sessions
    #[command(subcommand)]
    Session(SessionCommand),
    /// Show the state of all nodes: which node leads which shard, which replicas lag, and which nodes are missing
    ///
    /// The exit code is 1 if a node does not respond, a shard has no leader, a replica does not respond or has lost its
    /// log, a disk is full or stalled, or a memory quota is reached. CSV output has one line per replica: node, store,
    /// shard, role, term, last index, commit index, applied index, keys, memory in bytes, index of the newest
    /// checkpoint.
    Status {
        /// Print full details of each store, which is the default for a single node. In a large cluster, also list the
        /// healthy nodes and shards
        #[arg(long)]
        details: bool,
        /// Print the nodes every second, with the moves in progress and anything that is currently blocked. The output
        /// matches `dkc node list`; text and JSON also show how many keys per second each node's clients increment and
        /// read
        #[arg(long, conflicts_with = "details")]
        watch: bool,
    },
    /// Print the most requested keys of all namespaces, with their shards and approximate rates
    ///
    /// Each node samples the keys that its clients increment or read, including those in Redis commands and those whose
    /// increments were refused by a bound. Requires the admin permission. The exit code is 1 if nodes are left out
    /// because they do not respond. --namespace has no effect. CSV output: namespace, key,
    /// shard, requests per second.
    Hot(HotArgs),
    /// List, drain or remove the nodes of the cluster
    #[command(subcommand)]
    Node(NodeCommand),
    /// Manage the cluster as a whole
    #[command(subcommand)]
    Cluster(Cluster),
    /// Inspect a backup or a server's files offline: print their contents, and check them for damage
    ///
    /// This changes no files and contacts no server. The exit code is 1 if something is damaged. If a running server is
    /// using the files, the end of its log may look torn. To check everything that a restart needs, including the
    /// configuration, use `dkc-server --verify`.
    #[command(subcommand)]
    Inspect(Inspect),
    /// Print a shell completion script for commands and flags
    ///
    /// For bash: `dkc completions bash > ~/.local/share/bash-completion/completions/dkc`
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

/// Commands for the cluster as a whole.
#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Finalize an upgrade, once every node runs the new version
    ///
    /// Until you finalize, the cluster writes only formats that the previous version can read, so any node can be
    /// downgraded, and `dkc status` shows the upgrade as unfinished. Afterwards, versions that do not support the new
    /// format level refuse to start on the cluster's nodes. If a node runs such a version or is unreachable, the command
    /// fails and names that node. It is safe to repeat at any time.
    Finalize {
        /// Finalize even though these lost nodes (numbers or addresses) are unreachable. They can then be replaced, and
        /// can rejoin only with the new version
        #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
        without: Vec<String>,
    },
    /// Change cluster-wide settings
    ///
    /// Prints all settings. CSV output: replication factor, dead-after in seconds, whether load balancing is on (true
    /// or false).
    Set {
        #[command(flatten)]
        settings: SettingArgs,
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Preview adding or removing nodes: what would move, how long it would take, and what is not possible
    ///
    /// This is a dry run and changes nothing. The exit code is 1 if part of the plan is not possible. New nodes are
    /// assumed to have as many stores as most existing nodes. CSV output: replicas, bytes, bytes that the busiest store
    /// receives.
    Plan(PlanArgs),
    /// Confirm that the cluster's clock is correct, and delete the expired data that is held back
    ///
    /// After the clock jumps ahead, or after a long shutdown, the keys, periods and event ids that expired meanwhile are
    /// kept, in case the clock is wrong. Check the time on the servers first: the deletion cannot be undone.
    AcceptTime,
}

/// Commands for the names of sessions.
#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// Print all session names with their states, sorted by name
    ///
    /// States: open (in use, or interrupted), closed (resumes when it is reopened), complete (all of its input was
    /// counted), expired (interrupted, and not resumed in time). CSV output: name, state, number of completed requests
    /// when the session was last closed, seconds since an open session was opened. With -o json, each line is an
    /// object.
    List {
        /// Print only the names that sort after NAME
        #[arg(long, value_name = "NAME")]
        after: Option<OsString>,
        /// The name is in escaped form: \xNN for a byte, \\ for a backslash
        #[arg(long)]
        escaped: bool,
    },
    /// Forget names and end their sessions, so that the same input can be counted again
    ///
    /// The cluster remembers each name so that its input is counted only once. Forget a name when its input will never
    /// be submitted again, or when you want to count it again.
    Forget {
        #[arg(required = true, value_name = "NAME")]
        names: Vec<OsString>,
        /// Names are in escaped form: \xNN for a byte, \\ for a backslash
        #[arg(long)]
        escaped: bool,
    },
}

/// The files to inspect.
#[derive(Debug, Subcommand)]
pub enum Inspect {
    /// Print the segments and records of a write-ahead log, and where and why it ends
    ///
    /// Keys are only printed with --keys. CSV output has one line per record: lsn, segment, offset of its write, kind,
    /// shard, term, index, commit index, bytes, description, number of increments. With --keys, it has one line per
    /// increment, with key and delta at the end. JSON output has one object per line; its "type" is log, segment,
    /// record or end.
    Wal(InspectWalArgs),
    /// Print the contents of checkpoints, and whether the log refers to them
    ///
    /// All checksums are verified. CSV output has one line per checkpoint: file, shard, number, standing (newest,
    /// older, unnamed or unknown), index and term at its start, index and term at its end, pages, counters, bytes,
    /// damage. JSON output has one object per checkpoint.
    Checkpoint(InspectCheckpointArgs),
    /// Verify every byte of a backup file, and print what it contains
    ///
    /// CSV output has one line per namespace and period that has keys: namespace, start of the period, keys. JSON
    /// output is a single object.
    Backup(InspectBackupArgs),
}

#[derive(clap::Args, Debug)]
pub struct CountArgs {
    /// Count words instead of lines; words are case-sensitive
    ///
    /// A word consists of letters of any script, their accents, and apostrophes between letters, as in "naïve" and
    /// "don't". Digits and all other characters separate words, so "e2go" is two words. It does not matter how an
    /// accent or an apostrophe is encoded. Text without spaces between words, such as Chinese, is one word up to the
    /// next punctuation mark.
    #[arg(long, conflicts_with = "unescape")]
    pub words: bool,
    /// Use a named session, so that running the command again resumes an interrupted count. The session refuses
    /// different input
    #[arg(long, value_name = "NAME", value_parser = parse_session)]
    pub session: Option<String>,
    /// Skip this many lines of the first file; an interrupted count prints how many lines it has counted
    #[arg(long, value_name = "LINES", default_value_t = 0, hide_default_value = true)]
    pub skip_lines: u64,
    /// Files to read; `-` or none means standard input
    #[arg(value_name = "FILE")]
    pub files: Vec<PathBuf>,
    #[command(flatten)]
    pub fields: FieldArgs,
    #[command(flatten)]
    pub reading: ReadingArgs,
}

#[derive(clap::Args, Clone, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct ExportArgs {
    /// Write all namespaces and their periods to the directory FILE, with checksums, for `dkc import --all`. The files
    /// are CSV, or JSON lines if keys have a TTL
    #[arg(long, conflicts_with = "bom", requires = "file")]
    pub all: bool,
    /// Start with a byte order mark; without it, Excel shows "café" in CSV as "cafÃ©"
    #[arg(long)]
    pub bom: bool,
    /// Write only keys without a /, such as customers without their teams and users. An invoice needs this, or it bills
    /// each linked call several times
    #[arg(long, conflicts_with = "all")]
    pub groups: bool,
    /// Sort by key, byte by byte, so that exports can be compared; large ones need a temporary file
    #[arg(long)]
    pub sorted: bool,
    /// Replace FILE even if it is a backup
    #[arg(long, conflicts_with = "all")]
    pub overwrite: bool,
    /// The value of --output, if it was given. DKC_OUTPUT only sets the default.
    #[arg(skip)]
    pub output: Option<Format>,
    /// File to write; `-` or none means standard output. The file appears only once it is complete; a pipe is written
    /// to directly
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
}

impl ExportArgs {
    /// The output format: from the command line, else from the file's extension, else `default_format`.
    ///
    /// # Errors
    /// The extension is that of a compressed file, or JSON was combined with a byte order mark.
    pub fn format(&self, default_format: Format) -> Result<Format, UsageError> {
        let extension = self.file.as_deref().and_then(extension).unwrap_or_default();
        if COMPRESSED_EXTENSIONS.contains(&extension.as_str()) {
            let text =
                format!("dkc export does not write .{extension} files; use a pipe: dkc export -o csv | gzip > FILE");
            return Err(UsageError(text));
        }
        let format = self.output.unwrap_or_else(|| match FileFormat::of_extension(&extension) {
            Some(FileFormat::Csv) => Format::Csv,
            Some(FileFormat::Json) => Format::Json,
            Some(FileFormat::Text) => Format::Text,
            None => default_format,
        });
        if self.bom && format == Format::Json {
            return Err(UsageError("JSON has no byte order mark; leave out --bom".to_owned()));
        }
        Ok(format)
    }
}

/// Extensions of compressed files.
const COMPRESSED_EXTENSIONS: [&str; 5] = ["gz", "zst", "bz2", "xz", "zip"];

fn extension(path: &Path) -> Option<String> {
    Some(path.extension()?.to_str()?.to_ascii_lowercase())
}

/// The extension that tells the format of a file's text, in lower case: `csv` for counts.csv and counts.csv.gz.
#[must_use]
pub fn inner_extension(path: &Path) -> Option<String> {
    let is_compressed = extension(path).is_some_and(|extension| COMPRESSED_EXTENSIONS.contains(&extension.as_str()));
    let stem = if is_compressed { path.file_stem() } else { None };
    extension(stem.map_or(path, Path::new))
}

#[derive(clap::Args, Clone, Debug)]
pub struct ImportArgs {
    /// Import the directory FILE, written by `dkc export --all`, and create its namespaces. All files are checked
    /// before anything is added; --dry-run only checks and lists them
    #[arg(long, conflicts_with_all = ["session", "format", "skip_lines"])]
    #[arg(conflicts_with_all = ["trim", "no_trim", "unescape", "no_quotes", "totals", "encoding"])]
    pub all: bool,
    /// Add to existing counts. Without this option or --session, a new import is refused if one of its keys exists
    #[arg(long)]
    pub add: bool,
    /// Overwrite the stored limits of a metered namespace that have other values. Without this option, such a file is refused
    #[arg(long)]
    pub replace: bool,
    /// With --all: load an export although it has omitted event ids. Events that are sent again will count twice
    #[arg(long, requires = "all")]
    pub without_event_ids: bool,
    /// Print what would be added, without adding it
    #[arg(long)]
    pub dry_run: bool,
    /// File format [default: csv or json if the file has such an extension, otherwise detected]
    #[arg(long, value_enum)]
    pub format: Option<FileFormat>,
    /// Add to existing counts, once per NAME [default: a name derived from the file's content and the selected columns]
    #[arg(long, value_name = "NAME", value_parser = parse_session)]
    pub session: Option<String>,
    /// Skip this many lines at the start of the file
    #[arg(long, value_name = "LINES", default_value_t = 0, hide_default_value = true)]
    pub skip_lines: u64,
    /// File to read; `-` means standard input. A pipe is first copied to a temporary file, and must end with a line end
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    #[command(flatten)]
    pub columns: ColumnArgs,
    #[command(flatten)]
    pub reading: ReadingArgs,
}

impl ImportArgs {
    /// The file's format: from the command line, else from its extension.
    #[must_use]
    pub fn format(&self) -> FileFormat {
        let named = || inner_extension(&self.file).and_then(|extension| FileFormat::of_extension(&extension));
        self.format.or_else(named).unwrap_or(FileFormat::Text)
    }
}

#[derive(clap::Args, Debug)]
pub struct InspectWalArgs {
    /// Read and check everything, but do not print records
    #[arg(long, conflicts_with = "keys")]
    pub verify: bool,
    /// Print the keys of increments and their deltas
    #[arg(long)]
    pub keys: bool,
    /// A segment file, a log directory, a store directory, or a data directory
    #[arg(value_name = "FILE|DIR")]
    pub path: PathBuf,
}

#[derive(clap::Args, Debug)]
pub struct InspectCheckpointArgs {
    /// Also restore the state from each checkpoint, as a restart would; this needs memory for all counters
    #[arg(long)]
    pub verify: bool,
    /// A checkpoint file, a checkpoint directory, a store directory, or a data directory
    #[arg(value_name = "FILE|DIR")]
    pub path: PathBuf,
}

/// The format of a file with counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FileFormat {
    /// `key,count`, as written by -o csv (RFC 4180). A key is unescaped only if all its backslashes belong to escape
    /// sequences that `dkc` would write; otherwise they are literal
    Csv,
    /// Objects with `key` or `key_base64`, and `count`, as written by -o json; a count may be a string
    Json,
    /// `key<TAB>count`, as written by -o text, or the output of `uniq -c`; backslashes are treated as in CSV. Other
    /// separators and JSON lines are detected
    Text,
}

/// The requests of one `dkc resolve`.
#[derive(Clone, Debug)]
pub struct RequestIds(
    /// Empty if they are to be read from standard input.
    pub Vec<ResolveId>,
);

impl FileFormat {
    /// The format that a file extension stands for, if any.
    fn of_extension(extension: &str) -> Option<FileFormat> {
        Some(match extension {
            "csv" => FileFormat::Csv,
            "json" | "jsonl" | "ndjson" => FileFormat::Json,
            "txt" | "tsv" | "tab" => FileFormat::Text,
            _ => return None,
        })
    }
}

/// A usage error that clap cannot detect.
#[derive(Debug)]
pub struct UsageError(pub String);

impl fmt::Display for UsageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for UsageError {}

fn parse_session(text: &str) -> Result<String, String> {
    match text.len() {
        1..=SESSION_NAME_BYTES_MAX => Ok(text.to_owned()),
        length => Err(format!("a session name must have 1 to {SESSION_NAME_BYTES_MAX} bytes, not {length}")),
    }
}

fn parse_ids(text: &str) -> Result<RequestIds, RequestIdError> {
    if text == "-" {
        return Ok(RequestIds(Vec::new()));
    }
    text.split(',').map(str::parse).collect::<Result<_, _>>().map(RequestIds)
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    const RANGE: &str = "expected a time from 1ms to 24h, such as 0.5 (seconds), 500ms, 5s or 2m";
    let allowed = Duration::from_millis(1)..=Duration::from_secs(86_400);
    parse_seconds(text).map(Duration::from_micros).filter(|time| allowed.contains(time)).ok_or_else(|| RANGE.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_definition_is_consistent() {
        Args::command().debug_assert();
        PromptLine::command().debug_assert();
    }

    #[test]
    fn deltas_may_be_negative() {
        let args = Args::parse_from(["dkc", "incr", "k", "-5"]);
        assert!(matches!(args.command, Some(Command::Incr { delta: -5, .. })));
        let args = Args::parse_from(["dkc", "incr", "k", "-9223372036854775808", "-o", "json"]);
        assert!(matches!(args.command, Some(Command::Incr { delta: i64::MIN, .. })));
        let args = Args::parse_from(["dkc", "incr", "k"]);
        assert!(matches!(args.command, Some(Command::Incr { delta: 1, .. })));
        assert!(Args::try_parse_from(["dkc", "incr", "k", "9223372036854775808"]).is_err());
    }

    #[test]
    fn endpoints_are_a_host_and_a_port() {
        for good in ["a:1", "db1.example:65535", "127.0.0.1:7400", "[::1]:7400", "a:1,[2001:db8::1]:2", "a:1, b:2"] {
            assert!(Args::try_parse_from(["dkc", "--endpoints", good, "status"]).is_ok(), "{good}");
        }
        let args = Args::parse_from(["dkc", "--endpoints", "localhost,[::1]", "status"]);
        assert_eq!(args.endpoints, ["localhost:7400", "[::1]:7400"]);
        for bad in ["", ":1", "a:", "a:0", "a:65536", "a:+1", "::1", "::1:7400", "[a]:1", "[a]", "http://a:1", "a:1,"] {
            let error = Args::try_parse_from(["dkc", "--endpoints", bad, "status"]).expect_err(bad);
            assert_eq!(error.exit_code(), 2, "{bad}");
        }
    }

    #[test]
    fn options_are_checked() {
        let args = Args::parse_from(["dkc", "top", "-k", "100", "--endpoints", "a:1,b:2", "--timeout", "0.5"]);
        assert_eq!(args.endpoints, ["a:1", "b:2"]);
        assert_eq!(args.timeout, Duration::from_millis(500));
        for (text, millis) in [("5s", 5_000), ("250ms", 250), ("2m", 120_000), ("1.5h", 5_400_000), ("15", 15_000)] {
            assert_eq!(parse_timeout(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        assert!(matches!(Args::parse_from(["dkc", "top", "5"]).command, Some(Command::Top { count: Some(5), .. })));
        for bad in [
            vec!["top", "-k", "0"],
            vec!["top", "-k", "10001"],
            vec!["top", "0"],
            vec!["top", "5", "-k", "5"],
            vec!["top", "--timeout", "0"],
            vec!["top", "--timeout", "NaN"],
            vec!["top", "--timeout", "5x"],
        ] {
            assert!(Args::try_parse_from(["dkc"].iter().chain(&bad)).is_err(), "{bad:?}");
        }
        assert!(Args::try_parse_from(["dkc", "get"]).is_err());
    }
}
