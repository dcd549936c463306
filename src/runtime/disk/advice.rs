//! What to tell an operator whose store is damaged. That depends on whether other nodes have the data, too.

use std::path::Path;

use crate::runtime::data_dir::node::log_path;
use crate::store::{OpenError, StoreConfig};
use crate::wal::recovery::{RecoveryCase, RecoveryError};

/// The error message of a store that does not open, with advice.
pub(crate) fn refusal(error: &OpenError, data_dir: &Path, config: &StoreConfig) -> String {
    let message = format!("{error} (log: {})", log_path(data_dir, config.store).display());
    let remedy = remedy(data_dir, has_peers(config));
    match error {
        // These messages say what to do.
        OpenError::UnexpectedShard(_) | OpenError::FoundingMapMismatch => message,
        OpenError::Log(RecoveryError { case: RecoveryCase::Io, .. }) | OpenError::Checkpoints(_) => {
            format!("{message}. Check the disk and the permissions. If the files stay unreadable: {remedy}")
        }
        OpenError::Log(_) | OpenError::NoCheckpoint(..) | OpenError::LogTooShort(..) | OpenError::LogMissing => {
            format!("{message}. What to do: {remedy}")
        }
    }
}

/// Whether the cluster has other nodes, as far as a store knows before it opens. A single server may have got them
/// later.
pub(crate) fn has_peers(config: &StoreConfig) -> bool {
    let mut stores = config.founding_map.stores().into_iter().chain(config.cluster_state.stores());
    stores.any(|location| location.node != config.node)
}

/// The commands that get the data of a damaged node back.
pub(crate) fn remedy(data_dir: &Path, has_peers: bool) -> String {
    let directory = data_dir.display();
    let salvage = format!("`dkc-server salvage --data-dir {directory} FILE`");
    if has_peers {
        format!(
            "run `dkc-server rebuild --data-dir {directory}` and start the node again; it gets its data back from its \
             peers. Do not restore the directory from a copy: the node would forget what it has acknowledged since. \
             If a majority is lost, run {salvage} on each node that is left, and `dkc restore` the files into a new \
             cluster"
        )
    } else {
        format!(
            "{salvage} saves all that is left, and says what is missing. Then start a server with an empty directory, \
             and run `dkc restore FILE`"
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::disk::advice::*;

    /// A copy would lack what the node has acknowledged since, so entries that a majority had could be lost.
    #[test]
    fn only_a_member_of_a_cluster_is_told_to_rebuild() {
        let [alone, member] = [false, true].map(|has_peers| remedy(Path::new("/d"), has_peers));
        assert!(alone.contains("dkc-server salvage --data-dir /d FILE") && !alone.contains("rebuild"), "{alone}");
        assert!(member.contains("dkc-server rebuild --data-dir /d") && member.contains("Do not restore"), "{member}");
    }
}
