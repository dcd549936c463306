//! The namespaces of the cluster: part of the cluster state, which every node knows.

use super::codec::{DecodeError, Encode, Reader, encode_structs};
use super::state::ChangeError;
use crate::mutant::mutant;
use crate::types::ids::{NamespaceId, Revision};
use crate::types::limits::{
    NAMESPACE_NAME_BYTES_MAX, NAMESPACE_PERIOD_SECONDS_MAX, NAMESPACE_PERIODS_MAX, NAMESPACES_MAX,
};
use crate::types::namespace::{Namespace, NamespaceList, Periods};
use crate::types::update::Bounds;

/// All namespaces but the default one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespaces {
    /// The last change.
    revision: Revision,
    last: NamespaceId,
    /// Ascending by number.
    existing: Vec<Namespace>,
}

encode_structs! {
    Namespaces { revision last existing }
    Namespace { id name periods bounds cleared }
    NamespaceList { revision last existing }
    Periods { seconds kept }
}

impl Encode for Bounds {
    fn put(&self, out: &mut Vec<u8>) {
        (self.minimum as u64).put(out);
        (self.maximum as u64).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<Bounds, DecodeError> {
        Ok(Bounds { minimum: u64::take(rest)? as i64, maximum: u64::take(rest)? as i64 })
    }
}

impl Namespaces {
    /// All of them, by number.
    #[must_use]
    pub fn all(&self) -> &[Namespace] {
        &self.existing
    }

    /// The namespace with this name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Namespace> {
        self.existing.iter().find(|namespace| namespace.name == name)
    }

    /// The namespace with this number.
    #[must_use]
    pub fn find(&self, id: NamespaceId) -> Option<&Namespace> {
        self.existing.binary_search_by_key(&id, |namespace| namespace.id).ok().map(|at| &self.existing[at])
    }

    /// What shards have to know.
    #[must_use]
    pub fn list(&self) -> NamespaceList {
        let existing = self.existing.iter().map(|namespace| (namespace.id, namespace.cleared)).collect();
        NamespaceList { revision: self.revision, last: self.last, existing }
    }

    /// The last number that was given out.
    #[must_use]
    pub fn last(&self) -> NamespaceId {
        self.last
    }

    /// The last change.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Adds a namespace. Returns whether it is new. The number and the revision of `wanted` are ignored.
    pub(super) fn create(&mut self, revision: Revision, wanted: &Namespace) -> Result<bool, ChangeError> {
        if let Some(known) = self.existing.iter_mut().find(|known| known.name == wanted.name) {
            if mutant!("settings-of-namespaces-change") {
                (known.periods, known.bounds) = (wanted.periods, wanted.bounds);
            }
            // A retry, or somebody was faster.
            let is_same = (known.periods, known.bounds) == (wanted.periods, wanted.bounds);
            return if is_same { Ok(false) } else { Err(ChangeError::NamespaceExists(wanted.name.clone())) };
        }
        check(wanted)?;
        let periods = |namespace: &Namespace| namespace.periods.map_or(1, |periods| periods.kept as usize + 1);
        let tables: usize = self.existing.iter().chain([wanted]).map(periods).sum();
        if self.existing.len() >= NAMESPACES_MAX || tables > NAMESPACE_PERIODS_MAX {
            return Err(ChangeError::BadSetting(format!(
                "a cluster has at most {NAMESPACES_MAX} namespaces, with {NAMESPACE_PERIODS_MAX} periods in all"
            )));
        }
        self.last = NamespaceId(self.last.0 + 1);
        self.existing.push(Namespace { id: self.last, cleared: Revision(0), ..wanted.clone() });
        self.revision = revision;
        Ok(true)
    }

    /// Deletes all keys of a namespace, unless that was done since the change `after`. Returns whether it changes anything.
    pub(super) fn clear(&mut self, revision: Revision, id: NamespaceId, after: Revision) -> Result<bool, ChangeError> {
        let namespace = self.existing.iter_mut().find(|namespace| namespace.id == id);
        let namespace = namespace.ok_or(ChangeError::NoSuchNamespace)?;
        let is_first = namespace.cleared == after;
        if is_first {
            (namespace.cleared, self.revision) = (revision, revision);
        }
        Ok(is_first)
    }

    /// Removes a namespace for ever. Returns whether there was one.
    pub(super) fn remove(&mut self, revision: Revision, id: NamespaceId) -> bool {
        let before = self.existing.len();
        self.existing.retain(|namespace| namespace.id != id);
        let was_there = self.existing.len() < before;
        self.revision = if was_there { revision } else { self.revision };
        was_there
    }
}

/// Checks a name and settings.
fn check(Namespace { name, periods, bounds, .. }: &Namespace) -> Result<(), ChangeError> {
    let refused = |why: String| Err(ChangeError::BadSetting(why));
    if name.is_empty() || name.len() > NAMESPACE_NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return refused(format!(
            "the name of a namespace has from 1 to {NAMESPACE_NAME_BYTES_MAX} bytes, without control characters"
        ));
    }
    if bounds.minimum > bounds.maximum {
        return refused("the lowest count is above the highest one".into());
    }
    match periods {
        Some(Periods { seconds, .. }) if !(1..=NAMESPACE_PERIOD_SECONDS_MAX).contains(seconds) => {
            refused(format!("a period has from 1 to {NAMESPACE_PERIOD_SECONDS_MAX} seconds"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::namespaces::*;

    fn named(name: &str) -> Namespace {
        Namespace { name: name.into(), ..Namespace::default() }
    }

    #[test]
    fn a_repeated_request_changes_nothing() {
        let mut all = Namespaces::default();
        assert_eq!(all.create(Revision(1), &named("a")), Ok(true));
        assert_eq!(all.create(Revision(2), &named("a")), Ok(false));
        let other = Namespace { bounds: Bounds { minimum: 0, maximum: 1 }, ..named("a") };
        assert_eq!(all.create(Revision(2), &other), Err(ChangeError::NamespaceExists("a".into())));
        let id = all.named("a").expect("created").id;
        assert_eq!(all.clear(Revision(3), id, Revision(0)), Ok(true));
        assert_eq!(all.clear(Revision(4), id, Revision(0)), Ok(false), "a late copy");
        assert_eq!((all.find(id).expect("there").cleared, all.revision()), (Revision(3), Revision(3)));
        assert!(all.remove(Revision(5), id) && !all.remove(Revision(6), id));
        assert_eq!(all.clear(Revision(6), id, Revision(3)), Err(ChangeError::NoSuchNamespace));
        assert_eq!(all.create(Revision(7), &named("a")), Ok(true));
        assert_ne!(all.named("a").expect("created").id, id, "numbers are never used again");
        assert!(all.list().was_dropped(id) && !all.list().was_dropped(NamespaceId::DEFAULT));
        assert_eq!(Namespaces::decode(&all.encode()), Ok(all));
    }

    #[test]
    fn names_settings_and_numbers_have_limits() {
        let mut all = Namespaces::default();
        let long = "n".repeat(NAMESPACE_NAME_BYTES_MAX + 1);
        let every = |seconds, kept| Namespace { periods: Some(Periods { seconds, kept }), ..named("a") };
        let reversed = Namespace { bounds: Bounds { minimum: 1, maximum: 0 }, ..named("a") };
        for bad in [
            named(""),
            named(&long),
            named("a\nb"),
            every(0, 1),
            every(NAMESPACE_PERIOD_SECONDS_MAX + 1, 1),
            every(60, NAMESPACE_PERIODS_MAX as u32),
            every(60, u32::MAX),
            reversed,
        ] {
            assert!(matches!(all.create(Revision(1), &bad), Err(ChangeError::BadSetting(_))), "{bad:?}");
        }
        for number in 0..NAMESPACES_MAX {
            assert_eq!(all.create(Revision(1), &named(&number.to_string())), Ok(true));
        }
        assert!(all.create(Revision(1), &named("one more")).is_err());
    }

    #[test]
    fn settings_that_change_are_noticed() {
        crate::mutant::assert_caught("settings-of-namespaces-change", a_repeated_request_changes_nothing);
    }
}
