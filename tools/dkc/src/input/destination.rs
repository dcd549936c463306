//! How the rows of an import are written, which depends on the role of their namespace in metering.

use dkc::client::Metering;
use dkc::client::batch::Batch;
use dkc::types::limits::{KEY_BYTES_MAX, OPERATION_CASE_BYTES, OPERATIONS_BYTES_MAX};
use dkc::types::operation::{Case, CountEffect, DeadlineEffect, Guard};

/// More than an operation with two cases takes without its key.
const ROW_BYTES: usize = 3 * OPERATION_CASE_BYTES;

/// The kind of namespace that an import writes to. The default one leaves a batch as it is.
#[derive(Clone, Copy, Default)]
pub(crate) struct Destination {
    pub(crate) metering: Metering,
    /// Whether keys may exist. Limits and top-ups then keep their values.
    pub(crate) may_have_keys: bool,
}

impl Destination {
    /// Whether one more row might not fit into the request for these rows.
    pub(crate) fn is_full(self, rows: &Batch) -> bool {
        self.metering.is_companion()
            && rows.keys().bytes.len() + KEY_BYTES_MAX + (rows.len() + 1) * ROW_BYTES > OPERATIONS_BYTES_MAX
    }

    /// The request for rows that were collected as additions. Saved counts may be above their limits, so it ignores them.
    /// Only a metered namespace gets that flag, which needs the `count` permission.
    pub(crate) fn request(self, rows: Batch) -> Batch {
        if !self.metering.is_companion() {
            return rows.ignoring_limits(self.metering == Metering::Usage);
        }
        let case = |guard, effect| Case::new(guard, effect, DeadlineEffect::Keep);
        let mut batch = Batch::of(rows.update()).ignoring_limits(true);
        for (key, &value) in rows.keys().iter().zip(rows.deltas()) {
            let effect =
                if self.metering == Metering::Limits { CountEffect::Set(value) } else { CountEffect::Add(value) };
            let pushed = match self.may_have_keys {
                true => {
                    batch.push_operation(key, &[case(Guard::Missing, effect), case(Guard::Always, CountEffect::Keep)])
                }
                false => batch.push_operation(key, &[case(Guard::Always, effect)]),
            };
            pushed.expect("`is_full` has left room");
        }
        batch
    }
}
