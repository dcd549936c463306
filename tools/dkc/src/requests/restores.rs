//! Reads the records of restores, and what a restore needs of the catalog.

use anyhow::ensure;
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::types::limits::SESSION_NAME_BYTES_MAX;
use dkc::wire::calls::backups::{CatalogReply, ReadFullCatalog};
use dkc::wire::calls::restores::{ListRestores, RestoreList};
use std::time::{Duration, Instant};

/// Pause between two attempts to learn the cluster's time.
const TIME_PAUSE: Duration = Duration::from_millis(50);

/// All records.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn list(client: &mut Client) -> Result<RestoreList, ClientError> {
    let mut list = RestoreList::default();
    loop {
        let after = list.records.last().map_or(0, |last| last.number);
        let page = client.control(ListRestores { after })?;
        let is_last = page.records.last().is_none_or(|last| last.number == page.last);
        list.add_page(page).map_err(|reason| ClientError::Protocol { reason: reason.to_owned() })?;
        if is_last {
            return Ok(list);
        }
    }
}

/// The catalog with its namespaces, but without session names. With `needs_time`, it waits until that is known.
///
/// # Errors
/// Those of the cluster. Also if too few of its clocks agree.
pub(crate) fn read_catalog(client: &mut Client, needs_time: bool) -> anyhow::Result<CatalogReply> {
    let (call, started) = (ReadFullCatalog::after(vec![u8::MAX; SESSION_NAME_BYTES_MAX]), Instant::now());
    loop {
        let catalog = client.control(call.clone())?;
        if catalog.time.is_some() || !needs_time {
            return Ok(catalog);
        }
        let text = "the cluster's time is not known; check the clocks of its nodes";
        ensure!(started.elapsed() < client.timeout(), text);
        std::thread::sleep(TIME_PAUSE);
    }
}
