//! The error that ends a command of `dkc-server`.

use std::io;
use std::net::SocketAddr;
use std::panic::PanicHookInfo;
use std::path::PathBuf;
use std::process::ExitCode;

use thiserror::Error;

use crate::runtime::data_dir::lock::LockError;
use crate::runtime::data_dir::node::NodeError;
use crate::runtime::data_dir::permissions::PermissionDenied;
use crate::runtime::net::ListenError;
use crate::runtime::os::helper_thread::RAISE_THREAD_LIMIT;
use crate::runtime::os::journal::{self, Priority};
use crate::runtime::server::checks::CheckError;
use crate::types::ids::{FormatLevel, StoreId};

/// Why a server did not start or could not go on.
#[derive(Debug, Error)]
#[allow(missing_docs)] // The messages say it.
pub enum ServeError {
    /// A node of a cluster that has to be migrated was upgraded alone.
    #[error(
        "the cluster has format level {level}, and {address} still runs version {version}; this version needs level \
         {oldest} for a rolling upgrade, and has changed nothing. Either run 0.12.0 on every node and `dkc cluster \
         finalize` first, or stop all nodes and start them together with this version; see docs/operating/upgrade.md",
        oldest = FormatLevel::OLDEST
    )]
    #[allow(missing_docs)] // The message says it.
    OlderNodes { level: FormatLevel, address: String, version: String },
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Permission(#[from] PermissionDenied),
    #[error(transparent)]
    Check(#[from] CheckError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("{0}")]
    Certificate(String),
    #[error("{0}")]
    Salvage(String),
    #[error(
        "{0} {1} means all addresses of this machine, so clients and other nodes cannot be told which one to use; add \
         --advertise HOST"
    )]
    UnknownAddress(&'static str, SocketAddr),
    #[error(
        "{directory} has no node.toml; is its disk mounted? If this node has lost its data, do not format it again: \
         run `dkc-server invite --replaces NODE` on another node, and `dkc-server join` here. A further node joins \
         without --replaces. `dkc-server format` is only for the nodes of a new cluster. To start a single server \
         instead, leave out --member and --peer-listen, and use --insecure only together with --listen; it can get \
         other nodes later",
        directory = .0.display()
    )]
    NoMember(PathBuf),
    #[error(
        "{directory} has no node.toml; is its disk mounted? To join as a new node, an invitation is needed: {1}; make \
         one with `dkc-server invite` on another node, with --replaces NODE if this node has lost its data",
        directory = .0.display()
    )]
    NoInvitation(PathBuf, NodeError),
    #[error("the cluster does not admit this node: {0}")]
    NotAdmitted(String),
    #[error(
        "the cluster has not agreed to the rebuild: {0}. No file was moved. Run `dkc-server rebuild` again when the \
        other nodes run; if most of them are lost, `dkc-server salvage` saves what this node has"
    )]
    NotRebuilt(String),
    #[error("the node keeps its stores: {0}. Nothing was changed; if the node is stopped, start it again")]
    StoresNotChanged(String),
    #[error("cannot resolve {0}, this node's address: {1}; check the name and the name server")]
    Address(String, String),
    #[error("cannot get random numbers for this process's secret: {0}")]
    Random(#[from] getrandom::Error),
    #[error("store {0}: {1}")]
    Store(StoreId, String),
    #[error("store {0}: {1}")]
    StoreDamaged(StoreId, String),
    #[error("cannot {0}: {1}{advice}", advice = advice(.1))]
    Process(&'static str, io::Error),
    #[error("the local cluster did not shut down cleanly: {0}. The nodes recover from their logs at the next start")]
    UncleanShutdown(String),
    #[error("{0} of the checks failed")]
    ChecksFailed(usize),
    #[error("{damaged} of {stores} stores are damaged; nothing was changed", stores = .stores, damaged = .damaged)]
    Damaged { damaged: usize, stores: usize },
}

/// `EAGAIN` is how the kernel refuses another thread or process.
fn advice(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::WouldBlock { format!("; {RAISE_THREAD_LIMIT}") } else { String::new() }
}

/// Ends the process after a panic on any thread. Otherwise the other stores would go on. A restart recovers everything
/// from the log.
pub fn end_after_panic(panic: &PanicHookInfo<'_>) {
    // glommio and the writer of the log panic if they cannot start a thread. That is no bug.
    let text = panic.payload_as_str().unwrap_or_default();
    if text.starts_with("failed to spawn") || text.starts_with("OS can't spawn") {
        journal::print(Priority::Error, &format!("dkc-server: cannot start a thread; {RAISE_THREAD_LIMIT}"));
        signal_hook::low_level::exit(1);
    }
    journal::print(Priority::Error, &format!("dkc-server: internal error, stopping: {panic}"));
    std::process::abort();
}

/// Exits without the destructors of C libraries. After the one of AWS-LC has run, a thread that begins its first TLS
/// handshake aborts the process.
///
/// It returns only in an instrumented build, which writes its profile during a normal exit.
pub fn exit_without_destructors(code: u8) -> ExitCode {
    if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
        return ExitCode::from(code);
    }
    signal_hook::low_level::exit(code.into())
}
