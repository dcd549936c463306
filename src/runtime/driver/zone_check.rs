//! Warns if a calendar has other rules for its time zone than this node's tz database.
//!
//! Nothing changes automatically, because the node's database may be the older one.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, channel};

use crate::cluster::namespaces::Namespaces;
use crate::runtime::os::time_zones::ZoneReader;
use crate::types::calendar::{Calendar, Calendars, UtcOffsets};
use crate::types::ids::{Micros, NamespaceId, Revision, UnixSeconds};
use crate::types::viewer::Viewer;
use crate::types::warning::{Warning, WarningKind};

/// Interval at which the tz database is read again. Package updates change it while the server runs.
const CHECK_MICROS: u64 = 3_600_000_000;

/// The check of a node. Store 0 runs it.
#[derive(Default)]
pub(super) struct ZoneCheck {
    check_at: Micros,
    /// The revision of the namespaces at the last call.
    revision: Revision,
    /// The calendars of the last check.
    calendars: Calendars,
    /// Whether the rules of each calendar differ, from the reader's thread.
    results: Option<Receiver<(NamespaceId, bool)>>,
    differing: BTreeMap<NamespaceId, DifferingCalendar>,
}

/// A calendar whose rules differ.
struct DifferingCalendar {
    namespace: String,
    zone: String,
}

impl ZoneCheck {
    /// Starts a check if it is due or a calendar has changed, and takes the results so far. `time` is the cluster's.
    pub(super) fn run(&mut self, now: Micros, time: UnixSeconds, namespaces: &Namespaces, reader: &mut ZoneReader) {
        let has_changed = self.revision != namespaces.revision() && self.calendars != *namespaces.calendars();
        self.revision = namespaces.revision();
        if has_changed || self.check_at <= now {
            self.check_at = now.plus(CHECK_MICROS);
            self.differing.retain(|id, _| self.calendars.get(id) == namespaces.calendars().get(id));
            self.calendars = namespaces.calendars().clone();

            // A new channel drops the late results of the last check.
            let (sender, results) = channel();
            self.results = Some(results);
            for (id, calendar) in self.calendars.clone() {
                let sender = sender.clone();
                reader.read(calendar.zone.clone(), move |rules| {
                    _ = sender.send((id, rules.is_some_and(|rules| would_change(&calendar, time, &rules))));
                });
            }
        }

        for (id, differs) in self.results.iter().flat_map(Receiver::try_iter) {
            self.differing.remove(&id);
            if differs && let Some((namespace, calendar)) = namespaces.find(id).zip(self.calendars.get(&id)) {
                let differing = DifferingCalendar { namespace: namespace.name.clone(), zone: calendar.zone.clone() };
                self.differing.insert(id, differing);
            }
        }
    }

    /// The warning about the calendars that the viewer may see.
    pub(super) fn warning(&self, viewer: &Viewer) -> Option<Warning> {
        let visible: Vec<_> = self.differing.values().filter(|one| viewer.may_see(Some(&one.namespace))).collect();
        let DifferingCalendar { namespace, zone } = visible.first()?;
        let mut text = format!(
            "the stored rules of a time zone differ from the node's tz database: update tzdata on all nodes, and run \
             `dkc namespace set {namespace} --zone {zone}`"
        );
        if visible.len() > 1 {
            text += &format!(" (the first of {} namespaces)", visible.len());
        }
        Some(Warning { kind: WarningKind::TimeZoneRules, text })
    }
}

/// Whether `dkc namespace set --zone` would change a calendar. It keeps the present period and the next one.
fn would_change(calendar: &Calendar, time: UnixSeconds, rules: &UtcOffsets) -> bool {
    calendar.offsets.followed_by(calendar.start(time, 2), rules).is_some_and(|offsets| offsets != calendar.offsets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::calendar::CalendarUnit;
    use crate::types::user::{NamespaceFilter, Right, Rights};

    const DAY: u32 = 86_400;

    fn day(number: u32) -> UnixSeconds {
        UnixSeconds((number * DAY).into())
    }

    #[test]
    fn a_user_is_warned_only_about_its_own_calendars() {
        let differing = |name: &str| DifferingCalendar { namespace: name.into(), zone: "Europe/Berlin".into() };
        let differing = [(NamespaceId(1), differing("ads")), (NamespaceId(2), differing("invoices"))].into();
        let check = ZoneCheck { differing, ..ZoneCheck::default() };
        let text = |viewer: Viewer| check.warning(&viewer).map(|warning| warning.text).unwrap_or_default();
        let user = |pattern: &str| {
            let namespaces = Some(NamespaceFilter { patterns: vec![pattern.into()], has_default: false });
            Viewer::User(Rights { namespaces, ..Rights::of(Right::Manage) }.into())
        };

        assert!(text(Viewer::Operator).ends_with("set ads --zone Europe/Berlin` (the first of 2 namespaces)"));
        assert!(text(user("invoices")).ends_with("`dkc namespace set invoices --zone Europe/Berlin`"));
        assert_eq!(text(user("orders")), "");
    }

    #[test]
    fn changed_time_zone_rules_matter_only_for_periods_that_can_still_change() {
        let old = UtcOffsets::new([(0, -32), (100 * DAY, -28), (300 * DAY, -32)]).unwrap();
        let abolished = UtcOffsets::new([(0, -32), (100 * DAY, -28)]).unwrap();
        let moved = UtcOffsets::new([(0, -32), (110 * DAY, -28), (300 * DAY, -32)]).unwrap();
        let mut calendar = Calendar::new(CalendarUnit::Month, 3, "America/Vancouver", old.clone());
        assert!((0..400).all(|number| !would_change(&calendar, day(number), &old)));
        assert!(would_change(&calendar, day(10), &moved) && !would_change(&calendar, day(70), &moved));
        assert!(would_change(&calendar, day(310), &abolished));

        calendar.offsets = old.followed_by(calendar.start(day(310), 2), &abolished).unwrap();
        assert!((310..800).all(|number| !would_change(&calendar, day(number), &abolished)), "the warning ends");
    }
}
