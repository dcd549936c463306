//! `dkc resolve`: finds out whether requests with an unknown outcome were applied, and cancels them if not.

use crate::args::{Format, UsageError};
use crate::output::write_resolved;
use dkc::client::blocking::Client;
use dkc::client::request_id::RequestId;
use dkc::client::resolved::Fate;
use std::io::{self, Read, Write};

/// Bytes of standard input, at most: enough for ten thousand ids.
const INPUT_BYTES_MAX: u64 = 1 << 20;

/// Resolves each request; without `ids`, those on standard input. As text, the result for several requests is the number
/// of counted increments.
///
/// # Errors
/// Those of the cluster and of standard output. It is safe to repeat the command.
pub(crate) fn run(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    ids: &[RequestId],
    keys: &[Vec<u8>],
) -> anyhow::Result<()> {
    let ids = if ids.is_empty() { read_ids(io::stdin())? } else { ids.to_vec() };
    let mut sum = Sum::default();
    for id in &ids {
        let resolved = client.resolve(*id, keys)?;
        if format != Format::Text || ids.len() == 1 {
            write_resolved(out, format, id, &resolved)?;
        }
        sum.add(id, resolved.fate);
    }
    if format == Format::Text && ids.len() > 1 {
        writeln!(out, "{}", sum.text())?;
    }
    Ok(())
}

/// Reads ids that are separated by commas or white space.
fn read_ids(input: impl Read) -> anyhow::Result<Vec<RequestId>> {
    let text = io::read_to_string(input.take(INPUT_BYTES_MAX + 1))?;
    let words = text.split(|letter: char| letter == ',' || letter.is_whitespace()).filter(|word| !word.is_empty());
    let problem = match words.map(str::parse).collect::<Result<Vec<RequestId>, _>>() {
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
            (_, forgotten) => format!("; for {forgotten} it is unknown, because their client already had the answer"),
        };
        format!("{counted} of {increments} increments were counted{others}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
