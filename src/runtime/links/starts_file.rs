//! The files by which an old copy of a data directory is detected, such as a restored backup (`store/peer/starts.rs`
//! explains how).
//!
//! ```text
//! store-NNN/starts.toml   the starts of this store: written at each start, before it talks to other nodes
//! peers.toml              for each store of other nodes: its last start, and up to where its log was durable
//! ```
//!
//! `peers.toml` is written when another store has a new start, every [`PEERS_SAVED_SECONDS`] if it has changed, and at
//! shutdown. It may be removed: then this node accepts any copy of another one. `starts.toml` may not be removed.
//!
//! Two stores of one node can have a link, too: a replica without a leader asks all stores in turn whether it was
//! removed. `peers.toml` then lists them like any others.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::node_file::checksum::{hex, strip_checksum};
use crate::runtime::data_dir::checksummed_file::{FileError, replace};
use crate::runtime::disk::advice::remedy;
use crate::runtime::links::{PeerIdentities, copy_marker};
use crate::store::peer::starts::{KnownStarts, Start, StartHistory};
use crate::types::ids::{Lsn, NodeId, StoreId};
use crate::types::location::StoreLocation;

/// How often a node saves how far the logs of other stores have come.
const PEERS_SAVED_SECONDS: u64 = 5;

const FORMAT: u32 = 1;
const STARTS_FILE: &str = "starts.toml";
const PEERS_FILE: &str = "peers.toml";
const UNFINISHED: &str = ".tmp";
const STARTS_HEADING: &str =
    "# The starts of this store, and where each found the end of the log. Written by dkc-server, not to be edited.\n";
const PEERS_HEADING: &str =
    "# What this node remembers of the stores of others. Written by dkc-server, not to be edited.\n";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StartsContent {
    format: u32,
    starts: Vec<StartLine>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PeersContent {
    format: u32,
    #[serde(default)]
    stores: Vec<PeerLine>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StartLine {
    number: u64,
    #[serde(with = "hex")]
    id: u64,
    position: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PeerLine {
    node: u64,
    store: u16,
    start: StartLine,
}

impl StartLine {
    fn of(start: &Start) -> StartLine {
        StartLine { number: start.number, id: start.id, position: start.position.0 }
    }

    fn start(&self) -> Start {
        Start { number: self.number, id: self.id, position: Lsn(self.position) }
    }
}

/// The path of a store's list of starts in the data directory.
pub(crate) fn relative_path(store: StoreId) -> String {
    format!("{}/{STARTS_FILE}", folder_name(store))
}

fn folder_name(store: StoreId) -> String {
    format!("store-{:03}", store.0)
}

/// Adds a start to the list of a store, durably. If the disk has no room for it, the list stays as it was, and other
/// nodes are not told of this start: they still remember the one before.
///
/// # Errors
/// One line for people, if the list is damaged or cannot be read.
pub(crate) fn begin(
    data_directory: &Path,
    store: StoreId,
    id: u64,
    found: Lsn,
) -> Result<(StartHistory, Start), String> {
    let folder = data_directory.join(folder_name(store));
    let path = folder.join(STARTS_FILE);
    let mut starts = match fs::read(&path) {
        Ok(bytes) => parse_starts(&bytes).map_err(|what| {
            // Without the file, other nodes would refuse this one as an old copy.
            format!("{} is damaged ({what}). What to do: {}", path.display(), remedy(data_directory, true))
        })?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => StartHistory::default(),
        Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
    };

    let before = starts.clone();
    let start = starts.begin(id, found);
    let content = StartsContent { format: FORMAT, starts: starts.iter().map(StartLine::of).collect() };
    match write(&folder, STARTS_FILE, STARTS_HEADING, &content) {
        Ok(()) => Ok((starts, start)),
        Err(FileError { action, path, error }) => {
            let path = path.display();
            tracing::warn!(
                store = store.0,
                %path,
                %error,
                "cannot {action} a file; other nodes will not detect it if this data directory is an old copy"
            );
            Ok((before, Start::default()))
        }
    }
}

fn parse_starts(bytes: &[u8]) -> Result<StartHistory, String> {
    let content: StartsContent = parse(bytes, |content: &StartsContent| content.format)?;
    StartHistory::of(content.starts.iter().map(StartLine::start)).ok_or_else(|| "its start numbers have gaps".into())
}

fn parse<T: for<'a> Deserialize<'a>>(bytes: &[u8], format: impl Fn(&T) -> u32) -> Result<T, String> {
    let content: T = toml::from_str(strip_checksum(bytes)?).map_err(|error| error.message().to_owned())?;
    if format(&content) == FORMAT { Ok(content) } else { Err("it was written by a newer version".into()) }
}

fn write(folder: &Path, name: &str, heading: &str, content: &impl Serialize) -> Result<(), FileError> {
    let text = toml::to_string(content).expect("numbers and text are always TOML");
    replace(folder, name, &format!("{name}{UNFINISHED}"), &format!("{heading}{text}"))
}

/// What this node remembers of the stores of other nodes. Nothing if the file cannot be read: then an old copy of
/// another node would be accepted, but no healthy node is refused.
pub(crate) fn read_peers(data_directory: &Path) -> KnownStarts {
    let path = data_directory.join(PEERS_FILE);
    let read = match fs::read(&path) {
        Ok(bytes) => parse(&bytes, |content: &PeersContent| content.format),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return KnownStarts::default(),
        Err(error) => Err(error.to_string()),
    };
    match read {
        Ok(PeersContent { stores, .. }) => KnownStarts::of(stores.iter().map(|line| {
            let location = StoreLocation { node: NodeId(line.node), store: StoreId(line.store) };
            (location, line.start.start())
        })),
        Err(error) => {
            tracing::warn!(
                path = %path.display(),
                error,
                "cannot read what was saved about other nodes; starting without it"
            );
            KnownStarts::default()
        }
    }
}

/// Keeps saved what is remembered of other nodes, and keeps the copy marker up to date.
pub(crate) struct PeersFile {
    data_directory: PathBuf,
    peer_identities: Arc<PeerIdentities>,
    /// What the file has; `None` after a failure. Locked while the file is written.
    saved: Mutex<Option<KnownStarts>>,
    /// Whether the marker is still that of a copy. The lock is held while the marker is written.
    is_copy: Mutex<bool>,
}

impl PeersFile {
    /// Starts a thread that saves the file: when another store has a new start, and at intervals. If the data
    /// directory is a copy, makes this `node` wait until all its `stores` are accepted.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub(crate) fn keep(
        data_directory: &Path,
        node: NodeId,
        stores: u16,
        peer_identities: &Arc<PeerIdentities>,
        save_requests: Receiver<()>,
    ) -> io::Result<Arc<PeersFile>> {
        let is_copy = copy_marker::is_copy(data_directory);
        if is_copy {
            tracing::info!("this data directory was copied; checking with the other nodes that it is up to date");
            peer_identities.with(|known| known.begin_copy_check(node, stores));
        } else {
            copy_marker::renew(data_directory);
        }
        let file = Arc::new(PeersFile {
            data_directory: data_directory.to_path_buf(),
            peer_identities: Arc::clone(peer_identities),
            saved: Mutex::new(Some(peer_identities.memory())),
            is_copy: Mutex::new(is_copy),
        });
        let kept = Arc::clone(&file);
        let interval = Duration::from_secs(PEERS_SAVED_SECONDS);
        Builder::new().name("peers".into()).spawn(move || {
            // `peer_identities` holds the sending end, so the channel is never closed.
            while let Ok(()) | Err(RecvTimeoutError::Timeout) = save_requests.recv_timeout(interval) {
                kept.save();
                kept.follow_copy_check();
            }
        })?;
        Ok(file)
    }

    /// Saves the file once more, on a thread of its own: a disk that hangs must not keep the server from stopping.
    pub(crate) fn save_at_shutdown(self: Arc<Self>) -> Option<JoinHandle<()>> {
        let thread = Builder::new().name("peers".into()).spawn(move || {
            self.save();
            let _writing = self.is_copy.lock().unwrap_or_else(PoisonError::into_inner);
            if !self.peer_identities.with(|known| known.awaits_acceptance()) {
                copy_marker::renew(&self.data_directory);
            }
        });
        thread.inspect_err(|error| tracing::warn!(%error, "cannot start a thread; state of other nodes not saved")).ok()
    }

    /// Replaces the marker of a copy once it is accepted.
    fn follow_copy_check(&self) {
        let mut is_copy = self.is_copy.lock().unwrap_or_else(PoisonError::into_inner);
        if *is_copy && !self.peer_identities.with(|known| known.awaits_acceptance()) {
            copy_marker::renew(&self.data_directory);
            tracing::info!("the other nodes have accepted this copy of the data directory");
            *is_copy = false;
        }
    }

    /// Writes the file if something has changed. Of several failures in a row, the first one is logged.
    fn save(&self) {
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        let memory = self.peer_identities.memory();
        if saved.as_ref() == Some(&memory) {
            return;
        }
        match write_peers(&self.data_directory, &memory) {
            Ok(()) => *saved = Some(memory),
            Err(FileError { action, path, error }) => {
                if saved.take().is_some() {
                    let path = path.display();
                    tracing::warn!(%path, %error, "cannot {action} a file; state of other nodes not saved, will retry");
                }
            }
        }
    }
}

fn write_peers(data_directory: &Path, memory: &KnownStarts) -> Result<(), FileError> {
    let line = |(location, start): (StoreLocation, Start)| PeerLine {
        node: location.node.0,
        store: location.store.0,
        start: StartLine::of(&start),
    };
    let content = PeersContent { format: FORMAT, stores: memory.iter().map(line).collect() };
    write(data_directory, PEERS_FILE, PEERS_HEADING, &content)
}

#[cfg(test)]
mod tests {
    use crate::runtime::links::starts_file::*;
    use tempfile::tempdir;

    #[test]
    fn the_startup_history_tolerates_a_failed_write_and_reports_corruption() {
        let folder = tempdir().expect("a temporary directory");
        let store = folder.path().join("store-001");
        fs::create_dir(&store).expect("created");
        let begin = |id, found| begin(folder.path(), StoreId(1), id, Lsn(found));
        let (_, first) = begin(u64::MAX, 0).expect("a new list");
        assert_eq!(first, Start { number: 1, id: u64::MAX, position: Lsn(0) });
        let (starts, second) = begin(7, 500).expect("goes on");
        assert_eq!(starts.iter().copied().collect::<Vec<_>>(), [first, second]);
        // If there is no room for the next list, the old one stays, and other nodes are not told of the start.
        let in_the_way = store.join("starts.toml.tmp");
        fs::create_dir(&in_the_way).expect("created");
        assert_eq!(begin(8, 600).expect("starts all the same"), (starts.clone(), Start::default()));
        fs::remove_dir(&in_the_way).expect("removed");
        assert_eq!(begin(9, 700).expect("goes on").1.number, 3);
        let path = store.join(STARTS_FILE);
        let mut bytes = fs::read(&path).expect("there");
        bytes[150] ^= 1;
        fs::write(&path, bytes).expect("written");
        assert!(begin(10, 800).expect_err("damaged").contains("starts.toml is damaged"));
    }

    #[test]
    fn the_known_startups_of_peers_round_trip_unless_the_file_is_damaged() {
        let folder = tempdir().expect("a temporary directory");
        assert_eq!(read_peers(folder.path()), KnownStarts::default());
        let location = |store| StoreLocation { node: NodeId(1 << 47), store: StoreId(store) };
        let start = |number| Start { number, id: u64::MAX - number, position: Lsn(1 << 40) };
        let memory = KnownStarts::of([(location(0), start(3)), (location(1), start(4))]);
        write_peers(folder.path(), &memory).expect("written");
        assert_eq!(read_peers(folder.path()), memory);
        fs::write(folder.path().join(PEERS_FILE), "format = 1\n").expect("written");
        assert_eq!(read_peers(folder.path()), KnownStarts::default());
    }
}
