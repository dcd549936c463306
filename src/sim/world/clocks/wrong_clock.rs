//! The clock of a single server is far ahead for a while, and is then corrected. Meanwhile clients read everything, and the
//! server may crash. Afterwards it must have all keys, event ids and periods that have not truly expired.

use crate::sim::workload::{ClientRequest, CountersAsked};
use crate::sim::world::World;
use crate::types::error::ErrorCode;
use crate::types::ids::UnixSeconds;
use crate::types::limits::MAINTENANCE_MICROS;
use crate::types::operation::{Case, CountEffect, DeadlineEffect, Guard};
use crate::types::update::Update;
use crate::wire::client::Reply;

const AHEAD_MICROS: i64 = 400 * 86_400 * 1_000_000;
const TTL_SECONDS: u32 = 86_400;

impl World {
    /// Runs the phase, if this world is a single server whose time passes at the true pace.
    pub(in crate::sim::world) fn run_with_a_wrong_clock(&mut self) -> Result<(), String> {
        if !self.can_hold_back() {
            return Ok(());
        }
        let keys: Vec<Vec<u8>> = (0..6).map(|number| format!("held {number}").into_bytes()).collect();
        let set =
            Case::new(Guard::Always, CountEffect::Set(1 << 40), DeadlineEffect::In(u64::from(TTL_SECONDS) * 1_000));
        for key in &keys {
            self.reply_to(ClientRequest::operate(key, &[set]))?;
        }
        let event = || ClientRequest::Events {
            items: vec![(b"billed".to_vec(), 1)],
            ids: vec![b"once".to_vec()],
            update: Update::Add,
            ttl_seconds: Some(TTL_SECONDS),
        };
        let was_counted = outcome(self.reply_to(event())?) == Some(ErrorCode::Ok);
        let counts = self.counts_of(&keys)?;
        let periods = self.unexpired_periods();

        self.clocks.keeps_jumps = true;
        self.set_clock_ahead(AHEAD_MICROS)?;
        for _ in 0..2 {
            self.let_pass(self.clocks.steady_micros_min + 3 * MAINTENANCE_MICROS)?;
            self.reply_to(ClientRequest::TopK { k: 1_000, local: false })?;
            if self.counts_of(&keys)?.iter().any(Option::is_some) {
                return Err("a read shows a key that has expired by the server's clock".into());
            }
            if self.prng.chance(1, 2) {
                let power = self.prng.chance(1, 2);
                self.crash(0, power)?;
            }
        }
        self.set_clock_ahead(0)?;

        self.reply_to(ClientRequest::TopK { k: 1_000, local: false })?;
        let (counts_after, periods_after) = (self.counts_of(&keys)?, self.unexpired_periods());
        let time = self.true_seconds();
        if counts_after != counts {
            Err(format!("a wrong clock has changed {counts:?} to {counts_after:?}"))
        } else if was_counted && outcome(self.reply_to(event())?) != Some(ErrorCode::Duplicate) {
            Err("a wrong clock has deleted an event id".into())
        } else if let Some(lost) = periods.iter().find(|one| one.0 > time && !periods_after.contains(one)) {
            Err(format!("a wrong clock has deleted the period {lost:?}"))
        } else {
            Ok(())
        }
    }

    fn can_hold_back(&self) -> bool {
        !self.is_cluster() && self.clocks.pace == 1
    }

    /// The clock steps while the server runs, or while it is down.
    fn set_clock_ahead(&mut self, micros: i64) -> Result<(), String> {
        self.clocks.ahead_micros = micros;
        if self.prng.chance(1, 2) {
            self.step_wall_clock(0);
        } else {
            self.crash(0, false)?;
        }
        self.let_pass(MAINTENANCE_MICROS)
    }

    fn true_seconds(&self) -> UnixSeconds {
        UnixSeconds(self.clocks.true_micros(self.now) / 1_000_000)
    }

    /// The periods that can be read at the true time: when each expires, and its namespace.
    fn unexpired_periods(&self) -> Vec<(UnixSeconds, u32)> {
        let periods = self.present_stores().flat_map(|(_, store)| store.period_expiries());
        periods.filter(|(expiry, _)| *expiry > self.true_seconds()).map(|(expiry, id)| (expiry, id.0)).collect()
    }

    fn counts_of(&mut self, keys: &[Vec<u8>]) -> Result<Vec<Option<i64>>, String> {
        match self.reply_to(ClientRequest::Get { keys: keys.to_vec(), local: false })? {
            Some(Reply::Get(reply)) => Ok(reply.to_vec()),
            other => Err(format!("a healed server answers a get with {other:?}")),
        }
    }

    pub(super) fn reply_to(&mut self, ask: ClientRequest) -> Result<Option<Reply>, String> {
        let request = self.model.requests.len();
        self.ask(0, CountersAsked::default(), ask);
        self.fast_forward("a request is not answered", |world| world.raw_clients[0].waiting.is_empty())?;
        Ok(self.model.requests[request].reply.clone())
    }
}

fn outcome(reply: Option<Reply>) -> Option<ErrorCode> {
    if let Some(Reply::Increment(reply)) = reply { Some(reply.outcome(0)) } else { None }
}

#[cfg(test)]
mod tests {
    use crate::mutant::assert_caught;
    use crate::sim::sabotage::Sabotage;
    use crate::sim::world::World;

    /// Runs the first worlds that have the phase from their start.
    fn run_worlds() {
        let worlds = (0..).step_by(4).map(|seed| World::new(seed, Sabotage::None, None));
        for world in worlds.filter(|world| world.can_hold_back() && !world.is_slow()).take(8) {
            assert_eq!(world.run().map(|_| ()), Ok(()));
        }
    }

    #[test]
    fn a_wrong_clock_on_a_single_server_deletes_nothing() {
        run_worlds();
        for mutant in ["keys-not-held", "ids-not-held", "jumps-forgotten-at-a-restart", "held-keys-stay-candidates"] {
            assert_caught(mutant, run_worlds);
        }
    }
}
