//! Changes some settings of the cluster, and leaves the others alone.

use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::types::cluster::{ClusterChange, SettingsChange};
use dkc::types::error::ErrorCode;
use dkc::types::operator::OperatorKey;

/// Sends only the settings that change, so that a concurrent change of another one is not undone.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn change(client: &mut Client, key: OperatorKey, change: SettingsChange) -> Result<(), ClientError> {
    match client.change_cluster(key, ClusterChange::ChangeSettings(change)) {
        // Format level 11 can only replace all settings.
        Err(error) if error.code() == Some(ErrorCode::Unsupported) => {
            let settings = change.applied_to(client.cluster_status()?.settings);
            client.change_cluster(key, ClusterChange::Configure(settings)).map(drop)
        }
        result => result.map(drop),
    }
}
