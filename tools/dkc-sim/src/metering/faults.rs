//! The faults of a metered world: crashes that tear log writes, lost messages, splits, wrong clocks and full memory.

use std::sync::Arc;

use super::MeteredWorld;
use super::site::PERIOD_SECONDS;
use dkc_cluster::control::ControlMessage;
use dkc_engine::host::location;
use dkc_engine::store::input::Input;
use dkc_engine::store::peer::PeerMessage;
use dkc_types::clock::WallClock;
use dkc_types::limits::WAL_SECTOR_BYTES;
use dkc_types::location::StoreLocation;
use dkc_types::prng::Prng;
use dkc_wal::segment_file_name;

const SHARDS_MAX: usize = 5;
/// A single server has to believe its clock, so that is never so wrong that periods or ids expire.
const SINGLE_CLOCK_ERROR_MICROS_MAX: u64 = 2 * PERIOD_SECONDS * 1_000_000;

impl MeteredWorld {
    pub(super) fn fault(&mut self) -> Result<(), String> {
        if let Some(node) = self.site.host.down.first().copied() {
            return self.start(node);
        }
        let node = self.random_node();
        match self.prng.below(16) {
            0..=4 => {
                // Otherwise a log write is rarely under way.
                (0..self.prng.below(4)).for_each(|_| self.write());
                self.crash(node)?;
                if self.nodes() == 1 || self.prng.chance(2, 3) {
                    self.start(node)?;
                }
            }
            5 | 6 => self.ask_for_split(),
            7 if self.nodes() > 1 => {
                self.note(|| format!("node {node} is cut off"));
                self.site.host.heal();
                self.site.host.hosts[node].is_cut_off = true;
                self.report.partitions += 1;
            }
            8 => {
                self.note(|| "some messages are lost".to_owned());
                let mut prng = Prng::new(self.prng.bits());
                self.site.host.lose(move |_| prng.chance(1, 10));
            }
            _ => {
                self.site.host.heal();
                self.check_node(node)?;
            }
        }
        Ok(())
    }

    /// Wrong clocks and full memory have a draw of their own, so that they do not make the other faults rarer.
    pub(super) fn disturb_machine(&mut self) -> Result<(), String> {
        if !self.site.host.down.is_empty() {
            return Ok(());
        }
        if self.prng.chance(1, 2) {
            self.give_memory()?;
        }
        match self.prng.below(10) {
            0 => self.set_clock_wrong(),
            1 => {
                let node = self.random_node();
                self.restart_with_little_memory(node)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// In a cluster, only one node ever has a wrong clock, by up to years. The others outvote it.
    fn set_clock_wrong(&mut self) {
        let is_single = self.nodes() == 1;
        let most = if is_single { SINGLE_CLOCK_ERROR_MICROS_MAX } else { 1 << (20 + self.prng.below(28)) };
        self.logs.note_jump(self.site.host.now, self.site.unix_micros());
        let host = &mut self.site.host;
        let shown = self.true_clock.unix_micros(host.now) - most + self.prng.below(2 * most);
        let clock = Some(WallClock::showing(host.now, shown));
        *if is_single { &mut host.wall_clock } else { &mut host.hosts[self.bad_clock_node].own_clock } = clock;
        self.report.clock_jumps += 1;
        self.logs.note_time(self.site.unix_micros());
        self.note(|| format!("a clock is set to {shown}"));
    }

    /// The node has room for little more than its replicas, or for less.
    fn restart_with_little_memory(&mut self, node: usize) -> Result<(), String> {
        let bytes = 1 + self.prng.below(self.site.host.hosts[node].store.status().memory_bytes * 5 / 4 + 1);
        self.restart_with_memory(node, bytes)
    }

    /// Restarts the nodes that have little memory.
    pub(super) fn give_memory(&mut self) -> Result<(), String> {
        for node in 0..self.nodes() {
            if self.site.host.hosts[node].config.memory_bytes_max < u64::MAX {
                self.restart_with_memory(node, u64::MAX)?;
            }
        }
        Ok(())
    }

    fn restart_with_memory(&mut self, node: usize, bytes: u64) -> Result<(), String> {
        self.crash(node)?;
        self.note(|| format!("node {node} gets {bytes} bytes of memory"));
        self.site.host.hosts[node].config.memory_bytes_max = bytes;
        self.start(node)
    }

    pub(super) fn ask_for_split(&mut self) {
        let shards = Vec::from_iter(self.logs.leaves());
        if shards.len() < SHARDS_MAX {
            let shard = shards[self.prng.below(shards.len() as u64) as usize];
            self.note(|| format!("shard {shard} is asked to split"));
            let split = || Input::Peer(StoreLocation::default(), PeerMessage::Control(ControlMessage::Split(shard)));
            (0..self.nodes()).for_each(|node| self.site.host.input(node, split()));
            // These writes go to the parent, and have to be divided.
            (0..self.prng.below(12)).for_each(|_| self.write());
        }
    }

    /// The log writes of the node's last turn are lost or torn. That turn applies what is committed, because a start
    /// would apply it unobserved.
    pub(super) fn crash(&mut self, node: usize) -> Result<(), String> {
        self.note(|| format!("node {node} crashes"));
        self.site.host.hosts[node].is_log_stalled = true;
        self.site.host.turn(node);
        self.clients.lose_connections(node);
        self.observe()?;

        let host = &mut self.site.host.hosts[node];
        self.report.checkpoints += host.store.status().checkpoints.completed;
        host.config.cluster_state = Arc::new(host.store.known_cluster().clone());
        self.site.host.kill(location(node).node);
        self.report.power_cuts += 1;
        if self.prng.chance(2, 3) {
            self.tear_log_writes(node);
        }
        Ok(())
    }

    /// Some sectors of the writes that were under way have reached the disk of a dead node, or all.
    fn tear_log_writes(&mut self, node: usize) {
        let (now, host) = (self.site.host.now, &mut self.site.host.hosts[node]);
        let before = host.dir.log.files.clone();
        host.dir.log.writes.clear();
        host.finish_log_write(now);
        // The dead store has learned that the writes are complete. What it makes of that has never happened.
        host.store.take_applied_entries();

        let eighths_lost = self.prng.below(5);
        for write in std::mem::take(&mut host.dir.log.writes) {
            let (old, file) = (&before[&segment_file_name(write.epoch)], host.dir.log.file(write.epoch));
            let sectors = (write.offset..write.offset + write.bytes).step_by(WAL_SECTOR_BYTES);
            let lost = Vec::from_iter(sectors.filter(|_| self.prng.chance(eighths_lost, 8)));
            lost.iter().for_each(|&at| file[at..][..WAL_SECTOR_BYTES].copy_from_slice(&old[at..][..WAL_SECTOR_BYTES]));
            self.report.torn_tails += u64::from((1..write.bytes / WAL_SECTOR_BYTES).contains(&lost.len()));
        }
    }

    pub(super) fn start(&mut self, node: usize) -> Result<(), String> {
        self.note(|| format!("node {node} starts"));
        let host = &mut self.site.host;
        // The tickets of a gateway begin at the time of its start.
        host.now = host.now.plus(10_000);
        host.down.remove(&node);
        let (dir, clock) = (std::mem::take(&mut host.hosts[node].dir), host.hosts[node].own_clock);
        host.restart_from(node, dir).map_err(|error| format!("node {node} does not start: {error}"))?;
        host.hosts[node].own_clock = clock;
        let shards = host.hosts[node].store.status().shards;
        self.report.started_from_checkpoint += shards.iter().filter(|one| one.checkpoint_index.0 > 0).count() as u64;
        self.site.watch(node);
        self.check_node(node)
    }
}
