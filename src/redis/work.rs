//! The work of a command in the cluster, and which commands can share a request.

use super::command_table::CommandQuery;
use super::counter::plan::Plan;
use super::event::{Event, Lookup};
use super::facts::{ConfigQuery, InfoQuery};
use super::keyspace::Keyspace;
use super::reply::{Effect, KeyResult, ReadKind};
use super::request::ID_OVERHEAD_BYTES;
use super::scores::NewScores;
use super::sorted_set::around::AroundMember;
use super::sorted_set::by_score::{ScoreCount, ScoreRange};
use super::sorted_set::trim::Trim;
use super::sorted_set::{MemberRank, RankRange};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::UnixSeconds;
use dkc_types::metering::{CREDIT_LASTS, Metering, refusal_in_limits};
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operation, Operations};
use dkc_types::reservation::EventAction;
use dkc_types::session::Credentials;
use dkc_types::throttle::Throttle;
use dkc_types::update::Update;
use dkc_types::user::Right;

/// The work of a command on its keys, or on their table.
#[derive(Debug)]
pub(super) enum Work {
    /// Adds to a count or a score.
    Add(i64),
    /// Conditional operations on one counter.
    Plan(Plan),
    /// Adds to a count, exactly once however often it is sent.
    Numbered {
        delta: i64,
        number: u64,
        credentials: Box<Credentials>,
    },
    /// Adds to a count once for each id, or changes the hold of an id.
    Event(Box<Event>),
    /// `DKC.LOOKUP`.
    Lookup(Box<Lookup>),
    /// `CL.THROTTLE`.
    Throttle(Throttle),
    /// `ZADD`.
    SetScores(NewScores),
    /// Reads counts, perhaps in the period of a time.
    Read(ReadKind, Option<UnixSeconds>),
    /// `ZREM`.
    Remove,
    /// `DEL` and `EXISTS`.
    Keyspace(Keyspace),
    /// Reads the highest counts, or the trending keys of the last seconds.
    Top {
        k: u32,
        last_seconds: Option<u32>,
    },
    /// Reads the number of keys, perhaps in the period of a time.
    Size(Option<UnixSeconds>),
    /// Reads the members from one position to another.
    Range(RankRange),
    Rank(MemberRank),
    /// `ZCOUNT`.
    Count(ScoreCount),
    /// Reads the members from one score to another.
    Scores(Box<ScoreRange>),
    /// `DKC.AROUND`.
    Around(AroundMember),
    /// Removes a range of members.
    Trim(Box<Trim>),
    /// A transaction on one member.
    Member(Box<MemberCommands>),
    /// Opens a session for numbered increments.
    OpenSession,
    /// Finds out whether a numbered increment was applied, and cancels it if not.
    Resolve {
        number: u64,
        credentials: Box<Credentials>,
    },
    Info(Box<InfoQuery>),
    Config(ConfigQuery),
    Commands(CommandQuery),
}

/// The commands of a transaction on one member. A [`Work::Plan`] among them has no key, like `PING`.
#[derive(Debug, Default)]
pub(super) struct MemberCommands {
    pub(super) commands: Vec<Work>,
    /// About how much memory they take.
    pub(super) bytes: usize,
}

/// A kind of write. Writes of one kind in a wave share a request, so they are applied in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SharedWrite {
    Update(Update),
    Operation,
    /// `ZADD`. With `XX` it does not wait for a missing set to be created, so that is another kind.
    Scores {
        creates: bool,
    },
    /// Events with this action, these bounds and this TTL. Each period has its own request.
    Events(EventAction, Update, Option<u32>),
}

impl Work {
    pub(super) fn delta(&self) -> i64 {
        match self {
            Work::Add(delta) | Work::Numbered { delta, .. } => *delta,
            Work::Event(event) => event.delta,
            _ => 0,
        }
    }

    /// Its event id and its time, if its request has a column of ids.
    pub(super) fn id(&self) -> Option<(&[u8], Option<UnixSeconds>)> {
        match self {
            Work::Event(event) => Some((&event.id, event.at)),
            Work::Lookup(lookup) => Some((&lookup.id, None)),
            _ => None,
        }
    }

    /// The bytes that its event id and its time take in a request.
    pub(super) fn id_bytes(&self) -> usize {
        self.id().map_or(0, |(id, _)| id.len() + ID_OVERHEAD_BYTES)
    }

    /// The time of its option `AT`, if it reads a sorted set.
    pub(super) fn read_time(&self) -> Option<UnixSeconds> {
        match self {
            Work::Read(_, at) | Work::Size(at) => *at,
            Work::Range(range) => range.at,
            Work::Rank(rank) => rank.at,
            Work::Count(count) => count.at,
            Work::Scores(range) => range.at,
            Work::Around(around) => around.at,
            _ => None,
        }
    }

    /// The distance from one of its keys to the next, in words. `ZADD` has scores between them.
    pub(super) fn words_per_key(&self) -> usize {
        if matches!(self, Work::SetScores(_)) { 2 } else { 1 }
    }

    /// Whether it can create a key.
    pub(super) fn creates(&self) -> bool {
        match self {
            Work::Add(_) | Work::Numbered { .. } | Work::Event(_) => true,
            Work::Plan(plan) => plan.operations().flatten().any(Case::creates),
            Work::Throttle(throttle) => throttle.creates() && !mutant!("throttles-sent-again-without-room"),
            Work::SetScores(scores) => scores.creates,
            Work::Member(commands) => commands.on_member().any(Work::creates),
            _ => false,
        }
    }

    /// Why it cannot run in a namespace with periods, if it cannot. The gateway would refuse all commands of its
    /// request.
    pub(super) fn refusal_with_periods(&self) -> Option<&'static str> {
        match self {
            Work::Plan(plan) if plan.operations().flatten().any(Case::sets_deadline) => Some(
                "ERR the namespace of this login has periods, so keys cannot have a TTL; they end with their period",
            ),
            Work::Throttle(_) => Some(
                "ERR the namespace of this login has periods, so it cannot have token buckets; use one without periods",
            ),
            Work::Top { last_seconds: Some(_), .. } => {
                Some("ERR the namespace of this login has periods, so it has no trending keys; leave out LAST")
            }
            _ => None,
        }
    }

    /// Why it cannot run on these keys in a namespace with a role in metering, if it cannot. The gateway would refuse
    /// all commands of its request.
    #[cold]
    pub(super) fn refusal_by_role<'a>(
        &self,
        role: Metering,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Option<&'static str> {
        if role == Metering::Limits {
            let mut operations = Operations::default();
            self.push_operations(keys, &mut operations);
            return refusal_in_limits(&operations, false);
        }
        let expires = match self {
            Work::Plan(plan) => plan.operations().flatten().any(Case::sets_deadline),
            work => matches!(work, Work::Throttle(_)),
        };
        expires.then_some(CREDIT_LASTS)
    }

    /// The kind of write that its first request is, if other commands can share that request.
    pub(super) fn shared_write(&self) -> Option<SharedWrite> {
        match self {
            Work::Add(_) => Some(SharedWrite::Update(Update::Add)),
            Work::Event(event) => Some(SharedWrite::Events(event.action, event.update, event.ttl_seconds)),
            Work::Remove => Some(SharedWrite::Update(Update::Delete)),
            Work::Plan(plan) if plan.writes => Some(SharedWrite::Operation),
            Work::Throttle(_) => Some(SharedWrite::Operation),
            Work::SetScores(scores) => Some(SharedWrite::Scores { creates: scores.creates }),
            Work::Member(commands) if commands.writes() => Some(SharedWrite::Scores { creates: self.creates() }),
            Work::Keyspace(keyspace) if keyspace.is_operation => Some(SharedWrite::Operation),
            _ => None,
        }
    }

    /// Adds its share of a `Call::Operate`.
    pub(super) fn push_operations<'a>(&self, keys: impl Iterator<Item = &'a [u8]>, operations: &mut Operations) {
        let always = |count| [Case::new(Guard::Always, count, DeadlineEffect::Keep)];
        match self {
            Work::Plan(plan) if plan.writes => {
                keys.for_each(|key| plan.operations().for_each(|cases| operations.push(key, cases)));
            }
            Work::Throttle(throttle) => keys.for_each(|key| operations.push_any(key, Operation::Throttle(*throttle))),
            Work::SetScores(scores) => scores.push_operations(keys, operations),
            Work::Member(commands) if commands.writes() => {
                keys.for_each(|key| commands.push_operations(key, operations));
            }
            Work::Add(delta) => keys.for_each(|key| operations.push(key, &always(CountEffect::Add(*delta)))),
            Work::Remove | Work::Keyspace(Keyspace { deletes: true, .. }) => {
                keys.for_each(|key| operations.push(key, &always(CountEffect::Delete)));
            }
            _ => keys.for_each(|key| operations.push(key, &[])),
        }
    }

    /// The result that its own call would have had. An operation reports the count before it.
    #[inline]
    pub(super) fn after_operation(&self, result: KeyResult) -> KeyResult {
        match self {
            Work::Add(delta) if result.was_taken() => KeyResult::of(ErrorCode::Ok, result.value.wrapping_add(*delta)),
            _ => result,
        }
    }

    /// How many results a request has for each of its keys.
    pub(super) fn results_per_key(&self) -> usize {
        match self {
            Work::Plan(plan) if plan.writes => plan.operations().len(),
            Work::Member(commands) if commands.writes() => commands.on_member().count(),
            _ => 1,
        }
    }

    /// Whether its reply, or that of the gateway, can be much longer than the command.
    pub(super) fn has_long_reply(&self) -> bool {
        self.reads_rows()
            || matches!(self, Work::Top { .. } | Work::Rank(_) | Work::Trim(_) | Work::Info(_) | Work::Commands(_))
    }

    /// Whether it only reads consecutive members of a sorted set.
    pub(super) fn reads_rows(&self) -> bool {
        matches!(self, Work::Range(_) | Work::Scores(_) | Work::Around(_))
    }

    /// Whether it only counts the members of its table, or those that precede a place.
    pub(super) fn reads_positions(&self) -> bool {
        matches!(self, Work::Rank(_) | Work::Size(_) | Work::Count(_))
    }

    /// Whether it is about this node alone.
    pub(super) fn is_about_node(&self) -> bool {
        matches!(self, Work::Info(_) | Work::Config(_) | Work::Commands(_))
    }

    /// The permission that the gateway will require of its first request. `DEL` checks its own.
    pub(super) fn right(&self) -> Right {
        match self {
            Work::Add(_) | Work::Numbered { .. } | Work::Event(_) => Right::to_write(self.delta() >= 0),
            Work::Plan(plan) if plan.writes => Right::to_write(plan.operations().flatten().all(Case::only_adds)),
            Work::SetScores(scores) if let Some(delta) = scores.delta() => Right::to_write(delta >= 0),
            Work::Member(commands) if commands.writes() => {
                Right::to_write(commands.on_member().all(|command| command.right() != Right::Count))
            }
            Work::OpenSession | Work::Resolve { .. } => Right::Increment,
            _ if self.effect() == Effect::Reads => Right::Read,
            _ => Right::Count,
        }
    }

    pub(super) fn effect(&self) -> Effect {
        match self {
            Work::Add(_) => Effect::Counts,
            Work::Event(event) => event.effect(),
            Work::Plan(plan) => plan.effect(),
            Work::Numbered { .. } => Effect::CountsOnce,
            Work::SetScores(scores) if scores.increments => Effect::Counts,
            Work::Throttle(_) | Work::SetScores(_) => Effect::Writes,
            Work::Member(commands) if commands.writes() => Effect::Writes,
            Work::Remove | Work::Trim(_) => Effect::Deletes,
            Work::Resolve { .. } => Effect::Resolves,
            _ => Effect::Reads,
        }
    }
}
