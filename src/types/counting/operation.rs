//! The conditional operation on one key.
//!
//! ```text
//! operation   a key and its cases; the first case whose guard holds is applied. Or a key and a throttle
//! guard       always │ the key is missing │ it exists, with a count and a deadline in given ranges
//!             │ never, but it declares the maximum of the cases before it
//! effect      count: keep, add, set, delete │ deadline: keep, clear, in n ms, at a time
//! outcome     the state before, the time of the log entry, and which case was applied
//! ```
//!
//! A key is *due* once its deadline is reached, and then counts as missing. [`evaluate`] is the only definition of what
//! an operation does: shards apply it, and gateways and clients derive their replies from it.

#[doc(hidden)]
pub mod forms;

use crate::bounds::{Change, Limits, Refusal};
use crate::ids::UnixMillis;
use crate::keys::PackedKeys;
use crate::limits::{DEADLINE_MILLIS_MAX, OPERATION_CASE_BYTES};
use crate::throttle::Throttle;
use crate::update::Bounds;

/// What is stored for a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyState {
    /// Its count.
    pub count: i64,
    /// When it expires. `None`: never.
    pub deadline: Option<UnixMillis>,
}

impl KeyState {
    /// Whether its deadline is reached at `time`.
    #[must_use]
    pub fn is_due(self, time: UnixMillis) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= time)
    }

    /// Milliseconds from `time` to its deadline, if it has one.
    #[must_use]
    pub fn millis_left(self, time: UnixMillis) -> Option<u64> {
        self.deadline.map(|deadline| deadline.0.saturating_sub(time.0))
    }
}

impl From<i64> for KeyState {
    /// A count without a deadline.
    fn from(count: i64) -> KeyState {
        KeyState { count, deadline: None }
    }
}

/// The states of a key in which a case applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// All states.
    Always,
    /// The key does not exist.
    Missing,
    /// The key exists, its count is within the bounds, and its deadline passes the guard.
    Exists(Bounds, DeadlineGuard),
    /// No state. The case declares the maximum of the cases before it: see [`Case::own_maximum`].
    Maximum(i64),
}

/// The deadlines with which a case applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadlineGuard {
    /// Any deadline, or none.
    Any,
    /// The key has no deadline.
    Never,
    /// The key has a deadline, and the milliseconds left are within the bounds. At least 1 is left.
    Left(Bounds),
    /// The key has a deadline within the bounds, in milliseconds since 1970.
    At(Bounds),
}

/// What a case does to the count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountEffect {
    /// Nothing. A missing key stays missing.
    Keep,
    /// Adds to it. A missing key is created.
    Add(i64),
    /// Replaces it. A missing key is created.
    Set(i64),
    /// Deletes the key.
    Delete,
}

/// What a case does to the deadline. A deadline that is reached already deletes the key. One after
/// [`DEADLINE_MILLIS_MAX`] is lowered to that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadlineEffect {
    /// Nothing. A new key has no deadline.
    Keep,
    /// Removes it.
    Clear,
    /// Sets it to this many milliseconds after the time of the log entry.
    In(u64),
    /// Sets it to a time.
    At(UnixMillis),
}

/// A guard, and the effects that apply if it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    /// The states in which the case applies.
    pub guard: Guard,
    /// The case applies only before this time.
    pub until: Option<UnixMillis>,
    /// What it does to the count.
    pub count: CountEffect,
    /// What it does to the deadline.
    pub deadline: DeadlineEffect,
}

impl Case {
    /// A case that applies at any time.
    #[must_use]
    pub fn new(guard: Guard, count: CountEffect, deadline: DeadlineEffect) -> Case {
        Case { guard, until: None, count, deadline }
    }

    /// Declares the maximum of the cases before it, back to the previous declaration, so that it sees holds. It never
    /// applies itself. A case that would raise the count into what is held gets [`Verdict::OutOfBounds`].
    #[must_use]
    pub fn own_maximum(maximum: i64) -> Case {
        Case::new(Guard::Maximum(maximum), CountEffect::Keep, DeadlineEffect::Keep)
    }

    /// Like [`Case::own_maximum`] for a capped increment: the count stops short of what is held. The new count then
    /// follows from the held amount, which [`Outcome::after`] does not know.
    #[must_use]
    pub fn own_cap(maximum: i64) -> Case {
        Case { count: CountEffect::Set(maximum), ..Case::own_maximum(maximum) }
    }

    /// The maximum that it declares, and whether that is a cap.
    #[doc(hidden)]
    pub fn declaration(&self) -> Option<(i64, bool)> {
        let Guard::Maximum(maximum) = self.guard else { return None };
        Some((maximum, matches!(self.count, CountEffect::Set(_))))
    }

    /// Whether it leaves every key as it is.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.count == CountEffect::Keep && self.deadline == DeadlineEffect::Keep
    }

    /// Whether it can only keep or raise a count, and leaves the deadline as it is.
    #[must_use]
    pub fn only_adds(&self) -> bool {
        matches!(self.count, CountEffect::Keep | CountEffect::Add(0..)) && self.deadline == DeadlineEffect::Keep
    }

    /// Whether it can give a key a deadline.
    #[must_use]
    pub fn sets_deadline(&self) -> bool {
        matches!(self.deadline, DeadlineEffect::In(_) | DeadlineEffect::At(_))
    }

    /// Whether it depends on the time even for a key without a deadline.
    #[must_use]
    pub fn needs_time(&self) -> bool {
        self.sets_deadline() || self.until.is_some()
    }

    /// Whether it can create a key.
    #[must_use]
    pub fn creates(&self) -> bool {
        matches!(self.count, CountEffect::Add(_) | CountEffect::Set(_))
            && matches!(self.guard, Guard::Always | Guard::Missing)
    }

    fn holds(&self, state: Option<KeyState>, time: UnixMillis) -> bool {
        let within = |bounds: Bounds, millis: u64| bounds.contains(millis.cast_signed());
        let fits = match (self.guard, state) {
            (Guard::Always, _) | (Guard::Missing, None) => true,
            (Guard::Missing, Some(_)) | (Guard::Exists(..), None) | (Guard::Maximum(_), _) => false,
            (Guard::Exists(counts, deadlines), Some(state)) => {
                counts.contains(state.count)
                    && match deadlines {
                        DeadlineGuard::Any => true,
                        DeadlineGuard::Never => state.deadline.is_none(),
                        DeadlineGuard::Left(bounds) => state.millis_left(time).is_some_and(|left| within(bounds, left)),
                        DeadlineGuard::At(bounds) => state.deadline.is_some_and(|at| within(bounds, at.0)),
                    }
            }
        };
        fits && self.until.is_none_or(|until| time < until)
    }

    /// The state after its effects, or why they are refused.
    fn apply(&self, state: Option<KeyState>, time: UnixMillis, limits: &Limits) -> Result<Option<KeyState>, Refusal> {
        let before = state.map_or(0, |state| state.count);
        let count = match (self.count, state) {
            (CountEffect::Delete, _) | (CountEffect::Keep, None) => return Ok(None),
            (CountEffect::Keep, Some(_)) => before,
            (CountEffect::Set(count), _) => limits.decide(before, Change::Set(count))?,
            (CountEffect::Add(delta), _) => limits.decide(before, Change::Add(delta))?,
        };
        let deadline = match self.deadline {
            DeadlineEffect::Keep => state.and_then(|state| state.deadline),
            DeadlineEffect::Clear => None,
            DeadlineEffect::In(millis) => Some(UnixMillis(time.0.saturating_add(millis).min(DEADLINE_MILLIS_MAX))),
            DeadlineEffect::At(at) => Some(UnixMillis(at.0.min(DEADLINE_MILLIS_MAX))),
        };
        Ok(Some(KeyState { count, deadline }).filter(|after| !after.is_due(time)))
    }
}

/// What became of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The case at this position was applied.
    Applied(u8),
    /// No guard held. Nothing changed.
    NoCase,
    /// The count would have left the bounds of its namespace, or risen into what is held. Nothing changed.
    OutOfBounds,
    /// The count would have overflowed. Nothing changed.
    Overflow,
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The key before the operation. `None` if it was missing or due.
    pub before: Option<KeyState>,
    /// The time of the log entry. 0 if the cluster's time was not known; then the operation involved no deadline.
    pub time: UnixMillis,
    /// What became of the operation.
    pub verdict: Verdict,
}

impl Outcome {
    /// How many numbers an outcome takes in the reply of a shard, and in the deduplication table.
    pub const WORDS: usize = 3;

    /// The key after the operation, which had these cases.
    #[must_use]
    pub fn after(&self, cases: &[Case]) -> Option<KeyState> {
        let Verdict::Applied(position) = self.verdict else { return self.before };
        let applied = cases.get(usize::from(position)).map(|case| case.apply(self.before, self.time, &Limits::NONE));
        applied.and_then(Result::ok).unwrap_or(self.before)
    }

    /// Whether a guard held, but the new count was not allowed.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        matches!(self.verdict, Verdict::OutOfBounds | Verdict::Overflow)
    }

    /// The outcome as numbers.
    ///
    /// ```text
    /// count │ bits 0 to 47 deadline (0: none), 48 to 55 verdict, 56 the key existed │ time
    /// ```
    #[must_use]
    pub fn to_words(self) -> [i64; Outcome::WORDS] {
        let KeyState { count, deadline } = self.before.unwrap_or_default();
        let verdict = match self.verdict {
            Verdict::Applied(position) => position,
            Verdict::NoCase => 255,
            Verdict::OutOfBounds => 254,
            Verdict::Overflow => 253,
        };
        let packed = deadline.unwrap_or_default().0 | u64::from(verdict) << 48 | u64::from(self.before.is_some()) << 56;
        [count, packed.cast_signed(), self.time.0.cast_signed()]
    }

    /// The opposite of [`Outcome::to_words`].
    #[must_use]
    pub fn of_words([count, packed, time]: [i64; Outcome::WORDS]) -> Outcome {
        let packed = packed.cast_unsigned();
        let deadline = Some(UnixMillis(packed & DEADLINE_MILLIS_MAX)).filter(|deadline| deadline.0 > 0);
        let verdict = match (packed >> 48) as u8 {
            255 => Verdict::NoCase,
            254 => Verdict::OutOfBounds,
            253 => Verdict::Overflow,
            position => Verdict::Applied(position),
        };
        let before = (packed >> 56 & 1 == 1).then_some(KeyState { count, deadline });
        Outcome { before, time: UnixMillis(time.cast_unsigned()), verdict }
    }
}

/// What an operation does to a `stored` key at `time`: its outcome, and the state after it. The `limits` are those of
/// its key. Its own maximum is among its cases.
#[must_use]
pub fn evaluate(
    cases: impl IntoIterator<Item = Case>,
    stored: Option<KeyState>,
    time: UnixMillis,
    limits: &Limits,
) -> (Outcome, Option<KeyState>) {
    let before = stored.filter(|state| !state.is_due(time));
    let mut cases = (0..=u8::MAX).zip(cases);
    let Some((position, case)) = cases.find(|(_, case)| case.holds(before, time)) else {
        return (Outcome { before, time, verdict: Verdict::NoCase }, before);
    };

    let limits = match limits.held {
        1.. if let Some((maximum, caps)) = cases.find_map(|(_, later)| later.declaration()) => {
            &limits.declaring(maximum, caps, before.map_or(0, |state| state.count))
        }
        _ => limits,
    };
    let (verdict, after) = match case.apply(before, time, limits) {
        Ok(after) => (Verdict::Applied(position), after),
        Err(Refusal::OutOfBounds) => (Verdict::OutOfBounds, before),
        Err(Refusal::Overflow) => (Verdict::Overflow, before),
    };
    (Outcome { before, time, verdict }, after)
}

/// What an operation does to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation<'a> {
    /// Applies the first case whose guard holds. Without cases, it only reads.
    Cases(&'a [Case]),
    /// Takes tokens from the key's bucket. Needs format level 9.
    Throttle(Throttle),
}

/// An [`Operation`] that other crates can match without a wildcard, so codecs and permissions must cover a new kind.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum OperationKind<'a> {
    Cases(&'a [Case]),
    Throttle(Throttle),
}

impl<'a> Operation<'a> {
    #[doc(hidden)]
    pub fn kind(self) -> OperationKind<'a> {
        match self {
            Operation::Cases(cases) => OperationKind::Cases(cases),
            Operation::Throttle(throttle) => OperationKind::Throttle(throttle),
        }
    }

    /// Whether it leaves every key as it is. A throttle never counts as a read.
    #[must_use]
    pub fn is_read(self) -> bool {
        match self {
            Operation::Cases(cases) => cases.iter().all(Case::is_read),
            Operation::Throttle(_) => false,
        }
    }

    /// Whether it depends on the time even for a key without a deadline.
    #[must_use]
    pub fn needs_time(self) -> bool {
        match self {
            Operation::Cases(cases) => cases.iter().any(Case::needs_time),
            Operation::Throttle(_) => true,
        }
    }

    /// Whether it can create a key.
    #[must_use]
    pub fn creates(self) -> bool {
        match self {
            Operation::Cases(cases) => cases.iter().any(Case::creates),
            Operation::Throttle(throttle) => throttle.creates(),
        }
    }

    /// Like [`evaluate`]. A throttle makes one case or none, and ignores the `limits`.
    #[inline]
    #[must_use]
    pub fn evaluate(self, stored: Option<KeyState>, time: UnixMillis, limits: &Limits) -> (Outcome, Option<KeyState>) {
        match self {
            Operation::Cases(cases) => evaluate(cases.iter().copied(), stored, time, limits),
            Operation::Throttle(throttle) => evaluate(throttle.case(stored, time), stored, time, &Limits::NONE),
        }
    }

    /// Whether it would raise the count of a key, if no limit refused it.
    #[doc(hidden)]
    pub fn raises(self, stored: Option<KeyState>, time: UnixMillis) -> bool {
        let (outcome, after) = self.evaluate(stored, time, &Limits::NONE);
        after.is_some_and(|after| after.count > outcome.before.unwrap_or_default().count)
    }

    /// How many cases it takes in a request.
    #[doc(hidden)]
    pub fn encoded_cases(self) -> usize {
        match self {
            Operation::Cases(cases) => cases.len(),
            Operation::Throttle(_) => 1,
        }
    }
}

/// The operations of one request. Those of one key are applied in order, in one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    keys: PackedKeys,
    cases: Vec<Case>,
    /// Where the cases of each operation end.
    case_ends: Vec<u32>,
    /// The operations that are throttles, by ascending position. They have no cases.
    throttles: Vec<(u32, Throttle)>,
}

impl Operations {
    /// Bytes that an operation takes in a request.
    #[must_use]
    pub const fn bytes_of(key_bytes: usize, cases: usize) -> usize {
        key_bytes + 2 * size_of::<u32>() + cases * OPERATION_CASE_BYTES
    }

    /// An empty list with room for this many operations, bytes of keys, and cases.
    #[must_use]
    pub fn with_capacity(operations: usize, key_bytes: usize, cases: usize) -> Operations {
        let keys = PackedKeys::with_capacity(operations, key_bytes);
        let case_ends = Vec::with_capacity(operations);
        Operations { keys, cases: Vec::with_capacity(cases), case_ends, throttles: Vec::new() }
    }

    /// Removes all operations, and keeps the memory.
    pub fn clear(&mut self) {
        self.keys.clear();
        self.cases.clear();
        self.case_ends.clear();
        self.throttles.clear();
    }

    /// Adds an operation. One without cases only reads its key.
    pub fn push(&mut self, key: &[u8], cases: &[Case]) {
        self.keys.push(key);
        self.cases.extend_from_slice(cases);
        self.case_ends.push(self.cases.len() as u32);
    }

    /// Adds an operation of any kind.
    pub fn push_any(&mut self, key: &[u8], operation: Operation<'_>) {
        match operation {
            Operation::Cases(cases) => self.push(key, cases),
            Operation::Throttle(throttle) => {
                self.throttles.push((self.len() as u32, throttle));
                self.push(key, &[]);
            }
        }
    }

    /// Number of operations.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether the list is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Bytes that they take in a request.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.keys.size_bytes() + size_of_val(self.case_ends.as_slice()) + self.encoded_cases() * OPERATION_CASE_BYTES
    }

    /// How many cases they take in a request.
    #[doc(hidden)]
    pub fn encoded_cases(&self) -> usize {
        self.cases.len() + self.throttles.len()
    }

    /// The key of each operation.
    #[must_use]
    pub fn keys(&self) -> &PackedKeys {
        &self.keys
    }

    /// The first throttle, if there is any.
    #[must_use]
    pub fn first_throttle(&self) -> Option<Throttle> {
        self.throttles.first().map(|(_, throttle)| *throttle)
    }

    /// The throttles with their positions, ascending.
    #[doc(hidden)]
    pub fn into_throttles(self) -> Vec<(u32, Throttle)> {
        self.throttles
    }

    /// The operation at a position.
    ///
    /// # Panics
    /// If there are not as many operations.
    #[must_use]
    pub fn operation(&self, position: usize) -> Operation<'_> {
        match self.throttles.binary_search_by_key(&position, |(position, _)| *position as usize) {
            Ok(found) => Operation::Throttle(self.throttles[found].1),
            Err(_) => Operation::Cases(self.cases(position)),
        }
    }

    /// Each operation with its key.
    pub fn all(&self) -> impl Iterator<Item = (&[u8], Operation<'_>)> {
        self.keys.iter().enumerate().map(|(position, key)| (key, self.operation(position)))
    }

    /// The cases of the operation at a position. A throttle has none: see [`Operations::operation`].
    ///
    /// # Panics
    /// If there are not as many operations.
    #[must_use]
    pub fn cases(&self, position: usize) -> &[Case] {
        let start = position.checked_sub(1).map_or(0, |before| self.case_ends[before]);
        &self.cases[start as usize..self.case_ends[position] as usize]
    }

    /// The key and the cases of each operation. A throttle has none: see [`Operations::all`].
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[Case])> {
        self.keys.iter().enumerate().map(|(position, key)| (key, self.cases(position)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMillis = UnixMillis(1_000);

    fn key(count: i64, deadline: u64) -> Option<KeyState> {
        Some(KeyState { count, deadline: (deadline > 0).then_some(UnixMillis(deadline)) })
    }

    #[test]
    fn guards_match_exactly_up_to_their_boundaries() {
        let exists = |deadline| Guard::Exists((2..=3).into(), deadline);
        let states = [None, key(2, 1_000), key(2, 0), key(3, 1_001), key(3, 1_002), key(4, 0)];
        for (guard, expected) in [
            (Guard::Always, "xxxxxx"),
            (Guard::Missing, "xx----"),
            (exists(DeadlineGuard::Any), "--xxx-"),
            (exists(DeadlineGuard::Never), "--x---"),
            (exists(DeadlineGuard::Left((..=1).into())), "---x--"),
            (exists(DeadlineGuard::At((1_002..).into())), "----x-"),
        ] {
            let case = Case::new(guard, CountEffect::Keep, DeadlineEffect::Keep);
            let holds = |case, state| evaluate([case], state, NOW, &Limits::NONE).0.verdict == Verdict::Applied(0);
            let marks = |case| states.map(|state| if holds(case, state) { "x" } else { "-" }).concat();
            assert_eq!(marks(case), expected, "{guard:?}");
            assert_eq!(marks(Case { until: Some(UnixMillis(1_001)), ..case }), expected);
            assert_eq!(marks(Case { until: Some(NOW), ..case }), "------");
        }
    }

    #[test]
    fn each_effect_produces_the_expected_count_and_deadline() {
        use CountEffect::{Add, Delete, Keep, Set};
        use DeadlineEffect::{At, Clear, In};
        let applied = Verdict::Applied(0);
        for (stored, count, deadline, verdict, after) in [
            (None, Keep, In(5), applied, None),
            (None, Add(2), In(5), applied, key(2, 1_005)),
            (key(7, 1_000), Add(2), DeadlineEffect::Keep, applied, key(2, 0)),
            (key(7, 1_001), Add(2), DeadlineEffect::Keep, applied, key(9, 1_001)),
            (key(7, 1_001), Set(1), Clear, applied, key(1, 0)),
            (key(7, 0), Delete, In(5), applied, None),
            (key(7, 0), Keep, In(0), applied, None),
            (key(7, 0), Set(1), At(UnixMillis(3)), applied, None),
            (key(7, 0), Keep, In(u64::MAX), applied, key(7, DEADLINE_MILLIS_MAX)),
            (key(7, 0), Keep, At(UnixMillis(u64::MAX)), applied, key(7, DEADLINE_MILLIS_MAX)),
            (key(7, 0), Add(4), In(5), Verdict::OutOfBounds, key(7, 0)),
            (None, Set(11), In(5), Verdict::OutOfBounds, None),
            (key(20, 0), Add(-1), Clear, applied, key(19, 0)),
            (key(i64::MIN, 0), Add(-1), In(5), Verdict::Overflow, key(i64::MIN, 0)),
        ] {
            let cases = [Case::new(Guard::Always, count, deadline)];
            let (outcome, state) = evaluate(cases, stored, NOW, &Limits::inheriting((..=10).into()));
            assert_eq!(
                (outcome.verdict, state, outcome.after(&cases)),
                (verdict, after, after),
                "{stored:?} {cases:?}"
            );
            assert_eq!(Outcome::of_words(outcome.to_words()), outcome);
        }
    }
}
