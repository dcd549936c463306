//! Carries out a rebuild ([`crate::cluster::rebuild`]): for `dkc-server rebuild`, for `--auto-rebuild`, and for a start
//! that finds one unfinished. The caller holds the lock of the data directory.
//!
//! The node invites its own successor, with the secret that it has. So a rebuild needs no login and no file from
//! another node.
//!
//! The successor may have another number of stores ([`super::store_change`]). A request that has timed out may still
//! be applied, so the record that the cluster has admitted decides that number, and not the last request.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use super::join_request::{Applicant, Pause};
use super::serve_error::ServeError;
use crate::cluster::rebuild::Step;
use crate::cluster::state::ClusterState;
use crate::node_file::Shape;
use crate::node_file::members::{ClusterMember, JoinRecord};
use crate::runtime::data_dir::node::{Node, NodeError};
use crate::runtime::data_dir::nodes_file;
use crate::runtime::data_dir::rebuild_file::{self, REPLACED, RebuildFile};
use crate::runtime::os::clock::unix_seconds;
use crate::runtime::os::owner::as_original_user;
use crate::sessions::join::identity_of;
use crate::types::cluster::NodeDescription;
use crate::types::ids::{NodeNumber, UnixSeconds};
use crate::types::operator::{Invitation, InvitationPurpose};
use crate::wire::calls::admission::Admit;

/// How long a start waits for the admission. It is also the default of `rebuild --timeout`.
const ADMISSION_MICROS_MAX: u64 = 60_000_000;
/// Shortest time from one rebuild to an automatic one. A dying disk must not copy the data again and again.
const AUTOMATIC_SECONDS_MIN: u64 = 24 * 3_600;
/// Shortest time from a rebuild that was given up to an automatic retry.
const RETRY_SECONDS_MIN: u64 = 60;

/// Rebuilds a stopped node, or finishes its rebuild. `stores` is the number that the successor should have, if one is
/// demanded. Returns the number of the successor.
///
/// # Errors
/// If the node cannot be rebuilt, the cluster does not admit the successor in time, or the file system refuses.
pub(crate) fn rebuild(data_dir: &Path, stores: Option<u16>, timeout_micros: u64) -> Result<NodeNumber, ServeError> {
    let mut file = begin(data_dir, stores)?;
    let mut pause = |time| {
        std::thread::sleep(time);
        true
    };
    run_steps(data_dir, &mut file, timeout_micros, &mut pause)?;
    Ok(file.number)
}

/// Finishes a rebuild that was interrupted, or that `--auto-rebuild` has begun. Returns false if `pause` has ended it.
///
/// # Errors
/// If the file system refuses. Without an admission the old node starts, which is no error here.
pub(super) fn resume(data_dir: &Path, pause: Pause<'_>) -> Result<bool, ServeError> {
    let Some(mut file) = RebuildFile::read(data_dir) else { return Ok(true) };
    let state = nodes_file::read(data_dir).unwrap_or_default();
    if !file.rebuild.continues_at_start(&state) || Node::read_identity(data_dir)?.removed {
        return Ok(true);
    }
    tracing::info!(step = ?file.rebuild.step, "continuing the rebuild of this node");
    match run_steps(data_dir, &mut file, ADMISSION_MICROS_MAX, pause) {
        Err(error @ ServeError::NotRebuilt(_)) => {
            tracing::warn!(%error, "starting the node as it was");
            Ok(true)
        }
        result => result,
    }
}

/// Begins a rebuild because of damaged files, for the next start to carry out. Returns false, and logs why, if it may
/// not.
pub(super) fn begin_automatically(data_dir: &Path) -> bool {
    let begun = match RebuildFile::read(data_dir).and_then(|last| automatic_blocker(&last, unix_seconds())) {
        Some(why) => Err(why.to_owned()),
        None => begin(data_dir, None).map_err(|error| error.to_string()),
    };
    begun.inspect_err(|why| tracing::error!(why, "--auto-rebuild does not rebuild this node")).is_ok()
}

/// Replaces this process by a new one with the same command line. Returns only if that fails. To its data directory
/// this is a crash, so no thread of a store needs to be stopped.
pub(super) fn restart_process() -> ServeError {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let restart = |path| as_original_user(&mut Command::new(path)).arg0(name).args(arguments).exec();
    let error = std::env::current_exe().map_or_else(|error| error, restart);
    ServeError::Process("restart for the rebuild, which continues at the next startup", error)
}

/// Why no rebuild may begin by itself after this one.
fn automatic_blocker(last: &RebuildFile, now: UnixSeconds) -> Option<&'static str> {
    // The clock may have been set back.
    let age = now.0.abs_diff(last.changed.0);
    match last.rebuild.step {
        Step::Finished if age < AUTOMATIC_SECONDS_MIN => {
            Some("it was rebuilt within the last 24 hours; check its disk, then run `dkc-server rebuild`")
        }
        Step::RequestAdmission if age < RETRY_SECONDS_MIN => Some("the cluster has not admitted it a moment ago"),
        _ => None,
    }
}

/// Deletes the old files of a rebuild on a thread of its own, if the cluster does not need them any more.
pub(super) fn delete_old_files_if_unneeded(data_dir: &Path, state: &ClusterState) {
    let is_unneeded = || RebuildFile::read(data_dir).is_some_and(|file| file.rebuild.may_delete_old_files(state));
    if !data_dir.join(REPLACED).exists() || !is_unneeded() {
        return;
    }
    let data_dir = data_dir.to_path_buf();
    let delete = move || match rebuild_file::delete_old_files(&data_dir) {
        Ok(()) => tracing::info!("the rebuild is complete; deleted the files of the old node"),
        Err(error) => tracing::warn!(%error, "cannot delete the files of the old node; will retry at the next startup"),
    };
    if let Err(error) = std::thread::Builder::new().name("rebuild".into()).spawn(delete) {
        tracing::warn!(
            %error,
            "cannot start a thread to delete the files of the old node; will retry at the next startup"
        );
    }
}

/// Saves the identity of a successor, unless there is one that has not served yet.
fn begin(data_dir: &Path, stores: Option<u16>) -> Result<RebuildFile, NodeError> {
    let node = Node::read_identity(data_dir)?;
    let state = nodes_file::read(data_dir).unwrap_or_default();
    check_rebuildable(data_dir, &node, &state)?;
    let mut file = match RebuildFile::read(data_dir) {
        Some(last) if last.rebuild.step != Step::Finished || !node.opened => last,
        last => {
            if last.is_some_and(|last| last.rebuild.may_delete_old_files(&state)) {
                rebuild_file::delete_old_files(data_dir)?;
            }
            let replaced = data_dir.join(REPLACED);
            if replaced.exists() {
                return Err(NodeError::Impossible(format!(
                    "{} has the files of an earlier rebuild, which may not be complete. If `dkc node list` shows that \
                     old node as removed, delete them, and run this again",
                    replaced.display()
                )));
            }
            RebuildFile::begin(node.node, unix_seconds())?
        }
    };
    if file.rebuild.step == Step::RequestAdmission {
        rebuild_file::check_movable(data_dir)?;
        // A change of the stores that was given up may be long ago, so a later repair does not bring it back.
        let interrupted = file.stores.filter(|_| !file.rebuild.is_given_up);
        file.stores = stores.or(interrupted).filter(|stores| *stores != node.shape.stores);
        file.rebuild.is_given_up = false;
        file.save(data_dir)?;
    }
    Ok(file)
}

pub(super) fn check_rebuildable(data_dir: &Path, node: &Node, state: &ClusterState) -> Result<(), NodeError> {
    let impossible = |what: &str| Err(NodeError::Impossible(what.into()));
    if node.removed {
        Err(NodeError::Removed { directory: data_dir.into() })
    } else if node.awaits_admission() {
        impossible("this node was not admitted to the cluster yet, so it has no data to rebuild; start it")
    } else if is_single_server(node, state) {
        impossible(
            "this server knows no other node to get its data from. `dkc-server salvage` saves what is left of it, and \
             `dkc restore` loads that into a new server",
        )
    } else {
        Ok(())
    }
}

/// Whether the node is the only one of its cluster, as far as it knows.
pub(super) fn is_single_server(node: &Node, state: &ClusterState) -> bool {
    !node.awaits_admission() && (node.member().is_none() || nodes_file::contacts(node, state).len() < 2)
}

/// Does the remaining steps, and saves the progress after each. Returns false if `pause` has ended the wait.
fn run_steps(
    data_dir: &Path,
    file: &mut RebuildFile,
    timeout_micros: u64,
    pause: Pause<'_>,
) -> Result<bool, ServeError> {
    loop {
        let node = Node::read_identity(data_dir)?;
        match file.rebuild.step {
            Step::RequestAdmission => match request_admission(data_dir, &node, file, timeout_micros, pause) {
                Ok(Some((number, stores))) => {
                    file.number = number;
                    file.stores = Some(stores).filter(|stores| *stores != node.shape.stores);
                }
                Ok(None) => return Ok(false),
                // This error ends the rebuild, and that is saved. Any other one leaves the step to be repeated.
                Err(error @ ServeError::NotRebuilt(_)) => {
                    file.give_up(data_dir)?;
                    return Err(error);
                }
                Err(error) => return Err(error),
            },
            Step::MoveOldFiles => rebuild_file::move_old_files(data_dir, &node)?,
            // The process has died before it saved the progress.
            Step::TakeIdentity if node.node == file.rebuild.successor => {}
            Step::TakeIdentity => successor(&node, file).save(data_dir)?,
            Step::Finished => return Ok(true),
        }

        file.rebuild.advance();
        file.stores.take_if(|_| file.rebuild.step == Step::Finished);
        file.changed = unix_seconds();
        file.save(data_dir)?;
    }
}

/// Returns the number and the stores with which the successor is admitted, and saves the cluster state for it.
fn request_admission(
    data_dir: &Path,
    old: &Node,
    file: &RebuildFile,
    timeout_micros: u64,
    pause: Pause<'_>,
) -> Result<Option<(NodeNumber, u16)>, ServeError> {
    let state = nodes_file::read(data_dir).unwrap_or_default();
    let secret = old.secrets()?.signing();
    let number = file.invitation;
    let replaces = Some(number_of(old));

    let purpose = InvitationPurpose::Rebuild;
    let invitation = Invitation { number, replaces, mac: secret.admission_code(number, replaces, purpose) };
    let description = successor_description(old, file, &state);

    let applicant = Applicant {
        cluster: old.cluster,
        contacts: &nodes_file::contacts(old, &state),
        ca: old.ca_pem()?,
        request: Admit { invitation, purpose, proof: file.proof, description },
    };
    let admission = applicant.await_admission(Some(timeout_micros), pause);
    let Some(admission) = admission.map_err(|failure| ServeError::NotRebuilt(failure.to_string()))? else {
        return Ok(None);
    };

    // The upgrade may have been finalized while this node was away.
    if old.level < admission.state.level() {
        Node { level: admission.state.level(), ..old.clone() }.save(data_dir)?;
    }
    nodes_file::write(data_dir, &admission.state).map_err(NodeError::from)?;
    Ok(Some((admission.number, admission.stores)))
}

/// The number of a node in its cluster. The founders are numbered in the order of the cluster file.
fn number_of(node: &Node) -> NodeNumber {
    let position = || node.nodes.iter().position(|member| member.node == node.node).unwrap_or(0);
    NodeNumber(node.join.as_ref().map_or_else(|| position() as u32 + 1, |join| join.number))
}

/// The successor has the addresses, the zone and the memory that the old node had last. Its stores share that memory.
fn successor_description(old: &Node, file: &RebuildFile, state: &ClusterState) -> NodeDescription {
    let last = state.find(old.node).map(|(_, record)| record.description.clone()).unwrap_or_else(|| {
        let (clients, peers) = old.member().map(|own| (own.clients.clone(), own.peers.clone())).unwrap_or_default();
        NodeDescription { stores: old.shape.stores, clients, peers, ..NodeDescription::default() }
    });
    let stores = file.stores.unwrap_or(last.stores);
    NodeDescription {
        node: file.rebuild.successor,
        incarnation: identity_of(file.proof).1,
        stores,
        memory_bytes_max: last.memory_bytes_max.saturating_mul(last.stores.into()) / u64::from(stores.max(1)),
        ..last
    }
}

/// The node that takes the place of the old one.
pub(super) fn successor(old: &Node, file: &RebuildFile) -> Node {
    let node = file.rebuild.successor;
    let stores = file.stores.unwrap_or(old.shape.stores);
    let invitation = Invitation { number: file.invitation, replaces: Some(number_of(old)), mac: 0 };
    Node {
        node,
        incarnation: identity_of(file.proof).1,
        shape: Shape { stores, ..old.shape },
        nodes: old.founding_members(),
        own: old.member().map(|own| ClusterMember { node, stores, met: None, ..own.clone() }),
        join: Some(JoinRecord { number: file.number.0, ..JoinRecord::new(&invitation, Vec::new()) }),
        opened: false,
        ..old.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::cluster::state::ClusterCommand;
    use crate::runtime::config::RequestedShape;
    use crate::runtime::data_dir::cluster_file::ClusterFile;
    use crate::runtime::server::rebuild::*;

    /// The second of three nodes, with two stores.
    fn member() -> (tempfile::TempDir, Node) {
        let addresses = ["db1", "db2", "db3"].map(|host| (format!("{host}:7400"), format!("{host}:8400")));
        let node = ClusterFile::new(&addresses, 2, 4, 3).expect("possible").node(2, 64 << 20).expect("there");
        let (folder, node) = (tempfile::tempdir().expect("a temporary directory"), Node { opened: true, ..node });
        node.format(folder.path()).expect("formatted");
        for store in ["store-000", "store-001"] {
            fs::create_dir_all(folder.path().join(store).join("wal")).expect("created");
        }
        (folder, node)
    }

    fn admitted(data_dir: &Path, stores: Option<u16>) -> RebuildFile {
        let mut file = begin(data_dir, stores).expect("it can be rebuilt");
        file.rebuild.advance();
        file.number = NodeNumber(4);
        file.save(data_dir).expect("saved");
        file
    }

    /// A directory with the name of a temporary file stops the rebuild at that write, as a crash would.
    #[test]
    fn a_start_finishes_a_rebuild_that_stopped_at_any_write() {
        let obstacles = ["replaced/node.toml.tmp", "replaced/store-001/taken", "rebuild.toml.tmp", "node.toml.tmp"];
        for (obstacle, stores) in obstacles.into_iter().flat_map(|one| [(one, None), (one, Some(1)), (one, Some(5))]) {
            let (folder, old) = member();
            let (data_dir, file) = (folder.path(), admitted(folder.path(), stores));
            fs::create_dir_all(data_dir.join(obstacle)).expect("created");
            assert!(resume(data_dir, &mut |_| true).is_err(), "{obstacle}");
            fs::remove_dir(data_dir.join(obstacle)).expect("removed");
            assert!(resume(data_dir, &mut |_| true).expect("it goes on"));
            // As if the last write of the progress had been lost.
            let mut late = RebuildFile::read(data_dir).expect("it stays");
            late.rebuild.step = Step::TakeIdentity;
            late.save(data_dir).expect("saved");
            for retried_with in [None, Some(3)] {
                assert_eq!(rebuild(data_dir, retried_with, 0).expect("nothing is left to do"), NodeNumber(4));
            }
            let new = Node::open(data_dir, RequestedShape::default()).expect("it opens");
            assert_eq!((new.node, new.incarnation), identity_of(file.proof));
            assert_eq!(new.shape, Shape { stores: stores.unwrap_or(2), ..old.shape });
            assert_eq!((new.cluster_map(), &new.secrets, new.opened), (old.cluster_map(), &old.secrets, false));
            assert_eq!(new.join.map(|join| (join.replaces, join.number)), Some((2, 4)));
            assert!(!data_dir.join("store-000").exists() && !data_dir.join("store-001").exists());
            let replaced = Node::open(&data_dir.join(REPLACED), RequestedShape::default());
            assert_eq!(replaced.expect("it has all stores"), old.as_removed());
        }
    }

    #[test]
    fn the_file_has_its_released_format_unless_the_stores_are_changing() {
        let (folder, _) = member();
        let data_dir = folder.path();
        let is_released = || {
            let text = fs::read_to_string(data_dir.join("rebuild.toml")).expect("saved");
            text.contains("format = 1\n") && !text.contains("stores")
        };
        for (stores, expected) in [(None, true), (Some(4), false), (None, false), (Some(2), true), (Some(4), false)] {
            begin(data_dir, stores).expect("it can be rebuilt");
            assert_eq!(is_released(), expected, "{stores:?}");
        }

        let mut given_up = RebuildFile::read(data_dir).expect("saved");
        given_up.rebuild.is_given_up = true;
        given_up.save(data_dir).expect("saved");
        assert_eq!(begin(data_dir, None).expect("a repair").stores, None);

        admitted(data_dir, Some(4));
        rebuild(data_dir, None, 0).expect("admitted already");
        assert!(is_released());
    }

    #[test]
    fn the_stores_of_a_successor_share_the_memory_of_the_old_node() {
        let (folder, old) = member();
        let last = NodeDescription { node: old.node, stores: 2, memory_bytes_max: 600, ..NodeDescription::default() };
        let mut state = ClusterState::default();
        state.apply(&ClusterCommand::Found(vec![last], 1)).expect("the first node");
        for (stores, expected) in [(None, (2, 600)), (Some(1), (1, 1_200)), (Some(12), (12, 100))] {
            let new = successor_description(&old, &begin(folder.path(), stores).expect("it can be rebuilt"), &state);
            assert_eq!((new.stores, new.memory_bytes_max), expected);
        }
    }

    #[test]
    fn the_files_of_an_incomplete_rebuild_are_never_overwritten() {
        let (folder, _) = member();
        admitted(folder.path(), None);
        rebuild(folder.path(), None, 0).expect("admitted already");
        let successor = Node::read_identity(folder.path()).expect("intact");
        Node { opened: true, ..successor }.save(folder.path()).expect("saved");
        let error = rebuild(folder.path(), None, 0).expect_err("the old node is not removed").to_string();
        assert!(error.contains("earlier rebuild") && folder.path().join("replaced/store-000").exists(), "{error}");
    }

    #[test]
    fn a_single_server_and_a_store_on_another_disk_are_refused() {
        let single = tempfile::tempdir().expect("a temporary directory");
        Node::open_or_format(single.path(), RequestedShape::default()).expect("formatted");
        assert!(rebuild(single.path(), None, 0).expect_err("alone").to_string().contains("dkc-server salvage"));
        let (folder, _) = member();
        std::os::unix::fs::symlink(single.path(), folder.path().join("store-001/checkpoint")).expect("linked");
        assert!(rebuild(folder.path(), None, 0).expect_err("a link").to_string().contains("cannot move"));
        assert_eq!([single.path(), folder.path()].map(RebuildFile::read), [None, None]);
    }

    #[test]
    fn a_node_rebuilds_itself_once_a_day_at_most() {
        let (folder, _) = member();
        assert!(begin_automatically(folder.path()));
        let mut last = RebuildFile::read(folder.path()).expect("saved");
        last.changed = UnixSeconds(1_000_000);
        let is_allowed = |last: &RebuildFile, now| automatic_blocker(last, UnixSeconds(now)).is_none();
        assert!(!is_allowed(&last, 1_000_059) && is_allowed(&last, 1_000_060), "nothing was copied yet");
        last.rebuild.step = Step::Finished;
        assert!(!is_allowed(&last, 1_086_399) && !is_allowed(&last, 999_000) && is_allowed(&last, 1_086_400));
    }
}
