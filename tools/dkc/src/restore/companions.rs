//! Decides whether the limits and top-ups of a metered namespace are restored with it.
//!
//! They are settings and payments, so a restore never adds to one, and brings back none that was deleted on purpose.
//! Unless `-n` names a companion, it is restored only as a whole, and only if it is empty.

use super::Restore;
use super::survey::Survey;
use crate::output::keys::escape;
use crate::output::shell;
use crate::warn;
use anyhow::Result;
use dkc::client::blocking::Client;
use dkc::types::namespace::TableKey;

impl Restore<'_> {
    /// Leaves out the companions that have keys. A run that resumes has filled them itself, so it follows its record.
    pub(super) fn choose_companions(&mut self, client: &mut Client, survey: &mut Survey) -> Result<()> {
        let resumed = survey.own().map(|own| own.record.clone()).filter(|record| record.is_unfinished());
        for (id, to) in self.target.namespaces.clone() {
            if !to.metering.is_companion() || !self.sources.part.has_namespace(to.metering.parent(id)) {
                continue;
            }
            let at = |period| TableKey { namespace: to.id, period: self.target.period.unwrap_or(period) };
            let is_left_out = match &resumed {
                Some(record) => !record.namespaces.contains(&to.name),
                None => !self.target.absent.contains(&id) && self.has_keys(client, at(0)..=at(u64::MAX))?,
            };
            if is_left_out {
                self.sources.part.namespaces.retain(|saved| saved.id != id);
                self.target.namespaces.remove(&id);
                survey.wanted.namespaces.remove(&to.name);
            }
        }
        survey.wanted.has_ids = self.sources.has_ids();
        Ok(())
    }

    /// Names the companions that have saved keys, and are not restored with their parent.
    pub(super) fn report_companions(&self) {
        let part = &self.sources.part;
        for (&id, saved) in &self.sources.selection.namespaces {
            let is_left_out = part.has_namespace(saved.metering.parent(id)) && !part.has_namespace(id);
            if is_left_out && self.sources.tables().any(|table| table.namespace == id) {
                let (name, option) = (escape(saved.name.as_bytes()), shell::namespace_option(&saved.name));
                warn(&format!(
                    "namespace {name} is left as it is; repeat the command with `{option} --missing` to restore the keys \
                     that it lacks, after reopening any closed periods that need them"
                ));
            }
        }
    }
}
