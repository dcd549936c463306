//! The last phase of a world with holds: an abandoned hold expires, and all others are still as the log says.

use crate::workload::ClientRequest;
use crate::world::World;
use dkc_types::limits::EVENT_TTL_SECONDS_DEFAULT;
use dkc_types::reservation::{EventAction, IdState};
use dkc_types::update::Update;
use dkc_wire::client::Reply;

/// The key and the id of the hold that nobody settles.
const ABANDONED: &[u8] = b"abandoned";
/// It is looked up this often, with pauses of this length.
const LOOKUPS_MAX: usize = 30;
const PAUSE_MICROS: u64 = 2_000_000;

impl World {
    /// For a healed world with right clocks.
    pub(super) fn await_expiry_of_holds(&mut self) -> Result<(), String> {
        let Some(all) = self.workload.look_up_all_holds() else { return Ok(()) };
        // A spare node that has not joined never learns that the upgrade was finalized.
        if self.is_cluster() && !self.is_member(self.raw_clients[0].store / self.stores) {
            return Ok(());
        }
        self.reply_to(all)?;

        let (keys, ids) = (vec![ABANDONED.to_vec()], vec![ABANDONED.to_vec()]);
        self.reply_to(ClientRequest::Holds {
            items: vec![(ABANDONED.to_vec(), 1)],
            ids: ids.clone(),
            update: Update::Add,
            ttl_seconds: Some(EVENT_TTL_SECONDS_DEFAULT),
            action: EventAction::Reserve { ttl_seconds: 1 },
        })?;
        let lookup = ClientRequest::Lookup { keys, ids };
        for _ in 0..LOOKUPS_MAX {
            if matches!(self.reply_to(lookup.clone())?, Some(Reply::Get(reply)) if reply.extra().states == [IdState::Unknown])
            {
                return Ok(());
            }
            let until = self.now.plus(PAUSE_MICROS);
            self.fast_forward("time does not pass", |world| world.now >= until)?;
        }
        Err("a due hold stays".into())
    }
}

#[cfg(test)]
mod tests {
    use crate::{Sabotage, World, run};

    #[test]
    fn holds_are_reserved_and_swept_during_faults() {
        let seeds = (0..).filter(|seed| World::new(*seed, Sabotage::None, None).workload.has_holds());
        let reports: Vec<_> =
            seeds.take(6).map(|seed| run(seed).unwrap_or_else(|violation| panic!("{violation}"))).collect();
        assert!(reports.iter().any(|report| report.reserves > 10 && report.hold_sweeps > 1));
    }
}
