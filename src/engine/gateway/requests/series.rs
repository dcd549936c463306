//! A series: a `Get` that also reads the periods before its own. A key has all its periods in one shard, so each part
//! names them, and the shard reads them from one state.
//!
//! A reply may have fewer periods than were asked for. The client then asks for the next one, and gets either its
//! counts or the reason why it cannot be read.

use crate::gateway::routing::key_order::Positions;
use crate::gateway::view::GatewayView;
use dkc_mutant::mutant;
use dkc_types::ids::UnixSeconds;
use dkc_types::namespace::PartScope;

/// The numbers of up to `wanted` periods before that of `scope`, newest first. They end with the retention that this
/// gateway knows.
pub(super) fn earlier_periods(view: &GatewayView, scope: PartScope, wanted: u32, now: UnixSeconds) -> Box<[u64]> {
    if wanted == 0 {
        return Box::default();
    }
    let Some(periods) = view.namespaces.all().find(scope.namespace).and_then(|namespace| namespace.periods) else {
        return Box::default();
    };
    match view.namespaces.calendar(scope.namespace) {
        Some(calendar) if !mutant!("series-ignore-calendars") => {
            let oldest = calendar.oldest(now);
            let starts = calendar.starts_before(periods.start(scope.period)).take_while(|start| *start >= oldest);
            starts.take(wanted as usize).map(|start| periods.number(start)).collect()
        }
        _ => {
            let oldest = periods.number(now).saturating_sub(periods.kept.into());
            (oldest..scope.period).rev().take(wanted as usize).collect()
        }
    }
}

/// Puts a part's counts of earlier periods into the columns of the reply. `counts` has a row of `keys` counts for each
/// period. The reply keeps only the periods that all shards have read.
pub(super) fn merge(
    starts: &mut Vec<UnixSeconds>,
    rows: &mut Vec<i64>,
    order: &Positions<'_>,
    keys: usize,
    counts: &[Option<i64>],
) {
    starts.truncate(counts.len() / keys);
    rows.truncate(starts.len() * order.total);
    for (row, counts) in rows.chunks_exact_mut(order.total).zip(counts.chunks_exact(keys)) {
        for (offset, count) in counts.iter().enumerate() {
            row[order.position(offset)] = count.unwrap_or(0);
        }
    }
}
