//! Tells the sorted sets of Redis clients from the namespaces that somebody has set up.
//!
//! `DEL` drops a set, because applications keep creating and deleting sets, and the number of namespaces is limited.
//! It only clears any other namespace, because the clients that use it would fail without it.

use std::sync::Arc;

use super::{ChangeError, ClusterState};
use dkc_mutant::mutant;
use dkc_types::closing::ClosingChange;
use dkc_types::cluster::ClusterChange;
use dkc_types::ids::FormatLevel;
use dkc_types::namespace::Namespace;

impl ClusterState {
    /// Applies a change that is about namespaces. Returns whether anything has changed.
    pub(super) fn change_namespace(&mut self, change: &ClusterChange) -> Result<bool, ChangeError> {
        let count_before = self.namespaces.all().len();
        let has_changed = match *change {
            ClusterChange::CreateSet(ref name) => {
                let create = ClusterChange::CreateNamespace(Namespace { name: name.clone(), ..Namespace::default() });
                let is_new = Arc::make_mut(&mut self.namespaces).apply(self.revision, &create)?;
                self.redis_sets.extend(is_new.then_some(self.namespaces.last()));
                is_new
            }
            ClusterChange::DeleteSet { id, after } => {
                let deletion = match self.namespaces.find(id) {
                    Some(one) if one.is_plain() && self.is_permanent(one) => {
                        ClusterChange::ClearNamespace { id, after }
                    }
                    _ => ClusterChange::DropPlainNamespace(id),
                };
                Arc::make_mut(&mut self.namespaces).apply(self.revision, &deletion)?
            }
            ClusterChange::ClearNamespace { id, after } if self.level >= FormatLevel::CLOSING_WAITS => {
                self.namespaces.check_clear(id, after)?;
                Arc::make_mut(&mut self.namespaces).apply(self.revision, change)?
            }
            // At format level 12, a closing is complete as soon as it begins.
            ClusterChange::ChangeClosing { id, change: ClosingChange::Close(through), after, .. }
                if self.level < FormatLevel::CLOSING_WAITS =>
            {
                let namespaces = Arc::make_mut(&mut self.namespaces);
                let has_begun = namespaces.apply(self.revision, change)?;
                namespaces.apply(self.revision, &ClusterChange::CompleteClosing { id, through, after })? || has_begun
            }
            _ => Arc::make_mut(&mut self.namespaces).apply(self.revision, change)?,
        };

        // A client that creates or configures an existing set relies on it from then on.
        let adopted = match change {
            ClusterChange::CreateNamespace(wanted) => self.namespaces.named(&wanted.name).map(|one| one.id),
            ClusterChange::SetNamespace { id, .. } => Some(*id),
            _ => None,
        };
        let was_set = adopted.is_some_and(|id| self.redis_sets.remove(&id));
        if self.namespaces.all().len() < count_before {
            self.redis_sets.retain(|id| self.namespaces.find(*id).is_some());
        }
        Ok(has_changed || was_set)
    }

    /// Whether a namespace has to outlive `DEL`.
    fn is_permanent(&self, namespace: &Namespace) -> bool {
        let is_home = || self.users.all().iter().any(|user| user.home() == Some(namespace.name.as_str()));
        (!self.redis_sets.contains(&namespace.id) || is_home()) && !mutant!("del-drops-any-namespace")
    }
}
