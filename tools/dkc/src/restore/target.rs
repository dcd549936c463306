//! The cluster that a restore writes to: what it must not have yet, and where each table of the backup goes.

use super::part::Part;
use super::sources::Sources;
use super::tally::Mode;
use crate::args::RestoreArgs;
use crate::commands::namespace::create_saved;
use crate::output::backups;
use crate::output::keys::escape;
use crate::output::shell;
use crate::requests::periods::{Retention, time_of};
use crate::requests::ranges;
use crate::warn;
use anyhow::{Context, bail};
use dkc::backup::{Piece, ReadAhead, Walk, Wanted};
use dkc::client::blocking::Client;
use dkc::client::{Calendar, ClientError, Namespace, Periods, Scope};
use dkc::types::calendar::Calendars;
use dkc::types::error::ErrorCode;
use dkc::types::ids::{NamespaceId, UnixSeconds};
use dkc::types::namespace::{PartScope, TableKey};
use dkc::types::plural::counted;
use dkc::types::prng::mix;
use indicatif::HumanCount;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Where a restore writes.
#[derive(Clone)]
pub(super) struct Target {
    /// The namespaces of the cluster, by their numbers in the backup. With the default one, if that is restored.
    pub(super) namespaces: BTreeMap<NamespaceId, Namespace>,
    /// Their calendars, by the same numbers.
    calendars: Calendars,
    /// The only period that is restored.
    pub(super) period: Option<u64>,
    /// The periods that the cluster cannot take, each with its description and its number of keys.
    left_out: BTreeMap<TableKey, (String, u64)>,
}

impl Target {
    /// Looks up the namespaces that exist.
    pub(super) fn find(client: &mut Client, part: &Part) -> anyhow::Result<Target> {
        let existing = client.namespaces()?;
        let find = |saved: &Namespace| Some((saved.id, existing.iter().find(|one| one.name == saved.name)?.clone()));
        let namespaces: BTreeMap<_, _> = part.namespaces.iter().filter_map(find).collect();
        let mut calendars = Calendars::new();
        for (id, namespace) in &namespaces {
            calendars.extend(client.describe_namespace(namespace)?.calendar.map(|calendar| (*id, calendar)));
        }
        let mut target = Target { namespaces, calendars, period: None, left_out: BTreeMap::new() };
        if part.has_default {
            target.namespaces.insert(NamespaceId::DEFAULT, Namespace::default());
            return Ok(target);
        }
        if let (Some(at), Some(Namespace { id, periods: Some(periods), .. })) = (part.at, target.only_namespace()) {
            let time = time_of(client, *id, *periods, target.calendars.values().next(), at)?;
            target.period = Some(periods.number(UnixSeconds(time)));
        }
        Ok(target)
    }

    /// The namespace of `--namespace`.
    pub(super) fn only_namespace(&self) -> Option<&Namespace> {
        self.namespaces.values().next().filter(|first| first.id != NamespaceId::DEFAULT)
    }

    /// The numbers of the namespaces in the cluster.
    pub(super) fn ids(&self) -> Vec<NamespaceId> {
        self.namespaces.values().map(|namespace| namespace.id).collect()
    }

    /// A hash that changes when one of the namespaces is cleared, or dropped and created again. Never 0.
    pub(super) fn digest(&self) -> u64 {
        let add = |digest, one: &Namespace| mix(digest ^ mix(one.cleared.0 ^ mix(one.id.0.into())));
        self.namespaces.values().fold(1, add).max(1)
    }

    /// The input digest of requests that ask for the new counts. Never 0. Later versions need the same one to resume.
    pub(super) fn digest_with_counts(&self) -> u64 {
        (!self.digest()).max(1)
    }

    /// The same for requests that only create keys.
    pub(super) fn digest_of_creations(&self) -> u64 {
        mix(self.digest()).max(1)
    }

    /// Refuses a namespace whose periods have another length. Its other settings stay as they are.
    pub(super) fn check_settings(&self, part: &Part) -> Result<(), ClientError> {
        for saved in &part.namespaces {
            let Some(existing) = self.namespaces.get(&saved.id) else { continue };
            let name = escape(saved.name.as_bytes());
            let argument = as_argument(&saved.name);
            let calendar = self.calendars.get(&saved.id);
            let saved_calendar = part.calendars.get(&saved.id);
            let unit = |calendar: Option<&Calendar>| calendar.map(|calendar| calendar.unit);
            if !existing.is_compatible_with(saved) || unit(calendar) != unit(saved_calendar) {
                return Err(refused(format!(
                    "namespace {name} has another length of period than in the backup; use another cluster, or delete \
                     the namespace and all its keys with `dkc namespace drop {argument}`"
                )));
            }
            let present = as_options(existing, calendar);
            let mut options = as_options(saved, saved_calendar);
            options.retain(|option| !present.contains(option));
            let options = options.join(" ");
            if !options.is_empty() {
                warn(&format!("namespace {name} keeps its current settings; in the backup it has {options}"));
            }
        }
        Ok(())
    }

    /// Fails if a namespace was cleared or dropped since it was looked up.
    pub(super) fn check_not_cleared(&self, client: &mut Client) -> anyhow::Result<()> {
        let existing = client.namespaces()?;
        for Namespace { id, name, cleared, .. } in self.namespaces.values().filter(|one| one.id != NamespaceId::DEFAULT)
        {
            if !existing.iter().any(|now| (now.id, now.cleared) == (*id, *cleared)) {
                bail!(refused(format!(
                    "namespace {} was cleared or dropped during the restore",
                    escape(name.as_bytes())
                )));
            }
        }
        Ok(())
    }

    /// The cluster's tables in the part that is restored.
    pub(super) fn tables(&self, part: &Part) -> RangeInclusive<TableKey> {
        let first = self.only_namespace().map_or(NamespaceId::DEFAULT, |namespace| namespace.id);
        let last = if part.is_everything() { NamespaceId(u32::MAX) } else { first };
        let start = TableKey { namespace: first, period: self.period.unwrap_or(0) };
        let end = TableKey { namespace: last, period: self.period.unwrap_or(u64::MAX) };
        start..=end
    }

    /// Whether the cluster has keys in the part that is restored.
    pub(super) fn has_keys(&self, client: &mut Client, part: &Part) -> anyhow::Result<bool> {
        has_keys(client, part, self.tables(part))
    }

    /// Refuses a cluster that has keys in the part that is restored.
    pub(super) fn check_empty(&self, client: &mut Client, part: &Part) -> anyhow::Result<()> {
        if !self.has_keys(client, part)? {
            return Ok(());
        }
        let text = match (&part.prefix, self.only_namespace()) {
            (Some(_), _) => "keys with this prefix exist".to_owned(),
            (None, Some(one)) => format!("namespace {} has keys", escape(one.name.as_bytes())),
            (None, None) => "the cluster has keys; use an empty one, or select a part with -n or --prefix".to_owned(),
        };
        bail!(refused(format!(
            "{text}; --missing restores only the keys that do not exist; --add adds to all counts, which is correct \
             only if all these keys were deleted after the backup"
        )))
    }

    /// Creates the namespaces that do not exist.
    pub(super) fn create_namespaces(&mut self, client: &mut Client, part: &Part) -> anyhow::Result<()> {
        for saved in &part.namespaces {
            if let std::collections::btree_map::Entry::Vacant(entry) = self.namespaces.entry(saved.id) {
                let calendar = part.calendars.get(&saved.id);
                self.calendars.extend(calendar.map(|calendar| (saved.id, calendar.clone())));
                let created = create_saved(client, saved, calendar);
                let created = created.with_context(|| format!("namespace {}", escape(saved.name.as_bytes())))?;
                entry.insert(created);
            }
        }
        Ok(())
    }

    /// Leaves out the periods that are not kept any more. Without --partial, it refuses periods of the future, and
    /// periods that only a lower retention than the backup's excludes. --missing can be repeated after the retention is
    /// raised.
    pub(super) fn check_periods(
        &mut self,
        client: &mut Client,
        part: &Part,
        tables: impl Iterator<Item = PartScope>,
        args: &RestoreArgs,
    ) -> anyhow::Result<()> {
        let mut retentions = BTreeMap::new();
        for (id, namespace) in &self.namespaces {
            retentions.extend(Retention::of(client, namespace)?.map(|retention| (*id, retention)));
        }

        for table in tables {
            let Some(retention) = retentions.get(&table.namespace) else { continue };
            if self.scope(table).is_none() {
                continue;
            }

            let start = retention.periods.start(table.period);
            if retention.start_of(start) != start {
                self.check_other_zone(part, table, args.partial)?;
            } else if table.period < retention.oldest() {
                if !args.partial && !args.missing {
                    self.check_expired_in_backup(part, table, retention.present)?;
                }
                self.leave_out(table, "is no longer kept");
            } else if table.period > retention.present && args.partial {
                self.leave_out(table, "has not begun");
            } else if table.period > retention.present {
                let table = self.describe(table);
                bail!(
                    "{table}, has not begun by the cluster's clock; check its clocks, or leave that out with --partial"
                );
            }
        }
        Ok(())
    }

    /// Leaves out the periods that are closed in the cluster, with --partial or --missing. Otherwise a new restore is
    /// refused, and so is one of a single period.
    pub(super) fn check_closed(
        &mut self,
        client: &mut Client,
        (sources, part): (&Sources<'_>, &Part),
        tables: impl Iterator<Item = PartScope>,
        args: &RestoreArgs,
        is_new: bool,
    ) -> anyhow::Result<()> {
        for table in tables {
            let start = self.scope(table).and_then(|scope| scope.at).filter(|_| !self.is_left_out(table));
            if !start.is_some_and(|start| self.namespaces[&table.namespace].closing.covers(start)) {
                continue;
            }
            if (args.partial || args.missing) && self.period.is_none() {
                // A plain restore begins without keys, and ends with the saved closing. With both, it has closed the period.
                let Namespace { id, closing, .. } = self.namespaces[&table.namespace];
                let is_saved = closing.through == sources.selection.closing(table.namespace).through;
                let here = TableKey { namespace: id, period: table.period };
                if is_new || Mode::of(args) != Mode::Empty || !is_saved || !has_keys(client, part, here..=here)? {
                    self.leave_out(table, "is closed");
                }
            } else if is_new {
                let table = self.describe(table);
                let or_skip = if self.period.is_none() { ", or leave closed periods out with --partial" } else { "" };
                let text = format!("{table}, is closed; reopen it with `dkc namespace reopen`{or_skip}");
                bail!(ClientError::Refused { code: ErrorCode::PeriodClosed, text });
            }
        }
        Ok(())
    }

    /// Refuses a period that begins at another time in the cluster. With --partial, leaves it out.
    fn check_other_zone(&mut self, part: &Part, table: PartScope, is_partial: bool) -> Result<(), ClientError> {
        // By the cluster's calendar, the start may have another date.
        let saved = part.calendars.get(&table.namespace);
        let name = &self.namespaces[&table.namespace].name;
        let is_same_zone =
            saved.zip(self.calendars.get(&table.namespace)).is_some_and(|(old, new)| old.zone == new.zone);
        let cause = if is_same_zone { "the rules of the time zone differ" } else { "the time zones differ" };
        let period = backups::table(Some(name), table, saved);
        let reason = format!("{period}, begins at another time in the cluster, because {cause}");

        if !is_partial {
            let name = shell::quote(name);
            return Err(refused(format!(
                "{reason}; to keep all counts, restore the rest with --partial, and the whole backup into a temporary \
                 server; then copy each period that was left out, with `dkc -n={name} --at DATE export FILE` there and \
                 `dkc -n={name} --at DATE import FILE` here; that adds its counts, but no event ids"
            )));
        }
        self.left_out.insert(table.table_key(), (reason, 0));
        Ok(())
    }

    /// Refuses to leave out a period that the retention of the backup would still keep.
    fn check_expired_in_backup(&self, part: &Part, table: PartScope, present: u64) -> Result<(), ClientError> {
        let calendar = part.calendars.get(&table.namespace);
        if let Some(saved) = part.namespaces.iter().find(|saved| saved.id == table.namespace)
            && let Some(periods) = saved.periods
            && table.period >= (Retention { periods, calendar: calendar.cloned(), present }).oldest()
        {
            return Err(refused(format!(
                "{}, is not kept, because the retention is lower than in the backup; raise it with \
                 `dkc namespace set --keep={} {}`, or leave the period out with --partial; if this cluster has already \
                 deleted the period, only another cluster can take it",
                self.describe(table),
                calendar.map_or(periods.kept, |calendar| calendar.kept),
                as_argument(&saved.name)
            )));
        }
        Ok(())
    }

    /// Asks the cluster whether a period has expired since the restore began. Then it is left out from now on.
    pub(super) fn has_expired(&mut self, client: &mut Client, table: PartScope) -> Result<bool, ClientError> {
        if !self.is_left_out(table)
            && let Some(retention) = Retention::of(client, &self.namespaces[&table.namespace])?
            && table.period < retention.oldest()
        {
            self.leave_out(table, "has expired during the restore");
        }
        Ok(self.is_left_out(table))
    }

    /// Where the keys of a table of the backup go. `None` if it is not in the part that is restored.
    pub(super) fn scope(&self, table: PartScope) -> Option<Scope> {
        let namespace = self.namespaces.get(&table.namespace)?;
        let at = namespace.periods.map(|periods| periods.start(table.period));
        self.period.is_none_or(|period| period == table.period).then_some(Scope { namespace: namespace.id, at })
    }

    pub(super) fn is_left_out(&self, table: PartScope) -> bool {
        self.left_out.contains_key(&table.table_key())
    }

    /// Notes keys of a period that is left out.
    pub(super) fn note_left_out(&mut self, table: PartScope, keys: u64) {
        self.left_out.entry(table.table_key()).and_modify(|(_, sum)| *sum += keys);
    }

    pub(super) fn report_left_out(&self) {
        for (reason, keys) in self.left_out.values().filter(|(_, keys)| *keys > 0) {
            warn(&format!("{reason}: {} left out", counted(HumanCount(*keys), "key")));
        }
    }

    fn leave_out(&mut self, table: PartScope, reason: &str) {
        self.left_out.insert(table.table_key(), (format!("{}, {reason}", self.describe(table)), 0));
    }

    /// Describes a table, unless the restore has no other.
    pub(super) fn distinguish(&self, table: PartScope) -> Option<String> {
        let has_others = self.namespaces.len() > 1 || (table.periods.is_some() && self.period.is_none());
        (has_others && !table.is_default()).then(|| self.describe(table))
    }

    fn describe(&self, table: PartScope) -> String {
        backups::table(Some(&self.namespaces[&table.namespace].name), table, self.calendars.get(&table.namespace))
    }
}

/// Whether these tables of the cluster have keys with the prefix of the part.
fn has_keys(client: &mut Client, part: &Part, tables: RangeInclusive<TableKey>) -> anyhow::Result<bool> {
    let mut walk = ReadAhead::new(Walk::new(tables, part.prefix.clone().unwrap_or_default()), Wanted::Keys);
    while let Some(piece) = ranges::next(client, &mut walk)? {
        if matches!(piece, Piece::Keys(step) if !step.block.keys.is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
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

pub(super) fn refused(text: String) -> ClientError {
    ClientError::Refused { code: ErrorCode::Refused, text }
}
