//! The entry that deletes periods of namespaces.

use super::{COMMAND_FORMAT, CommandError, CommandReader, KIND_PERIODS, push_varint};
use dkc_types::ids::{NamespaceId, Revision, UnixSeconds};
use dkc_types::namespace::TableKey;

/// Periods that a leader has found to be expired. Needs format level 4.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiredPeriods {
    /// The cluster's time when it did.
    pub time: UnixSeconds,
    /// The list of namespaces whose retention it went by. If the shard has a newer one by now, nothing is deleted.
    pub revision: Revision,
    /// Their tables.
    pub periods: Vec<TableKey>,
}

impl ExpiredPeriods {
    /// Periods in one entry, at most.
    pub const PERIODS_MAX: usize = 128;

    /// The entry.
    #[must_use]
    pub fn entry(&self) -> Vec<u8> {
        let mut entry = vec![COMMAND_FORMAT, KIND_PERIODS];
        let periods = self.periods.iter().flat_map(|table| [table.namespace.0.into(), table.period]);
        [self.time.0, self.revision.0].into_iter().chain(periods).for_each(|number| push_varint(&mut entry, number));
        entry
    }

    pub(super) fn read(mut rest: CommandReader<'_>) -> Result<ExpiredPeriods, CommandError> {
        let time = UnixSeconds(rest.varint()?);
        let revision = Revision(rest.varint()?);
        let mut periods = Vec::new();
        while !rest.0.is_empty() {
            if periods.len() == Self::PERIODS_MAX {
                return Err(CommandError("too many periods"));
            }
            periods.push(TableKey { namespace: NamespaceId(rest.count()?), period: rest.varint()? });
        }
        Ok(ExpiredPeriods { time, revision, periods })
    }
}
