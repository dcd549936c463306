//! Counters and violations of runs of the Raft core.

use std::fmt;

/// What a run did, in numbers. They can be added up over runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Steps, including those after the faults were healed.
    pub steps: u64,
    /// Starts of stores.
    pub starts: u64,
    /// Crashes of stores.
    pub crashes: u64,
    /// How often a replica became leader.
    pub elections: u64,
    /// How often a leader stepped down.
    pub depositions: u64,
    /// The highest term.
    pub term_max: u64,
    /// Entries appended, by all replicas.
    pub entries: u64,
    /// Entries applied, by all replicas.
    pub applied: u64,
    /// Truncations of logs.
    pub truncations: u64,
    /// Log writes.
    pub writes: u64,
    /// Calls of `Group::tick`.
    pub ticks: u64,
    /// Reads answered.
    pub reads: u64,
    /// Partitions.
    pub cuts: u64,
    /// Checkpoints made.
    pub checkpoints: u64,
    /// Checkpoints installed.
    pub installs: u64,
    /// Configuration changes begun.
    pub changes: u64,
    /// Replicas added.
    pub added: u64,
    /// Leadership transfers begun.
    pub transfers: u64,
    /// Digest of the visible state. Equal runs have equal digests.
    pub digest: u64,
}

impl Report {
    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Report) {
        let digest = self.digest ^ other.digest;
        let term_max = self.term_max.max(other.term_max);
        for ((_, mine), (_, others)) in self.fields().into_iter().zip(other.clone().fields()) {
            *mine += *others;
        }
        (self.digest, self.term_max) = (digest, term_max);
    }

    fn fields(&mut self) -> [(&'static str, &mut u64); 17] {
        [
            ("steps", &mut self.steps),
            ("starts", &mut self.starts),
            ("crashes", &mut self.crashes),
            ("elections", &mut self.elections),
            ("depositions", &mut self.depositions),
            ("entries appended", &mut self.entries),
            ("entries applied", &mut self.applied),
            ("logs cut", &mut self.truncations),
            ("log writes", &mut self.writes),
            ("ticks", &mut self.ticks),
            ("reads answered", &mut self.reads),
            ("partitions", &mut self.cuts),
            ("checkpoints", &mut self.checkpoints),
            ("installations", &mut self.installs),
            ("changes", &mut self.changes),
            ("replicas added", &mut self.added),
            ("transfers", &mut self.transfers),
        ]
    }

    /// The counters by name. One that stays 0 shows that the simulation is too weak.
    pub fn event_counts(&mut self) -> impl Iterator<Item = (&'static str, u64)> {
        self.fields().into_iter().map(|(name, count)| (name, *count))
    }
}

/// A law that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The seed, if the run was made from one.
    pub seed: Option<u64>,
    /// The step at which it was noticed.
    pub step: u64,
    /// What is wrong.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(seed) = self.seed {
            write!(f, "core seed {seed} (to reproduce: dkc-sim core --seed {seed}), ")?;
        }
        write!(f, "step {}: {}", self.step, self.what)
    }
}
