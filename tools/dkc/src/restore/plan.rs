//! Decides what a restore does. It reads nothing and changes nothing.
//!
//! Two restores *overlap* if they write to the same namespace. Only one of them may be unfinished: neither would know
//! what the other has applied. The exception is two restores of missing keys without event ids, which only create keys.

use super::amount;
use super::earlier::Earlier;
use super::survey::Survey;
use dkc::wire::calls::restores::{RestoreMode, RestoreRecord, RestoreState};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Plan<'a> {
    Refuse(String),
    /// The same restore has finished before.
    Finished(&'a Earlier),
    /// The same restore is unfinished.
    Resume(&'a Earlier),
    /// A restore of missing keys looks at every key again, so it replaces an unfinished run.
    Begin {
        replaces: Option<&'a Earlier>,
    },
}

pub(super) fn plan(survey: &Survey) -> Plan<'_> {
    let Survey { wanted, contents, .. } = survey;
    let only_creates = |record: &RestoreRecord| record.mode == RestoreMode::Missing && !record.has_ids;
    let own = survey.own();
    let conflicts = |other: &&Earlier| {
        let is_own = own.is_some_and(|own| std::ptr::eq(own, *other)) && !other.is_legacy();
        let are_harmless = only_creates(wanted) && only_creates(&other.record);
        other.record.is_unfinished() && other.overlaps(wanted) && !is_own && !are_harmless
    };

    // A part that was deleted again is restored again. A full restore is not, because it would bring back dropped users.
    let is_undone = wanted.mode == RestoreMode::Empty && !survey.is_everything && contents.keys.is_none();
    if let Some(own) = own.filter(|_| wanted.mode != RestoreMode::Missing) {
        match own.record.state {
            RestoreState::Finished if !is_undone => return Plan::Finished(own),
            RestoreState::Unfinished if !own.is_legacy() => return Plan::Resume(own),
            RestoreState::Stranded => {
                return Plan::Refuse(format!(
                    "this restore cannot resume: it was interrupted too long ago, or a namespace was cleared or dropped \
                 since; delete what it has added (with event ids, clear the namespace or use a new cluster), {}, and \
                 begin again",
                    own.advice()
                ));
            }
            _ => {}
        }
    }

    Plan::Refuse(if let Some(other) = survey.earlier.iter().find(conflicts) {
        format!(
            "another restore is unfinished, and writes to the same namespace; {}; if you abandon it, its last keys may \
             lack their event ids",
            other.advice()
        )
    } else if let Some(keys) = contents.keys.as_ref().filter(|_| wanted.mode == RestoreMode::Empty) {
        format!(
            "{keys}; --missing restores only the keys that do not exist; --add adds to all counts, which is correct only \
             if all these keys were deleted after the backup"
        )
    } else if contents.has_ids && wanted.fills {
        format!(
            "the cluster still has the event ids of deleted keys, so {HIDDEN_EVENTS}; use a new cluster, or remove all \
             keys and ids of a namespace with `dkc namespace clear`; to restore without these events, use --missing"
        )
    } else if let Some((keys, forget)) = &contents.covered {
        format!(
            "--add would count twice, because an earlier restore has covered {keys}select other keys with --key, or use \
             --missing; if you know that these keys lack their saved counts, first run {forget}"
        )
    } else if contents.replayed > 0 {
        format!(
            "clients have replayed {} of the backup, which would be counted twice; stop them, clear the namespace or \
             use a new cluster, restore again, and then replay",
            amount(contents.replayed, "event")
        )
    } else if let Some(shortage) = contents.shortage.as_ref().filter(|_| !survey.is_partial) {
        format!("{shortage}; make room, or leave these ids out with --partial")
    } else {
        return Plan::Begin { replaces: own.filter(|own| own.record.is_unfinished() && !own.is_legacy()) };
    })
}

/// What the event ids of deleted keys do to a replay.
pub(super) const HIDDEN_EVENTS: &str =
    "events between the backup and the delete are not counted if they are delivered again";

#[cfg(test)]
mod tests;
