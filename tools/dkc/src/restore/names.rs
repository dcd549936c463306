//! Translates the session names of a backup.
//!
//! `dkc` puts the number of a namespace into the name of a session, and into names that it makes itself also the last
//! clear:
//!
//! ```text
//! NAME in namespace ID
//! import-HASH[-COLUMNS][ at START][ after REVISION] in namespace ID
//! dkc-restore-HASH[-missing][ at START][ after REVISION] in namespace ID
//! ```
//!
//! A restored namespace has another number and another last clear. Its names are translated, so that its jobs find
//! them.

use super::sources::Sources;
use super::target::Target;
use dkc::client::Namespace;
use dkc::types::ids::NamespaceId;
use dkc::types::limits::SESSION_NAME_BYTES_MAX;
use dkc::types::session::{
    RESTORE_NAME_PREFIX, SESSION_NAMESPACE_MARK, SESSION_SUCCESSOR_MARK, SavedName, restore_of_session,
};
use std::collections::BTreeSet;

const AFTER: &str = " after ";
/// Ends the names that `count::named::successor` makes.
const SUCCESSOR: &[u8] = SESSION_SUCCESSOR_MARK.as_bytes();
/// How the names begin that `dkc` makes, and how many hexadecimal digits follow.
const GENERATED: [(&str, usize); 2] = [("import-", 32), (RESTORE_NAME_PREFIX, 16)];

/// The names that belong to whole restored namespaces, as the cluster has to have them. The record of this restore
/// stands for the restores that the backup has records of.
pub(super) fn translate(Sources { selection, part, .. }: &Sources<'_>, target: &Target) -> Vec<SavedName> {
    let recorded: BTreeSet<_> = selection.catalog.iter().flat_map(|(_, all)| &all.restores).map(|one| one.id).collect();
    let is_recorded = |name: &[u8]| restore_of_session(name).is_some_and(|(id, _)| recorded.contains(&id));
    let namespaces = |id| Some((part.namespaces.iter().find(|saved| saved.id == id)?, target.namespaces.get(&id)?));
    let translate = |saved: &SavedName| {
        let name = translated(&saved.name, part.has_default, namespaces)?;
        Some(SavedName { name, ..*saved }).filter(|saved| saved.name.len() <= SESSION_NAME_BYTES_MAX)
    };
    let is_wanted = |saved: &&SavedName| part.has_whole_namespaces() && !is_recorded(&saved.name);
    selection.names().filter(is_wanted).filter_map(translate).collect()
}

/// `namespaces` finds a namespace as it was saved, and as it is restored. `None` if the name is about counts that are
/// not restored.
fn translated<'a>(
    name: &[u8],
    has_default: bool,
    namespaces: impl Fn(NamespaceId) -> Option<(&'a Namespace, &'a Namespace)>,
) -> Option<Vec<u8>> {
    let (stem, successor) = name.strip_suffix(SUCCESSOR).map_or((name, &[][..]), |stem| (stem, SUCCESSOR));
    let Some((stem, id)) = split_number(stem, SESSION_NAMESPACE_MARK) else {
        return has_default.then(|| name.to_vec());
    };
    let (saved, restored) = namespaces(NamespaceId(id.try_into().ok()?))?;
    let is_generated = GENERATED.iter().any(|(prefix, digits)| {
        let hash = stem.strip_prefix(prefix.as_bytes()).and_then(|rest| rest.get(..*digits));
        hash.is_some_and(|hash| hash.iter().all(u8::is_ascii_hexdigit))
    });
    let split = if is_generated { split_number(stem, AFTER) } else { None };
    let (stem, cleared) = split.unwrap_or((stem, 0));
    let is_current = !is_generated || cleared == saved.cleared.0;
    let after = (is_generated && restored.cleared.0 > 0).then(|| format!("{AFTER}{}", restored.cleared));
    let ending = format!("{}{SESSION_NAMESPACE_MARK}{}", after.unwrap_or_default(), restored.id);
    is_current.then(|| [stem, ending.as_bytes(), successor].concat())
}

/// Splits off these words and a number above 0 from the end of a name.
fn split_number<'a>(name: &'a [u8], words: &str) -> Option<(&'a [u8], u64)> {
    let (rest, digits) = name.split_at(name.iter().rposition(|byte| !byte.is_ascii_digit())? + 1);
    let number = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('0'))?.parse().ok()?;
    Some((rest.strip_suffix(words.as_bytes())?, number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::ids::Revision;

    #[test]
    fn names_follow_their_namespace_and_its_last_clear() {
        let namespace =
            |id, cleared| Namespace { id: NamespaceId(id), cleared: Revision(cleared), ..Namespace::default() };
        let pairs = [(namespace(2, 7), namespace(1, 0)), (namespace(3, 0), namespace(12, 40))];
        let find = |id| pairs.iter().find(|(saved, _)| saved.id == id).map(|(saved, restored)| (saved, restored));
        let import = format!("import-{:032x}", 5);
        for (name, expected) in [
            ("night", Some("night")),
            ("night in namespace 02", Some("night in namespace 02")),
            ("night in namespace 2", Some("night in namespace 1")),
            ("night in namespace 2\0v2", Some("night in namespace 1\0v2")),
            ("night after 5 in namespace 3", Some("night after 5 in namespace 12")),
            ("night in namespace 1", None),
            ("I at 60 after 7 in namespace 2", Some("I at 60 in namespace 1")),
            ("I after 6 in namespace 2", None),
            ("I in namespace 2", None),
            ("I in namespace 3", Some("I after 40 in namespace 12")),
        ] {
            let bytes = |name: &str| name.replace('I', &import).into_bytes();
            assert_eq!(translated(&bytes(name), true, find), expected.map(bytes), "{name}");
        }
        assert_eq!(translated(b"night", false, find), None);
    }
}
