//! Orders the writes of limits and top-ups against the commands that obey them, which are in another namespace.
//!
//! A write in a companion conflicts with the commands on the same group in its parent, and with nothing else. So a
//! pipeline that sets each customer's limit and then reserves for that customer takes two waves.

use std::collections::BTreeMap;

use super::locks::{Mode, Resource};
use dkc_types::metering::{Metering, group_of};

/// The limits of one group in a namespace, or those of all its groups.
type Limits<'a> = (&'a [u8], Option<&'a [u8]>);

#[derive(Clone, Copy)]
enum Access {
    Obeys,
    Changes,
}

/// For each [`Access`] to some limits, the first wave behind all commands with it.
#[derive(Default)]
pub(super) struct LimitWaves<'a>(BTreeMap<Limits<'a>, [u32; 2]>);

impl<'a> LimitWaves<'a> {
    /// The first wave that a command with these locks can have.
    pub(super) fn first_free(&self, locks: &[(Resource<'a>, Mode)]) -> u32 {
        let behind_others = |(limits, access)| Some(self.0.get(&limits)?[1 - access as usize]);
        accesses(locks).filter_map(behind_others).max().unwrap_or(0)
    }

    pub(super) fn record(&mut self, locks: &[(Resource<'a>, Mode)], wave: u32) {
        for (limits, access) in accesses(locks) {
            let free_from = &mut self.0.entry(limits).or_default()[access as usize];
            *free_from = (wave + 1).max(*free_from);
        }
    }
}

fn accesses<'a>(locks: &[(Resource<'a>, Mode)]) -> impl Iterator<Item = (Limits<'a>, Access)> {
    locks.iter().flat_map(|&(resource, mode)| {
        let (namespace, group) = match resource {
            Resource::Table(namespace) => (namespace, None),
            Resource::Key(key, namespace) => (namespace, Some(group_of(key))),
        };
        let parent = namespace.filter(|_| mode == Mode::Write).and_then(Metering::parent_name);
        let obeyed = namespace.filter(|_| group.is_some() || matches!(mode, Mode::IntentRead | Mode::IntentWrite));
        let changes = parent.map(|parent| ((parent, group), Access::Changes));
        changes.into_iter().chain(obeyed.map(|namespace| ((namespace, group), Access::Obeys)))
    })
}
