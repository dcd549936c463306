//! Changes of the memory quotas. They are part of the cluster state, so every store has them. `store/quotas` enforces
//! them.

use std::collections::BTreeSet;

use dkc_mutant::mutant;
use dkc_types::limits::QUOTAS_MAX;
use dkc_types::quota::{Quota, QuotaChange, QuotaList};
use dkc_wire::calls::quotas::SetQuotas;

/// Why the quotas were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuotasError {
    /// The quotas were changed since the client listed them.
    #[error("the quotas were changed meanwhile; try again")]
    Outdated,
    /// Two changes have the same pattern.
    #[error("a pattern is named twice; give each pattern one size")]
    RepeatedPattern,
    /// There would be too many quotas.
    #[error("a cluster has at most {QUOTAS_MAX} memory quotas; remove some, or let namespaces share one with `*`")]
    TooMany,
}

/// The quotas after a call. A retry of an applied call succeeds, and changes nothing.
///
/// # Errors
/// Why nothing is changed.
pub(super) fn changed(before: &QuotaList, call: &SetQuotas) -> Result<QuotaList, QuotasError> {
    let patterns: BTreeSet<_> = call.changes.iter().map(|change| &change.pattern).collect();
    if patterns.len() < call.changes.len() {
        return Err(QuotasError::RepeatedPattern);
    }

    let mut after = before.clone();
    call.changes.iter().for_each(|change| apply(&mut after, change));

    // An attempt that arrives late must not lower a quota that an operator has raised since.
    let is_outdated = call.revision != before.revision && !mutant!("late-changes-undo-quotas");
    if is_outdated && after != *before {
        return Err(QuotasError::Outdated);
    }
    if after.quotas.len() > QUOTAS_MAX {
        return Err(QuotasError::TooMany);
    }
    Ok(after)
}

/// Makes one change. It gets a revision of its own, unless the quota is like that already.
fn apply(list: &mut QuotaList, QuotaChange { pattern, size, .. }: &QuotaChange) {
    let found = list.quotas.binary_search_by(|quota| quota.pattern.cmp(pattern));
    if found.ok().map(|position| list.quotas[position].size) == *size {
        return;
    }

    list.revision.0 += 1;
    let (Ok(position) | Err(position)) = found;
    if found.is_ok() {
        list.quotas.remove(position);
    }
    if let Some(size) = *size {
        list.quotas.insert(position, Quota::new(pattern.clone(), size, list.revision));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc_testkit::mutant::assert_caught;

    fn call(list: &QuotaList, changes: &[&str]) -> SetQuotas {
        SetQuotas::new(changes.iter().map(|text| text.parse().expect("a change")).collect(), list.revision)
    }

    fn shown(list: &QuotaList) -> Vec<String> {
        list.quotas.iter().map(|one| format!("{}={}@{}", one.pattern.as_str(), one.size, one.revision)).collect()
    }

    #[test]
    fn only_the_named_patterns_change() {
        let empty = QuotaList::default();
        let first = changed(&empty, &call(&empty, &["b=1GiB", "a*=25%", "=2GiB", "c=none"])).expect("new quotas");
        assert_eq!(shown(&first), ["=2GiB@3", "a*=25%@2", "b=1GiB@1"]);
        let second = changed(&first, &call(&first, &["b=3GiB", "=none", "a*=25%"])).expect("changes");
        assert_eq!(shown(&second), ["a*=25%@2", "b=3GiB@4"]);
    }

    #[test]
    fn repeated_and_late_changes_do_nothing() {
        let check = || {
            let low = call(&QuotaList::default(), &["a=1GiB"]);
            let first = changed(&QuotaList::default(), &low).expect("a new quota");
            assert_eq!(changed(&first, &low).as_ref(), Ok(&first), "a retry");
            for later in ["a=2GiB", "a=none"] {
                let second = changed(&first, &call(&first, &[later])).expect("a change");
                assert_eq!(changed(&second, &low), Err(QuotasError::Outdated), "a late attempt after {later}");
            }
        };
        check();
        assert_caught("late-changes-undo-quotas", check);
    }

    #[test]
    fn the_number_of_quotas_is_limited() {
        let texts: Vec<String> = (0..QUOTAS_MAX).map(|nth| format!("n{nth}=1GiB")).collect();
        let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
        let full = changed(&QuotaList::default(), &call(&QuotaList::default(), &texts)).expect("the most quotas");
        assert_eq!(changed(&full, &call(&full, &["n0=2GiB", "more=1GiB"])), Err(QuotasError::TooMany));
        assert!(changed(&full, &call(&full, &["more=1GiB", "n0=none"])).is_ok());
        assert_eq!(changed(&full, &call(&full, &["n0=2GiB", "n0=none"])), Err(QuotasError::RepeatedPattern));
    }
}
