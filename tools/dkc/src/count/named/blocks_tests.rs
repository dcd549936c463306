//! Tests runs of one named session against a model of the cluster. Runs are killed at every step, two run at the same
//! time, and their input is the same, grown, changed or shorter. In every case, exactly one input is counted, and once.

use super::blocks::{Block, BlockAction, Blocks, Digest, EarlierRuns, InputEnd};
use dkc::client::batch::Batch;
use dkc::types::ids::Sequence;
use dkc::types::prng::Prng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const BLOCK_KEYS: usize = 2;
/// Blocks that a run sends ahead of its first one without an answer.
const WINDOW: u64 = 3;
const SHARDS: usize = 2;

/// The keys of an input. Each occurs once, so that anything counted twice shows.
type Input = Vec<u8>;

/// A shard's deduplication state of one session.
#[derive(Default)]
struct Window {
    epoch: u32,
    floor: u64,
    digests: BTreeMap<u64, Digest>,
}

#[derive(Default)]
struct Shard {
    windows: BTreeMap<u32, Window>,
    counts: BTreeMap<u8, u32>,
}

/// The registry's entry of the only session name.
#[derive(Clone, Copy, Default)]
struct Name {
    session: u32,
    epoch: u32,
    is_open: bool,
    progress: u64,
    digest: Digest,
    is_complete: bool,
}

#[derive(Default)]
struct Cluster {
    name: Name,
    shards: [Shard; SHARDS],
}

#[derive(Debug, PartialEq, Eq)]
struct Taken;

impl Cluster {
    fn open(&mut self) -> (Name, bool) {
        let resumed = self.name.is_open;
        if self.name.is_complete {
            return (self.name, false);
        }
        if resumed {
            self.name.epoch += 1;
        } else {
            self.name = Name { session: self.name.session + 1, epoch: 1, is_open: true, ..self.name };
        }
        (self.name, resumed)
    }

    fn close(&mut self, run: &Name, progress: u64, digest: Digest, is_complete: bool) -> Result<(), Taken> {
        if (run.session, run.epoch) != (self.name.session, self.name.epoch) || !self.name.is_open {
            return Err(Taken);
        }
        self.name = Name { progress, digest, is_complete, is_open: false, ..self.name };
        Ok(())
    }

    fn window(&mut self, shard: usize, run: &Name) -> Result<&mut Window, Taken> {
        let window = self.shards[shard].windows.entry(run.session).or_default();
        if run.epoch < window.epoch {
            return Err(Taken);
        }
        window.epoch = run.epoch;
        Ok(window)
    }

    /// Sends a shard its part of a block.
    fn count(&mut self, shard: usize, run: &Name, block: &Block, low_water: u64) -> Result<(), Taken> {
        let window = self.window(shard, run)?;
        window.floor = window.floor.max(low_water);
        let number = block.number.0;
        assert!(number > window.floor, "a run sends nothing that it has the answer to");
        if let Some(digest) = window.digests.get(&number) {
            assert_eq!(*digest, block.digest, "compared before it was sent");
            return Ok(());
        }
        window.digests.insert(number, block.digest);
        for key in part(block, shard) {
            *self.shards[shard].counts.entry(key).or_default() += 1;
        }
        Ok(())
    }

    fn counted(&self) -> BTreeSet<u8> {
        let counts = self.shards.iter().flat_map(|shard| &shard.counts);
        counts.inspect(|(key, count)| assert_eq!(**count, 1, "key {key} counted once")).map(|(key, _)| *key).collect()
    }
}

/// The keys of a block that belong to a shard.
fn part(block: &Block, shard: usize) -> impl Iterator<Item = u8> {
    block.batch.keys().iter().map(|key| key[0]).filter(move |key| usize::from(*key) % SHARDS == shard)
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Ending {
    /// This many keys from the beginning are counted, by this run or earlier ones.
    Counted(usize),
    /// The input differs from that of earlier runs.
    Refused,
    /// Another run has opened the session.
    Taken,
}

enum Stage {
    Opening,
    /// Asks each shard how far earlier runs came.
    Attaching {
        next_shard: usize,
    },
    Sending,
    /// The session became too old and was closed. The next one is opened.
    Renewing,
    Ended(Ending),
}

/// A run. Each step is one interaction with the cluster.
struct Run {
    input: Input,
    name: Name,
    known: EarlierRuns,
    stage: Stage,
    blocks: Blocks,
    /// Number of keys that were read from the input.
    read: usize,
    /// Where the input of earlier runs ended, once that was noticed.
    cut: Option<usize>,
    /// Blocks in flight or waiting to be sent, each with the shards that have not answered.
    waiting: VecDeque<(Block, Vec<usize>)>,
    low_water: u64,
    has_sent: bool,
    /// The session is too old: wait for what was sent, then open another one.
    is_old: bool,
}

impl Run {
    fn new(input: &[u8]) -> Run {
        Run {
            input: input.to_vec(),
            name: Name::default(),
            known: EarlierRuns::default(),
            stage: Stage::Opening,
            blocks: Blocks::new(EarlierRuns::default()),
            read: 0,
            cut: None,
            waiting: VecDeque::new(),
            low_water: 0,
            has_sent: false,
            is_old: false,
        }
    }

    fn ending(&self) -> Option<&Ending> {
        if let Stage::Ended(ending) = &self.stage { Some(ending) } else { None }
    }

    fn step(&mut self, cluster: &mut Cluster, prng: &mut Prng) {
        match self.stage {
            Stage::Opening => self.open(cluster),
            Stage::Attaching { next_shard } => self.attach(cluster, next_shard),
            Stage::Sending => self.send(cluster, prng),
            Stage::Renewing => self.renew(cluster),
            Stage::Ended(_) => {}
        }
    }

    fn open(&mut self, cluster: &mut Cluster) {
        if cluster.name.is_complete {
            // All that is left is to compare the input.
            self.name = cluster.name;
        } else {
            let (name, resumed) = cluster.open();
            self.name = name;
            self.stage = Stage::Attaching { next_shard: if resumed { 0 } else { SHARDS } };
        }
        let Name { progress, digest, is_complete, .. } = self.name;
        self.known = EarlierRuns { settled: Sequence(progress), last: Sequence(progress), digest, is_complete };
        if is_complete || matches!(self.stage, Stage::Attaching { next_shard: SHARDS }) {
            self.begin();
        }
    }

    fn attach(&mut self, cluster: &mut Cluster, shard: usize) {
        let Ok(window) = cluster.window(shard, &self.name) else {
            self.stage = Stage::Ended(Ending::Taken);
            return;
        };
        self.known.settled = self.known.settled.max(Sequence(window.floor));
        if let Some((&number, &digest)) = window.digests.last_key_value()
            && Sequence(number) > self.known.last
        {
            (self.known.last, self.known.digest) = (Sequence(number), digest);
        }
        self.stage = Stage::Attaching { next_shard: shard + 1 };
        if shard + 1 == SHARDS {
            self.begin();
        }
    }

    fn begin(&mut self) {
        assert!(self.known.settled <= self.known.last && self.known.last.0 <= self.known.settled.0 + WINDOW);
        self.blocks = Blocks::new(self.known);
        self.low_water = self.known.settled.0;
        self.stage = Stage::Sending;
    }

    /// Reads until there is something to send. Then one shard counts its part of a block, or the run ends.
    fn send(&mut self, cluster: &mut Cluster, prng: &mut Prng) {
        self.is_old |= self.has_sent && prng.chance(1, 20);
        while !self.is_old && self.cut.is_none() && self.waiting.len() < WINDOW as usize && self.read < self.input.len()
        {
            let keys = &self.input[self.read..self.input.len().min(self.read + BLOCK_KEYS)];
            let mut batch = Batch::new();
            keys.iter().for_each(|key| batch.push(&[*key], 1).expect("it has room"));
            let (blocks, taken) = match self.blocks.take(batch) {
                BlockAction::Wait => (Vec::new(), keys.len()),
                BlockAction::Send(blocks) => (blocks, keys.len()),
                BlockAction::Grown(blocks, taken) => {
                    self.cut = Some(self.read + taken);
                    (blocks, taken)
                }
                BlockAction::Changed => return self.refuse(),
            };
            self.read += taken;
            self.waiting.extend(blocks.into_iter().map(|block| {
                let shards = (0..SHARDS).filter(|&shard| part(&block, shard).next().is_some()).collect();
                (block, shards)
            }));
        }
        if self.waiting.is_empty() {
            let rests = self.is_old && self.cut.is_none() && self.read < self.input.len();
            return if rests { self.leave(cluster) } else { self.end(cluster) };
        }
        // Any part of any block in the window may arrive next.
        let within = |(block, _): &&(Block, Vec<usize>)| block.number.0 <= self.low_water + WINDOW;
        let open: Vec<usize> = (0..self.waiting.iter().take_while(within).count())
            .filter(|&position| !self.waiting[position].1.is_empty())
            .collect();
        let position = open[prng.below(open.len() as u64) as usize];
        let (block, shards) = &mut self.waiting[position];
        let shard = shards.swap_remove(prng.below(shards.len() as u64) as usize);
        self.has_sent = true;
        if cluster.count(shard, &self.name, block, self.low_water) == Err(Taken) {
            self.stage = Stage::Ended(Ending::Taken);
        }
        while let Some((block, _)) = self.waiting.pop_front_if(|(_, shards)| shards.is_empty()) {
            self.low_water = block.number.0;
        }
    }

    /// Closes the session in the middle of the input.
    fn leave(&mut self, cluster: &mut Cluster) {
        let InputEnd::Whole(number, digest) = self.blocks.end() else {
            unreachable!("something was sent, and answered")
        };
        let left = cluster.close(&self.name, number.0, digest, false);
        self.stage = if left.is_ok() { Stage::Renewing } else { Stage::Ended(Ending::Taken) };
        self.is_old = false;
    }

    /// Continues under a new session, unless another run has opened the name meanwhile.
    fn renew(&mut self, cluster: &mut Cluster) {
        let (name, resumed) = cluster.open();
        let is_ours = !resumed && (name.progress, name.is_complete) == (self.low_water, false);
        self.name = name;
        self.stage = if is_ours { Stage::Sending } else { Stage::Ended(Ending::Taken) };
    }

    fn end(&mut self, cluster: &mut Cluster) {
        let closed = match self.blocks.end() {
            InputEnd::Shorter => return self.refuse(),
            InputEnd::AlreadyCounted => Ok(()),
            InputEnd::Whole(Sequence(0), _) => cluster.close(&self.name, 0, Digest::default(), false),
            InputEnd::Whole(number, digest) => cluster.close(&self.name, number.0, digest, true),
        };
        let counted = Ending::Counted(self.cut.unwrap_or(self.input.len()));
        self.stage = Stage::Ended(if closed.is_ok() { counted } else { Ending::Taken });
    }

    fn refuse(&mut self) {
        assert!(!self.has_sent, "compared before anything was sent");
        self.stage = Stage::Ended(Ending::Refused);
    }

    /// Checks the result that a finished run reports.
    fn check(&self, cluster: &Cluster) {
        let counted = cluster.counted();
        if let Some(Ending::Counted(keys)) = self.ending() {
            assert_eq!(counted, self.input[..*keys].iter().copied().collect(), "of {:?}", self.input);
        }
    }
}

/// Variants of one input, as later runs under the same name might have. The first is the original.
fn inputs() -> Vec<Input> {
    let whole: Input = (1..=9).collect();
    let changed = |position: usize| {
        let mut input = whole.clone();
        input[position] += 100;
        input
    };
    let grown = |by: u8| (1..=9 + by).collect();
    vec![
        whole.clone(),
        grown(1),
        grown(4),
        whole[..7].to_vec(),
        whole[..4].to_vec(),
        changed(0),
        changed(5),
        changed(8),
    ]
}

/// Executes a run until it ends or is killed.
fn run(cluster: &mut Cluster, input: &[u8], steps_max: usize, prng: &mut Prng) -> Option<Ending> {
    let mut run = Run::new(input);
    for _ in 0..steps_max {
        run.step(cluster, prng);
        run.check(cluster);
        if let Some(ending) = run.ending() {
            return Some(ending.clone());
        }
    }
    None
}

/// Runs each input again. One of them is counted, and further runs change nothing.
fn check_that_one_is_counted(cluster: &mut Cluster, inputs: &[&Input], prng: &mut Prng) {
    let endings: Vec<Option<Ending>> = inputs.iter().map(|input| run(cluster, input, usize::MAX, prng)).collect();
    assert!(endings.iter().any(|ending| matches!(ending, Some(Ending::Counted(_)))), "{endings:?}");
    let counted = cluster.counted();
    for input in inputs {
        run(cluster, input, usize::MAX, prng);
        assert_eq!(cluster.counted(), counted, "what is through stays so");
    }
}

#[test]
fn runs_killed_at_every_step_count_one_input_once() {
    let (inputs, mut prng) = (inputs(), Prng::new(1));
    for first in &inputs {
        for second in &inputs {
            for (first_steps, second_steps) in (0..16).flat_map(|first| [0, 2, 5, 9, 15].map(|second| (first, second)))
            {
                let mut cluster = Cluster::default();
                run(&mut cluster, first, first_steps, &mut prng);
                run(&mut cluster, second, second_steps, &mut prng);
                check_that_one_is_counted(&mut cluster, &[first, second], &mut prng);
            }
        }
    }
}

#[test]
fn two_runs_at_a_time_count_one_input_once() {
    let inputs = inputs();
    for seed in 0..2_000 {
        let prng = &mut Prng::new(seed);
        let mut cluster = Cluster::default();
        let pick = |prng: &mut Prng| &inputs[prng.below(inputs.len() as u64) as usize];
        let (first, second) = (pick(prng), pick(prng));
        let mut runs = [Run::new(first), Run::new(second)];
        for _ in 0..prng.below(40) {
            let run = &mut runs[prng.below(2) as usize];
            run.step(&mut cluster, prng);
            run.check(&cluster);
        }
        check_that_one_is_counted(&mut cluster, &[first, second], prng);
    }
}

#[test]
fn a_grown_input_is_recognized_and_a_shortened_or_changed_one_is_refused() {
    let (mut cluster, prng) = (Cluster::default(), &mut Prng::new(1));
    let inputs = inputs();
    assert_eq!(run(&mut cluster, &inputs[0], usize::MAX, prng), Some(Ending::Counted(9)));
    assert_eq!(run(&mut cluster, &inputs[2], usize::MAX, prng), Some(Ending::Counted(9)), "four more are not counted");
    assert_eq!(run(&mut cluster, &inputs[3], usize::MAX, prng), Some(Ending::Refused), "shorter");
    assert_eq!(run(&mut cluster, &inputs[7], usize::MAX, prng), Some(Ending::Refused), "its last key is another");
}
