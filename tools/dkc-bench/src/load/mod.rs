//! The load: which requests are sent, when, and over which connections.

pub(crate) mod connection;
pub(crate) mod distribution;
pub(crate) mod event_ids;
pub(crate) mod generator;
pub(crate) mod key_list;
pub(crate) mod ledger;
pub(crate) mod mix;
pub(crate) mod outages;
pub(crate) mod owners;
pub(crate) mod redial;
pub(crate) mod schedule;
pub(crate) mod socket;
pub(crate) mod stream;
pub(crate) mod tally;
pub(crate) mod timeline;
