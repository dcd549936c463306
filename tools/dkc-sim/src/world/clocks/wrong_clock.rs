//! The clocks of all nodes are far ahead for a while, and are then corrected. Meanwhile clients read everything, and
//! nodes may crash. Afterwards there must be all keys, event ids and periods that have not truly expired.

use crate::workload::{ClientRequest, CountersAsked};
use crate::world::World;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, UnixSeconds};
use dkc_types::limits::MAINTENANCE_MICROS;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard};
use dkc_types::prng::mix;
use dkc_types::update::Update;
use dkc_wire::client::Reply;

const AHEAD_MICROS: i64 = 400 * 86_400 * 1_000_000;
const TTL_SECONDS: u32 = 86_400;
/// How often a request is sent while a cluster has no leader or no time.
const ATTEMPTS_MAX: usize = 20;

impl World {
    /// Runs the phase, in single servers whose time passes at the true pace and in some clusters.
    pub(in crate::world) fn run_with_a_wrong_clock(&mut self) -> Result<(), String> {
        if !self.can_hold_back() {
            return Ok(());
        }
        // A spare node that has not joined never learns the cluster's time.
        if self.is_cluster() && !self.is_member(self.raw_clients[0].store / self.stores) {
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
        self.await_cluster()?;
        let periods = self.unexpired_periods();

        // While the clocks step one after another, neither time is wrong.
        let may_be_wrong = std::mem::replace(&mut self.clocks.may_be_wrong, true);
        self.clocks.keeps_jumps = true;
        self.set_clock_ahead(AHEAD_MICROS)?;
        for _ in 0..2 {
            self.let_pass(self.clocks.steady_micros_min + 3 * MAINTENANCE_MICROS)?;
            self.reply_to(ClientRequest::TopK { k: 1_000, local: false })?;
            if self.counts_of(&keys)?.iter().any(Option::is_some) {
                return Err("a read shows a key that has expired by the cluster's clock".into());
            }
            for node in 0..self.nodes.len() {
                if self.prng.chance(1, 2) {
                    let power = self.prng.chance(1, 2);
                    self.crash(node, power)?;
                }
            }
            self.await_cluster()?;
        }
        self.set_clock_ahead(0)?;
        // A node that is no member may keep the wrong time.
        let is_right = |site| self.time_error_micros(site).is_none_or(|micros| micros <= super::ERROR_MICROS_MAX);
        self.clocks.may_be_wrong = may_be_wrong || !(0..self.sites()).all(is_right);

        self.reply_to(ClientRequest::TopK { k: 1_000, local: false })?;
        let (counts_after, periods_after) = (self.counts_of(&keys)?, self.unexpired_periods());
        let time = self.true_seconds();
        if counts_after != counts {
            Err(format!("a wrong clock has changed {counts:?} to {counts_after:?}"))
        } else if was_counted && outcome(self.persist(&event())?) != Some(ErrorCode::Duplicate) {
            Err("a wrong clock has deleted an event id".into())
        } else if let Some(lost) = periods.iter().find(|one| one.0 > time && !periods_after.contains(one)) {
            Err(format!("a wrong clock has deleted the period {lost:?}"))
        } else {
            Ok(())
        }
    }

    fn can_hold_back(&self) -> bool {
        if self.is_cluster() {
            self.levels.present >= FormatLevel::OLDEST && !self.is_slow() && mix(self.seed ^ 0x400d).is_multiple_of(4)
        } else {
            self.clocks.pace == 1
        }
    }

    /// Each clock steps while its node runs, or while it is down.
    fn set_clock_ahead(&mut self, micros: i64) -> Result<(), String> {
        self.clocks.ahead_micros = micros;
        for node in 0..self.nodes.len() {
            if self.prng.chance(1, 2) {
                self.step_wall_clock(node);
            } else {
                self.crash(node, false)?;
            }
            if self.is_cluster() && self.prng.chance(1, 2) {
                let micros = self.prng.below(2 * self.config.controller_poll_micros);
                self.let_pass(micros)?;
            }
        }
        self.let_pass(MAINTENANCE_MICROS)?;
        self.await_cluster()
    }

    /// Waits until a cluster has the time of its clocks, and its replicas have caught up.
    fn await_cluster(&mut self) -> Result<(), String> {
        if self.is_cluster() {
            self.open_all()?;
            self.await_true_time()?;
            self.fast_forward("the replicas do not catch up after a jump of all clocks", World::agree)?;
            self.return_client_to_a_member();
        }
        Ok(())
    }

    /// When its node crashes, the client moves to any other, even to a spare one that serves nothing.
    fn return_client_to_a_member(&mut self) {
        let serves = |node: &usize| self.is_member(*node) && self.nodes[*node].process.is_some();
        if !serves(&(self.raw_clients[0].store / self.stores))
            && let Some(node) = (0..self.nodes.len()).find(serves)
        {
            self.raw_clients[0].store = node * self.stores;
            self.connect_raw_clients();
        }
    }

    /// Repeats a request that a cluster has refused as a whole, because its leaders may just have changed.
    fn persist(&mut self, ask: &ClientRequest) -> Result<Option<Reply>, String> {
        for _ in 1..if self.is_cluster() { ATTEMPTS_MAX } else { 1 } {
            match self.reply_to(ask.clone())? {
                None | Some(Reply::Error { .. }) => self.let_pass(MAINTENANCE_MICROS)?,
                reply => return Ok(reply),
            }
        }
        self.reply_to(ask.clone())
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
        match self.persist(&ClientRequest::Get { keys: keys.to_vec(), local: false })? {
            Some(Reply::Get(reply)) => Ok(reply.to_vec()),
            other => Err(format!("a healed world answers a get with {other:?}")),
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
    use crate::sabotage::Sabotage;
    use crate::world::World;
    use dkc_testkit::mutant::assert_caught;

    /// Runs the first single servers that have the phase from their start.
    fn run_worlds() {
        let worlds = (0..).step_by(4).map(|seed| World::new(seed, Sabotage::None, None));
        for world in worlds.filter(|world| world.can_hold_back() && !world.is_slow()).take(8) {
            assert_eq!(world.run().map(|_| ()), Ok(()));
        }
    }

    /// Runs only this phase, in the first clusters that have it.
    fn run_clusters(worlds: usize) {
        let fits = |world: &World| world.is_cluster() && world.can_hold_back();
        for mut world in (0..).map(|seed| World::new(seed, Sabotage::None, None)).filter(fits).take(worlds) {
            let mut run = || {
                world.repair_clocks();
                world.heal()?;
                world.settle()?;
                world.await_cluster()?;
                world.run_with_a_wrong_clock()
            };
            assert_eq!(run(), Ok(()), "seed {}", world.seed);
        }
    }

    #[test]
    fn wrong_clocks_on_all_nodes_of_a_cluster_delete_nothing() {
        run_clusters(4);
        assert_caught("jumps-not-passed-on", || run_clusters(4));
    }

    #[test]
    fn a_wrong_clock_on_a_single_server_deletes_nothing() {
        run_worlds();
        for mutant in ["keys-not-held", "ids-not-held", "jumps-forgotten-at-a-restart", "held-keys-stay-candidates"] {
            assert_caught(mutant, run_worlds);
        }
    }
}
