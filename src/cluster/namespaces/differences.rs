//! Compares versions of the namespaces, so that a change costs those who follow it only what it has changed.

use std::cmp::Ordering;
use std::iter;

use super::Namespaces;
use crate::codec::Encode;
use dkc_types::namespace::Namespace;

impl Namespaces {
    /// Each namespace that was created, changed or removed since `earlier`, by number: as it was, and as it is.
    pub fn differences<'a>(
        &'a self,
        earlier: &'a Namespaces,
    ) -> impl Iterator<Item = (Option<&'a Namespace>, Option<&'a Namespace>)> {
        let (mut before, mut after) = (earlier.all().iter().peekable(), self.all().iter().peekable());
        let pairs = iter::from_fn(move || {
            let order = match (before.peek(), after.peek()) {
                (None, None) => return None,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(old), Some(new)) => old.id.cmp(&new.id),
            };
            Some((before.next_if(|_| order.is_le()), after.next_if(|_| order.is_ge())))
        });
        pairs.filter(|(old, new)| old != new)
    }

    /// Whether these bytes encode the same version, so that they need not be decoded.
    #[must_use]
    pub fn is_encoded_in(&self, bytes: &[u8]) -> bool {
        self.has_settings() && bytes.starts_with(&self.revision.encode())
    }
}

#[cfg(test)]
mod tests {
    use crate::namespaces::differences::*;
    use dkc_types::cluster::ClusterChange::{ClearNamespace, CreateNamespace, DropNamespace, SettleNamespaces};
    use dkc_types::ids::{NamespaceId, Revision};

    #[test]
    fn any_two_versions_differ_in_exactly_the_namespaces_that_are_not_equal() {
        let create = |name: &str| CreateNamespace(Namespace { name: name.into(), ..Namespace::default() });
        let mut all = Namespaces::default();
        all.allow_changes();
        let mut versions = vec![all.clone()];
        let changes = [
            create("a"),
            create("b"),
            create("c"),
            DropNamespace(NamespaceId(2)),
            ClearNamespace { id: NamespaceId(1), after: Revision(0) },
            SettleNamespaces(Revision(640)),
            create("b"),
        ];
        // The encodings of these revisions have the same first byte.
        for (revision, change) in (128..).step_by(128).zip(changes) {
            assert_eq!(all.apply(Revision(revision), &change), Ok(true));
            versions.push(all.clone());
        }

        for (earlier, later) in versions.iter().flat_map(|one| versions.iter().map(move |other| (one, other))) {
            let pairs = (1..=4).map(NamespaceId).map(|id| (earlier.find(id), later.find(id)));
            assert!(later.differences(earlier).eq(pairs.filter(|(old, new)| old != new)));
            assert_eq!(earlier.is_encoded_in(&later.encode()), earlier == later);
        }
    }
}
