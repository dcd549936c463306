//! `dkc-server secret`: the steps of a rotation of the cluster's secret ([`crate::sessions::secrets`]).
//!
//! The operator carries the new secret to each node in a file. It never crosses a link between nodes, or the log: an
//! old disk can pose as a node until the rotation is finished.

use std::path::Path;

use crate::runtime::commands::output::{print, print_secret};
use crate::runtime::config::commands::SecretCommand;
use crate::runtime::data_dir::lock::DirectoryLock;
use crate::runtime::data_dir::node::{Node, NodeError, random_secret};
use crate::runtime::data_dir::secret_file;
use crate::runtime::os::owner::create_files_for_owner_of;
use crate::runtime::server::serve_error::ServeError;
use crate::sessions::secrets::{RotationError, Secrets};
use crate::sessions::token::SessionSecret;
use crate::tls::Authority;

/// Runs one step.
///
/// # Errors
/// If the server runs, a file is invalid, or the step is out of order. Nothing was changed then.
pub fn run(command: &SecretCommand) -> Result<(), ServeError> {
    let summary = match command {
        SecretCommand::New => return print_secret(&secret_file::to_text(&random_secret()?)),
        SecretCommand::Add(step) => {
            let new = secret_file::read(&step.file)?;
            change(&step.node.data_dir, |secrets| secrets.add(&new))?
        }
        SecretCommand::Use(step) => {
            let new = secret_file::read(&step.file)?;
            change(&step.node.data_dir, |secrets| secrets.sign_with(&new))?
        }
        SecretCommand::Prune(node) => change(&node.data_dir, |secrets| {
            secrets.prune();
            Ok(())
        })?,
    };
    print(&format!("{summary}. Start it, and check `dkc status` before you stop the next node\n"))
}

/// Changes the secrets of a stopped node. Returns what it has afterwards, for people.
fn change(data_dir: &Path, step: impl FnOnce(&mut Secrets) -> Result<(), RotationError>) -> Result<String, ServeError> {
    create_files_for_owner_of(data_dir);
    // Before the lock, which would create a missing directory.
    Node::read_identity(data_dir)?;
    let _lock = DirectoryLock::acquire(data_dir)?;
    let node = Node::read_identity(data_dir)?;
    node.check_migrated()?;
    let mut secrets = node.secrets()?.clone();
    step(&mut secrets).map_err(|error| NodeError::Impossible(error.to_string()))?;
    let fingerprint = |secret: &SessionSecret| Authority::derive(node.cluster, &secret.0).fingerprint();
    let others = match secrets.other() {
        Some(other) => format!("also accepts {}", fingerprint(other)),
        None => "accepts no other".to_owned(),
    };
    let summary = format!("this node signs with the secret {}, and {others}", fingerprint(secrets.signing()));
    Node { secrets: Some(secrets), ..node }.save(data_dir)?;
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use crate::runtime::commands::secret::*;
    use crate::runtime::config::RequestedShape;
    use crate::types::ids::FormatLevel;

    const NEW: SessionSecret = SessionSecret([9; 16]);

    #[test]
    fn only_a_stopped_node_of_an_upgraded_cluster_gets_a_new_secret() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let add = |data_dir: &Path| change(data_dir, |secrets| secrets.add(&NEW)).map_err(|error| error.to_string());
        let missing = folder.path().join("missing");
        assert!(add(&missing).is_err() && !missing.exists());
        let node = Node::open_or_format(folder.path(), RequestedShape::default()).expect("formatted").node;
        let server = DirectoryLock::acquire(folder.path()).expect("locked");
        assert!(add(folder.path()).expect_err("it runs").contains("in use"));
        drop(server);
        let level = FormatLevel(10);
        Node { level, founding_level: level, ..node.clone() }.save(folder.path()).expect("saved");
        assert!(
            add(folder.path()).expect_err("an older release could not read it").contains("start it with this version")
        );
        node.save(folder.path()).expect("saved");
        assert!(add(folder.path()).expect("added").contains("also accepts"));
        let saved = Node::read_identity(folder.path()).expect("intact");
        assert_eq!(saved.secrets().expect("a member").other(), Some(&NEW));
    }
}
