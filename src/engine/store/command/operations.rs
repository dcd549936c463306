//! The cases of conditional operations in a part.
//!
//! ```text
//! operations  varint bytes │ case lists │ a part of increments; each "delta" is the offset of a case list
//! case list   u8 cases │ the cases; or 255 │ varint zigzag: rate, period, burst and cost of a throttle;
//!             from format level 12 on 254 instead of 255: the bucket stores its rate
//! case        u8 guard (bits 0 to 2), count effect (3, 4), deadline effect (5, 6), has a time limit (7)
//!             │ varint zigzag, as far as the case has them: bounds of the count, bounds of the deadline, number of the
//!               count effect, number of the deadline effect, time limit
//! ```
//!
//! So operations share sessions, scopes and positions with increments, and operations with equal cases share a list.
//! If a part has throttles, its first list is a throttle. So their kind shows without reading all lists.

use std::collections::VecDeque;

use super::rule::rule_tags;
use super::{
    Batch, CommandError, CommandReader, PART_ONE_SHARD, PART_OPERATIONS, PART_PLAIN, PART_SCOPED, PART_STAMPED,
    push_signed, push_varint,
};
use dkc_types::ids::UnixMillis;
use dkc_types::limits::OPERATION_CASES_MAX;
use dkc_types::operation::forms::{ExpiringForm, decode_maximum, encode_maximum};
use dkc_types::operation::{
    Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, Operation, OperationKind, Operations,
};
use dkc_types::throttle::Throttle;
use dkc_types::update::Bounds;

/// A new list is compared with this many earlier lists. A pipeline usually alternates between a few commands.
const LISTS_COMPARED: usize = 4;
/// Stands for the number of cases, if a list is a throttle.
const THROTTLE: u8 = 255;
/// The same, if buckets store their rates. All throttles of a part have the same tag.
const RATED_THROTTLE: u8 = 254;
const _: () = assert!(OPERATION_CASES_MAX < RATED_THROTTLE as usize);

/// Collects the case lists of a part.
#[derive(Debug, Default)]
pub struct CaseListsWriter {
    bytes: Vec<u8>,
    /// The offsets of the last lists.
    recent: VecDeque<usize>,
}

impl CaseListsWriter {
    /// A writer for some or all of these operations.
    #[must_use]
    pub fn for_operations(operations: &Operations) -> CaseListsWriter {
        let mut writer = CaseListsWriter::default();
        if let Some(throttle) = operations.first_throttle() {
            writer.add_any(Operation::Throttle(throttle));
        }
        writer
    }

    /// Adds a list of up to [`OPERATION_CASES_MAX`] cases. Returns its offset.
    pub fn add(&mut self, cases: &[Case]) -> i64 {
        self.add_any(Operation::Cases(cases))
    }

    /// Adds the list of an operation, and returns its offset. A throttle needs [`CaseListsWriter::for_operations`].
    pub fn add_any(&mut self, operation: Operation<'_>) -> i64 {
        let start = self.bytes.len();
        match operation.kind() {
            OperationKind::Cases(cases) => {
                debug_assert!(cases.len() <= OPERATION_CASES_MAX, "the request was checked");
                self.bytes.push(cases.len() as u8);
                cases.iter().for_each(|case| push_case(&mut self.bytes, case));
            }
            OperationKind::Throttle(throttle) => {
                self.bytes.push(RATED_THROTTLE);
                debug_assert!(self.lists().stores_rates(), "the first list is a throttle");
                throttle.numbers().into_iter().for_each(|number| push_signed(&mut self.bytes, number));
            }
        }

        // Reuse an equal recent list. Comparing the start is enough, because no list is the beginning of another.
        let (earlier, new) = self.bytes.split_at(start);
        if let Some(&offset) = self.recent.iter().find(|offset| earlier[**offset..].starts_with(new)) {
            self.bytes.truncate(start);
            return offset as i64;
        }
        self.recent.truncate(LISTS_COMPARED - 1);
        self.recent.push_front(start);
        start as i64
    }

    /// The lists so far.
    #[must_use]
    pub fn lists(&self) -> CaseLists<'_> {
        CaseLists(&self.bytes)
    }
}

/// The case lists of a part of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CaseLists<'a>(pub(super) &'a [u8]);

impl<'a> CaseLists<'a> {
    /// A reader of the lists.
    #[must_use]
    pub fn reader(self) -> CaseListsReader<'a> {
        CaseListsReader { lists: self, offset: None, cases: Vec::new(), stated: 0, window: None, throttle: None }
    }

    /// Whether these are the lists of a sweep: a single one without cases, which only deletes keys that are due.
    pub(super) fn is_sweep(self) -> bool {
        self.0 == [0]
    }

    /// Whether the buckets of its throttles store their rates.
    #[must_use]
    pub fn stores_rates(self) -> bool {
        self.0.first() == Some(&RATED_THROTTLE)
    }

    /// Whether each of the next `count` operations of a batch has a list.
    pub(super) fn has_all(self, mut batch: Batch<'_>, count: u32) -> bool {
        let mut reader = self.reader();
        (0..count).all(|_| batch.next_pair().is_ok_and(|(_, offset)| reader.read(offset).is_ok()))
    }

    /// Whether the next `count` operations of a batch change nothing, whatever their keys hold.
    pub(crate) fn only_read(self, mut batch: Batch<'_>, count: u32) -> bool {
        let mut reader = self.reader();
        (0..count).all(|_| batch.next_pair().is_ok_and(|(_, offset)| reader.read(offset).is_ok_and(Operation::is_read)))
    }

    /// Begins a part of operations with the lists.
    pub fn push_to(self, part: &mut Vec<u8>) {
        part.push(PART_OPERATIONS);
        push_varint(part, self.0.len() as u64);
        part.extend_from_slice(self.0);
    }
}

/// Decodes the lists of a part. It keeps the last list, because most operations have that of the operation before them.
#[derive(Debug)]
pub struct CaseListsReader<'a> {
    lists: CaseLists<'a>,
    /// Where the decoded list is.
    offset: Option<i64>,
    /// Its cases, and then the maximum that they imply, if any.
    cases: Vec<Case>,
    /// How many cases the list has.
    stated: usize,
    /// The TTL, if the list is that of an increment with one.
    window: Option<DeadlineEffect>,
    throttle: Option<Throttle>,
}

impl CaseListsReader<'_> {
    /// The operation whose list is at an offset.
    ///
    /// # Errors
    /// There is no valid list.
    pub fn read(&mut self, offset: i64) -> Result<Operation<'_>, CommandError> {
        self.read_explicit(offset)?;
        Ok(self.throttle.map_or(Operation::Cases(&self.cases[..self.stated]), Operation::Throttle))
    }

    /// Like [`CaseListsReader::read`], but a last case declares the maximum of an increment with a TTL. That
    /// TTL is returned too.
    #[inline]
    pub(crate) fn read_explicit(
        &mut self,
        offset: i64,
    ) -> Result<(Operation<'_>, Option<DeadlineEffect>), CommandError> {
        if self.offset.take() != Some(offset) {
            self.decode(offset)?;
        }
        self.offset = Some(offset);
        Ok((self.throttle.map_or(Operation::Cases(&self.cases), Operation::Throttle), self.window))
    }

    fn decode(&mut self, offset: i64) -> Result<(), CommandError> {
        const NO_LIST: CommandError = CommandError("an operation has no list of cases");
        let bytes = usize::try_from(offset).ok().and_then(|offset| self.lists.0.get(offset..));
        let mut rest = CommandReader(bytes.ok_or(NO_LIST)?);
        self.cases.clear();
        self.throttle = None;
        match rest.byte() {
            Some(tag @ (THROTTLE | RATED_THROTTLE)) if self.lists.0.first() == Some(&tag) => {
                self.throttle = Some(rest.throttle()?);
            }
            Some(count) if usize::from(count) <= OPERATION_CASES_MAX => {
                for _ in 0..count {
                    self.cases.push(rest.case()?);
                }
            }
            _ => return Err(NO_LIST),
        }

        self.stated = self.cases.len();
        let form = ExpiringForm::of(&self.cases);
        self.window = form.and_then(|form| form.window);
        match form.and_then(|form| form.maximum) {
            Some(maximum) => self.cases.push(Case::own_maximum(maximum)),
            None => self.cases.iter_mut().for_each(|case| case.guard = decode_maximum(case.guard)),
        }
        Ok(())
    }
}

/// Whether an encoded part has conditional operations.
#[must_use]
pub fn has_operations(encoded: &[u8]) -> bool {
    encoded.first() == Some(&PART_OPERATIONS)
}

fn push_case(out: &mut Vec<u8>, case: &Case) {
    let (guard, counts, deadlines) = match case.guard {
        Guard::Always => (0, None, None),
        Guard::Missing => (1, None, None),
        Guard::Exists(counts, DeadlineGuard::Any) => (2, Some(counts), None),
        Guard::Exists(counts, DeadlineGuard::Never) => (3, Some(counts), None),
        Guard::Exists(counts, DeadlineGuard::Left(left)) => (4, Some(counts), Some(left)),
        Guard::Exists(counts, DeadlineGuard::At(at)) => (5, Some(counts), Some(at)),
        Guard::Maximum(maximum) => (2, Some(encode_maximum(maximum)), None),
    };
    let (count_effect, count) = match case.count {
        CountEffect::Keep => (0, None),
        CountEffect::Add(delta) => (1, Some(delta)),
        CountEffect::Set(count) => (2, Some(count)),
        CountEffect::Delete => (3, None),
    };
    let (deadline_effect, millis) = match case.deadline {
        DeadlineEffect::Keep => (0, None),
        DeadlineEffect::Clear => (1, None),
        DeadlineEffect::In(millis) => (2, Some(millis)),
        DeadlineEffect::At(at) => (3, Some(at.0)),
    };

    // One byte has all kinds. Only the numbers that these kinds need follow it.
    out.push(guard | count_effect << 3 | deadline_effect << 5 | u8::from(case.until.is_some()) << 7);
    let bounds = counts.into_iter().chain(deadlines).flat_map(|bounds| [bounds.minimum, bounds.maximum]);
    let times = millis.into_iter().chain(case.until.map(|until| until.0)).map(u64::cast_signed);
    bounds.chain(count).chain(times).for_each(|number| push_signed(out, number));
}

impl<'a> CommandReader<'a> {
    /// The case lists of a part, and the kind of what follows them.
    pub(super) fn case_lists(&mut self) -> Result<(Option<CaseLists<'a>>, u8), CommandError> {
        let lists = CaseLists(self.sized()?);
        match self.byte() {
            Some(kind @ (rule_tags!() | PART_SCOPED | PART_ONE_SHARD | PART_PLAIN | PART_STAMPED)) => {
                Ok((Some(lists), kind))
            }
            _ => Err(CommandError("cases without operations")),
        }
    }

    fn bounds(&mut self) -> Result<Bounds, CommandError> {
        Ok(Bounds { minimum: self.signed()?, maximum: self.signed()? })
    }

    fn throttle(&mut self) -> Result<Throttle, CommandError> {
        let numbers = [self.signed()?, self.signed()?, self.signed()?, self.signed()?];
        Throttle::of_numbers(numbers).map_err(|_| CommandError("the numbers of a throttle are out of range"))
    }

    fn case(&mut self) -> Result<Case, CommandError> {
        let kinds = self.take(1)?[0];
        let guard = match kinds & 7 {
            0 => Guard::Always,
            1 => Guard::Missing,
            2 => Guard::Exists(self.bounds()?, DeadlineGuard::Any),
            3 => Guard::Exists(self.bounds()?, DeadlineGuard::Never),
            4 => Guard::Exists(self.bounds()?, DeadlineGuard::Left(self.bounds()?)),
            5 => Guard::Exists(self.bounds()?, DeadlineGuard::At(self.bounds()?)),
            _ => return Err(CommandError("unknown kind of guard")),
        };
        let count = match kinds >> 3 & 3 {
            0 => CountEffect::Keep,
            1 => CountEffect::Add(self.signed()?),
            2 => CountEffect::Set(self.signed()?),
            _ => CountEffect::Delete,
        };
        let deadline = match kinds >> 5 & 3 {
            0 => DeadlineEffect::Keep,
            1 => DeadlineEffect::Clear,
            2 => DeadlineEffect::In(self.signed()?.cast_unsigned()),
            _ => DeadlineEffect::At(UnixMillis(self.signed()?.cast_unsigned())),
        };
        let until = if kinds >> 7 == 1 { Some(UnixMillis(self.signed()?.cast_unsigned())) } else { None };
        Ok(Case { guard, until, count, deadline })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::command::{begin_part, is_increment_part, push_increment};
    use dkc_types::update::Update;

    #[test]
    fn equal_lists_are_shared_and_a_part_without_its_list_is_invalid() {
        let far = Guard::Exists(Bounds::NONE, DeadlineGuard::At((i64::MIN..=-1).into()));
        let long = Case {
            until: Some(UnixMillis(u64::MAX)),
            ..Case::new(far, CountEffect::Set(-7), DeadlineEffect::In(u64::MAX))
        };
        let short = Case::new(Guard::Missing, CountEffect::Delete, DeadlineEffect::Clear);
        let (mut writer, lists) =
            (CaseListsWriter::default(), [vec![long, short], vec![], vec![long], vec![long, short]]);
        let offsets = lists.each_ref().map(|cases| writer.add(cases));
        assert_eq!(offsets[0], offsets[3]);
        let mut reader = writer.lists().reader();
        for (offset, expected) in offsets.into_iter().zip(lists) {
            assert_eq!(reader.read(offset), Ok(Operation::Cases(&expected)));
        }
        for (offset, is_valid) in [(offsets[2], true), (-1, false), (writer.bytes.len() as i64, false), (1, false)] {
            let mut part = Vec::new();
            writer.lists().push_to(&mut part);
            begin_part(&mut part, Update::Add, 1, None);
            push_increment(&mut part, b"key", offset);
            assert_eq!(is_increment_part(&part, 1, None), is_valid, "{offset}");
        }
    }

    #[test]
    fn a_throttle_comes_first_and_has_valid_numbers() {
        let throttle = Operation::Throttle(Throttle::of_numbers([i64::MAX, 3, 4, i64::MIN]).expect("valid"));
        let mut operations = Operations::default();
        operations.push(b"read", &[]);
        operations.push_any(b"bucket", throttle);
        let mut writer = CaseListsWriter::for_operations(&operations);
        let offsets: Vec<i64> = operations.all().map(|(_, operation)| writer.add_any(operation)).collect();
        let mut reader = writer.lists().reader();
        assert_eq!(reader.read(offsets[1]), Ok(throttle));
        assert_eq!(reader.read(offsets[0]), Ok(Operation::Cases(&[])));
        assert!(writer.lists().stores_rates());

        // A valid throttle; a rate of 0; a missing number; a throttle in a part of a lower level.
        for (lists, offset, is_valid) in [
            (&[THROTTLE, 2, 2, 2, 2][..], 0, true),
            (&[THROTTLE, 0, 2, 2, 2], 0, false),
            (&[THROTTLE, 2, 2, 2], 0, false),
            (&[0, THROTTLE, 2, 2, 2, 2], 1, false),
        ] {
            assert_eq!(CaseLists(lists).reader().read(offset).is_ok(), is_valid, "{lists:?}");
        }
    }
}
