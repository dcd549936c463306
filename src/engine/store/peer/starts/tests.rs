//! A model of stores that crash between any two steps, lose power, and are replaced by copies of their disks. A healthy
//! store is never refused, an old copy always is.

use crate::store::peer::starts::*;
use dkc_testkit::mutant::assert_caught;
use dkc_types::ids::{NodeId, StoreId};
use dkc_types::prng::Prng;

const STORES: usize = 3;

fn location(store: usize) -> StoreLocation {
    StoreLocation { node: NodeId(store as u64 + 1), store: StoreId(0) }
}

/// The files of a store and its node: what a process sees, and what a power failure leaves.
#[derive(Clone, Default)]
struct Disk {
    log: u64,
    log_synced: u64,
    starts: StartHistory,
    starts_synced: StartHistory,
    peers: KnownStarts,
}

impl Disk {
    fn loses_power(&mut self, prng: &mut Prng) {
        self.log = self.log_synced + prng.below(self.log - self.log_synced + 1);
        if prng.chance(1, 2) {
            self.starts = self.starts_synced.clone();
        }
        (self.log_synced, self.starts_synced) = (self.log, self.starts.clone());
    }
}

/// How far a process has started.
#[derive(Clone, Copy, PartialEq)]
enum Process {
    Off,
    /// It has read its log, and made durable what it found.
    Recovered(Lsn),
    /// It has written its new start down, which may not be durable yet.
    Begun(Start),
    Runs(Start),
}

/// Messages under way. Each may be late or lost.
#[derive(Clone, Copy)]
enum Message {
    /// The answer to a store that has connected to another one.
    Welcome {
        to: usize,
        by: usize,
        start: Start,
        remembered: Start,
    },
    GoesOn {
        from: usize,
        to: usize,
        start: Start,
    },
    Reached {
        from: usize,
        to: usize,
        id: u64,
        durable: Lsn,
    },
}

struct World {
    prng: Prng,
    disks: Vec<Disk>,
    processes: Vec<Process>,
    /// What each node remembers while it runs.
    memories: Vec<KnownStarts>,
    messages: Vec<Message>,
}

impl World {
    fn new(seed: u64) -> World {
        World {
            prng: Prng::new(seed),
            disks: vec![Disk::default(); STORES],
            processes: vec![Process::Off; STORES],
            memories: vec![KnownStarts::default(); STORES],
            messages: Vec::new(),
        }
    }

    /// Takes the next step of a start, in the same order as the server.
    fn goes_up(&mut self, store: usize) {
        let (disk, id) = (&mut self.disks[store], self.prng.bits());
        self.processes[store] = match self.processes[store] {
            Process::Off => {
                disk.log_synced = disk.log;
                Process::Recovered(Lsn(disk.log))
            }
            Process::Recovered(found) => Process::Begun(disk.starts.begin(id, found)),
            Process::Begun(start) => {
                disk.starts_synced = disk.starts.clone();
                self.memories[store] = disk.peers.clone();
                Process::Runs(start)
            }
            running @ Process::Runs(_) => running,
        };
    }

    fn starts(&mut self, store: usize) -> Start {
        loop {
            self.goes_up(store);
            if let Process::Runs(start) = self.processes[store] {
                return start;
            }
        }
    }

    fn runs(&self, store: usize) -> Option<Start> {
        match self.processes[store] {
            Process::Runs(start) => Some(start),
            _ => None,
        }
    }

    /// One store connects to another one, which tells it what it remembers.
    fn introduces_itself(&mut self, from: usize, to: usize) {
        let (Some(start), Some(_)) = (self.runs(from), self.runs(to)) else { return };
        if let Some(remembered) = self.memories[to].on_hello(location(from), start, |_| false) {
            self.messages.push(Message::Welcome { to: from, by: to, start, remembered });
        }
    }

    /// Delivers a message. Fails if a store finds that it is an old copy.
    fn arrives(&mut self, message: Message) -> Result<(), OldCopy> {
        match message {
            Message::Welcome { to, by, start, remembered } => {
                if self.runs(to) == Some(start) {
                    self.disks[to].starts.check(remembered)?;
                    self.messages.push(Message::GoesOn { from: to, to: by, start });
                }
            }
            Message::GoesOn { from, to, start } => {
                if self.runs(to).is_some() && self.memories[to].start_confirmed(location(from), start) {
                    self.disks[to].peers = self.memories[to].clone();
                }
            }
            Message::Reached { from, to, id, durable } => {
                if self.runs(to).is_some() {
                    self.memories[to].note_durable(location(from), id, durable);
                }
            }
        }
        Ok(())
    }

    fn something_happens(&mut self) -> Result<(), OldCopy> {
        let store = self.prng.below(STORES as u64) as usize;
        let other = (store + 1 + self.prng.below(STORES as u64 - 1) as usize) % STORES;
        match self.prng.below(12) {
            0 => self.processes[store] = Process::Off,
            1 => {
                self.processes[store] = Process::Off;
                self.disks[store].loses_power(&mut self.prng);
            }
            2 | 3 => self.goes_up(store),
            4 if self.runs(store).is_some() => self.disks[store].log += self.prng.below(100),
            5 if self.runs(store).is_some() => self.disks[store].log_synced = self.disks[store].log,
            6 => {
                if let Some(start) = self.runs(store) {
                    let durable = Lsn(self.disks[store].log_synced);
                    self.messages.push(Message::Reached { from: store, to: other, id: start.id, durable });
                }
            }
            7 if self.runs(store).is_some() => self.disks[store].peers = self.memories[store].clone(),
            8 => self.introduces_itself(store, other),
            9 if !self.messages.is_empty() => {
                let lost = self.prng.below(self.messages.len() as u64) as usize;
                self.messages.swap_remove(lost);
            }
            _ if !self.messages.is_empty() => {
                let next = self.prng.below(self.messages.len() as u64) as usize;
                let message = self.messages.swap_remove(next);
                return self.arrives(message);
            }
            _ => {}
        }
        Ok(())
    }

    /// A store writes something and connects to another one. Fails if it finds that it is an old copy.
    fn meets(&mut self, store: usize, other: usize) -> Result<(), OldCopy> {
        self.disks[store].log += 1_000;
        self.disks[store].log_synced = self.disks[store].log;
        self.introduces_itself(store, other);
        while let Some(message) = self.messages.pop() {
            self.arrives(message)?;
        }
        Ok(())
    }
}

#[test]
fn a_healthy_store_is_never_refused_whatever_fails_when() {
    for seed in 0..2_000 {
        let mut world = World::new(seed);
        for step in 0..400 {
            let happened = world.something_happens();
            assert_eq!(happened, Ok(()), "seed {seed}, step {step}");
        }
    }
}

/// Copies a store's files, lets the store go on, and then starts the copy in its place, again and again.
fn an_old_copy_is_started_often() {
    for seed in 0..300 {
        let mut world = World::new(seed);
        for _ in 0..world.prng.below(400) {
            world.something_happens().expect("a healthy store");
        }
        for store in 0..STORES {
            world.starts(store);
        }
        world.messages.clear();
        world.meets(0, 1).expect("a healthy store");
        let copy = world.disks[0].clone();
        // The original goes on, and another store learns of it: of a longer log, or of another start.
        if seed % 2 == 0 {
            world.disks[0].log += 1;
            world.disks[0].log_synced = world.disks[0].log;
            let (start, durable) = (world.runs(0).expect("it runs"), Lsn(world.disks[0].log));
            world.arrives(Message::Reached { from: 0, to: 1, id: start.id, durable }).expect("no news for itself");
        } else {
            world.processes[0] = Process::Off;
            world.starts(0);
            world.meets(0, 1).expect("a healthy store");
        }
        world.disks[0] = copy;
        for _ in 0..20 {
            world.processes[0] = Process::Off;
            world.starts(0);
            assert!(world.meets(0, 1).is_err(), "seed {seed}");
            if seed % 3 == 0 {
                // The store that remembers is restarted as well, and has saved everything.
                world.disks[1].peers = world.memories[1].clone();
                world.processes[1] = Process::Off;
                world.starts(1);
            }
        }
    }
}

#[test]
fn an_old_copy_is_refused_however_often_it_is_started() {
    an_old_copy_is_started_often();
    assert_caught("positions-compared-as-they-are", an_old_copy_is_started_often);
    assert_caught("starts-remembered-at-once", an_old_copy_is_started_often);
}

#[test]
fn a_copy_waits_while_the_original_answers() {
    let start = |number, id| Start { number, id, position: Lsn(0) };
    let mut memory = KnownStarts::default();
    assert_eq!(memory.on_hello(location(0), start(1, 5), |_| unreachable!("nobody is known")), Some(Start::default()));
    assert!(memory.start_confirmed(location(0), start(1, 5)));
    assert_eq!(memory.on_hello(location(0), start(2, 6), |known| known.id == 5), None);
    assert_eq!(memory.on_hello(location(0), start(1, 5), |_| true), Some(start(1, 5)), "itself, once more");
    assert_eq!(memory.on_hello(location(0), start(2, 6), |_| false), Some(start(1, 5)));
}

#[test]
fn the_start_history_is_bounded() {
    let mut starts = StartHistory::default();
    let first = starts.begin(7, Lsn(0));
    for id in 0..STARTS_MAX as u64 {
        starts.begin(id, Lsn(id));
    }
    assert_eq!(starts.iter().count(), STARTS_MAX);
    assert_eq!(starts.check(Start { id: 8, ..first }), Ok(()), "nobody can say");
    assert_eq!(starts.check(starts.current()), Ok(()));
    let next = starts.current().number + 1;
    assert_eq!(starts.check(Start { number: next, ..Start::default() }), Err(OldCopy::UnknownStart(next)));
    assert_eq!(StartHistory::of(starts.iter().copied()), Some(starts.clone()));
    assert_eq!(StartHistory::of([first, first]), None);
    assert_eq!(StartHistory::of([Start { number: u64::MAX, ..first }, first]), None);
}

#[test]
fn a_copy_that_does_not_wait_is_noticed() {
    assert_caught("copies-run-beside-the-original", a_copy_waits_while_the_original_answers);
}
