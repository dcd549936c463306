//! Closes and reopens periods, and encodes which are closed.

use super::Namespaces;
use crate::cluster::codec::{DecodeError, Encode, Reader, encode_structs};
use crate::cluster::state::ChangeError;
use crate::mutant::mutant;
use crate::types::calendar::show_utc;
use crate::types::closing::{Closing, ClosingChange};
use crate::types::ids::{NamespaceId, Revision, UnixSeconds};
use crate::types::namespace::Periods;

impl Namespaces {
    /// The closing of a namespace after a change with this `revision`. The client has read the revision `after`.
    pub(super) fn changed_closing(
        &self,
        revision: Revision,
        id: NamespaceId,
        change: ClosingChange,
        after: Revision,
        now: UnixSeconds,
    ) -> Result<Closing, ChangeError> {
        let info = self.describe(id).filter(|_| !self.is_dropping(id)).ok_or(ChangeError::NoSuchNamespace)?;
        let (name, old) = (&info.namespace.name, info.namespace.closing);
        let refused = |why: String| Err(ChangeError::BadSetting(why));
        let time = if let ClosingChange::Close(time) | ClosingChange::Reopen(time) = change { time } else { now };
        let Some(period) = info.period(time) else {
            return refused(format!("namespace {name:?} has no periods to close or reopen"));
        };

        match change {
            ClosingChange::Close(_) if now < period.end => refused(format!(
                "cannot close a period until it has ended: it ends at {}, and the cluster's clock shows {}",
                show_utc(period.end),
                show_utc(now)
            )),
            ClosingChange::Close(_) if old.opened > after => {
                refused(format!("namespace {name:?} was reopened or cleared meanwhile; check it, and close it again"))
            }
            ClosingChange::Close(_) => {
                let through = old.through.max(Some(period.start));
                let new = Closing { through, reopened: old.reopened.filter(|at| *at > period.start), revision, ..old };
                // A closing that adds no period still gets a new revision, which stops the reopenings under way.
                Ok(if old.revision > after && new.has_periods_of(old) { old } else { new })
            }

            ClosingChange::Reopen(_) if !old.covers(period.start) => Ok(old),
            ClosingChange::ReopenAll if old.through.is_none() => Ok(old),
            _ if old.revision != after && !mutant!("late-reopenings-applied") => refused(format!(
                "the closed periods of namespace {name:?} have changed meanwhile; check them, and reopen again"
            )),
            ClosingChange::Reopen(_) if let Some(other) = old.reopened => refused(format!(
                "only one period can be reopened at a time, and the one that begins at {} is; close it first, or \
                 reopen all periods",
                show_utc(other)
            )),
            ClosingChange::Reopen(_) => Ok(Closing { reopened: Some(period.start), revision, opened: revision, ..old }),
            ClosingChange::ReopenAll => Ok(all_reopened(old, revision)),
        }
    }
}

/// A closing after the change with this revision has opened all periods.
pub(super) fn all_reopened(old: Closing, revision: Revision) -> Closing {
    if old.through.is_none() { old } else { Closing { revision, opened: revision, ..Closing::default() } }
}

encode_structs! { Closing { through reopened revision opened } }

/// The periods of a namespace with their closing. It is encoded like an option of the periods, but from format level 12
/// on it may begin with 2, and then the closing follows. So namespaces that were never closed keep their encoding.
pub(super) struct ClosablePeriods(pub(super) Option<Periods>, pub(super) Closing);

impl Encode for ClosablePeriods {
    fn put(&self, out: &mut Vec<u8>) {
        match *self {
            ClosablePeriods(Some(periods), closing) if closing != Closing::default() => {
                (2u8, (periods, closing)).put(out);
            }
            ClosablePeriods(periods, _) => periods.put(out),
        }
    }

    fn take(rest: &mut Reader<'_>) -> Result<ClosablePeriods, DecodeError> {
        match u8::take(rest)? {
            0 => Ok(ClosablePeriods(None, Closing::default())),
            1 => Ok(ClosablePeriods(Some(Encode::take(rest)?), Closing::default())),
            2 => Ok(ClosablePeriods(Some(Encode::take(rest)?), Encode::take(rest)?)),
            _ => Err(DecodeError("unknown kind of periods")),
        }
    }
}

impl Encode for ClosingChange {
    fn put(&self, out: &mut Vec<u8>) {
        match *self {
            ClosingChange::Close(time) => (0u8, time).put(out),
            ClosingChange::Reopen(time) => (1u8, time).put(out),
            ClosingChange::ReopenAll => out.push(2),
        }
    }

    fn take(rest: &mut Reader<'_>) -> Result<ClosingChange, DecodeError> {
        match u8::take(rest)? {
            0 => Encode::take(rest).map(ClosingChange::Close),
            1 => Encode::take(rest).map(ClosingChange::Reopen),
            2 => Ok(ClosingChange::ReopenAll),
            _ => Err(DecodeError("unknown change of closed periods")),
        }
    }
}

#[cfg(test)]
mod tests;
