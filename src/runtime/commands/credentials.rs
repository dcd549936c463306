//! The commands that print what clients need: `credentials`, `ca` and `operator-key`. They only read the data
//! directory, so the server may run meanwhile.

use std::path::Path;

use crate::client::Credentials;
use crate::cluster::state::ClusterState;
use crate::gateway::login::operator_token;
use crate::runtime::commands::invite::open_member;
use crate::runtime::commands::output::{print, print_secret, warn};
use crate::runtime::data_dir::node::{Node, NodeError};
use crate::runtime::data_dir::nodes_file;
use crate::runtime::server::serve_error::ServeError;
use crate::types::user::OPERATOR;

/// Prints the credentials of the built-in user. It works at every format level, because `finalize` needs them.
///
/// # Errors
/// If the node does not have the cluster's secret, or its files are damaged.
pub fn print_credentials(data_dir: &Path) -> Result<(), ServeError> {
    let node = Node::read_identity(data_dir)?;
    let state = read_state(data_dir)?;
    let token = operator_token(node.secrets()?.signing(), &state);
    let endpoints = nodes_file::contacts(&node, &state);
    if endpoints.is_empty() {
        warn("this server has not saved its address, so the credentials have none; give `dkc` the address yourself");
    }
    print_secret(&Credentials::new(node.ca_pem()?).with_login(OPERATOR, token).with_endpoints(endpoints).to_text())
}

/// Prints the certificate of the cluster's CA; two during a rotation.
///
/// # Errors
/// If the node does not have the cluster's secret.
pub fn print_ca(data_dir: &Path) -> Result<(), ServeError> {
    print(&Node::read_identity(data_dir)?.ca_pem()?)
}

/// Prints the operator's key.
///
/// # Errors
/// If the directory is not that of a node that is in a cluster.
pub fn print_operator_key(data_dir: &Path) -> Result<(), ServeError> {
    let node = open_member(data_dir)?;
    let token = operator_token(node.secrets()?.signing(), &read_state(data_dir)?);
    print_secret(&format!("{}\n", token.operator_key()))
}

/// The cluster state tells how often the operator's token was replaced.
fn read_state(data_dir: &Path) -> Result<ClusterState, NodeError> {
    nodes_file::read(data_dir)
        .map_err(|why| NodeError::Impossible(format!("{why}; restart this node, or use another node")))
}
