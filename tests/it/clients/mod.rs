//! What programs see: `dkc`, `dkc-bench`, the client library and Redis clients.

pub(crate) mod bench;
pub(crate) mod bounds;
pub(crate) mod buckets;
pub(crate) mod calendars;
mod closed_periods;
pub(crate) mod copies;
pub(crate) mod count;
pub(crate) mod deadlines;
pub(crate) mod events;
pub(crate) mod exports;
pub(crate) mod fork;
pub(crate) mod holds;
mod metered;
pub(crate) mod namespaces;
pub(crate) mod outsiders;
pub(crate) mod quota_callers;
pub(crate) mod redis;
pub(crate) mod secure;
pub(crate) mod tokio_callers;
