//! One disk of a healed cluster becomes full and stays full. Other stores must take over leadership, and no new key may
//! be refused with `DiskFull`.

use super::World;
use crate::disk::SimDisk;
use crate::workload::{ClientRequest, CountersAsked};
use dkc_types::error::ErrorCode;
use dkc_types::ids::ShardId;
use dkc_types::update::Update;
use dkc_wire::client::Reply;

/// Requests that are sent to fill the disk, at most. In some worlds the log is freed as quickly as it grows.
const FILLING_MAX: u64 = 400;
/// New keys that must be counted after that.
const NEW_KEYS: u64 = 24;
/// The number of events within which a request must be answered, or leadership be transferred.
const EVENTS_MAX: u64 = 100_000;

impl World {
    /// Whether this run has such a phase. It takes as long as everything before it.
    pub(super) fn has_disk_to_fill(&self) -> bool {
        // Worlds that end with a forgery do not get here.
        self.is_cluster() && matches!(self.seed % 32, 5 | 13 | 21)
    }

    /// Fills one disk and checks that the cluster keeps serving, as described above. In the end the disk has room
    /// again.
    pub(super) fn fill_disk(&mut self) -> Result<(), String> {
        let site = (0..self.sites()).max_by_key(|site| self.leader_count(*site)).expect("there are stores");
        self.disk_at(site).fill();
        self.note(&format!("the disk of store {site} is full for good"));
        let mut number = 0;
        while !self.is_full(site) && number < FILLING_MAX {
            number += 1;
            self.count_new_keys(number, 5)?;
        }
        if self.is_full(site) {
            self.report.disks_filled += 1;
            for _ in 0..EVENTS_MAX {
                if self.leader_count(site) == 0 {
                    break;
                }
                self.event()?;
            }
            if self.leader_count(site) > 0 {
                return Err(format!("store {site} still leads, although its disk is full and others have room"));
            }
            for _ in 0..NEW_KEYS {
                number += 1;
                if let Some(Reply::Error { code: ErrorCode::DiskFull, .. }) = self.count_new_keys(number, 1)? {
                    return Err("a new key is refused with DiskFull, but only one disk is full".into());
                }
            }
        }
        self.disk_at(site).heal();
        Ok(())
    }

    fn disk_at(&mut self, site: usize) -> &mut SimDisk {
        &mut self.nodes[site / self.stores].disks[site % self.stores]
    }

    fn is_full(&mut self, site: usize) -> bool {
        self.core(site).is_some_and(|core| core.store.is_disk_full())
    }

    /// How many shards a store leads.
    fn leader_count(&self, site: usize) -> usize {
        let process = self.nodes[site / self.stores].process.as_ref();
        let leads = |shard: &ShardId| {
            let store = process.map(|process| &process.stores[site % self.stores].store);
            store.and_then(|store| store.group(*shard)).is_some_and(|group| group.is_leader())
        };
        self.shards().filter(leads).count()
    }

    /// Increments new keys, and waits for the answer.
    fn count_new_keys(&mut self, number: u64, keys: u64) -> Result<Option<Reply>, String> {
        let key = |position| format!("{:x<1000}", format!("new {number} {position} ")).into_bytes();
        let items = (0..keys).map(|position| (key(position), 1)).collect();
        let op = self.model.requests.len();
        self.ask(
            0,
            CountersAsked::default(),
            ClientRequest::Increment { items, update: Update::Add, want_values: false },
        );
        for _ in 0..EVENTS_MAX {
            if self.raw_clients[0].waiting.is_empty() {
                return Ok(self.model.requests[op].reply.clone());
            }
            self.event()?;
        }
        Err("an increment of a new key is not answered".into())
    }
}
