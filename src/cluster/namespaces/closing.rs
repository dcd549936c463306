//! Closes and reopens periods, and encodes which are closed.

use std::ops::Range;

use super::Namespaces;
use crate::codec::{DecodeError, Encode, Reader};
use crate::state::ChangeError;
use dkc_mutant::mutant;
use dkc_types::calendar::{NamespaceInfo, show_utc};
use dkc_types::closing::{Closing, ClosingChange, PendingClosing};
use dkc_types::ids::{NamespaceId, Revision, UnixSeconds};
use dkc_types::namespace::{Namespace, Periods};

impl Namespaces {
    /// Returns whether that is a change.
    pub(super) fn set_closing(&mut self, id: NamespaceId, closing: Closing) -> bool {
        let namespace = self.existing.iter_mut().find(|namespace| namespace.id == id);
        namespace.is_some_and(|namespace| std::mem::replace(&mut namespace.closing, closing) != closing)
    }

    /// The closing of a namespace after a change with this `revision`. The client has read the revision `after`.
    pub(super) fn changed_closing(
        &self,
        revision: Revision,
        id: NamespaceId,
        change: ClosingChange,
        after: Revision,
        now: UnixSeconds,
    ) -> Result<Closing, ChangeError> {
        let time = if let ClosingChange::Reopen(time) = change { time } else { change.closes_through().unwrap_or(now) };
        let (info, period) = self.closable_period(id, time)?;
        let (name, old) = (&info.namespace.name, info.namespace.closing);

        match change {
            ClosingChange::Close(_) | ClosingChange::ForceClose(_) if now < period.end => refused(format!(
                "cannot close a period until it has ended: it ends at {}, and the cluster's clock shows {}",
                show_utc(period.end),
                show_utc(now)
            )),
            ClosingChange::Close(_) | ClosingChange::ForceClose(_) => {
                check_not_reopened(&info, after)?;
                let is_forced = matches!(change, ClosingChange::ForceClose(_));
                let pending = pending_with(&info, PendingClosing::new(period.start, is_forced))?;
                // A closing that adds no period still gets a new revision, which stops the reopenings under way.
                Ok(if old.revision > after && pending == old.pending {
                    old
                } else {
                    Closing::new(old.through, old.reopened, revision, old.opened).with_pending(pending)
                })
            }

            ClosingChange::Reopen(_) if !old.refuses_writes(period.start) => Ok(old),
            ClosingChange::ReopenAll if !old.refuses_any() => Ok(old),
            _ if old.revision != after && !mutant!("late-reopenings-applied") => refused(format!(
                "the closed periods of namespace {name:?} have changed meanwhile; check them, and reopen again"
            )),
            ClosingChange::Reopen(_) => {
                let reopened = match old.reopened {
                    _ if !old.covers(period.start) => old.reopened,
                    None => Some(period.start),
                    Some(other) => {
                        return refused(format!(
                            "only one period can be reopened at a time, and {} is; close it first, or reopen all periods",
                            info.period_name(other)
                        ));
                    }
                };
                Ok(Closing::new(old.through, reopened, revision, revision))
            }
            ClosingChange::ReopenAll => Ok(all_reopened(old, revision)),
        }
    }

    /// The closing of a namespace once the periods through a time are final in all shards. These know the revision
    /// `after`.
    pub(super) fn completed_closing(
        &self,
        revision: Revision,
        id: NamespaceId,
        through: UnixSeconds,
        after: Revision,
    ) -> Result<Closing, ChangeError> {
        let (info, Range { start, .. }) = self.closable_period(id, through)?;
        check_not_reopened(&info, after)?;
        let old = info.namespace.closing;
        if old.covers_through(start) {
            return Ok(old);
        }

        let reopened = old.reopened.filter(|at| *at > start);
        let new = Closing::new(old.through.max(Some(start)), reopened, revision, old.opened);
        Ok(new.with_pending(old.pending.filter(|pending| !new.covers_through(pending.through))))
    }

    /// Refuses to clear a namespace that has closed or closing periods. A retry of an earlier clear passes.
    pub(crate) fn check_clear(&self, id: NamespaceId, after: Revision) -> Result<(), ChangeError> {
        match self.find(id).filter(|one| one.cleared == after && one.closing.refuses_any()) {
            Some(Namespace { name, .. }) => refused(format!(
                "namespace {name:?} has closed periods, whose counts are final; to delete them too, first reopen them \
                 with `dkc namespace reopen NAME --all`"
            )),
            None => Ok(()),
        }
    }

    /// A namespace, and its period that contains a time.
    fn closable_period(
        &self,
        id: NamespaceId,
        time: UnixSeconds,
    ) -> Result<(NamespaceInfo, Range<UnixSeconds>), ChangeError> {
        let info = self.describe(id).filter(|_| !self.is_dropping(id)).ok_or(ChangeError::NoSuchNamespace)?;
        match info.period(time) {
            Some(period) => Ok((info, period)),
            None => refused(format!("namespace {:?} has no periods to close or reopen", info.namespace.name)),
        }
    }
}

fn refused<T>(why: String) -> Result<T, ChangeError> {
    Err(ChangeError::BadSetting(why))
}

/// Refuses a closing that would undo a reopening since the revision `after`.
fn check_not_reopened(NamespaceInfo { namespace, .. }: &NamespaceInfo, after: Revision) -> Result<(), ChangeError> {
    if namespace.closing.opened <= after {
        return Ok(());
    }
    refused(reopened_meanwhile(&namespace.name))
}

/// Why a closing of the namespace with this name has failed.
pub fn reopened_meanwhile(name: &str) -> String {
    format!("namespace {name:?} was reopened or cleared meanwhile; check it, and close it again")
}

/// The pending closing of a namespace after another one has begun.
fn pending_with(info: &NamespaceInfo, wanted: PendingClosing) -> Result<Option<PendingClosing>, ChangeError> {
    let closing = info.namespace.closing;
    match closing.pending {
        _ if closing.covers_through(wanted.through) => Ok(closing.pending),
        // Forcing it would end the holds of later periods too.
        Some(old) if old.through > wanted.through && wanted.is_forced && !old.is_forced => refused(format!(
            "namespace {:?} is already closing through {}; force that closing, or cancel it by reopening that period",
            info.namespace.name,
            info.period_name(old.through)
        )),
        Some(old) if (old.through, old.is_forced) > (wanted.through, wanted.is_forced) => Ok(Some(old)),
        _ => Ok(Some(wanted)),
    }
}

/// A closing after the change with this revision has opened all periods.
pub(super) fn all_reopened(old: Closing, revision: Revision) -> Closing {
    if old.refuses_any() { Closing::new(None, None, revision, revision) } else { old }
}

impl Encode for PendingClosing {
    fn put(&self, out: &mut Vec<u8>) {
        (self.through, self.is_forced).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<PendingClosing, DecodeError> {
        Encode::take(rest).map(|(through, is_forced)| PendingClosing::new(through, is_forced))
    }
}

/// Leaves out what is pending.
impl Encode for Closing {
    fn put(&self, out: &mut Vec<u8>) {
        ((self.through, self.reopened), (self.revision, self.opened)).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<Closing, DecodeError> {
        let ((through, reopened), (revision, opened)) = Encode::take(rest)?;
        Ok(Closing::new(through, reopened, revision, opened))
    }
}

/// The periods of a namespace with their closing. It is encoded like an option of the periods, so namespaces that were
/// never closed keep their encoding. From format level 12 on it may begin with 2, and then the closing follows. From
/// level 13 on it may begin with 3, and then a pending closing follows that.
pub(super) struct ClosablePeriods(pub(super) Option<Periods>, pub(super) Closing);

impl Encode for ClosablePeriods {
    fn put(&self, out: &mut Vec<u8>) {
        match *self {
            ClosablePeriods(Some(periods), closing) if closing != Closing::default() => {
                out.push(if closing.pending.is_some() { 3 } else { 2 });
                (periods, closing).put(out);
                closing.pending.iter().for_each(|pending| pending.put(out));
            }
            ClosablePeriods(periods, _) => periods.put(out),
        }
    }

    fn take(rest: &mut Reader<'_>) -> Result<ClosablePeriods, DecodeError> {
        match u8::take(rest)? {
            0 => Ok(ClosablePeriods(None, Closing::default())),
            1 => Ok(ClosablePeriods(Some(Encode::take(rest)?), Closing::default())),
            kind @ (2 | 3) => {
                let (periods, closing) = Encode::take(rest)?;
                let pending = if kind == 3 { Some(Encode::take(rest)?) } else { None };
                Ok(ClosablePeriods(Some(periods), Closing::with_pending(closing, pending)))
            }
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
            ClosingChange::ForceClose(time) => (3u8, time).put(out),
        }
    }

    fn take(rest: &mut Reader<'_>) -> Result<ClosingChange, DecodeError> {
        match u8::take(rest)? {
            0 => Encode::take(rest).map(ClosingChange::Close),
            1 => Encode::take(rest).map(ClosingChange::Reopen),
            2 => Ok(ClosingChange::ReopenAll),
            3 => Encode::take(rest).map(ClosingChange::ForceClose),
            _ => Err(DecodeError("unknown change of closed periods")),
        }
    }
}

#[cfg(test)]
mod tests;
