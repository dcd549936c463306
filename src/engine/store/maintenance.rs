//! Background maintenance of replicas: the order in which a leader's periodic tasks run, and the inputs that each gets.

use crate::store::Store;
use crate::store::budget::Job;
use crate::store::counting::checks::AppliedCheck;
use crate::store::counting::expiry::SweepConditions;
use crate::store::health::followers::Followers;
use crate::store::replica::Replica;
use crate::store::shutdown::Shutdown;
use dkc_mutant::mutant;
use dkc_types::cluster::Placement;
use dkc_types::ids::{Micros, ShardId};
use dkc_types::limits::ENTRY_BYTES_TARGET;

/// A sweep visits this many keys in one unit of work: it reads only their deadlines.
const SWEEP_VISITS_PER_UNIT: usize = 16;
/// The work of deleting a key that a sweep has named.
const SWEPT_KEY_WORK: usize = 2;
/// The search for expired periods, or for a table with due keys, passes this many tables in one unit of work.
const PASSED_TABLES_PER_UNIT: usize = 4;

impl Store {
    /// Runs the periodic maintenance of a replica, or queues it if the budget is spent. The timers of many shards may
    /// be due together.
    pub(super) fn maintain_or_queue(&mut self, position: usize) {
        let replica = &mut self.replicas[position];
        replica.is_maintenance_due = !self.budget.allows(Job::Sweeps);
        if replica.is_maintenance_due {
            return self.schedule.queue_sweep(replica);
        }
        let led = if replica.group.is_leader() { replica.machine.counting() } else { None };
        let tables = led.map_or(0, |shard| shard.tables.table_count());
        self.run_maintenance(position);
        self.budget.charge(Job::Sweeps, tables / PASSED_TABLES_PER_UNIT);
    }

    /// The periodic tasks of a replica. Most of them are for a leader: it proposes what is due, and then moves
    /// replicas or its leadership to where they should be.
    fn run_maintenance(&mut self, position: usize) {
        // The cache for lagging followers shrinks when the counters have grown.
        self.set_cache(position);
        let probes = self.health.probes(self.now, &self.cluster);
        self.send_all(probes);
        let replica = &mut self.replicas[position];
        replica.expire_proposals(self.now, &mut self.output.replies);
        if replica.is_in_dispute() {
            replica.review_suspicion(&self.cluster);
        }
        if !replica.group.is_leader() {
            return replica.query_membership(self.now, &self.cluster, &mut self.output.peers);
        }

        // A leader that cannot replicate cannot transfer its leadership either: no successor would get the log.
        replica.commits.observe(self.now, &replica.group);
        self.health.watch_followers(self.now, self.latencies.timing(), replica);
        if self.followers(&self.replicas[position]).need_another_leader() {
            return self.replicas[position].group.step_down(self.now, &mut self.effects);
        }
        if self.replicas[position].checks.is_quarantined {
            return self.transfer_to_successor(position);
        }

        self.announce_leader(position);
        let time = self.clock.at(self.now, &self.cluster);
        let replica = &mut self.replicas[position];
        // The expiry was refused if leadership was being transferred, and the shard may have applied nothing since.
        replica.propose_expiry(self.sessions.expired_up_to, &mut self.effects);
        if mutant!("list-before-the-expiry") {
            replica.propose_namespaces(time, &mut self.effects);
        }
        // In this order, because a new list voids a deletion that follows it.
        if let Some(shard) = replica.machine.counting_mut() {
            replica.namespace_proposals.propose_expired_periods(time, &mut replica.group, shard, &mut self.effects);
            replica.id_sweeper.tick(time, &mut shard.tables);
            replica.hold_sweeper.tick(self.now, &shard.tables);
        }
        replica.propose_namespaces(time, &mut self.effects);
        if self.shutdown.is_some() {
            return self.transfer_to_successor(position);
        }
        self.run_checks(position);

        // A store with a full disk, or on a drained or sick node, hands over to any store that is better off.
        if self.followers(&self.replicas[position]).has_fitter_successor() {
            self.transfer_to_successor(position);
        } else {
            self.step_membership(position);
            let preferred = self.membership.preferred_leader(self.cluster.map(), &self.replicas[position]);
            let to = preferred.and_then(|at| self.followers(&self.replicas[position]).preferred_successor(at));
            // Refused only if a transfer is under way or not possible now. The next maintenance tries again.
            if to.is_some_and(|to| self.replicas[position].group.transfer(self.now, to).is_ok()) {
                self.replicas[position].note_leader_transfer(self.now);
            }
        }

        if self.replicas[position].shard == ShardId::META {
            self.sessions.announce(self.now, &self.cluster, &mut self.replicas[position], &mut self.output);
        }
    }

    /// Transfers leadership of a group to its best successor, if there is one.
    fn transfer_to_successor(&mut self, position: usize) {
        if let Some(to) = self.followers(&self.replicas[position]).successor() {
            let _ = self.replicas[position].group.transfer(self.now, to);
            if let Some(shutdown) = &mut self.shutdown {
                shutdown.note_transfer(self.replicas[position].shard);
            }
        }
    }

    /// Accepts no increments from other nodes, and transfers leadership to other stores.
    pub(super) fn drain(&mut self, until: Micros) {
        self.shutdown.get_or_insert(Shutdown::new(self.now, until, self.latencies.timing()));
        for position in 0..self.replicas.len() {
            if self.replicas[position].has_peers() && self.replicas[position].group.is_leader() {
                self.transfer_to_successor(position);
                self.handle_effects(position);
            }
        }
    }

    /// Notes where a shard's replicas should be. The shard's leader begins to move them. Any other replica only
    /// remembers it: it may have to go on as the next leader.
    pub(super) fn relocate(&mut self, shard: ShardId, placement: Placement) {
        let Some(position) = self.position_of(shard) else { return };
        if self.membership.place(shard, placement) {
            self.replicas[position].end_transfer_pause();
        }
        self.step_membership(position);
        self.handle_effects(position);
    }

    /// As a leader: changes the group's membership by one step towards its placement. The next step follows as soon as
    /// this step is committed. If it has to wait for a replica, the next maintenance tries again.
    pub(super) fn step_membership(&mut self, position: usize) {
        if let Some(change) = self.membership.next_change(self.followers(&self.replicas[position])) {
            let group = &mut self.replicas[position].group;
            // Refused while another change is under way.
            let _ = group.change(self.now, &change, group.configuration().0, &mut self.effects);
        }
    }

    /// The followers of a replica here.
    pub(super) fn followers<'a>(&'a self, leader: &'a Replica) -> Followers<'a> {
        Followers {
            now: self.now,
            leader,
            latencies: &self.latencies,
            disks: &self.disk_health,
            health: &self.health,
            cluster: &self.cluster,
        }
    }

    /// Announces a leader here, if it is still new.
    pub(super) fn announce_leader(&mut self, position: usize) {
        let replica = &self.replicas[position];
        let message = self.announcements.announce(self.now, &self.cluster, replica, &mut self.output.peers);
        self.send_all(message);
    }

    /// Runs the queued maintenance, and a slice of each sweep that is due, as far as the budget allows.
    pub(super) fn run_sweeps(&mut self) {
        while self.budget.allows(Job::Sweeps)
            && let Some(shard) = self.schedule.next_sweep()
        {
            let Some(position) = self.position_of(shard) else { continue };
            self.replicas[position].is_sweep_queued = false;
            if self.replicas[position].is_maintenance_due {
                // A sweep that is due, too, gets a timer again.
                self.maintain_or_queue(position);
                self.handle_effects(position);
                continue;
            }

            let counting = self.replicas[position].machine.counting();
            let tables = counting.map_or(0, |shard| shard.tables.expiring_table_count());
            let scanned_before = self.sweeps.scanned_keys;
            let named_before = self.sweeps.keys;
            self.run_sweep(position);
            self.handle_effects(position);

            // Sweeps also pay for their entries. Otherwise many shards would fill the backlog with them.
            let scanned = (self.sweeps.scanned_keys - scanned_before) as usize;
            let named = (self.sweeps.keys - named_before) as usize;
            self.budget
                .charge(Job::Sweeps, (scanned + named) / SWEEP_VISITS_PER_UNIT + tables / PASSED_TABLES_PER_UNIT);
            self.budget.bill(Job::Sweeps, named * SWEPT_KEY_WORK);
        }
    }

    /// Runs one slice of each sweep of a replica that is due.
    fn run_sweep(&mut self, position: usize) {
        let replica = &mut self.replicas[position];
        replica.update_jumps(self.clock.at(self.now, &self.cluster));
        let is_over_quota = |namespace| self.quotas.is_over(self.now, replica, namespace);
        let conditions = SweepConditions {
            time: self.clock.at(self.now, &self.cluster),
            is_readable: replica.is_readable(),
            is_blocked: replica.is_sweep_blocked(self.now, &self.wal, &self.disk_health),
            is_stopping: self.shutdown.is_some(),
            is_memory_full: self.memory.is_full(self.config.memory_bytes_max)
                || (self.quotas.is_any_reached() && mutant!("quotas-end-the-clock-guard")),
            are_ids_over_quota: replica.id_sweeper.next_namespace().is_some_and(is_over_quota),
            is_read_only: self.wal.read_only().is_some() && !replica.has_peers(),
            log_can_grow: self.wal.can_grow(),
            log_accepts: &|bytes| self.wal.accepts(bytes),
            record_bytes_max: self.wal.record_bytes_max(),
            accepted_bytes: replica.accepted_bytes().all,
        };

        let Some(shard) = replica.machine.counting_mut() else { return };
        if replica.id_sweeper.run_at.is_some_and(|at| at <= self.now) {
            replica.id_sweeper.run(&conditions, &mut self.sweeps, &mut replica.group, &shard.tables, &mut self.effects);
        }
        if replica.hold_sweeper.run_at.is_some_and(|at| at <= self.now) {
            replica.hold_sweeper.run(&conditions, &mut replica.group, &shard.tables, &mut self.effects);
        }
        if replica.sweeper.run_at.is_some_and(|at| at <= self.now) {
            replica.sweeper.run(&conditions, &mut self.sweeps, &mut replica.group, shard, &mut self.effects);
            self.memory.update(replica);
            self.resume_reads(position);
        }
    }

    /// As a leader: proposes the verdicts and the replica check that are due.
    pub(super) fn run_checks(&mut self, position: usize) {
        let now = self.now;
        let pass_micros = self.config.scrub_every_micros;
        let is_disk_full = self.is_disk_full();
        let replica = &mut self.replicas[position];
        let effects = &mut self.effects;
        let events = &mut self.output.events;
        let dispute = replica.is_in_dispute().then(|| replica.dispute()).flatten();
        let is_on = (pass_micros > 0 || dispute.is_some()) && replica.group.has_applied_own_term();
        if !is_on {
            return;
        }

        let Some(shard) = replica.machine.counting() else { return };
        let Some(due_at) = replica.checks.tick(now, pass_micros, dispute.is_some(), &mut replica.group, effects) else {
            return;
        };

        // Without room, the next maintenance tries again.
        let has_room = || !is_disk_full && self.wal.accepts(ENTRY_BYTES_TARGET.min(self.wal.record_bytes_max()));
        if now < due_at {
            replica.maintenance_at = replica.maintenance_at.min(due_at);
        } else if has_room() && replica.has_peers() && shard.is_consistent() {
            let (range, has_pass_ended) = match dispute {
                Some(dispute) => (dispute.range, false),
                None => shard.next_check(replica.range(), self.config.page_keys_max),
            };
            events.extend(replica.checks.propose(now, range, has_pass_ended, &mut replica.group, effects));
        }
    }

    /// Sends the checksums of the entries that a replica has applied, and begins its quarantine.
    #[cold]
    pub(super) fn handle_applied_checks(&mut self, position: usize) {
        for applied in std::mem::take(&mut self.replicas[position].checks.applied) {
            match applied {
                AppliedCheck::Summed(index, range, sum) => {
                    let replica = &mut self.replicas[position];
                    let sum = match replica.machine.counting() {
                        Some(shard) if mutant!("sums-include-later-entries") => shard.sum_range(range, replica.range()),
                        _ => sum,
                    };
                    replica.send_checksum(
                        (&self.config, &self.cluster),
                        index,
                        sum,
                        &mut self.effects,
                        &mut self.output,
                    );
                }
                AppliedCheck::DisputeChanged => self.replicas[position].review_suspicion(&self.cluster),
                AppliedCheck::Quarantined => {
                    self.redirect_reads(position);
                    let replica = &mut self.replicas[position];
                    while replica.scans.deadline().is_some() {
                        replica.end_idlest_scan();
                    }
                    self.memory.update(replica);
                    // A leader hands over in its maintenance.
                    replica.maintenance_at = self.now;
                }
            }
        }
    }
}
