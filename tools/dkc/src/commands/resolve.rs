//! `dkc resolve`: finds out whether requests with an unknown outcome were applied, and cancels them if not.

use crate::args::{Format, ResolveId, UsageError};
use crate::output::write_resolved;
use crate::warn;
use dkc::client::blocking::Client;
use dkc::client::request_id::RequestId;
use dkc::client::resolved::{Fate, Resolved};
use std::io::{self, Read, Write};

/// Bytes of standard input, at most: enough for ten thousand ids.
const INPUT_BYTES_MAX: u64 = 1 << 20;

/// Resolves each request; without `ids`, those on standard input. As text, the result for several requests is the
/// number of counted increments.
///
/// # Errors
/// Those of the cluster and of standard output. It is safe to repeat the command.
pub(crate) fn run(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    ids: &[ResolveId],
    keys: &[Vec<u8>],
) -> anyhow::Result<()> {
    let ids = if ids.is_empty() { read_ids(io::stdin())? } else { ids.to_vec() };

    let mut sum = Sum::default();
    let mut uncertain = 0;
    for id in &ids {
        let mut resolved = client.resolve(id.request, keys)?;
        uncertain += u64::from(count_occurrences(id, &mut resolved));
        let unmerged = RequestId { increments: id.request.increments + id.merged, ..id.request };
        if format != Format::Text || ids.len() == 1 {
            write_resolved(out, format, &unmerged, &resolved)?;
        }
        sum.add(&unmerged, resolved.fate);
    }

    if format == Format::Text && ids.len() > 1 {
        writeln!(out, "{}", sum.text())?;
    }
    if uncertain > 0 {
        warn(&format!(
            "up to {uncertain} more increments may have been counted: equal keys were sent as sums, and only some sums \
             of a request were counted; check the counts with `dkc get`"
        ));
    }
    Ok(())
}

/// Changes an outcome from increments to the occurrences of keys that were merged into them.
///
/// If only some increments of the request were counted, nobody knows which of them had the merged occurrences. These
/// are then reported as not counted, and their number is returned.
fn count_occurrences(id: &ResolveId, resolved: &mut Resolved) -> u32 {
    let sent = id.request.increments;
    let add_merged = |increments: &mut u32| *increments = increments.saturating_add(id.merged);
    for part in resolved.parts.iter_mut().filter(|part| part.increments == sent) {
        add_merged(&mut part.increments);
        if part.overflowed > 0 {
            add_merged(&mut part.overflowed);
        }
    }

    let counted = match &mut resolved.fate {
        Fate::Applied { overflowed: 0 } | Fate::NotApplied | Fate::Forgotten => return 0,
        Fate::Applied { overflowed } => {
            let counted = sent.saturating_sub(*overflowed);
            add_merged(overflowed);
            counted
        }
        Fate::Partly { applied, overflowed } => applied.saturating_sub(*overflowed),
    };
    if counted > 0 { id.merged } else { 0 }
}

/// Reads ids that are separated by commas or white space.
fn read_ids(input: impl Read) -> anyhow::Result<Vec<ResolveId>> {
    let text = io::read_to_string(input.take(INPUT_BYTES_MAX + 1))?;
    let words = text.split(|letter: char| letter == ',' || letter.is_whitespace()).filter(|word| !word.is_empty());
    let problem = match words.map(str::parse).collect::<Result<Vec<ResolveId>, _>>() {
        _ if text.len() as u64 > INPUT_BYTES_MAX => format!("it has more than {INPUT_BYTES_MAX} bytes"),
        Ok(ids) if ids.is_empty() => "it has no request id".to_owned(),
        Ok(ids) => return Ok(ids),
        Err(error) => error.to_string(),
    };
    Err(UsageError(format!("standard input: {problem}")).into())
}

/// The total over several requests.
#[derive(Default)]
struct Sum {
    increments: u64,
    counted: u64,
    forgotten: u64,
}

impl Sum {
    fn add(&mut self, id: &RequestId, fate: Fate) {
        let of = u64::from(id.increments);
        self.increments += of;
        match fate {
            Fate::Applied { overflowed } => self.counted += of.saturating_sub(overflowed.into()),
            Fate::Partly { applied, overflowed } => self.counted += u64::from(applied.saturating_sub(overflowed)),
            Fate::NotApplied => {}
            Fate::Forgotten => self.forgotten += of,
        }
    }

    fn text(&self) -> String {
        let Sum { increments, counted, forgotten } = self;
        let others = match (increments - counted, forgotten) {
            (0, _) => String::new(),
            (_, 0) => "; the others were not, and never will be".to_owned(),
            (_, forgotten) => format!("; for {forgotten} it is unknown, because their client already had the reply"),
        };
        format!("{counted} of {increments} increments were counted{others}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_occurrences_are_uncertain_only_if_a_request_was_counted_in_part() {
        let request = "1_1_1_a_00000000000000000000000000000001".parse().expect("an id of 10 increments");
        let partly = Fate::Partly { applied: 4, overflowed: 0 };
        for (occurrences, fate, expected) in [
            (25, Fate::Applied { overflowed: 0 }, (Fate::Applied { overflowed: 0 }, 0)),
            (25, Fate::NotApplied, (Fate::NotApplied, 0)),
            (25, Fate::Applied { overflowed: 10 }, (Fate::Applied { overflowed: 25 }, 0)),
            (25, Fate::Applied { overflowed: 1 }, (Fate::Applied { overflowed: 16 }, 15)),
            (25, partly, (partly, 15)),
            (10, partly, (partly, 0)),
        ] {
            let mut resolved = Resolved { fate, parts: Vec::new() };
            let uncertain = count_occurrences(&ResolveId::new(request, occurrences), &mut resolved);
            assert_eq!((resolved.fate, uncertain), expected, "{fate:?}");
        }
    }

    #[test]
    fn increments_of_several_requests_are_added_up() {
        let id: RequestId = "1_1_1_a_00000000000000000000000000000001".parse().expect("an id of 10 increments");
        let text = |fates: &[Fate]| {
            let mut sum = Sum::default();
            fates.iter().for_each(|fate| sum.add(&id, *fate));
            sum.text()
        };
        let all = Fate::Applied { overflowed: 0 };
        assert_eq!(text(&[all, all]), "20 of 20 increments were counted");
        let some = [Fate::Applied { overflowed: 1 }, Fate::NotApplied, Fate::Partly { applied: 4, overflowed: 2 }];
        assert_eq!(text(&some), "11 of 30 increments were counted; the others were not, and never will be");
        assert!(text(&[all, Fate::Forgotten]).contains("10 of 20 increments were counted; for 10 it is unknown"));
    }
}
