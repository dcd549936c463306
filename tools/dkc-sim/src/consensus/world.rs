//! The stores, the network between them, and the events of a run: one per step, chosen by the entropy.

use super::checks::check_commit;
use super::disk::{CheckpointContent, DurableReplica};
use super::entropy::Entropy;
use super::group_model::{self, GroupModel};
use super::network::{Network, Packet, PacketContent};
use super::report::Report;
use super::store::{PendingRead, SimReplica, Store};
use super::swarm::{Action, Swarm};
use dkc_raft::configuration::{Change, Configuration};
use dkc_raft::snapshot_transfer::{CheckpointId, CheckpointWork, Stored};
use dkc_raft::{Conditions, Effects, Envelope, Group, GroupSetup, Message, Notice, Timing};
use dkc_types::ids::{Index, Micros, ReadToken, ReplicaId, Revision, ShardId, Term};
use dkc_types::limits::RAFT_HEARTBEAT_MICROS;
use dkc_types::prng::mix;
use dkc_wal::{CheckpointPair, CheckpointRef, Record};

/// Bytes of a chunk of a checkpoint.
const CHUNK_BYTES: usize = 24;
/// How many replicas of a store may campaign at a time.
const CAMPAIGNS_MAX: usize = 2;
/// How long a log may make no progress before its store reports it as stalled.
const STALL_MICROS: u64 = 3 * RAFT_HEARTBEAT_MICROS;
/// The shortest election timeout that can be configured, so that a short run has many elections.
pub(super) const TIMING: Timing = Timing {
    heartbeat_micros: RAFT_HEARTBEAT_MICROS,
    election_micros: 3 * RAFT_HEARTBEAT_MICROS,
    round_trip_micros: 0,
    sync_micros: 0,
};

/// Called with every event, one line each.
pub type Tracer = Box<dyn FnMut(&str)>;

pub(super) struct World {
    pub(super) entropy: Entropy,
    pub(super) swarm: Swarm,
    pub(super) now: Micros,
    pub(super) stores: Vec<Store>,
    pub(super) network: Network,
    pub(super) models: Vec<GroupModel>,
    pub(super) report: Report,
    /// The next number for a payload or a read.
    next: u64,
    /// Counts messages and reads, to order them.
    events: u64,
    effects: Effects,
    tracer: Option<Tracer>,
}

impl World {
    pub(super) fn new(mut entropy: Entropy, tracer: Option<Tracer>) -> World {
        let swarm = Swarm::draw(&mut entropy);
        World::of(swarm, entropy, tracer)
    }

    /// A new cluster, just formatted.
    pub(super) fn of(swarm: Swarm, entropy: Entropy, tracer: Option<Tracer>) -> World {
        let Swarm { stores, groups, voters, .. } = swarm;
        let mut world = World {
            entropy,
            now: Micros(1_000_000),
            stores: (0..stores as u64).map(|number| Store::new(number, groups)).collect(),
            network: Network::new(stores),
            models: Vec::new(),
            report: Report::default(),
            next: 1,
            events: 0,
            effects: Effects::default(),
            tracer,
            swarm,
        };
        for group in 0..groups {
            // A formatted voter has the initial configuration, and nothing else.
            let places: Vec<_> = (0..voters).map(|at| world.stores[(at + group) % stores].place).collect();
            let initial = Configuration::initial(&places).expect("a sound configuration");
            for (at, replica) in (0..voters).zip(1..) {
                let durable = DurableReplica {
                    replica: ReplicaId(replica),
                    initial: initial.clone(),
                    ..DurableReplica::default()
                };
                world.stores[(at + group) % stores].durable[group] = durable;
            }
            world.models.push(GroupModel::new(initial));
        }
        world
    }

    pub(super) fn trace(&mut self, what: impl FnOnce() -> String) {
        if let Some(tracer) = &mut self.tracer {
            tracer(&what());
        }
    }

    /// Starts a store that is down.
    pub(super) fn start(&mut self, at: usize) -> Result<(), String> {
        let store = &mut self.stores[at];
        if store.is_up {
            return Ok(());
        }
        (store.is_up, store.progress_at) = (true, self.now);
        store.lives += 1;
        for group in 0..store.durable.len() {
            let durable = &store.durable[group];
            if durable.replica == ReplicaId::NONE {
                continue;
            }
            self.models[group].restarts(durable.replica, durable.term)?;
            let (restored, state) = durable.restore(&store.files[group])?;
            let (kept_from, consistent_from) = (restored.before.index, restored.consistent_from);
            let setup = setup(group, durable.replica, store.lives, at, self.swarm.batch);
            let raft = Group::new(&setup, restored, self.now);
            store.replicas[group] = Some(SimReplica::new(raft, state, kept_from, consistent_from));
        }
        self.report.starts += 1;
        self.trace(|| format!("store {at} starts"));
        Ok(())
    }

    /// Runs one step. False if the entropy is used up.
    pub(super) fn step(&mut self) -> Result<bool, String> {
        let Some(byte) = self.entropy.below(self.swarm.choices()) else { return Ok(false) };
        self.report.steps += 1;
        match self.swarm.action(byte) {
            Action::Deliver => self.deliver(false)?,
            Action::Repeat => self.deliver(true)?,
            Action::Lose => {
                let position = self.pick(self.network.len());
                self.network.lose(position);
            }
            Action::Write => {
                let at = self.pick(self.stores.len());
                self.write(at)?;
            }
            Action::Tick => self.tick()?,
            Action::Propose => self.propose()?,
            Action::Read => self.read()?,
            Action::Crash => self.crash()?,
            Action::Start => {
                let at = self.pick(self.stores.len());
                self.start(at)?;
            }
            Action::Outage => {
                for at in 0..self.stores.len() {
                    let survive = self.entropy.below(4).unwrap_or(0);
                    if self.stores[at].is_up {
                        self.stores[at].crash(survive)?;
                    }
                }
                while self.network.len() > 0 {
                    self.network.lose(0);
                }
                for at in 0..self.stores.len() {
                    self.start(at)?;
                }
            }
            Action::Cut => self.cut(),
            Action::Heal => self.network.heal(),
            Action::HangDisk => {
                let at = self.pick(self.stores.len());
                self.stores[at].disk_hangs ^= true;
            }
            Action::JumpClock => {
                self.now = self.now.plus(1 << (10 + 2 * self.entropy.below(8).unwrap_or(0)));
                self.tick()?;
            }
            Action::Checkpoint => self.checkpoint()?,
            Action::Forget => {
                let (at, group) = (self.pick(self.stores.len()), self.pick(self.models.len()));
                if let Some(replica) = &mut self.stores[at].replicas[group] {
                    replica.group.forget(0);
                }
            }
            Action::Change => self.change()?,
            Action::Transfer => self.transfer()?,
            Action::PauseApply => self.swarm.apply_paused ^= true,
            Action::StopClock => {
                let at = self.pick(self.stores.len());
                self.stores[at].clock_stopped ^= true;
            }
        }
        Ok(true)
    }

    pub(super) fn pick(&mut self, bound: usize) -> usize {
        self.entropy.below(bound.max(1) as u64).unwrap_or(0) as usize
    }

    /// Picks a store and a group. With `leading` it picks the store of the group's leader, if there is one.
    fn pick_replica(&mut self, leading: bool) -> (usize, usize) {
        let (at, group) = (self.pick(self.stores.len()), self.pick(self.models.len()));
        let leads = |store: &Store| store.replicas[group].as_ref().is_some_and(|replica| replica.group.is_leader());
        let count = self.stores.len();
        let leader = (0..count).map(|step| (at + step) % count).find(|at| leads(&self.stores[*at]));
        (leader.filter(|_| leading).unwrap_or(at), group)
    }

    pub(super) fn deliver(&mut self, repeat: bool) -> Result<(), String> {
        let reorders = self.swarm.reorders;
        let position = if reorders { self.pick(self.network.len().min(64)) } else { 0 };
        let packet = if repeat { self.network.copy(position) } else { self.network.take(position) };
        let Some(Packet { to, content, .. }) = packet else { return Ok(()) };
        match content {
            PacketContent::One(envelope) => self.receive(to, envelope)?,
            PacketContent::Beats(frame) => {
                let arrived: Vec<Envelope> = frame.envelopes().collect();
                if arrived.iter().zip(&frame.beats).any(|(envelope, beat)| envelope.term != beat.term) {
                    return Err("a heartbeat arrives with another term than it left with".into());
                }
                for envelope in arrived {
                    self.receive(to, envelope)?;
                }
            }
        }
        self.send_bundle(to);
        Ok(())
    }

    /// A message arrives at a store.
    fn receive(&mut self, at: usize, envelope: Envelope) -> Result<(), String> {
        let group = envelope.shard.0 as usize;
        let store = &mut self.stores[at];
        if !store.is_up {
            return Ok(());
        }
        let here = store.replicas[group].as_ref().map_or(ReplicaId::NONE, |replica| replica.group.replica());
        if here < envelope.to && matches!(envelope.message, Message::Append { .. } | Message::Chunk(_)) {
            // This replica was just added. It starts empty, and replaces the one that was here before.
            store.log(group, Record::ReplicaAdded { shard: envelope.shard, replica: envelope.to });
            self.models[group].begins(envelope.to, store.place.node.0)?;
            let setup = setup(group, envelope.to, store.lives, at, self.swarm.batch);
            let (restored, state) = DurableReplica::default().restore(&store.files[group])?;
            let raft = Group::new(&setup, restored, self.now);
            store.replicas[group] = Some(SimReplica::new(raft, state, Index(0), Index(0)));
            self.report.added += 1;
        }
        let now = self.now;
        let Some(replica) = &mut store.replicas[group] else { return Ok(()) };
        if replica.group.is_leader() && envelope.term == replica.group.term() {
            replica.heard.insert(envelope.from, now);
        }
        self.events += 1;
        let beat = matches!(envelope.message, Message::Heartbeat { .. }).then_some((envelope.term, envelope.to));
        if self.tracer.is_some() {
            self.trace(|| format!("  {at} takes {envelope:?}"));
        }
        self.with(at, group, |raft, effects| raft.receive(now, envelope, effects))?;
        if let Some((term, voter)) = beat
            && self.stores[at].replicas[group].as_ref().is_some_and(|replica| replica.group.term() == term)
        {
            self.models[group].confirms(term, voter, self.events);
        }
        Ok(())
    }

    /// The disk of a store makes progress: a write starts; or the write under way completes, and the store sends the
    /// messages that waited for it.
    pub(super) fn write(&mut self, at: usize) -> Result<(), String> {
        let store = &mut self.stores[at];
        if !store.is_up || store.disk_hangs {
            return Ok(());
        }
        self.report.writes += u64::from(store.has_unwritten());
        if store.has_unwritten() && !store.begin_write() {
            return Ok(());
        }
        store.end_write(self.now)?;
        while let Some(envelope) = self.stores[at].next_after_fsync() {
            if let Message::VoteReply { granted: true } = envelope.message {
                self.models[envelope.shard.0 as usize].votes(envelope.term, envelope.from, envelope.to)?;
            }
            self.models[envelope.shard.0 as usize].promises(envelope.from, envelope.term);
            self.route(at, envelope)?;
        }
        for group in 0..self.models.len() {
            self.work(at, group)?;
        }
        self.send_bundle(at);
        Ok(())
    }

    /// Sends a message: directly if it is for the same store, else through the network.
    fn route(&mut self, at: usize, envelope: Envelope) -> Result<(), String> {
        let group = envelope.shard.0 as usize;
        let own = self.stores[at].replicas[group].as_ref().map(|replica| replica.group.current_configuration());
        let known = own.and_then(|own| own.member(envelope.to)).map(|member| member.location.node.0);
        let Some(node) = known.or_else(|| self.models[group].node_of(envelope.to)) else { return Ok(()) };
        let to = node as usize - 1;
        if to == at {
            return self.receive(at, envelope);
        }
        let place = self.stores[to].place;
        let store = &mut self.stores[at];
        let Err(envelope) = store.bundle.gather(place, envelope) else { return Ok(()) };
        let sent = match self.swarm.coalesces {
            true => store.commit_updates.coalesce(self.now, place, envelope),
            false => [None, Some(envelope)],
        };
        for envelope in sent.into_iter().flatten() {
            self.network.send(Packet { from: at, to, content: PacketContent::One(envelope) });
        }
        Ok(())
    }

    /// Sends the commit updates that are due, and the gathered heartbeats of all groups.
    fn send_bundle(&mut self, from: usize) {
        let store = &mut self.stores[from];
        let due = (!store.clock_stopped).then(|| store.commit_updates.take_due(self.now)).flatten();
        for (to, envelope) in due.into_iter().flatten() {
            let to = to.node.0 as usize - 1;
            self.network.send(Packet { from, to, content: PacketContent::One(envelope) });
        }
        for frame in self.stores[from].bundle.take() {
            let to = frame.to.node.0 as usize - 1;
            self.network.send(Packet { from, to, content: PacketContent::Beats(frame) });
        }
    }

    /// Time passes until the next timeout of any group. All groups whose timeout has expired are ticked.
    pub(super) fn tick(&mut self) -> Result<(), String> {
        let up = self.stores.iter().filter(|store| store.is_up && !store.clock_stopped);
        let deadlines = up.flat_map(|store| {
            let groups = store.replicas.iter().flatten().filter_map(|replica| replica.group.deadline());
            groups.chain(store.commit_updates.deadline())
        });
        let Some(next) = deadlines.min() else { return Ok(()) };
        self.now = self.now.max(next);
        let now = self.now;
        for at in 0..self.stores.len() {
            let store = &mut self.stores[at];
            if !store.is_up || store.clock_stopped {
                continue;
            }
            if !store.has_unwritten() {
                store.progress_at = now;
            }
            let log_stalled = store.progress_at.plus(STALL_MICROS) < now;
            for group in 0..self.models.len() {
                let replicas = &self.stores[at].replicas;
                let campaigns = replicas.iter().flatten().filter(|replica| replica.group.campaigns()).count();
                let Some(replica) = &replicas[group] else { continue };
                if replica.group.deadline().is_none_or(|deadline| deadline > now) {
                    continue;
                }
                let campaigns_full = campaigns >= CAMPAIGNS_MAX;
                let conditions = Conditions { log_stalled, campaigns_full, ..Conditions::default() };
                self.report.ticks += 1;
                self.with(at, group, |raft, effects| raft.tick(now, conditions, effects))?;
                let stalled_long = self.stores[at].progress_at.plus(STALL_MICROS + RAFT_HEARTBEAT_MICROS) < now;
                self.check_leader_may_stay(at, group, stalled_long)?;
            }
            self.send_bundle(at);
        }
        Ok(())
    }

    fn propose(&mut self) -> Result<(), String> {
        let (at, group) = self.pick_replica(true);
        let count = 1 + self.pick(self.swarm.burst);
        for _ in 0..count {
            self.propose_at(at, group)?;
        }
        Ok(())
    }

    /// Proposes an entry. Returns whether the proposal was accepted.
    pub(super) fn propose_at(&mut self, at: usize, group: usize) -> Result<bool, String> {
        if self.stores[at].replicas[group].is_none() {
            return Ok(false);
        }
        self.next += 1;
        let payload = [&[9; 8][..], &self.next.to_le_bytes()].concat();
        let mut outcome = None;
        let proposed = payload.clone();
        self.with(at, group, |raft, effects| outcome = Some(raft.propose(proposed, effects)))?;
        match outcome.expect("it was called") {
            Ok(index) => self.models[group].took(&payload, index).map(|()| true),
            Err(_) => self.models[group].refused(&payload).map(|()| false),
        }
    }

    fn read(&mut self) -> Result<(), String> {
        let ask_leader = self.next.is_multiple_of(2);
        let (at, group) = self.pick_replica(ask_leader);
        self.read_at(at, group).map(|_| ())
    }

    /// Requests a read. Returns its token if the request was accepted.
    pub(super) fn read_at(&mut self, at: usize, group: usize) -> Result<Option<ReadToken>, String> {
        self.next += 1;
        let (token, committed) = (ReadToken(self.next), self.models[group].committed());
        let known = self.stores[at].replicas[group].as_ref().and_then(|replica| replica.group.sole_voter_read_index());
        if let Some(index) = known.filter(|index| *index < self.models[group].seen) {
            let seen = self.models[group].seen;
            return Err(format!("a read would be answered as of {index} without asking, and one was as of {seen}"));
        }
        let Some(replica) = &mut self.stores[at].replicas[group] else { return Ok(None) };
        self.events += 1;
        let of = replica.group.is_leader().then(|| (replica.group.term(), replica.group.configuration().0));
        replica.reads.insert(token, PendingRead { committed, event: self.events, of });
        let mut outcome = Ok(());
        self.with(at, group, |raft, _| outcome = raft.read(token))?;
        if outcome.is_err()
            && let Some(replica) = &mut self.stores[at].replicas[group]
        {
            replica.reads.remove(&token);
        }
        Ok(outcome.is_ok().then_some(token))
    }

    fn crash(&mut self) -> Result<(), String> {
        let at = self.pick(self.stores.len());
        if self.stores[at].is_up {
            let survive = self.entropy.below(8).unwrap_or(0);
            self.stores[at].crash(survive)?;
            self.report.crashes += 1;
            self.trace(|| format!("store {at} crashes; {survive} records more are found"));
        }
        Ok(())
    }

    fn cut(&mut self) {
        let count = self.stores.len();
        let kind = self.pick(4);
        // Isolating a leader tests more than isolating another replica.
        let (at, _) = self.pick_replica(self.now.0.is_multiple_of(2));
        for other in (0..count).filter(|other| *other != at) {
            match kind {
                0 => self.network.set_cut(at, other, true),
                1 => self.network.set_cut(other, at, true),
                2 => [(at, other), (other, at)].into_iter().for_each(|(a, b)| self.network.set_cut(a, b, true)),
                _ => {
                    // The stores are divided into two parts.
                    let apart = (at + other).is_multiple_of(2) && other != (at + 1) % count;
                    self.network.set_cut(at, other, apart);
                    self.network.set_cut(other, at, apart);
                }
            }
        }
        self.report.cuts += 1;
    }

    /// Begins a checkpoint, or completes the one that was begun.
    fn checkpoint(&mut self) -> Result<(), String> {
        let (at, group) = (self.pick(self.stores.len()), self.pick(self.models.len()));
        self.take_checkpoint(at, group);
        Ok(())
    }

    fn take_checkpoint(&mut self, at: usize, group: usize) {
        let store = &mut self.stores[at];
        let Some(replica) = &mut store.replicas[group] else { return };
        if replica.group.applied() < replica.consistent_from || replica.group.faulty().is_some() {
            return;
        }
        let here = replica.group.applied_entry_id();
        let Some((from, state)) = replica.begun.take() else {
            replica.begun = Some((here, replica.state));
            return;
        };
        if from.index <= replica.kept_from || from.index < replica.group.before().index {
            return;
        }
        let (index, configuration) = replica.group.configuration_at(from.index);
        let configuration = (index, configuration.clone());
        replica.kept_from = from.index;
        let number = store.number();
        let file = CheckpointContent { from, to: here, state, configuration };
        let reference = CheckpointRef { number, from, to: here, bytes: content_of(&file).len() as u64, digest: state };
        store.files[group].insert(number, file);
        let kept = CheckpointPair { newest: Some(reference), older: None };
        store.log(group, Record::Checkpoint { shard: ShardId(group as u32), kept });
        self.report.checkpoints += 1;
    }

    fn change(&mut self) -> Result<(), String> {
        let (at, group) = self.pick_replica(true);
        let Some(replica) = &self.stores[at].replicas[group] else { return Ok(()) };
        let (based_on, configuration) = replica.group.configuration();
        let configuration = configuration.clone();
        let (joint, term) = (configuration.is_joint(), replica.group.term());
        let members: Vec<ReplicaId> = configuration.members().iter().map(|member| member.replica).collect();
        let kind = self.pick(4);
        let one = self.pick(members.len());
        let change = match kind {
            0 => {
                let free = |at: &usize| {
                    let place = self.stores[*at].place;
                    configuration.members().iter().all(|member| member.location != place)
                };
                let Some(free) = (0..self.stores.len()).find(free) else { return Ok(()) };
                Change::Add(self.stores[free].place)
            }
            1 => {
                let wanted = self.pick(1 << members.len().min(7));
                let chosen = members.iter().enumerate().filter(|(position, _)| wanted >> position & 1 == 1);
                Change::Voters(chosen.map(|(_, replica)| *replica).collect())
            }
            2 => Change::Remove(members.get(one).copied().unwrap_or_default()),
            // An older placement, the present one, or a newer one.
            _ => Change::Follow(Revision((configuration.placement().0 + one as u64).saturating_sub(1))),
        };
        let now = self.now;
        let mut outcome = None;
        self.with(at, group, |raft, effects| outcome = Some(raft.change(now, &change, based_on, effects)))?;
        if let Some(Ok(_)) = outcome {
            self.report.changes += 1;
            if joint || !self.models[group].may_change(based_on, term) {
                return Err(
                    "a change was begun before the one before, or the leader's first entry, was committed".into()
                );
            }
        }
        self.trace(|| format!("store {at} group {group}: {change:?}: {outcome:?}"));
        Ok(())
    }

    fn transfer(&mut self) -> Result<(), String> {
        let (at, group) = self.pick_replica(true);
        let Some(replica) = &self.stores[at].replicas[group] else { return Ok(()) };
        let members: Vec<_> =
            replica.group.current_configuration().members().iter().map(|member| member.replica).collect();
        let to = self.pick(members.len());
        let Some(&to) = members.get(to) else { return Ok(()) };
        let now = self.now;
        let mut begun = false;
        self.with(at, group, |raft, _| begun = raft.transfer(now, to).is_ok())?;
        self.report.transfers += u64::from(begun);
        Ok(())
    }

    /// Does the checkpoint work that a group has requested.
    fn work(&mut self, at: usize, group: usize) -> Result<(), String> {
        loop {
            let Some(replica) = &mut self.stores[at].replicas[group] else { return Ok(()) };
            let Some(work) = replica.checkpoint_work.pop_front() else { return Ok(()) };
            match work {
                CheckpointWork::Wanted { from } => self.offer(at, group, from)?,
                CheckpointWork::Read { to, checkpoint, offset } => {
                    let content = self.stores[at].files[group].get(&checkpoint.number).map(content_of);
                    let bytes = content.map(|bytes| {
                        let start = (offset as usize).min(bytes.len());
                        bytes[start..bytes.len().min(start + CHUNK_BYTES)].to_vec()
                    });
                    let bytes = bytes.map(std::rc::Rc::new);
                    self.with(at, group, |raft, effects| raft.chunk(to, checkpoint, offset, bytes, effects))?;
                }
                CheckpointWork::Store { checkpoint, offset, bytes, last, .. } => {
                    if offset == 0 {
                        replica.incoming.clear();
                    }
                    let file = replica.incoming.entry(checkpoint).or_default();
                    file.extend_from_slice(&bytes);
                    let stored = if last { self.complete_incoming(at, group, checkpoint)? } else { Stored::Chunk };
                    self.with(at, group, |raft, effects| raft.chunk_stored(checkpoint, offset, stored, effects))?;
                }
                // Nothing is damaged here: the follower has asked for another checkpoint because it started again.
                CheckpointWork::MarkCorrupt { .. } => self.take_checkpoint(at, group),
                CheckpointWork::Adopt { .. } => return Err("a checkpoint is adopted late".into()),
            }
        }
    }

    /// The leader offers its newest checkpoint, or makes one first.
    fn offer(&mut self, at: usize, group: usize, least: Index) -> Result<(), String> {
        for _ in 0..2 {
            let newest = self.stores[at].files[group].last_key_value();
            if let Some((&number, file)) = newest
                && file.from.index >= least
            {
                let (from, to, bytes) = (file.from, file.to, content_of(file).len() as u64);
                return self.with(at, group, |raft, effects| raft.offer(number, from, to, bytes, effects));
            }
            self.take_checkpoint(at, group);
            self.take_checkpoint(at, group);
        }
        Ok(())
    }

    /// All chunks of a checkpoint have arrived. It becomes a file of this store.
    fn complete_incoming(&mut self, at: usize, group: usize, checkpoint: CheckpointId) -> Result<Stored, String> {
        let store = &mut self.stores[at];
        let Some(replica) = &mut store.replicas[group] else { return Ok(Stored::Failed) };
        let bytes = replica.incoming.remove(&checkpoint).unwrap_or_default();
        let file = file_of(&bytes).ok_or("a checkpoint was put together wrongly")?;
        let number = store.number();
        let (from, to, digest) = (file.from, file.to, file.state);
        store.files[group].insert(number, file);
        Ok(Stored::Whole(CheckpointRef { number, from, to, bytes: bytes.len() as u64, digest }))
    }

    /// Calls a replica, handles the effects, and checks everything that the call could have broken.
    pub(super) fn with(
        &mut self,
        at: usize,
        group: usize,
        act: impl FnOnce(&mut Group, &mut Effects),
    ) -> Result<(), String> {
        let Some(replica) = &mut self.stores[at].replicas[group] else { return Ok(()) };
        let mut effects = std::mem::take(&mut self.effects);
        act(&mut replica.group, &mut effects);
        loop {
            let adopted = self.adopt(at, group, &mut effects)?;
            let applied = self.apply(at, group)?;
            let now = self.now;
            let Some(replica) = &mut self.stores[at].replicas[group] else { break };
            replica.group.flush(now, &mut effects);
            if !adopted && !applied {
                break;
            }
        }
        let outcome = self.handle_effects(at, group, &mut effects);
        self.effects = effects;
        outcome
    }

    /// Replaces a replica's state by that of a checkpoint.
    fn adopt(&mut self, at: usize, group: usize, effects: &mut Effects) -> Result<bool, String> {
        let place = effects.checkpoints.iter().position(|work| matches!(work, CheckpointWork::Adopt { .. }));
        let Some(place) = place else { return Ok(false) };
        let CheckpointWork::Adopt { from, .. } = effects.checkpoints.remove(place) else { return Ok(false) };
        let store = &mut self.stores[at];
        let (_, file) = store.files[group].last_key_value().ok_or("nothing to adopt")?;
        let (state, to, configuration) = (file.state, file.to, file.configuration.clone());
        let Some(replica) = &mut store.replicas[group] else { return Ok(false) };
        (replica.state, replica.consistent_from, replica.kept_from, replica.begun) =
            (state, to.index, from.index, None);
        self.report.installs += 1;
        if self.models[group].state_at(from.index) != Some(state) {
            return Err(format!("state machine safety: the checkpoint of entry {} is of another state", from.index));
        }
        let (index, in_force) = replica.group.configuration_at(from.index);
        if (index, in_force) != (configuration.0, &configuration.1)
            || self.models[group].configuration_at(from.index) != &configuration
        {
            return Err("a checkpoint carries another configuration than was in force".into());
        }
        Ok(true)
    }

    /// Applies committed entries, unless the store has stopped applying. Returns whether there were any.
    fn apply(&mut self, at: usize, group: usize) -> Result<bool, String> {
        if self.swarm.apply_paused {
            return Ok(false);
        }
        let mut any = false;
        // Newly committed entries are checked before they are applied.
        check_commit(&mut self.models[group], &self.stores, at, group, self.now)?;
        let Some(replica_now) = &mut self.stores[at].replicas[group] else { return Ok(any) };
        while let Some(entry) = replica_now.group.next_committed() {
            any = true;
            replica_now.state =
                group_model::next_state(replica_now.state, entry.index, group_model::digest(&entry.payload));
            if self.models[group].state_at(entry.index) != Some(replica_now.state) {
                return Err(format!("state machine safety: entry {} is applied differently", entry.index));
            }
            self.report.applied += 1;
        }
        Ok(any)
    }

    /// Handles the effects of a step, and checks the replica.
    fn handle_effects(&mut self, at: usize, group: usize, effects: &mut Effects) -> Result<(), String> {
        self.check_records(at, group, effects)?;
        self.check(at, group)?;
        let store = &mut self.stores[at];
        for record in effects.records.drain(..) {
            store.log(group, record);
        }
        for envelope in effects.send_after.drain(..) {
            store.send_after_fsync(envelope);
        }
        let Some(replica) = &mut store.replicas[group] else { return Ok(()) };
        replica.checkpoint_work.extend(effects.checkpoints.drain(..));
        for answer in effects.reads.drain(..) {
            let asked = replica.reads.remove(&answer.token).ok_or("a read is answered twice, or was never asked")?;
            let Ok(index) = answer.result else { continue };
            self.report.reads += 1;
            let seen = &mut self.models[group].seen;
            *seen = replica.group.applied().max(*seen);
            if index < asked.committed {
                let committed = asked.committed;
                return Err(format!("a read was answered as of {index}, and {committed} was committed before it"));
            }
            // After a configuration change another quorum may have confirmed it.
            let now = (replica.group.term(), replica.group.configuration().0);
            if replica.group.is_leader()
                && asked.of == Some(now)
                && !self.models[group].is_confirmed(&replica.group, asked.event)
            {
                return Err("a read was answered, and no quorum has confirmed the leader since it was asked".into());
            }
            if replica.group.applied() < index.max(replica.consistent_from) {
                return Err(format!("a read was answered as of {index}, which is not applied"));
            }
        }
        for notice in effects.notices.drain(..) {
            match notice {
                Notice::Campaigns => {}
                Notice::Leads => self.report.elections += 1,
                Notice::SteppedDown => self.report.depositions += 1,
                Notice::Lost(lost) => return Err(format!("replica {lost} is taken for one that lost its log")),
                Notice::DamagedCheckpoints(replica) => {
                    return Err(format!("replica {replica} finds checkpoints damaged, and none was"));
                }
                Notice::Faulty(what) => return Err(format!("a replica is faulty: {what}")),
            }
        }
        let sent: Vec<Envelope> = std::mem::take(&mut effects.send_now);
        for envelope in sent {
            if let Message::VoteReply { granted: true } = envelope.message {
                self.models[group].votes(envelope.term, envelope.from, envelope.to)?;
            }
            self.route(at, envelope)?;
        }
        Ok(())
    }

    /// A digest of the visible state. Equal runs have equal digests.
    pub(super) fn digest(&self) -> u64 {
        let mut digest = self.now.0;
        for replica in self.stores.iter().flat_map(|store| store.replicas.iter().flatten()) {
            let raft = &replica.group;
            for number in
                [raft.term().0, raft.vote().0, raft.last().0, raft.commit().0, raft.applied().0, replica.state]
            {
                digest = mix(digest ^ number);
            }
        }
        mix(digest ^ self.network.len() as u64)
    }
}

fn setup(group: usize, replica: ReplicaId, lives: u64, at: usize, batch_entries_max: usize) -> GroupSetup {
    let seed = mix(lives << 32 | (at as u64) << 16 | group as u64);
    // Some replicas take their disks for slow, and so skip the probe after an election.
    let timing = Timing { sync_micros: if seed.is_multiple_of(4) { 20_000 } else { 0 }, ..TIMING };
    GroupSetup { shard: ShardId(group as u32), replica, timing, batch_entries_max, seed }
}

/// The bytes of a checkpoint, as they are sent.
fn content_of(file: &CheckpointContent) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in
        [file.from.index.0, file.from.term.0, file.to.index.0, file.to.term.0, file.state, file.configuration.0.0]
    {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    // A replica that was just added has an empty configuration, which cannot be encoded.
    if !file.configuration.1.members().is_empty() {
        bytes.extend(file.configuration.1.encode());
    }
    bytes
}

fn file_of(bytes: &[u8]) -> Option<CheckpointContent> {
    let number =
        |position: usize| Some(u64::from_le_bytes(bytes.get(position * 8..position * 8 + 8)?.try_into().ok()?));
    let point =
        |position| Some(dkc_types::ids::EntryId { index: Index(number(position)?), term: Term(number(position + 1)?) });
    let configuration = match &bytes[48.min(bytes.len())..] {
        [] => Configuration::default(),
        encoded => Configuration::decode(encoded)?.ok()?,
    };
    Some(CheckpointContent {
        from: point(0)?,
        to: point(2)?,
        state: number(4)?,
        configuration: (Index(number(5)?), configuration),
    })
}
