//! `dkc resolve`: finds out whether requests with an unknown outcome were applied, and cancels them if not.

use crate::args::Format;
use crate::output::write_resolved;
use dkc::client::blocking::Client;
use dkc::client::request_id::RequestId;
use dkc::client::resolved::Fate;
use std::io::Write;

/// Resolves each request. As text, the result for several requests is the number of counted increments.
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
    let mut sum = Sum::default();
    for id in ids {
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
