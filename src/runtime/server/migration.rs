//! The start of a node whose cluster is below [`FormatLevel::OLDEST`].
//!
//! ```text
//! ask the other nodes ─► node.toml gets the level ─► the meta shard's leader logs it ─► gateways serve
//!         └─► one runs an older version: refuse, with nothing written
//! ```
//!
//! Each step can be repeated, so the next start completes a migration that a crash has interrupted. An older node that
//! is unreachable escapes the first step. The handshake refuses it if its program cannot read the migrated cluster.

use std::path::Path;
use std::time::Duration;

use super::serve_error::ServeError;
use crate::client::blocking::Connection;
use crate::client::{Credentials, Options};
use crate::cluster::state::ClusterState;
use crate::gateway::login::operator_token;
use crate::runtime::data_dir::node::{AdoptedLevel, Node, NodeError};
use crate::runtime::data_dir::nodes_file;
use crate::types::ids::{FormatLevel, Index, ShardId};
use crate::types::user::OPERATOR;
use crate::wire::client::Status;

/// How long the start waits for one attempt to reach another node.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Refuses to start if that would leave this node unable to work with the running nodes, and unable to go back.
pub(super) fn refuse_beside_older_nodes(data_dir: &Path) -> Result<(), ServeError> {
    // Later steps format a new directory, and report a damaged one.
    let Ok(node) = Node::read_identity(data_dir) else { return Ok(()) };
    let state = nodes_file::read(data_dir).unwrap_or_default();
    if node.founding_level.max(state.level()) >= FormatLevel::OLDEST || node.awaits_admission() {
        return Ok(());
    }

    let contacts = nodes_file::contacts(&node, &state);
    let replies: Vec<(&String, Status)> = std::thread::scope(|scope| {
        let (node, state) = (&node, &state);
        let ask = |contact| scope.spawn(move || Some((contact, read_status(node, state, contact)?)));
        let asking: Vec<_> = contacts.iter().skip(1).map(ask).collect();
        asking.into_iter().filter_map(|thread| thread.join().ok()?).collect()
    });

    // The upgrade may have been finalized while this node was away. Only replicas of the meta shard can tell.
    let replicas = replies.iter().flat_map(|(_, status)| &status.stores).flat_map(|store| &store.shards);
    let meta = replicas.filter(|replica| replica.shard == ShardId::META && replica.applied_index > Index(0));
    let level = meta.map(|replica| replica.level).max().unwrap_or(node.level);
    match replies.iter().find(|(_, status)| status.level_newest <= FormatLevel::OLDEST) {
        Some((address, status)) if level < FormatLevel::OLDEST => {
            Err(ServeError::OlderNodes { level, address: (*address).clone(), version: status.server_version.clone() })
        }
        _ => Ok(()),
    }
}

/// The status of another node, whether its port is open or secure. The first releases know no TLS.
fn read_status(node: &Node, state: &ClusterState, contact: &String) -> Option<Status> {
    let open =
        Options::new(std::slice::from_ref(contact)).timeout(TIMEOUT).client_name("dkc-server").cluster(node.cluster);
    let status = |options: &Options| Connection::open(options).and_then(|mut connection| connection.status()).ok();
    status(&open).or_else(|| {
        let token = operator_token(node.secrets().ok()?.signing(), state);
        status(&open.credentials(&Credentials::new(node.ca_pem().ok()?).with_login(OPERATOR, token)).ok()?)
    })
}

/// Saves that no program that is too old for the migrated data may start here. Call it before the stores open.
pub(super) fn begin(node: &mut Node, data_dir: &Path, adopted: &AdoptedLevel) -> Result<(), NodeError> {
    if node.level < FormatLevel::OLDEST {
        tracing::info!(from = node.level.0, to = FormatLevel::OLDEST.0, "migrating the data to a newer format level");
    }
    node.adopt(data_dir, FormatLevel::OLDEST, adopted)
}
