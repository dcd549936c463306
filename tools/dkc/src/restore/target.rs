//! The cluster that a restore writes to: where each table of the backup goes, and which periods it cannot take.

use super::journal::Journal;
use super::sources::Sources;
use super::{Restore, amount, cluster};
use crate::commands::namespace::create_saved;
use crate::import::refusal;
use crate::output::keys::escape;
use crate::output::{backups, shell};
use crate::requests::periods::{Retention, time_at};
use crate::requests::{ranges, restores};
use crate::warn;
use anyhow::{Context, Result, bail, ensure};
use dkc::backup::{Block, Table};
use dkc::client::blocking::Client;
use dkc::client::{Calendar, ClientError, Closing, Namespace, Periods, Scope};
use dkc::types::calendar::Calendars;
use dkc::types::error::ErrorCode;
use dkc::types::hasher::KeyHasher;
use dkc::types::ids::{NamespaceId, UnixSeconds};
use dkc::types::metering::Metering;
use dkc::types::namespace::{PartScope, TableKey};
use dkc::wire::calls::restores::RestoreMode;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Instant;

/// Where a restore writes.
pub(super) struct Target {
    /// The namespaces of the cluster, by their numbers in the backup. With the default one, if that is restored.
    pub(super) namespaces: BTreeMap<NamespaceId, Namespace>,
    /// Those that do not exist yet. They have their saved settings.
    pub(super) absent: BTreeSet<NamespaceId>,
    /// Their calendars, by the same numbers.
    calendars: Calendars,
    /// The only period that is restored.
    pub(super) period: Option<u64>,
    pub(super) routing_seed: u64,
    /// Whether this is the cluster that was backed up.
    is_original: bool,
    /// The cluster's time; 0 if it is unknown and not needed.
    pub(super) now: UnixSeconds,
    /// When that time was read.
    pub(super) read_at: Instant,
    /// The periods that the cluster cannot take, each with its description and its number of keys.
    left_out: BTreeMap<TableKey, (String, u64)>,
}

impl Restore<'_> {
    /// Creates the namespaces that do not exist. The period is that of the record, whatever --at means by now.
    pub(super) fn create_target(&mut self, client: &mut Client, journal: &Journal) -> Result<()> {
        let Sources { part, selection, .. } = &self.sources;
        let absent = Target::find(client, &self.sources)?.absent;
        for saved in part.namespaces.iter().filter(|saved| absent.contains(&saved.id) && !saved.metering.is_companion())
        {
            let created = create_saved(client, saved, selection.calendars.get(&saved.id));
            created.with_context(|| format!("namespace {}", escape(saved.name.as_bytes())))?;
        }
        self.target = Target { period: journal.record.period, ..Target::find(client, &self.sources)? };
        self.leave_out_periods(client, journal.is_new)
    }

    /// Refuses a cluster that cannot take the users or the periods. A namespace keeps its other settings.
    pub(super) fn check_target(&mut self, client: &mut Client, is_new: bool) -> Result<()> {
        let (target, calendars) = (&self.target, &self.sources.selection.calendars);
        if let Some(catalog) = self.full_catalog() {
            cluster::check_login(client, catalog, self.args.partial)?;
        }
        for saved in &self.sources.part.namespaces {
            let (existing, name) = (&target.namespaces[&saved.id], escape(saved.name.as_bytes()));
            let (calendar, saved_calendar) = (target.calendars.get(&saved.id), calendars.get(&saved.id));
            let unit = |calendar: Option<&Calendar>| calendar.map(|calendar| calendar.unit);
            if target.absent.contains(&saved.id) && !self.sources.part.has_namespace(saved.metering.parent(saved.id)) {
                let option = shell::namespace_option(saved.owner_name());
                return Err(refusal(format!("namespace {name} does not exist; restore it with its parent: {option}")));
            }
            if !existing.is_compatible_with(saved) || unit(calendar) != unit(saved_calendar) {
                let is_same_role = existing.metering == saved.metering;
                let setting = if is_same_role { "another length of period" } else { "another setting of --metered" };
                return Err(refusal(format!(
                    "namespace {name} has {setting} than in the backup; use another cluster, or delete the namespace and \
                     all its keys with `dkc namespace drop {}`",
                    as_argument(existing.owner_name())
                )));
            }
            let (present, mut options) = (as_options(existing, calendar), as_options(saved, saved_calendar));
            options.retain(|option| !present.contains(option));
            if !options.is_empty() && !saved.metering.is_companion() {
                let options = options.join(" ");
                warn(&format!("namespace {name} keeps its current settings; in the backup it has {options}"));
            }
        }
        self.leave_out_periods(client, is_new)
    }

    /// Leaves out the periods that are not kept any more. It refuses the others that the cluster cannot take, unless
    /// --partial leaves them out. So does --missing, where it can be repeated after a change of the namespace.
    pub(super) fn leave_out_periods(&mut self, client: &mut Client, is_new: bool) -> Result<()> {
        let (is_partial, is_lenient) = (self.args.partial, self.args.partial || self.args.missing);
        for table in self.sources.tables().filter(|table| self.target.selects(*table)).collect::<BTreeSet<_>>() {
            let target = &self.target;
            let (id, period) = (table.namespace, table.period);
            let (to, saved_calendar) = (&target.namespaces[&id], self.sources.selection.calendars.get(&id));
            let Some(periods) = to.periods else { continue };
            let kept = Retention::at(target.now, periods, target.calendars.get(&id).cloned());
            let (start, described) = (periods.start(period), target.describe(table));

            let reason = if kept.start_of(start) != start {
                // By the cluster's calendar, the start may have another date.
                let is_same_zone = saved_calendar.zip(kept.calendar).is_some_and(|(old, new)| old.zone == new.zone);
                let cause = if is_same_zone { "the rules of the time zone differ" } else { "the time zones differ" };
                let described = backups::table(Some(&to.name), table, saved_calendar);
                let reason = format!("{described}, begins at another time in the cluster, because {cause}");
                if !is_partial {
                    let name = shell::quote(&to.name);
                    return Err(refusal(format!(
                        "{reason}; to keep all counts, restore the rest with --partial, and the whole backup into a \
                         temporary server; then copy each period that was left out, with `dkc -n={name} --at DATE \
                         export FILE` there and `dkc -n={name} --at DATE import FILE` here; that adds its counts, but \
                         no event ids"
                    )));
                }
                reason
            } else if period < kept.oldest() {
                let saved = self.sources.selection.namespaces[&id].periods.unwrap_or(periods);
                if !is_lenient && period >= Retention::at(target.now, saved, saved_calendar.cloned()).oldest() {
                    return Err(refusal(format!(
                        "{described}, is not kept, because the retention is lower than in the backup; raise it with \
                         `dkc namespace set --keep={} {}`, or leave the period out with --partial; if this cluster has \
                         already deleted the period, only another cluster can take it",
                        saved_calendar.map_or(saved.kept, |calendar| calendar.kept),
                        as_argument(to.owner_name())
                    )));
                }
                format!("{described}, is no longer kept")
            } else if period > kept.present {
                let advice = "check its clocks, or leave that out with --partial";
                ensure!(is_partial, "{described}, has not begun by the cluster's clock; {advice}");
                format!("{described}, has not begun")
            } else if to.closing.refuses_writes(start) && is_lenient && target.period.is_none() {
                // A plain restore begins without keys, and ends with the saved closing. With both, it has closed the period.
                let here = TableKey { namespace: to.id, period };
                let is_saved = to.closing.newest() == self.sources.selection.closing(id).through;
                if !is_new && self.mode == RestoreMode::Empty && is_saved && self.has_keys(client, here..=here)? {
                    continue;
                }
                format!("{described}, is closed")
            } else if to.closing.refuses_writes(start) && is_new {
                let or_skip = if target.period.is_none() { ", or leave closed periods out with --partial" } else { "" };
                let text = format!("{described}, is closed; reopen it with `dkc namespace reopen`{or_skip}");
                bail!(ClientError::Refused { code: ErrorCode::PeriodClosed, text });
            } else {
                continue;
            };
            self.target.left_out.insert(table.table_key(), (reason, 0));
        }
        Ok(())
    }

    /// Whether these tables of the cluster have keys with the selected prefix.
    pub(super) fn has_keys(&self, client: &mut Client, tables: RangeInclusive<TableKey>) -> Result<bool> {
        Ok(!ranges::for_each_block(client, tables, self.sources.part.prefix.clone().unwrap_or_default(), |_| false)?)
    }
}

impl Target {
    /// Looks up the namespaces, and the period of --at.
    pub(super) fn find(client: &mut Client, sources: &Sources<'_>) -> Result<Target> {
        let Sources { part, selection, .. } = sources;
        let needs_time = sources.has_ids() || part.namespaces.iter().any(|one| one.periods.is_some());
        let catalog = restores::read_catalog(client, needs_time)?;
        let (mut namespaces, mut absent, mut calendars) = (BTreeMap::new(), BTreeSet::new(), Calendars::new());
        namespaces.extend(part.has_default.then(|| (NamespaceId::DEFAULT, Namespace::default())));
        for saved in &part.namespaces {
            if let Some(one) = catalog.namespaces.iter().find(|one| one.name == saved.name) {
                namespaces.insert(saved.id, one.clone());
                calendars.extend(client.describe_namespace(one)?.calendar.map(|calendar| (saved.id, calendar)));
            } else {
                absent.insert(saved.id);
                namespaces.insert(saved.id, Namespace { closing: Closing::default(), ..saved.clone() });
                calendars.extend(selection.calendars.get(&saved.id).map(|calendar| (saved.id, calendar.clone())));
            }
        }

        let (now, mut period) = (catalog.time.unwrap_or_default(), None);
        if let Some((at, periods)) = part.at.zip(namespaces.values().next().and_then(|one| one.periods)) {
            let time = time_at(|| Ok(now), periods, calendars.values().next(), ("--at", at))?;
            period = Some(periods.number(UnixSeconds(time)));
        }
        let is_original = sources.summaries[0].header.cluster == catalog.cluster;
        let (routing_seed, read_at, left_out) = (catalog.routing_seed, Instant::now(), BTreeMap::new());
        Ok(Target { namespaces, absent, calendars, period, routing_seed, is_original, now, read_at, left_out })
    }

    /// The name of the namespace of a selected table.
    pub(super) fn name(&self, table: PartScope) -> &str {
        &self.namespaces[&table.namespace].name
    }

    /// How the cluster hashes the keys of a selected table.
    pub(super) fn hasher(&self, table: PartScope) -> KeyHasher {
        self.namespaces[&table.namespace].hasher(self.routing_seed)
    }

    /// The namespace of `--namespace`.
    pub(super) fn only_namespace(&self) -> Option<&Namespace> {
        self.namespaces.values().next().filter(|first| first.id != NamespaceId::DEFAULT)
    }

    /// The cluster's tables in the part that is restored. `None` if its namespace does not exist.
    pub(super) fn tables(&self, is_everything: bool) -> Option<RangeInclusive<TableKey>> {
        let first = self.only_namespace().map_or(NamespaceId::DEFAULT, |namespace| namespace.id);
        let last = if is_everything { NamespaceId(u32::MAX) } else { first };
        let start = TableKey { namespace: first, period: self.period.unwrap_or(0) };
        let end = TableKey { namespace: last, period: self.period.unwrap_or(u64::MAX) };
        (is_everything || self.absent.is_empty()).then_some(start..=end)
    }

    /// Whether a table of the backup is in the part that is restored. Limits apply to every period.
    pub(super) fn selects(&self, table: PartScope) -> bool {
        self.namespaces.contains_key(&table.namespace)
            && (table.metering == Metering::Limits || self.period.is_none_or(|period| period == table.period))
    }

    /// Where the keys of a table of the backup go. `None` if it is not selected, or its namespace does not exist.
    pub(super) fn scope(&self, table: PartScope) -> Option<Scope> {
        let namespace = self.namespaces.get(&table.namespace).filter(|_| !self.absent.contains(&table.namespace))?;
        let at = namespace.periods.map(|periods| periods.start(table.period));
        self.selects(table).then_some(Scope { namespace: namespace.id, at })
    }

    /// Whether a table goes back to where it was backed up, and its namespace was not cleared since.
    pub(super) fn is_origin_of(&self, Table { scope, cleared }: Table) -> bool {
        let to = &self.namespaces[&scope.namespace];
        self.is_original && (to.id, to.cleared) == (scope.namespace, cleared)
    }

    /// Asks the cluster whether a period has expired since the restore began. Then it is left out from now on.
    pub(super) fn has_expired(&mut self, client: &mut Client, table: PartScope) -> Result<bool, ClientError> {
        if !self.is_left_out(table)
            && Retention::of(client, &self.namespaces[&table.namespace])?
                .is_some_and(|kept| table.period < kept.oldest())
        {
            let reason = format!("{}, has expired during the restore", self.describe(table));
            self.left_out.insert(table.table_key(), (reason, 0));
        }
        Ok(self.is_left_out(table))
    }

    pub(super) fn is_left_out(&self, table: PartScope) -> bool {
        self.left_out.contains_key(&table.table_key())
    }

    /// Notes the keys of a block if its period is left out. Returns whether it is.
    pub(super) fn note_left_out(&mut self, block: &Block) -> bool {
        let sum = self.left_out.get_mut(&block.table.scope.table_key());
        sum.map(|(_, sum)| *sum += block.keys.len() as u64).is_some()
    }

    pub(super) fn report_left_out(&self) {
        for (reason, keys) in self.left_out.values().filter(|(_, keys)| *keys > 0) {
            warn(&format!("{reason}: {} left out", amount(*keys, "key")));
        }
    }

    /// Describes a table, unless the options name it.
    pub(super) fn distinguish(&self, table: PartScope) -> Option<String> {
        let is_named = |one: &&Namespace| !one.metering.is_companion();
        let has_others = self.namespaces.values().filter(is_named).count() > 1
            || (table.metering.is_companion() && self.namespaces.len() > 1)
            || (table.periods.is_some() && self.period.is_none());
        (has_others && !table.is_default()).then(|| self.describe(table))
    }

    pub(super) fn describe(&self, table: PartScope) -> String {
        backups::table(Some(self.name(table)), table, self.calendars.get(&table.namespace))
    }
}

/// The name of a namespace, as the last argument of a command.
fn as_argument(name: &str) -> String {
    format!("{}{}", if name.starts_with('-') { "-- " } else { "" }, shell::quote(name))
}

/// The settings of a namespace, as options of `dkc namespace set`.
fn as_options(Namespace { bounds, periods, .. }: &Namespace, calendar: Option<&Calendar>) -> Vec<String> {
    let kept = calendar.map_or(Periods::numbers(*periods).1, |calendar| calendar.kept);
    let options = [format!("--min={}", bounds.minimum), format!("--max={}", bounds.maximum), format!("--keep={kept}")];
    options.into_iter().chain(calendar.map(|calendar| format!("--zone={}", calendar.zone))).collect()
}
