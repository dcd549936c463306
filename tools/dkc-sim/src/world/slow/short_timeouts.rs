//! A client with a short timeout loses its connections silently, and then its node behind a load balancer.
//!
//! The rule: all its calls succeed from 3 s after a new connection could serve them. Like a blocking client, it makes one
//! call at a time, and runs only during calls.

use super::LIGHT_APPLICATION;
use crate::workload::ClientRequest;
use crate::world::World;
use dkc_types::limits::REQUEST_WAIT_MICROS_MAX;
use dkc_types::update::Update;

const SECOND_MICROS: u64 = 1_000_000;
const STEP_MICROS: u64 = 4_000;
const PAUSE_MICROS: u64 = 40_000;
const TIMEOUTS_MICROS: [u64; 4] = [20_000, 100_000, 200_000, SECOND_MICROS];
const RECOVERY_MICROS_MAX: u64 = 3 * SECOND_MICROS;
const CHECKED_MICROS: u64 = 2 * SECOND_MICROS;

impl World {
    pub(super) fn run_short_timeouts(&mut self) -> Result<(), String> {
        let timeout_micros = self.warm_up_client()?;
        self.network.drop_silently();
        self.check_recovery("its connections", timeout_micros)?;

        let founders = self.config.founders.len();
        let node = self.prng.below(founders as u64) as usize;
        self.network.balanced_to = Some(node * self.stores);
        let timeout_micros = self.warm_up_client()?;
        self.nodes.iter().for_each(|other| self.peers.cut_link(self.nodes[node].id, other.id, false));

        // Until its health check fails, the balancer sends new connections to the same node.
        let check_micros = SECOND_MICROS + self.prng.below(5 * SECOND_MICROS);
        self.call_for(check_micros, timeout_micros)?;
        self.network.balanced_to = Some((node + 1) % founders * self.stores);
        self.check_recovery("its node behind a balancer", timeout_micros)?;

        self.network.balanced_to = None;
        self.peers.end_partition();
        Ok(())
    }

    /// Lets a new client connect. Returns a timeout that the hardware of this world can meet.
    fn warm_up_client(&mut self) -> Result<u64, String> {
        self.call_for(2 * SECOND_MICROS, REQUEST_WAIT_MICROS_MAX)?;
        let longest_micros = self.call_for(SECOND_MICROS, REQUEST_WAIT_MICROS_MAX)?;
        Ok(TIMEOUTS_MICROS[self.prng.below(TIMEOUTS_MICROS.len() as u64) as usize].max(3 * longest_micros))
    }

    fn check_recovery(&mut self, lost: &str, timeout_micros: u64) -> Result<(), String> {
        let what = format!("a client with a timeout of {timeout_micros} us has lost {lost}");
        self.note(&what);
        self.call_for(RECOVERY_MICROS_MAX, timeout_micros)?;

        let first = self.model.requests.len();
        self.call_for(CHECKED_MICROS, timeout_micros)?;
        self.application_restarts(LIGHT_APPLICATION);
        self.failed_requests(first).map_or(Ok(()), |failed| Err(format!("{what}, and {failed}")))
    }

    /// Makes calls for a while. Returns how long the longest one took.
    fn call_for(&mut self, micros: u64, timeout_micros: u64) -> Result<u64, String> {
        let until = self.now.plus(micros);
        let mut longest_micros = 0;
        self.applications[LIGHT_APPLICATION].timeout_micros = Some(timeout_micros);
        while self.now < until {
            let began = self.now;
            let items = vec![(format!("key {}", self.prng.below(64)).into_bytes(), 1)];
            let request = ClientRequest::Increment { items, update: Update::Add, want_values: false };
            self.submit_exactly_once(LIGHT_APPLICATION, request)?;
            while self.applications[LIGHT_APPLICATION].is_waiting() {
                self.timed_step(STEP_MICROS)?;
                (0..4).try_for_each(|_| self.deliver_to_sockets())?;
                self.applications_tick()?;
            }
            longest_micros = longest_micros.max(self.now.0 - began.0);

            (0..PAUSE_MICROS / STEP_MICROS).try_for_each(|_| self.timed_step(STEP_MICROS))?;
        }
        Ok(longest_micros)
    }
}
