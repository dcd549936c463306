//! A key during one run of a command or a script: what is known about it, and what the run has done to it.

use std::cmp::Ordering;

use crate::words::Refusal;
use dkc_types::ids::UnixMillis;
use dkc_types::limits::DEADLINE_MILLIS_MAX;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, KeyState};
use dkc_types::update::Bounds;

/// Steps that finding the place of a split counts for. It is a binary search over 64 bits.
const SPLIT_STEPS: usize = 64;
const TIMES: Bounds = Bounds { minimum: 0, maximum: DEADLINE_MILLIS_MAX as i64 };
const DEADLINES: Bounds = Bounds { minimum: 1, ..TIMES };

/// A number that only the shard knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variable {
    /// The count before the operation.
    Count,
    /// The milliseconds that the key had left.
    Left,
    /// The deadline that the key had.
    Deadline,
    /// The time of the log entry.
    Time,
}

/// A whole number that never falls when its variable rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Term {
    variable: Variable,
    offset: i64,
    /// Whether the sum is in milliseconds, and is rounded to seconds.
    in_seconds: bool,
}

impl Term {
    fn at(self, value: i64) -> i64 {
        let sum = value.saturating_add(self.offset);
        if self.in_seconds { rounded_seconds(sum) } else { sum }
    }
}

fn rounded_seconds(millis: i64) -> i64 {
    millis.saturating_add(500) / 1_000
}

/// A whole number that a command returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Integer {
    Known(i64),
    Of(Term),
    /// It is unknown, and no guard can describe it. A script may return it, but not decide by it.
    Opaque,
}

impl Integer {
    fn of(variable: Variable, offset: i64) -> Integer {
        Integer::Of(Term { variable, offset, in_seconds: false })
    }

    /// Rounds milliseconds to seconds.
    pub(super) fn in_seconds(self) -> Integer {
        match self {
            Integer::Known(millis) => Integer::Known(rounded_seconds(millis)),
            Integer::Of(term) => Integer::Of(Term { in_seconds: true, ..term }),
            Integer::Opaque => Integer::Opaque,
        }
    }
}

/// When a key is to expire, in milliseconds. It may be in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    In(i64),
    At(i64),
}

/// A set of states that a key may have before an operation, and of times of its log entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Region {
    exists: bool,
    counts: Bounds,
    deadlines: DeadlineGuard,
    times: Bounds,
}

impl Region {
    pub(super) const MISSING: Region = Region { exists: false, ..Region::EXISTS };
    pub(super) const EXISTS: Region =
        Region { exists: true, counts: Bounds::NONE, deadlines: DeadlineGuard::Any, times: TIMES };

    fn range(&self, variable: Variable) -> Bounds {
        match (variable, self.deadlines) {
            (Variable::Count, _) => self.counts,
            (Variable::Time, _) => self.times,
            (Variable::Left, DeadlineGuard::Left(range)) | (Variable::Deadline, DeadlineGuard::At(range)) => range,
            (Variable::Left | Variable::Deadline, _) => DEADLINES,
        }
    }

    /// The part in which a variable is within `range`. `None` if no guard describes that part.
    fn with(self, variable: Variable, range: Bounds) -> Option<Region> {
        let is_free = |other| self.range(other) == DEADLINES;
        match variable {
            Variable::Count => Some(Region { counts: range, ..self }),
            Variable::Time => Some(Region { times: range, ..self }),
            Variable::Left => {
                is_free(Variable::Deadline).then_some(Region { deadlines: DeadlineGuard::Left(range), ..self })
            }
            Variable::Deadline => {
                is_free(Variable::Left).then_some(Region { deadlines: DeadlineGuard::At(range), ..self })
            }
        }
    }
}

/// The values of the variables, as the shard has reported them.
#[derive(Debug)]
pub(super) struct Variables {
    count: Option<i64>,
    deadline: Option<i64>,
    time: i64,
}

impl Variables {
    /// `None` if the key is due: no region has such a key.
    pub(super) fn of(state: Option<KeyState>, time: UnixMillis) -> Option<Variables> {
        let time = time.0.min(DEADLINE_MILLIS_MAX).cast_signed();
        let deadline = state.and_then(|state| state.deadline).map(|at| at.0.cast_signed());
        deadline.is_none_or(|at| at > time).then_some(Variables {
            count: state.map(|state| state.count),
            deadline,
            time,
        })
    }

    fn value(&self, variable: Variable) -> Option<i64> {
        match variable {
            Variable::Count => self.count,
            Variable::Left => self.deadline.map(|at| at - self.time),
            Variable::Deadline => self.deadline,
            Variable::Time => Some(self.time),
        }
    }

    pub(super) fn are_within(&self, region: &Region) -> bool {
        let is_within = |variable| {
            let Bounds { minimum, maximum } = region.range(variable);
            self.value(variable).is_some_and(|value| (minimum..=maximum).contains(&value))
        };
        let count_fits = if region.exists { is_within(Variable::Count) } else { self.count.is_none() };
        let deadline_fits = match region.deadlines {
            DeadlineGuard::Any => true,
            DeadlineGuard::Never => self.deadline.is_none(),
            DeadlineGuard::Left(_) => is_within(Variable::Left),
            DeadlineGuard::At(_) => is_within(Variable::Deadline),
        };
        count_fits && deadline_fits && is_within(Variable::Time)
    }

    pub(super) fn evaluate(&self, number: Integer) -> Option<i64> {
        match number {
            Integer::Known(number) => Some(number),
            Integer::Of(term) => self.value(term.variable).map(|value| term.at(value)),
            Integer::Opaque => None,
        }
    }
}

/// Why a run ends without a result.
#[derive(Debug)]
pub(crate) enum Stop {
    /// A decision differs between these two halves of the region. If the time was split, the earlier half is first.
    Split(Box<[Region; 2]>),
    /// No operation can do what the run does.
    Refused(Refusal),
}

#[derive(Clone, Copy, Debug)]
enum Count {
    /// The count before the operation, plus this.
    Before(i64),
    Is(i64),
}

#[derive(Clone, Copy, Debug)]
enum Deadline {
    /// What the key had before the operation, which may be none.
    Before,
    Never,
    Set(Expiry),
}

#[derive(Clone, Copy, Debug)]
struct State {
    count: Count,
    deadline: Deadline,
}

/// A key during one run. A method that needs a fact about the key stops the run if the region leaves that fact open.
#[derive(Debug)]
pub(crate) struct Key {
    region: Region,
    /// `None` while it is missing.
    state: Option<State>,
    /// Whether the run has written to it.
    pub(super) is_written: bool,
    /// Whether the run has set its count, and not only added to it.
    is_set: bool,
    /// The limit on its count plus its holds, from the `UBOUND`s of the run. Later additions shift it.
    pub(super) maximum: Option<i64>,
    /// Whether the run has read a deadline that it has set from the time of the log entry.
    pub(super) has_read_time: bool,
    /// The work of the run so far.
    pub(crate) steps: usize,
}

impl Key {
    /// A key in any state of the region.
    pub(super) fn within(region: Region) -> Key {
        let state = region.exists.then_some(State { count: Count::Before(0), deadline: Deadline::Before });
        Key { region, state, is_written: false, is_set: false, maximum: None, has_read_time: false, steps: 0 }
    }

    /// A key whose state is known. Its runs are never split.
    pub(super) fn known(state: Option<KeyState>, time: UnixMillis) -> Key {
        let time = time.0.min(DEADLINE_MILLIS_MAX).cast_signed();
        let state = state.map(|KeyState { count, deadline }| State {
            count: Count::Is(count),
            deadline: deadline.map_or(Deadline::Never, |at| Deadline::Set(Expiry::At(at.0.cast_signed()))),
        });
        Key { state, ..Key::within(Region { times: Bounds { minimum: time, maximum: time }, ..Region::MISSING }) }
    }

    pub(super) fn region(&self) -> Region {
        self.region
    }

    /// The class of a number. The numbers of each class must form one range. If the class differs within the region,
    /// the run stops with a split.
    pub(crate) fn classify<T: PartialEq>(&mut self, number: Integer, class_of: impl Fn(i64) -> T) -> Result<T, Stop> {
        let no_range = || Stop::Refused("a decision is not about a range of the count or of the time left".into());
        let term = match number {
            Integer::Known(number) => return Ok(class_of(number)),
            Integer::Of(term) => term,
            Integer::Opaque => return Err(no_range()),
        };

        // A term is monotonic, so the class at both ends of the range is also the class between them.
        let range = self.region.range(term.variable);
        let class = class_of(term.at(range.minimum));
        if class == class_of(term.at(range.maximum)) {
            return Ok(class);
        }

        // Search for the last value of the first class, and split the region behind it.
        self.steps += SPLIT_STEPS;
        let mut inside = range.minimum;
        let mut outside = range.maximum;
        while inside + 1 < outside {
            let middle = inside.midpoint(outside);
            if class_of(term.at(middle)) == class {
                inside = middle;
            } else {
                outside = middle;
            }
        }
        let half = |range| self.region.with(term.variable, range).ok_or_else(no_range);
        let halves = [half(Bounds { maximum: inside, ..range })?, half(Bounds { minimum: outside, ..range })?];
        Err(Stop::Split(Box::new(halves)))
    }

    /// The time of the log entry, plus an offset.
    fn time(&self, offset: i64) -> Integer {
        match self.region.times {
            Bounds { minimum, maximum } if minimum == maximum => Integer::Known(minimum.saturating_add(offset)),
            _ => Integer::of(Variable::Time, offset),
        }
    }

    /// Its state, unless it is missing or has got a deadline in the past.
    fn state(&mut self) -> Result<Option<State>, Stop> {
        if let Some(State { deadline: Deadline::Set(Expiry::At(at)), .. }) = self.state
            && self.classify(self.time(0), |now| at <= now)?
        {
            self.state = None;
        }
        Ok(self.state)
    }

    /// Its count. `None` if it is missing.
    pub(super) fn count(&mut self) -> Result<Option<Integer>, Stop> {
        Ok(self.state()?.map(|state| match state.count {
            Count::Before(offset) => Integer::of(Variable::Count, offset),
            Count::Is(count) => Integer::Known(count),
        }))
    }

    /// Its deadline, in milliseconds since 1970 or from now. `None` if it has none, or is missing.
    pub(super) fn deadline(&mut self, is_absolute: bool) -> Result<Option<Integer>, Stop> {
        let Some(State { deadline, .. }) = self.state()? else { return Ok(None) };
        Ok(Some(match (deadline, self.region.deadlines) {
            (Deadline::Never, _) | (Deadline::Before, DeadlineGuard::Never) => return Ok(None),
            (Deadline::Before, DeadlineGuard::Any) => {
                let halves = [DeadlineGuard::Never, DeadlineGuard::Left(DEADLINES)];
                return Err(Stop::Split(Box::new(halves.map(|deadlines| Region { deadlines, ..self.region }))));
            }
            (Deadline::Before, _) => Integer::of(if is_absolute { Variable::Deadline } else { Variable::Left }, 0),
            (Deadline::Set(Expiry::In(millis)), _) if is_absolute => {
                self.has_read_time = true;
                self.time(millis)
            }
            (Deadline::Set(Expiry::In(millis)), _) => Integer::Known(millis),
            (Deadline::Set(Expiry::At(at)), _) if is_absolute => Integer::Known(at),
            (Deadline::Set(Expiry::At(at)), _) => match self.time(0) {
                Integer::Known(now) => Integer::Known(at - now),
                _ => Integer::Opaque,
            },
        }))
    }

    /// Whether `expiry` is before or after its deadline. `None` if it has none.
    pub(super) fn compare(&mut self, expiry: Expiry) -> Result<Option<Ordering>, Stop> {
        let is_absolute = matches!(expiry, Expiry::At(_));
        let Some(deadline) = self.deadline(is_absolute)? else { return Ok(None) };
        match (expiry, self.state) {
            (Expiry::In(millis), Some(State { deadline: Deadline::Set(Expiry::At(at)), .. })) => {
                self.classify(self.time(millis), |new| new.cmp(&at)).map(Some)
            }
            (Expiry::In(new) | Expiry::At(new), _) => self.classify(deadline, |old| new.cmp(&old)).map(Some),
        }
    }

    /// Adds to its count, and creates it if it is missing. The caller has checked that the sum does not overflow.
    pub(super) fn add(&mut self, delta: i64) -> Result<(), Stop> {
        let overflow = || Stop::Refused("the increments add up to more than 64 bits".into());
        let count = match self.state()?.map_or(Count::Is(0), |state| state.count) {
            Count::Before(offset) => Count::Before(offset.checked_add(delta).ok_or_else(overflow)?),
            Count::Is(count) => Count::Is(count.checked_add(delta).ok_or_else(overflow)?),
        };
        // A key that was deleted or has expired during the run begins without a maximum.
        self.maximum = self.state.and(self.maximum).map(|maximum| maximum.saturating_add(delta));
        self.write(count)
    }

    /// Notes the maximum of the increment that has produced its present count.
    pub(super) fn stays_within(&mut self, maximum: i64) {
        self.maximum = Some(self.maximum.map_or(maximum, |earlier| earlier.min(maximum)));
    }

    /// Sets its count, and creates it if it is missing. The deadline stays.
    pub(super) fn set(&mut self, count: i64) -> Result<(), Stop> {
        self.is_set = true;
        self.maximum = None;
        self.write(Count::Is(count))
    }

    fn write(&mut self, count: Count) -> Result<(), Stop> {
        let deadline = self.state()?.map_or(Deadline::Never, |state| state.deadline);
        self.state = Some(State { count, deadline });
        self.is_written = true;
        Ok(())
    }

    pub(super) fn delete(&mut self) {
        self.state = None;
        self.is_written = true;
    }

    /// Sets or removes its deadline. The caller has checked that it exists.
    pub(super) fn expire(&mut self, expiry: Option<Expiry>) {
        self.is_written = true;
        match (expiry, &mut self.state) {
            (Some(Expiry::In(..=0) | Expiry::At(..=0)), _) | (_, None) => self.state = None,
            (_, Some(state)) => state.deadline = expiry.map_or(Deadline::Never, Deadline::Set),
        }
    }

    /// The case that does what the run has done. `None` if none is needed.
    ///
    /// A guard has no earliest time. So the cases for earlier times come first, and are needed even without an effect.
    pub(super) fn case(&self) -> Option<Case> {
        let Region { exists, counts, deadlines, times } = self.region;
        let count = match self.state.map(|state| state.count) {
            None if exists => CountEffect::Delete,
            None | Some(Count::Before(0)) => CountEffect::Keep,
            Some(Count::Before(delta)) => CountEffect::Add(delta),
            // Like an increment on its own, it needs only the `increment` permission, and may step towards a bound.
            Some(Count::Is(delta)) if !exists && !self.is_set => CountEffect::Add(delta),
            Some(Count::Is(count)) => CountEffect::Set(count),
        };
        let deadline = match self.state.map(|state| state.deadline) {
            None | Some(Deadline::Before) => DeadlineEffect::Keep,
            Some(Deadline::Never) if !exists => DeadlineEffect::Keep,
            Some(Deadline::Never) => DeadlineEffect::Clear,
            Some(Deadline::Set(Expiry::In(millis))) => DeadlineEffect::In(millis.cast_unsigned()),
            Some(Deadline::Set(Expiry::At(at))) => DeadlineEffect::At(UnixMillis(at.cast_unsigned())),
        };

        let guard = if exists { Guard::Exists(counts, deadlines) } else { Guard::Missing };
        let until = (times.maximum < TIMES.maximum).then(|| UnixMillis(times.maximum.cast_unsigned() + 1));
        Some(Case { guard, until, count, deadline }).filter(|case| until.is_some() || !case.is_read())
    }

    /// The state at the end of a run that began with [`Key::known`].
    pub(super) fn after(mut self) -> Option<KeyState> {
        let Ok(Some(Integer::Known(count))) = self.count() else { return None };
        let deadline = match self.deadline(true) {
            Ok(Some(Integer::Known(at))) => Some(UnixMillis(at.cast_unsigned().min(DEADLINE_MILLIS_MAX))),
            _ => None,
        };
        Some(KeyState { count, deadline })
    }
}
