//! Creates calendar namespaces, and changes their time zones.

use super::Namespaces;
use crate::state::ChangeError;
use dkc_mutant::mutant;
use dkc_types::calendar::{Calendar, Calendars, NamespaceInfo, UTC, UtcOffsets};
use dkc_types::ids::NamespaceId;
use dkc_types::limits::{CALENDARS_MAX, TIME_ZONE_CHANGES_MAX};
use dkc_types::metering::Metering;
use dkc_types::namespace::{Namespace, NamespaceChange};
use dkc_wire::calls::calendars::{CreateCalendar, SetZone};

impl Namespaces {
    /// The calendars of all namespaces.
    #[must_use]
    pub fn calendars(&self) -> &Calendars {
        &self.calendars
    }

    /// The namespace with this number, and its calendar.
    #[must_use]
    pub fn describe(&self, id: NamespaceId) -> Option<NamespaceInfo> {
        Some(NamespaceInfo::new(self.find(id)?.clone(), self.calendars.get(&id).cloned()))
    }

    /// Adds a calendar namespace. Returns whether it is new.
    ///
    /// # Errors
    /// It exists with other settings, its zone is unknown, or it breaks a limit.
    pub fn create_calendar(&mut self, call: &CreateCalendar) -> Result<bool, ChangeError> {
        let metering = if call.is_metered { Metering::Usage } else { Metering::Off };
        if let Some(known) = self.named(&call.name) {
            if self.is_dropping(known.id) {
                return Err(ChangeError::NamespaceDropping(call.name.clone()));
            }
            // The offsets are not compared: a retry may come through a node with another tz database, or none.
            let fits = self.calendars.get(&known.id).is_some_and(|Calendar { unit, kept, zone, .. }| {
                let is_same = (*kept, zone, known.bounds) == (call.kept, &call.zone, call.bounds)
                    && known.accepts_id_ttl(call.id_ttl_seconds)
                    && known.accepts_layout(call.is_one_shard);
                (*unit, known.metering) == (call.unit, metering) && (is_same || call.accepts_changes)
            });
            return if fits { Ok(false) } else { Err(ChangeError::NamespaceExists(call.name.clone())) };
        }
        if self.calendars.len() + usize::from(call.is_metered) >= CALENDARS_MAX {
            return Err(ChangeError::BadSetting(format!(
                "a cluster has at most {CALENDARS_MAX} calendar namespaces; drop one that is not needed"
            )));
        }
        let calendar = Calendar::new(call.unit, call.kept, &call.zone, rules(&call.zone, call.offsets.as_ref())?);
        let name = call.name.clone();
        let periods = Some(calendar.slots());
        let CreateCalendar { bounds, id_ttl_seconds, is_one_shard, .. } = *call;
        let wanted =
            Namespace { name, periods, bounds, id_ttl_seconds, metering, is_one_shard, ..Namespace::default() };
        self.add(&wanted, Some(calendar))
    }

    /// Changes the zone of a calendar, unless this is a retry. The periods so far and the next period stay as they are:
    /// their starts name their tables, and a gateway may learn of the change late.
    ///
    /// # Errors
    /// The namespace has no calendar, or the zone is unknown.
    pub fn set_zone(&mut self, call: &SetZone) -> Result<bool, ChangeError> {
        if self.is_retry(call.nonce) {
            return Ok(false);
        }
        self.check_not_companion(call.id)?;
        let name = &self.find(call.id).ok_or(ChangeError::NoSuchNamespace)?.name;
        let old = self.calendars.get(&call.id).ok_or_else(|| {
            ChangeError::BadSetting(format!("namespace {name:?} has no calendar periods, so it has no time zone"))
        })?;
        let unchanged = old.start(call.time, if mutant!("new-zone-applies-at-once") { -1 } else { 2 });
        let offsets = old.offsets.followed_by(unchanged, &rules(&call.zone, call.offsets.as_ref())?).ok_or_else(|| {
            ChangeError::BadSetting(format!(
                "the offset of a calendar changes at most {TIME_ZONE_CHANGES_MAX} times, and not after the year 2105"
            ))
        })?;
        let calendar = Calendar::new(old.unit, old.kept, &call.zone, offsets);
        self.set(call.id, NamespaceChange::default(), Some(calendar), call.nonce)
            .inspect(|_| self.align_top_ups(call.id))
    }
}

/// The offsets that a call has brought.
fn rules(zone: &str, offsets: Option<&UtcOffsets>) -> Result<UtcOffsets, ChangeError> {
    offsets.cloned().or_else(|| (zone == UTC).then(UtcOffsets::default)).ok_or_else(|| {
        ChangeError::BadSetting(format!(
            "unknown time zone {zone:?}; use a name such as Europe/Berlin, and check that the server has the package \
             tzdata"
        ))
    })
}
