//! A series has consecutive periods, and shows all of them as of the log index that it names.

use std::collections::BTreeMap;

use super::{ModelRequest, ModelTable, part_positions};
use crate::workload::ClientRequest;
use crate::world::day_start;
use dkc_types::calendar::SLOT_SECONDS;
use dkc_types::ids::{ShardId, UnixSeconds};
use dkc_types::namespace::{Scope, TableKey};
use dkc_wire::client::Reply;

/// How many earlier periods a raw client reads with a `Get`. It follows from the request's time, and needs no random
/// number.
pub(crate) fn earlier_wanted(scope: Scope) -> u32 {
    scope.at.map_or(0, |at| (at.0 % 4) as u32)
}

/// Checks the earlier periods of a `Get` against the tables of one shard.
pub(super) fn check(
    op: &ModelRequest,
    shard: ShardId,
    tables: &BTreeMap<TableKey, ModelTable<'_>>,
) -> Result<(), String> {
    let (ClientRequest::Get { keys, .. }, Some(Reply::Get(reply))) = (&op.ask, &op.reply) else { return Ok(()) };
    if reply.extra().earlier_periods.len() > earlier_wanted(op.counters.scope) as usize {
        return Err("a series has more periods than were asked for".into());
    }
    let Some((mut later, number)) = reply.period.zip(op.counters.period) else { return Ok(()) };
    let seconds = later.0 / number.max(1);

    for (start, counts) in reply.earlier() {
        // Only the calendar namespace has periods of a quarter hour.
        let is_calendar = seconds == u64::from(SLOT_SECONDS);
        let expected = if is_calendar { day_start(UnixSeconds(later.0 - 1)) } else { UnixSeconds(later.0 - seconds) };
        if start != expected {
            return Err(format!("in a series, the period before {later:?} begins at {start:?}, not at {expected:?}"));
        }
        let table = tables.get(&TableKey { namespace: op.counters.namespace, period: start.0 / seconds });
        for position in part_positions(&reply.parts, &reply.order, shard) {
            let logged = table.and_then(|table| table.state(&keys[position])).map_or(0, |state| state.count);
            if counts[position] != logged {
                return Err(format!("a series shows {} at {start:?}, the log says {logged}", counts[position]));
            }
        }
        later = start;
    }
    Ok(())
}
