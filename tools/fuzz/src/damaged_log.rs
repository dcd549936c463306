//! Target `damaged_log`: the tolerant reader that salvage uses. The input damages a log as for the target `recovery`.
//!
//! What must hold:
//!
//! 1. Every record that is found was written. Records are found in order, and once.
//! 2. Where records are missing, the reader reports a gap. Only at the end of the log may blank sectors or a
//!    missing file hide one.
//! 3. The records of a write whose bytes are unchanged are found, whatever else is damaged.
//! 4. If recovery accepts the log, the reader finds the same records and no gap.

use dkc::wal::memory_dir::LogWrite;
use dkc::wal::tolerant::{Found, TolerantLog};
use dkc::wal::{Record, segment_file_name};

use crate::Fault;
use crate::recovery::{CONFIG, Files, Log, dir_of, is_excused, with_damaged_log};

/// Runs the target.
pub fn damaged_log(input: &[u8], fault: Fault) {
    with_damaged_log(input, |log, files| {
        let found = read(log, files, fault);
        check(log, files, &found);
        if let Ok((_, records)) = log.read(&mut dir_of(files), Fault::None) {
            assert_eq!(found, records.into_iter().map(Some).collect::<Vec<_>>(), "recovery accepts this log");
        }
    });
}

/// The records, with `None` for each gap. The planted fault hides the gaps.
fn read(log: &Log, files: &Files, fault: Fault) -> Vec<Option<Record>> {
    let (mut dir, mut all) = (dir_of(files), Vec::new());
    let damage = TolerantLog::open(&mut dir, log.identity, CONFIG, true).read(&mut dir, &mut |_, found| match found {
        Found::Record(record) => all.push(Some(record)),
        Found::Gap | Found::LostHeader => all.push(None),
        Found::Groups(_) => {}
    });
    assert_eq!(damage.may_lack_records(), all.contains(&None), "{damage:?}");
    all.retain(|found| found.is_some() || !fault.is_planted());
    all
}

/// Checks the first three rules.
fn check(log: &Log, files: &Files, found: &[Option<Record>]) {
    let check_lost = |lost: &[(Record, LogWrite)]| {
        for (record, write) in lost {
            assert!(bytes_of(files, *write) != bytes_of(&log.files, *write), "{record:?} is intact, and was not found");
        }
    };
    let (mut next, mut has_gap) = (0, false);
    for record in found {
        let Some(record) = record else {
            has_gap = true;
            continue;
        };
        let skipped = log.records[next..].iter().position(|(written, _)| written == record);
        let position = next + skipped.expect("a record is found that was not written, or not in this order");
        let lost = &log.records[next.max(log.needed).min(position)..position];
        assert!(lost.is_empty() || has_gap, "records before record {position} are missing without a gap");
        check_lost(lost);
        (next, has_gap) = (position + 1, false);
    }
    let lost = &log.records[next.max(log.needed)..];
    check_lost(lost);
    if let Some((_, write)) = lost.first() {
        assert!(has_gap || is_excused(log, files, *write), "the end of the log is missing without a gap");
    }
}

fn bytes_of(files: &Files, write: LogWrite) -> Option<&[u8]> {
    files.get(&segment_file_name(write.epoch))?.get(write.offset..write.offset + write.bytes)
}

#[cfg(test)]
mod tests {
    use dkc::types::prng::Prng;

    use super::*;

    #[test]
    fn random_damage_is_read_truthfully() {
        let mut prng = Prng::new(1);
        for _ in 0..500 {
            let input: Vec<u8> = (0..2 + prng.below(30)).map(|_| prng.bits() as u8).collect();
            // If the test fails, the last line is the input.
            println!("{input:?}");
            damaged_log(&input, Fault::None);
        }
    }
}
