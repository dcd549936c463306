//! The limits and top-ups of a metered namespace.
//!
//! What selects a metered namespace selects the same keys of its companions, so that no customer comes back without its
//! limit. They are settings and payments, so a restore only creates those that are missing, whatever its mode.

use super::compare::KEYS_SHOWN_MAX;
use super::event_ids::counted_events;
use super::sender::read_counts;
use super::sources::Content;
use super::survey::Survey;
use super::{Restore, amount, refuse_if};
use crate::output::keys::escape;
use crate::output::shell;
use crate::requests::event_ids::{self, ALL_ENTRIES};
use crate::warn;
use anyhow::Result;
use dkc::client::Metering;
use dkc::client::blocking::Client;
use dkc::types::namespace::PartScope;
use std::collections::{BTreeMap, BTreeSet};

impl Restore<'_> {
    /// Leaves out the companions that an unfinished run of version 0.12.0 has left out. The numbers of its requests
    /// depend on that.
    pub(super) fn follow_unfinished_run(&mut self, survey: &mut Survey) {
        let Some(own) = survey.own().filter(|own| own.record.is_unfinished()) else { return };
        let names = own.record.namespaces.clone();
        for (id, to) in
            self.target.namespaces.extract_if(.., |_, to| !names.contains(&to.name) && to.metering.is_companion())
        {
            self.sources.part.namespaces.retain(|saved| saved.id != id);
            survey.wanted.namespaces.remove(&to.name);
            let (name, option) = (escape(to.name.as_bytes()), shell::namespace_option(&to.name));
            warn(&format!("this restore began without {name}; afterwards, restore that with `{option} --missing`"));
        }
        survey.wanted.has_ids = self.sources.has_ids();
    }

    /// Reports the saved payments that the cluster lacks, because their top-up existed and was skipped. A top-up that was
    /// restored has all its ids, and those never expire. Returns the exit code.
    pub(super) fn report_missing_payments(&self, client: &mut Client) -> Result<u8> {
        let is_due = |table: PartScope| {
            table.metering == Metering::TopUps && self.target.scope(table).is_some() && !self.target.is_left_out(table)
        };
        if !self.sources.summaries.iter().flat_map(|file| file.ids.keys()).any(|table| is_due(table.scope)) {
            return Ok(0);
        }

        let (mut payments, mut shown) = (0, BTreeSet::new());
        self.sources.read("comparing", |content| {
            let Content::Ids(block, ids) = content else { return Ok(()) };
            let table = block.table.scope;
            let Some(scope) = self.target.scope(table).filter(|_| is_due(table) && !block.keys.is_empty()) else {
                return Ok(());
            };
            let counts = read_counts(client, [(scope, block)].into_iter())?.concat();
            let existing = block.rows().zip(counts).filter_map(|((key, saved), now)| Some((key, (saved.count, now?))));
            let existing = BTreeMap::from_iter(existing);
            let rows = ids.rows().filter(|(key, _)| existing.contains_key(key));
            let saved = Vec::from_iter(counted_events(&self.target, block, rows));
            let known = event_ids::find(client, saved.iter().map(|(_, id, _)| *id).collect(), |_| ALL_ENTRIES)?;
            for (key, ..) in saved.into_iter().filter(|(_, id, _)| !known.contains_key(id)) {
                payments += 1;
                if shown.len() < KEYS_SHOWN_MAX as usize {
                    let ((saved, now), place) = (existing[key], self.target.describe(table));
                    shown.insert(format!("  {} ({place}): saved {saved}, now {now}\n", escape(key)));
                }
            }
            Ok(())
        })?;
        let warning = format!(
            "top-ups that exist are skipped, so the cluster lacks {} of the backup, for example in:\n{}deliver the \
             payments of these keys again with their ids; those that the cluster knows are not credited twice",
            amount(payments, "payment"),
            String::from_iter(shown)
        );
        Ok(refuse_if(payments > 0, &warning))
    }
}
