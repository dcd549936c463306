//! One seed: a node, its clients, and the order in which they act.

use std::time::{Duration, Instant};

use super::caller::Caller;
use super::model::Scene;
use super::node::{Applied, Node, Turn};
use super::shape::Shape;
use crate::runtime::net::clients::memory::REVIEW_MICROS;
use crate::runtime::net::clients::stop::STOP_CHECK_MICROS;
use crate::runtime::net::tests::PATIENT;
use crate::runtime::tests::seeds::Run;
use crate::types::ids::Micros;

/// How many clients a seed has at most.
const CALLERS_MAX: usize = 8;
/// How many random steps it has at most.
const STEPS_MAX: usize = 500;
/// How long a round without progress waits for the kernel.
const KERNEL_WAIT: Duration = Duration::from_micros(200);

/// Nothing has moved for a long time, although something is owed. It describes the clients.
pub(super) struct Stalled(pub(super) String);

pub(super) struct World<'a> {
    run: &'a mut Run,
    shape: Shape,
    node: Node,
    callers: Vec<Caller>,
    applied: Applied,
    now: Micros,
    stopped_at: Option<Micros>,
    is_finishing: bool,
    /// The real time after which the world counts as stalled.
    patience: Duration,
}

/// The scene of a world. It is a macro so that it borrows only these fields.
macro_rules! scene {
    ($world:expr) => {
        &Scene {
            now: $world.now,
            shape: &$world.shape,
            stopped_at: $world.stopped_at,
            is_finishing: $world.is_finishing,
        }
    };
}

impl<'a> World<'a> {
    pub(super) fn new(run: &'a mut Run, patience: Duration) -> World<'a> {
        let shape = Shape::draw(run);
        World {
            run,
            node: Node::start(&shape),
            shape,
            callers: Vec::new(),
            applied: Applied::new(),
            now: Micros(1),
            stopped_at: None,
            is_finishing: false,
            patience,
        }
    }

    /// Runs the seed. A violation is a panic.
    pub(super) fn run(mut self) -> Result<(), Stalled> {
        // A store needs some checks to notice that it is cut off.
        for _ in 0..if self.shape.is_cut_off { 15 } else { 0 } {
            self.now = self.now.plus(1_000_000);
            (0..self.node.stores.len()).for_each(|store| self.turn(store));
        }

        let steps = 1 + self.run.below(STEPS_MAX);
        let stop_step = self.shape.stops.then(|| self.run.below(steps));
        for step in 0..steps {
            if stop_step == Some(step) {
                self.stopped_at = Some(self.now);
            }
            self.step();
        }

        // Without the help of any timeout, every client must now get what it is owed. Only waits for memory take time.
        self.is_finishing = true;
        let idle_micros = if self.shape.little_memory.is_some() { 10 * REVIEW_MICROS } else { 0 };
        self.settle(idle_micros, |world| world.callers.iter().all(Caller::is_done))?;

        // Then the timeouts must end the connections that they are for. A stop must end all, and the process.
        self.settle(PATIENT.hello_micros / 3, |world| {
            let is_done = |caller: &Caller| match world.stopped_at.is_some() || caller.model.must_time_out(&world.shape)
            {
                true => caller.model.has_ended,
                false => caller.is_done(),
            };
            world.callers.iter().all(is_done) && (world.stopped_at.is_none() || world.node.stores.is_empty())
        })?;

        // Once the remaining clients have left, nothing of them may stay. The server may close before they do.
        self.callers.iter_mut().filter(|caller| !caller.model.has_ended).for_each(Caller::abort);
        self.settle(PATIENT.hello_micros / 3, |world| world.node.is_at_rest())?;
        self.callers.iter().for_each(|caller| caller.model.check_applied(&self.applied, self.run));
        self.callers.iter_mut().for_each(Caller::abort);
        Ok(())
    }

    /// Lets one party act.
    fn step(&mut self) {
        let store = self.run.below(self.shape.stores.into());
        let position = self.run.below(self.callers.len().max(1));
        match (self.run.below(40), self.callers.get_mut(position)) {
            (0, _) | (_, None) => self.connect(store),
            (1..=12, Some(caller)) => _ = caller.write(scene!(self), self.run),
            (13..=18, Some(caller)) => _ = caller.read(scene!(self), self.run),
            (19..=23, _) if !self.shape.is_cut_off && self.run.one_in(self.shape.shard_slowness) => {
                let Some(store) = self.node.stores.get_mut(store) else { return };
                store.answer(&mut self.applied, || !self.run.one_in(4));
            }
            (24..=25, _) => self.now = self.now.plus(self.run.below(self.shape.time_step_micros as usize) as u64),
            (26, _) if self.run.one_in(8) => {
                if let Some((served, refused)) = self.shape.few_places {
                    self.node.places.resize(1 + self.run.below(served), refused);
                }
            }
            _ => self.turn(store),
        }
    }

    fn connect(&mut self, store: usize) {
        // After a stop, another test may have the port.
        if self.callers.len() < CALLERS_MAX && self.stopped_at.is_none() {
            let address = self.node.stores[store].address;
            self.callers.push(Caller::connect(self.callers.len(), address, scene!(self), self.run));
        }
    }

    /// Runs a turn of a store. Once all stores have drained, the process exits, as the server does.
    fn turn(&mut self, store: usize) {
        let Some(store) = self.node.stores.get_mut(store) else { return };
        let turn = Turn {
            now: self.now,
            is_stopping: self.stopped_at.is_some(),
            is_cut_off: self.shape.is_cut_off && !self.is_finishing,
            is_slow: self.run.one_in(4),
        };
        if turn.is_stopping {
            self.callers.iter_mut().for_each(Caller::check_arrival);
        }
        store.turn(turn, &self.shape, self.run);

        // A client that has reset its connection before it was accepted has no address.
        for (address, cause) in store.clients.causes.drain(..) {
            self.run.reach(&format!("cause: {cause:?}"));
            let caller = self.callers.iter_mut().find(|caller| caller.address == address);
            if let Some(caller) = caller.filter(|caller| !caller.model.has_ended) {
                caller.model.take_cause(cause, scene!(self), self.run);
            }
        }

        self.node.assert_consistent();
        if self.node.stores.iter().all(|store| store.has_drained) {
            self.node.stores.clear();
        }
    }

    /// Lets all parties act in rounds, until `is_done`. Time passes by `idle_micros` in each round without progress.
    /// While a stop waits for a client to pause, it passes in small steps instead.
    fn settle(&mut self, idle_micros: u64, is_done: impl Fn(&World<'_>) -> bool) -> Result<(), Stalled> {
        let mut progress_at = Instant::now();
        while !is_done(self) {
            let mut has_moved = false;
            for store in 0..self.node.stores.len() {
                self.turn(store);
            }
            for store in &mut self.node.stores {
                has_moved |= store.answer(&mut self.applied, || true) || !store.inbox.is_empty();
            }
            for caller in &mut self.callers {
                has_moved |= caller.write(scene!(self), self.run);
                has_moved |= caller.read(scene!(self), self.run);
            }

            if has_moved {
                progress_at = Instant::now();
            } else if progress_at.elapsed() > self.patience {
                let callers: Vec<String> = self.callers.iter().map(Caller::describe).collect();
                return Err(Stalled(format!("{:?}\n{}", self.shape, callers.join("\n"))));
            } else {
                let awaits_pause = self.stopped_at.is_some() && self.node.reads_requests();
                self.now = self.now.plus(if awaits_pause { STOP_CHECK_MICROS } else { idle_micros });
                // Only a longer pause needs the kernel's timers.
                if progress_at.elapsed() > KERNEL_WAIT {
                    self.node.stores.first().inspect(|store| store.inbox.wait(KERNEL_WAIT));
                }
            }
        }
        Ok(())
    }
}
