//! Session names do not outlive the counts that a clear deletes, from [`FormatLevel::CLEAR_ENDS_NAMES`] on.
//!
//! ```text
//! clear decided: the names end ──► each shard deletes the keys ──► clear settled
//!                                  └──── no name of the namespace is opened ───┘
//! ```
//!
//! A job that began in between could count in a shard that has yet to delete. It would keep its name, and lose its
//! counts.
//!
//! From [`FormatLevel::DROP_ENDS_NAMES`] on, a settled drop forgets the names of all dropped namespaces.

use super::{MetaShard, restores};
use dkc_cluster::state::{ChangeError, ClusterCommand};
use dkc_mutant::mutant;
use dkc_types::cluster::ClusterChange;
use dkc_types::ids::{FormatLevel, NodeNumber};
use dkc_types::session::namespace_of_session;

/// Changes the cluster state. A clear also ends session names and the records of restores, but a repeated attempt of it
/// does not.
pub(super) fn change_cluster(meta: &mut MetaShard, command: &ClusterCommand) -> Result<NodeNumber, ChangeError> {
    let before = meta.cluster.namespaces().revision();
    let namespaces_before = meta.cluster.namespaces().all().len();
    let deleted = match *command {
        ClusterCommand::Change(ClusterChange::DropNamespace(id)) => {
            meta.cluster.namespaces().companions_of(id).chain([id]).collect()
        }
        ClusterCommand::Change(
            ClusterChange::ClearNamespace { id, .. }
            | ClusterChange::DeleteSet { id, .. }
            | ClusterChange::DropPlainNamespace(id),
        ) => vec![id],
        _ => Vec::new(),
    };
    let name_of = |id| meta.cluster.namespaces().find(id).map(|namespace| namespace.name.clone());
    let deleted_names: Vec<String> = deleted.into_iter().filter_map(name_of).collect();
    let result = meta.cluster.apply(command);
    if meta.cluster.namespaces().revision() != before {
        deleted_names.iter().for_each(|name| restores::end_in_namespace(meta, name));
    }

    let namespaces = meta.cluster.namespaces();
    if namespaces.all().len() < namespaces_before && meta.registry.level() >= FormatLevel::DROP_ENDS_NAMES {
        meta.registry.forget_dropped_names(|id| namespaces.was_dropped(id));
    }

    if let ClusterCommand::Change(ClusterChange::ClearNamespace { id, .. } | ClusterChange::DeleteSet { id, .. }) =
        *command
        && meta.cluster.namespaces().revision() != before
        && meta.registry.level() >= FormatLevel::CLEAR_ENDS_NAMES
        && !mutant!("names-outlive-a-clear")
    {
        meta.registry.end_names_of(id);
    }
    result
}

/// Whether the client has to open this name again later.
pub(super) fn delays_opening(meta: &MetaShard, name: &[u8]) -> bool {
    let all = meta.cluster.namespaces();
    meta.registry.level() >= FormatLevel::CLEAR_ENDS_NAMES
        && all.find(namespace_of_session(name)).is_some_and(|namespace| all.is_unsettled(namespace))
        && !mutant!("names-opened-during-a-clear")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::command;
    use crate::store::machine::EntryResults;
    use dkc_cluster::codec::Encode;
    use dkc_testkit::mutant::assert_caught;
    use dkc_types::cluster::NodeDescription;
    use dkc_types::ids::{NamespaceId, OpeningId, Revision, Sequence, SessionEpoch, SessionId};
    use dkc_types::namespace::Namespace;

    /// Applies one entry, and returns all names with their states.
    fn apply(meta: &mut MetaShard, parts: &[Vec<u8>]) -> Vec<String> {
        let mut entry = Vec::new();
        command::begin_meta(&mut entry, 0);
        entry.extend(parts.concat());
        meta.apply(&command::decode(&entry).unwrap(), &mut EntryResults::default()).unwrap();
        let (names, _) = meta.registry.names_after(b"", 9);
        names.iter().map(|one| format!("{}: {:?}", one.name.escape_ascii(), one.state)).collect()
    }

    fn change(change: ClusterChange) -> Vec<u8> {
        command::cluster_part(&ClusterCommand::Change(change).encode())
    }

    fn clear() -> Vec<u8> {
        change(ClusterChange::ClearNamespace { id: NamespaceId(1), after: Revision(0) })
    }

    fn open(name: &str, opening: u64) -> Vec<u8> {
        command::open_part(name.as_bytes(), OpeningId(opening), false)
    }

    /// A namespace in which a job has finished.
    fn after_a_job(level: FormatLevel) -> MetaShard {
        let mut meta = MetaShard::default();
        let found = command::cluster_part(&ClusterCommand::Found(vec![NodeDescription::default()], 1).encode());
        let create = change(ClusterChange::CreateNamespace(Namespace { name: "a".into(), ..Namespace::default() }));
        let close = command::leave_part(SessionId(1), SessionEpoch(1), Sequence(5), None);
        apply(&mut meta, &[command::level_part(level), found, create, open("done in namespace 1", 1), close]);
        meta
    }

    #[test]
    fn a_clear_forgets_finished_jobs_and_expires_running_jobs_of_its_namespace() {
        let parts = [open("a", 2), open("b in namespace 1", 3), open("c in namespace 11", 4), clear()];
        let names = apply(&mut after_a_job(FormatLevel::CLEAR_ENDS_NAMES), &parts);
        assert_eq!(names, ["a: Open", "b in namespace 1: Expired", "c in namespace 11: Open"]);
    }

    #[test]
    fn a_job_begins_only_after_the_clear_and_late_attempts_change_nothing() {
        let test = || {
            let mut meta = after_a_job(FormatLevel::CLEAR_ENDS_NAMES);
            assert_eq!(apply(&mut meta, &[clear(), open("new in namespace 1", 2)]), [""; 0]);
            let settle = change(ClusterChange::SettleNamespaces(meta.cluster.namespaces().revision()));
            let parts = [settle, open("new in namespace 1", 2), clear(), open("done in namespace 1", 1)];
            assert_eq!(apply(&mut meta, &parts), ["new in namespace 1: Open"]);
        };
        test();
        assert_caught("names-opened-during-a-clear", test);
    }

    #[test]
    fn a_drop_forgets_only_the_names_of_its_namespace_and_only_from_its_level_on() {
        let names_after_a_drop = |level| {
            let mut meta = after_a_job(level);
            let drop = change(ClusterChange::DropNamespace(NamespaceId(1)));
            apply(&mut meta, &[open("a", 2), open("b in namespace 1", 3), open("c in namespace 11", 4), drop]);
            let settle = change(ClusterChange::SettleNamespaces(meta.cluster.namespaces().revision()));
            apply(&mut meta, &[settle, open("b in namespace 1", 3)])
        };
        assert_eq!(names_after_a_drop(FormatLevel::DROP_ENDS_NAMES), ["a: Open", "c in namespace 11: Open"]);
        assert_eq!(names_after_a_drop(FormatLevel::CLEAR_ENDS_NAMES).len(), 4);
    }

    #[test]
    fn entries_of_an_earlier_level_keep_their_effect() {
        let names = apply(&mut after_a_job(FormatLevel::SPLITS), &[clear(), open("new in namespace 1", 2)]);
        assert_eq!(names, ["done in namespace 1: Closed", "new in namespace 1: Open"]);
    }
}
