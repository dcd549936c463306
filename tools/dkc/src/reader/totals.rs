//! Finds the totals of reports, which would count everything a second time.
//!
//! A total has a [`Label`], and its number is the sum of the rows that it stands for. An import adds up the counts, and
//! a count the first few columns that have numbers.
//!
//! | row | is a total if |
//! |---|---|
//! | any | it has the sum of the rows since the start, or since an earlier total |
//! | the first | it has the sum of all other rows |
//! | the first or last of a report | it has a higher number, because reports often list only some of their rows |
//! | the last | it is a `Grand Total`, whatever its number: unique visitors do not add up |
//!
//! A labelled row is held until the next row shows that it is not the last.

mod amounts;
mod label;

pub(super) use amounts::{AmountColumns, Amounts};
pub(super) use label::Label;

use super::output::Output;
use super::{Error, Options};
use crate::args::TotalRows;
use crate::keys::excerpt;

/// Earlier totals that a later one may continue from, at most.
const MARKS_MAX: usize = 1_024;

/// What kind of table the rows are from. The less it looks like a report, the more a total has to prove.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// Lines of text, or the output of `uniq -c` and `wc`.
    Text,
    /// A table that `dkc export` may have written.
    Export,
    Report,
}

/// A row with a key.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) line: u64,
    pub(super) label: Option<Label>,
    pub(super) key: &'a [u8],
    pub(super) count: i64,
    pub(super) amounts: Amounts,
}

struct Labelled {
    line: u64,
    label: Label,
    key: Vec<u8>,
    count: i64,
    amounts: Amounts,
}

/// A number of rows, and their sums.
#[derive(Clone, Copy, Default)]
struct Group {
    rows: u64,
    sums: Amounts,
}

impl Group {
    fn since(self, earlier: Group) -> Group {
        Group { rows: self.rows - earlier.rows, sums: self.sums.minus(earlier.sums) }
    }
}

pub(super) struct Totals<'a> {
    options: &'a Options,
    origin: Origin,
    has_header: bool,
    /// All rows so far, except totals.
    all: Group,
    /// That value at the start, and at each total that no later one has included.
    marks: Vec<Group>,
    has_subtotals: bool,
    /// Whether a label was that of an ordinary row.
    has_labelled_data: bool,
    first: Option<Labelled>,
    held: Option<Labelled>,
}

impl<'a> Totals<'a> {
    pub(super) fn new(origin: Origin, has_header: bool, options: &'a Options) -> Totals<'a> {
        Totals {
            options,
            origin,
            has_header,
            all: Group::default(),
            marks: vec![Group::default()],
            has_subtotals: false,
            has_labelled_data: false,
            first: None,
            held: None,
        }
    }

    /// Whether rows need a label and amounts.
    #[inline]
    pub(super) fn is_checked(&self) -> bool {
        !self.options.is_export && self.options.reading.totals != Some(TotalRows::Keep)
    }

    pub(super) fn holds_row(&self) -> bool {
        self.held.is_some()
    }

    fn skips_totals(&self) -> bool {
        self.options.reading.totals == Some(TotalRows::Skip)
    }

    #[inline]
    pub(super) fn add(&mut self, entry: &Entry<'_>, out: &mut Output<'_>) -> Result<(), Error> {
        self.release(out)?;
        let Entry { line, label, key, count, amounts } = *entry;
        match label {
            None => self.pass_on(line, key, count, amounts, out),
            Some(label) => self.add_labelled(Labelled { line, label, key: key.to_vec(), count, amounts }, out),
        }
    }

    fn add_labelled(&mut self, row: Labelled, out: &mut Output<'_>) -> Result<(), Error> {
        let groups = self.marks.iter().map(|mark| self.all.since(*mark)).enumerate().rev();
        let mut matching = groups.filter(|(_, group)| group.rows > 0 && self.is_sum(&row, *group)).peekable();
        let has_sum = matching.peek().is_some();
        let level =
            matching.find(|(_, group)| group.rows > 1 || self.may_total_one_row(&row, *group)).map(|(level, _)| level);
        if let Some(level) = level.filter(|_| row.label > Label::Weak).or(self.continues_group(&row).then_some(0)) {
            self.marks.truncate(level + 1);
            self.mark_subtotal();
            return self.skip(&row, out);
        }

        if self.all.rows == 0 && row.label >= Label::Start {
            // It is judged at the end. An import can wait that long with it, but a count keeps the order of its lines.
            self.all = Group { rows: 1, sums: row.amounts };
            self.marks.push(self.all);
            let result = if self.defers_first() { Ok(()) } else { out.key(row.line, &row.key, row.count) };
            self.first = Some(row);
            return result;
        }

        let is_subtotal_of_one = has_sum && row.label == Label::End;
        let may_be_last = match self.options.is_import() {
            true => row.label != Label::End,
            false => row.label == Label::Grand || (row.label >= Label::Exact && self.origin == Origin::Report),
        };
        self.held = Some(row);
        if !may_be_last {
            self.release(out)?;
        }
        if is_subtotal_of_one {
            // If it was a total after all, the next one shows that.
            self.mark_subtotal();
        }
        Ok(())
    }

    fn mark_subtotal(&mut self) {
        if self.marks.len() == MARKS_MAX {
            self.marks.remove(1);
        }
        self.marks.push(self.all);
        self.has_subtotals = true;
    }

    /// Whether the number is the count of an import's table, and the label is rare in data.
    fn is_counted_total(&self, row: &Labelled) -> bool {
        self.options.is_import() && self.origin > Origin::Text && row.label >= Label::Start
    }

    fn is_sum(&self, row: &Labelled, group: Group) -> bool {
        row.amounts.has_sum_of(group.sums) || (self.is_counted_total(row) && row.amounts == group.sums)
    }

    /// Two rows often have the same number by chance.
    fn may_total_one_row(&self, row: &Labelled, group: Group) -> bool {
        let repeats_all = self.origin == Origin::Report && row.label >= Label::Exact && row.amounts == group.sums;
        repeats_all
            || self.is_counted_total(row)
            || row.label >= Label::Subtotal
            || self.has_subtotals
            || self.skips_totals()
    }

    /// Whether a row ends a group that began in the lines which a continued count has skipped.
    fn continues_group(&self, row: &Labelled) -> bool {
        let is_continued = !self.options.is_import() && self.options.skip_lines > 0 && self.skips_totals();
        let since_last = self.all.since(self.marks.last().copied().unwrap_or_default());
        let is_first_group = !self.has_subtotals && row.label > Label::Weak;
        is_continued && is_first_group && (since_last.rows == 0 || row.amounts.exceeds(since_last.sums))
    }

    fn defers_first(&self) -> bool {
        self.options.is_import() && self.skips_totals()
    }

    #[inline]
    fn pass_on(
        &mut self,
        line: u64,
        key: &[u8],
        count: i64,
        amounts: Amounts,
        out: &mut Output<'_>,
    ) -> Result<(), Error> {
        self.all.rows += 1;
        self.all.sums.add(amounts);
        out.key(line, key, count)
    }

    /// Passes on the held row, because another row follows it.
    #[inline]
    pub(super) fn release(&mut self, out: &mut Output<'_>) -> Result<(), Error> {
        if self.held.is_some()
            && let Some(Labelled { line, label, key, count, amounts }) = self.held.take()
        {
            self.has_labelled_data |= label > Label::Weak;
            return self.pass_on(line, &key, count, amounts, out);
        }
        Ok(())
    }

    /// Judges the first and the last row, at the end of the file or before a repeated header.
    pub(super) fn end_part(&mut self, out: &mut Output<'_>) -> Result<(), Error> {
        if let Some(last) = self.held.take() {
            if !self.is_last_total(&last) {
                self.held = Some(last);
                self.release(out)?;
            } else if self.has_labelled_data && self.skips_totals() && self.all.sums.exceeds(last.amounts) {
                let reason = "this is a total, so earlier rows with a label like Total may be totals too; remove all \
                              totals from the file; if these rows are data, use --totals keep";
                return Err(Error::at(last.line, reason));
            } else {
                self.skip(&last, out)?;
            }
        }
        match self.first.take() {
            Some(first) if self.is_first_total(&first) && self.options.is_import() => self.skip(&first, out)?,
            Some(first) if self.is_first_total(&first) => {
                return Err(refusal(&first, &format!("remove it, or use --skip-lines {}", first.line)));
            }
            Some(first) if self.defers_first() => out.key(first.line, &first.key, first.count)?,
            _ => {}
        }
        *self = Totals::new(self.origin, self.has_header, self.options);
        Ok(())
    }

    fn is_last_total(&self, row: &Labelled) -> bool {
        let Group { rows, sums } = self.all;
        match row.label {
            _ if rows == 0 => false,
            Label::Grand => true,
            Label::Weak => rows > 1 && row.amounts == sums,
            _ if self.origin < Origin::Report => false,
            _ if !self.options.is_import() && self.has_labelled_data => false,
            _ => row.amounts.has_sum_of(sums) || row.amounts.exceeds(sums),
        }
    }

    fn is_first_total(&self, row: &Labelled) -> bool {
        let others = self.all.since(Group { rows: 1, sums: row.amounts });
        if self.options.is_import() && self.has_header {
            return others.rows > 0 && (row.amounts == others.sums || row.amounts.exceeds(others.sums));
        }
        others.rows > 1 && row.amounts.has_sum_of(others.sums)
    }

    fn skip(&self, row: &Labelled, out: &mut Output<'_>) -> Result<(), Error> {
        if self.skips_totals() {
            return out.note(&format!("line {} is skipped as a total", row.line));
        }
        Err(refusal(row, "use --totals skip"))
    }
}

fn refusal(row: &Labelled, how: &str) -> Error {
    let key = excerpt(&row.key);
    let reason = format!(
        "the row with the key {key} looks like a total; to leave it out, {how}; if it is data, use --totals keep"
    );
    Error::at(row.line, reason)
}
