//! Closes the periods that were closed in the backup, once their counts are back.
//!
//! A closed period promises final counts. So it stays open, with a warning, unless it has received exactly the saved
//! ones. Clients can write until it is closed, so its keys are compared with the files afterwards.

use super::Restore;
use crate::output::keys::escape;
use crate::output::periods;
use crate::requests::periods::{Retention, restore_closing};
use crate::requests::ranges;
use crate::{EXIT_REFUSED, warn};
use anyhow::{Context, Result};
use dkc::backup::Block;
use dkc::client::blocking::Client;
use dkc::client::{Closing, Namespace};
use dkc::types::ids::NamespaceId;
use dkc::types::namespace::{PartScope, TableKey};
use dkc::wire::calls::restores::RestoreMode;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Closings by the numbers that their namespaces have in the backup.
type Closings = BTreeMap<NamespaceId, Closing>;

impl Restore<'_> {
    /// Whether the restore brings whole periods, with exactly their saved counts.
    fn closes_periods(&self) -> bool {
        self.mode == RestoreMode::Empty && self.sources.part.prefix.is_none()
    }

    /// Top-ups are closed with their metered namespace.
    fn closable(&self) -> impl Iterator<Item = (&NamespaceId, &Namespace)> {
        self.target.namespaces.iter().filter(|(_, to)| !to.metering.is_companion())
    }

    /// Closes periods. Every call is idempotent. Returns the exit code.
    pub(super) fn restore_closings(&self, client: &mut Client) -> Result<u8> {
        let (mut closed, mut code) = (Closings::new(), 0);
        for (&id, to) in self.closable() {
            let newest = self.selected(to, self.sources.selection.newest_closing(id));
            let closing = self.selected(to, self.sources.selection.closing(id));
            let is_in_force =
                if self.target.period.is_some() { has_all(to, newest) } else { to.closing.has_periods_of(newest) };
            let obstacle = if newest.through.is_none() {
                continue;
            } else if is_in_force {
                // An interrupted run may have closed them.
                closed.extend(self.closes_periods().then_some((id, closing)));
                continue;
            } else if let Some(obstacle) = self.obstacle(client, id, closing)? {
                obstacle.to_owned()
            } else if let Some(refusal) = restore_closing(client, to, closing)
                .with_context(|| format!("cannot close the periods of namespace {}", escape(to.name.as_bytes())))?
            {
                refusal
            } else {
                closed.insert(id, closing);
                if closing.has_periods_of(newest) {
                    continue;
                }
                "the files may lack some of its final counts".to_owned()
            };
            code = code.max(self.warn_of_open(id, newest, &obstacle));
        }

        for table in self.differing(client, &closed)?.into_iter().filter(|table| self.target.selects(*table)) {
            warn(&format!(
                "{}, is closed again, but clients have changed its counts during the restore; to correct them, use \
                 `dkc namespace reopen`",
                self.target.describe(table)
            ));
            code = EXIT_REFUSED;
        }
        Ok(code)
    }

    /// Warns of the periods that a finished restore should have closed. Returns the exit code.
    pub(super) fn report_open_periods(&self) -> u8 {
        let open = self.closable().filter(|_| self.closes_periods()).filter_map(|(&id, to)| {
            let newest = self.selected(to, self.sources.selection.newest_closing(id));
            (!has_all(to, newest)).then(|| self.warn_of_open(id, newest, "the periods were left open, or reopened"))
        });
        open.fold(0, u8::max)
    }

    fn warn_of_open(&self, id: NamespaceId, closing: Closing, why: &str) -> u8 {
        warn(&format!(
            "namespace {} was {}, which is not restored: {why}; check its counts, and then use `dkc namespace close`",
            escape(self.target.namespaces[&id].name.as_bytes()),
            periods::closed(closing, self.sources.selection.calendars.get(&id)).unwrap_or_default()
        ));
        if self.closes_periods() { EXIT_REFUSED } else { 0 }
    }

    /// Why a namespace must not get a closing. Periods that have expired do not matter.
    fn obstacle(&self, client: &mut Client, id: NamespaceId, closing: Closing) -> Result<Option<&str>> {
        let to = &self.target.namespaces[&id];
        let Some(kept) = Retention::of(client, to)?.filter(|_| self.closes_periods()) else {
            return Ok(Some("the cluster's counts may differ from the saved ones"));
        };
        let left_out = self.sources.tables().filter(|table| table.namespace == id && self.target.is_left_out(*table));
        if closing.through.into_iter().chain(closing.reopened).any(|start| kept.start_of(start) != start)
            || left_out.filter_map(|table| table.period_start()).any(|at| closing.covers(at) && !kept.has_expired(at))
        {
            return Ok(Some("some of its periods were left out, or begin at other times"));
        }
        let is_open = |table: &PartScope| {
            !self.target.selects(*table) && !table.period_start().is_some_and(|at| to.closing.covers(at))
        };
        let has_open =
            self.target.period.is_some() && self.differing(client, &[(id, closing)].into())?.iter().any(is_open);
        Ok(has_open.then_some("that would also close earlier periods, which do not have their saved counts"))
    }

    /// The kept periods under these closings whose counts differ from the saved ones.
    fn differing(&self, client: &mut Client, closed: &Closings) -> Result<Vec<PartScope>> {
        if closed.is_empty() {
            return Ok(Vec::new());
        }

        // A row that is both in the files and in the cluster cancels out.
        let mut differences = BTreeMap::<TableKey, (PartScope, u64)>::new();
        let mut toggle = |table: PartScope, block: &Block| {
            let is_closed =
                closed.get(&table.namespace).zip(table.period_start()).is_some_and(|(all, at)| all.covers(at));
            if is_closed && !self.target.is_left_out(table) {
                let (_, digest) = differences.entry(table.table_key()).or_insert((table, 0));
                block.rows().for_each(|(key, state)| *digest ^= xxh3_64_with_seed(key, state.count.cast_unsigned()));
            }
        };
        self.sources.read_keys("comparing", |block| toggle(block.table.scope, block))?;
        let mut oldest = BTreeMap::new();
        for (&saved, closing) in closed {
            let to = &self.target.namespaces[&saved];
            let Some((periods, through)) = to.periods.zip(closing.through) else { continue };
            let [first, last] = [0, periods.number(through)].map(|period| TableKey { namespace: to.id, period });
            ranges::for_each_block(client, first..=last, Vec::new(), |block| {
                toggle(PartScope { namespace: saved, ..block.table.scope }, block);
                true
            })?;
            oldest.extend(Retention::of(client, to)?.map(|kept| (saved, kept.oldest())));
        }
        let is_kept = |table: &PartScope| oldest.get(&table.namespace).is_some_and(|oldest| table.period >= *oldest);
        let differing = differences.into_values().filter(|(_, digest)| *digest != 0);
        Ok(differing.map(|(table, _)| table).filter(is_kept).collect())
    }

    /// With --at, the part of a closing that ends with that period. It reopens nothing that the cluster has closed.
    fn selected(&self, to: &Namespace, mut closing: Closing) -> Closing {
        let Some((periods, period)) = to.periods.zip(self.target.period) else { return closing };
        closing.through = Some(periods.start(period)).filter(|start| closing.covers(*start));
        closing.reopened = closing.reopened.filter(|at| Some(*at) < closing.through && !to.closing.covers(*at));
        closing
    }
}

/// Whether a namespace has closed all periods of a closing.
fn has_all(namespace: &Namespace, closing: Closing) -> bool {
    namespace.closing.through >= closing.through && namespace.closing.reopened.is_none_or(|at| !closing.covers(at))
}
