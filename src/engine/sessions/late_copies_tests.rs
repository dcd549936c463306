//! Runs a named job against the session registry and one shard, over a network that loses, repeats and delays every
//! message. The clients crash between any two steps.

use crate::sessions::registry::{Registered, SessionRegistry};
use crate::sessions::window::{Attachment, Decision, DedupTable};
use dkc_testkit::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Index, NameVersion, OpeningId, Sequence, SessionEpoch, SessionId};
use dkc_types::prng::Prng;
use dkc_types::session::{InputProgress, RequestSeq};

const JOB: &[u8] = b"job";

/// Requests that the job's whole input takes.
const INPUT: u64 = 5;

#[derive(Clone, Copy, Debug)]
enum Message {
    Open(OpeningId),
    Attach(SessionId, SessionEpoch),
    Increment(RequestSeq),
    Close(SessionId, SessionEpoch, Sequence),
    Forget(NameVersion),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    Registered(Registered),
    Attached(Attachment),
    Counted,
    Refused(ErrorCode),
}

struct World {
    prng: Prng,
    registry: SessionRegistry,
    shard: DedupTable,
    index: Index,
    /// Every message that was ever sent. Copies of it may arrive at any time.
    sent: Vec<Message>,
    /// Session and number of each request that was counted.
    counted: Vec<(SessionId, Sequence)>,
    last: SessionId,
    /// The name was forgotten after these sessions. What they have counted may count again.
    forgotten_up_to: SessionId,
    /// Whether the user has asked to forget the name, got no answer, and not run the job since.
    is_forgetting: bool,
}

impl World {
    fn new(seed: u64) -> World {
        let mut registry = SessionRegistry::default();
        registry.raise_level(FormatLevel::NEWEST);
        World {
            prng: Prng::new(seed),
            registry,
            shard: DedupTable::default(),
            index: Index(0),
            sent: Vec::new(),
            counted: Vec::new(),
            last: SessionId::NONE,
            forgotten_up_to: SessionId::NONE,
            is_forgetting: false,
        }
    }

    fn arrive(&mut self, message: Message) -> Reply {
        self.index = self.index.next();
        match message {
            Message::Open(opening) => {
                let registered = self.registry.open_named(JOB, opening, true);
                if let Registered::Opened { session, .. } = registered {
                    self.last = self.last.max(session);
                }
                Reply::Registered(registered)
            }
            Message::Attach(session, epoch) => {
                self.shard.attach(session, epoch).map_or_else(Reply::Refused, Reply::Attached)
            }
            Message::Increment(stamp) => match self.shard.decide(&stamp, stamp.sequence.0, self.index, 0, 1) {
                Decision::Apply => {
                    self.counted.push((stamp.session, stamp.sequence));
                    Reply::Counted
                }
                Decision::Repeat => Reply::Counted,
                Decision::Refuse(code) => Reply::Refused(code),
            },
            Message::Close(session, epoch, progress) => {
                let input = InputProgress { digest: progress.0, is_complete: progress.0 == INPUT };
                Reply::Registered(self.registry.close_and_free_slot(session, epoch, progress, Some(input)))
            }
            Message::Forget(version) => {
                let registered = self.registry.forget(JOB, version);
                if self.is_forgetting && registered == (Registered::Forgotten { was_known: true }) {
                    self.forgotten_up_to = self.last;
                }
                Reply::Registered(registered)
            }
        }
    }

    /// Late copies arrive, and the shard may learn which sessions have ended.
    fn pass_time(&mut self) {
        while !self.sent.is_empty() && self.prng.chance(1, 2) {
            let late = self.sent[self.prng.below(self.sent.len() as u64) as usize];
            self.arrive(late);
        }
        if self.prng.chance(1, 4) {
            self.shard.end(&self.registry.ended_after(SessionId::NONE, usize::MAX).0);
        }
    }

    /// Sends a message until it is answered. `None`: the client has crashed before that.
    fn ask(&mut self, message: Message) -> Option<Reply> {
        loop {
            self.sent.push(message);
            self.pass_time();
            let is_lost = self.prng.chance(1, 5);
            let reply = (!is_lost).then(|| self.arrive(message));
            self.pass_time();
            if self.prng.chance(1, 15) {
                return None;
            }
            if reply.is_some() && !self.prng.chance(1, 5) {
                return reply;
            }
        }
    }

    /// Runs the job. It counts all of its input, or at first only a part of it. `Some` if it was told that all is
    /// counted.
    fn run(&mut self) -> Option<()> {
        let opening = OpeningId(self.prng.bits() | 1);
        let Reply::Registered(registered) = self.ask(Message::Open(opening))? else { return None };
        self.is_forgetting = false;
        let (session, epoch, progress, resumed) = match registered {
            Registered::Opened { session, epoch, progress, resumed, .. } => (session, epoch, progress, resumed),
            Registered::Complete { .. } => return Some(()),
            _ => return None,
        };
        let mut before = Attachment::default();
        if resumed {
            let Reply::Attached(attachment) = self.ask(Message::Attach(session, epoch))? else { return None };
            before = attachment;
        }
        let answered = progress.max(before.floor);
        let until = (answered.0 + self.prng.below(INPUT - answered.0 + 1)).max(before.reached.0);
        for number in answered.0 + 1..=until {
            let (sequence, acked_up_to) = (Sequence(number), Sequence(number - 1));
            let stamp = RequestSeq { session, epoch, sequence, acked_up_to };
            if self.ask(Message::Increment(stamp))? != Reply::Counted {
                return None;
            }
        }
        let closed = self.ask(Message::Close(session, epoch, Sequence(until)))?;
        (until == INPUT && closed == Reply::Registered(Registered::Closed)).then_some(())
    }

    fn forget(&mut self) -> Option<()> {
        self.is_forgetting = true;
        if let Reply::Registered(Registered::NameVersion(version)) = self.ask(Message::Forget(NameVersion(0)))? {
            self.ask(Message::Forget(version))?;
        }
        self.is_forgetting = false;
        Some(())
    }
}

fn every_input_counts_once_until_its_name_is_forgotten() {
    let (mut completed, mut forgotten) = (0, 0);
    for seed in 0..400 {
        let mut world = World::new(seed);
        for _ in 0..30 {
            if world.prng.chance(1, 6) {
                forgotten += u32::from(world.forget().is_some());
            } else if world.run().is_some() {
                completed += 1;
                for number in 1..=INPUT {
                    let of_now = world.counted.iter().filter(|(session, _)| *session > world.forgotten_up_to);
                    let times = of_now.filter(|(_, sequence)| sequence.0 == number).count();
                    assert_eq!(times, 1, "request {number} of seed {seed}");
                }
            }
            world.pass_time();
        }
    }
    assert!(completed > 1_000 && forgotten > 500, "{completed} complete runs, {forgotten} forgotten names");
}

#[test]
fn late_copies_never_make_a_named_job_count_twice() {
    every_input_counts_once_until_its_name_is_forgotten();
    mutant::assert_caught("late-copies-forget-names", every_input_counts_once_until_its_name_is_forgotten);
}
