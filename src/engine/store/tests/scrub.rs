//! Tests of scrubbing: what counts as damage, and repairs of a store without requests.

use super::store::{SHARD, Subject, config, refusals};
use crate::host::MemoryDir;
use crate::store::StoreConfig;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::input::Input;
use crate::store::scrub::{ScrubFile, ScrubNotice, ScrubReport, ScrubTarget};
use dkc_types::error::ErrorCode;
use dkc_types::limits::WAL_BLOCK_BYTES;
use dkc_types::warning::WarningKind;

/// An idle store with two checkpoints of each shard, whose log has lost its beginning. It makes no more by itself.
fn idle_store() -> Subject {
    let checkpoints = CheckpointConfig::new(1, u64::MAX);
    let mut subject = Subject::open(MemoryDir::default(), StoreConfig { checkpoints, ..config() });
    for _ in 0..20 {
        subject.increment(&[("a", 1)]);
        run_idle(&mut subject);
    }
    let mut subject = subject.restart();
    subject.increment(&[("b", 1)]);
    run_idle(&mut subject);
    subject
}

/// Runs the background work to its end, and returns the notices.
fn run_idle(subject: &mut Subject) -> Vec<ScrubNotice> {
    let turn = |_| {
        subject.now = subject.now.plus(1);
        subject.step(Input::Idle);
        subject.turn().output.scrub
    };
    (0..150).flat_map(turn).collect()
}

fn content<'a>(dir: &'a mut MemoryDir, target: &ScrubTarget) -> Option<&'a mut Vec<u8>> {
    let files = if matches!(target, ScrubTarget::Segment { .. }) { &mut dir.log.files } else { &mut dir.checkpoints };
    files.get_mut(&target.file().to_string())
}

fn check(dir: &mut MemoryDir, target: &ScrubTarget) -> Result<(), String> {
    let content = content(dir, target).ok_or("it is missing")?;
    let mut check = target.begin_check(content.len() as u64)?;
    let mut blocks = content.chunks(WAL_BLOCK_BYTES);
    while !check.feed(blocks.next().unwrap_or_default())? {}
    Ok(())
}

fn scrub(subject: &mut Subject, targets: &[ScrubTarget]) {
    for target in targets {
        if let Err(what) = check(&mut subject.dir, target) {
            subject.step(Input::Scrub(ScrubReport::Damaged(target.file(), what)));
        }
    }
    subject.step(Input::Scrub(ScrubReport::PassEnded));
}

fn warning(subject: &Subject) -> Option<String> {
    subject.store.warnings().into_iter().find(|one| one.kind == WarningKind::DamagedFile).map(|one| one.text)
}

fn is_checkpoint(target: &ScrubTarget) -> bool {
    matches!(target, ScrubTarget::Checkpoint(file, _) if file.shard == SHARD)
}

#[test]
fn every_flipped_bit_of_a_checkpoint_is_found() {
    let mut subject = idle_store();
    let target = subject.store.scrub_targets().into_iter().find(is_checkpoint).expect("there are checkpoints");
    let ScrubTarget::Checkpoint(_, reference) = target else { unreachable!() };
    for byte in 0..reference.bytes as usize + 8 {
        let flip = |dir: &mut MemoryDir| content(dir, &target).expect("it exists")[byte] ^= 1 << (byte % 8);
        flip(&mut subject.dir);
        assert_eq!(check(&mut subject.dir, &target).is_err(), byte < reference.bytes as usize, "byte {byte}");
        flip(&mut subject.dir);
    }
}

#[test]
fn a_valid_checkpoint_under_the_name_of_another_is_found() {
    let mut subject = idle_store();
    let both: Vec<_> = subject.store.scrub_targets().into_iter().filter(is_checkpoint).collect();
    let older = content(&mut subject.dir, &both[1]).expect("it exists").clone();
    *content(&mut subject.dir, &both[0]).expect("it exists") = older;
    assert!(check(&mut subject.dir, &both[0]).is_err());
}

#[test]
fn an_idle_store_repairs_any_set_of_its_files() {
    let count = idle_store().store.scrub_targets().len();
    let singles = (0..count).map(|position| vec![position]);
    let both_checkpoints = vec![count - 2, count - 1];
    for positions in singles.chain([both_checkpoints, (0..count).collect()]) {
        let mut subject = idle_store();
        let targets = subject.store.scrub_targets();
        positions.iter().for_each(|at| content(&mut subject.dir, &targets[*at]).expect("it exists")[100] ^= 1);
        scrub(&mut subject, &targets);
        assert!(warning(&subject).is_some_and(|text| text.contains("not repaired yet")), "{positions:?}");
        assert_eq!(run_idle(&mut subject).len(), 2 * positions.len(), "{positions:?} are found and repaired");
        let status = subject.store.scrub_status();
        assert_eq!((status.damaged_files, status.unrepaired_files), (positions.len() as u64, 0));
        assert!(warning(&subject).is_some_and(|text| text.contains("was repaired")), "{positions:?}");

        let (targets, completed) = (subject.store.scrub_targets(), subject.store.status().checkpoints.completed);
        assert_eq!(targets.iter().filter(|target| is_checkpoint(target)).count(), 2);
        scrub(&mut subject, &targets);
        assert_eq!((run_idle(&mut subject), warning(&subject)), (vec![], None), "the next pass finds nothing");
        assert_eq!(subject.store.status().checkpoints.completed, completed, "the store is at rest");
        let mut subject = subject.restart();
        assert!(subject.found.shards.iter().all(|shard| shard.rejected.is_empty()));
        assert_eq!([subject.count("a"), subject.count("b")], [Some(20), Some(1)]);
    }
}

#[test]
fn findings_about_files_that_are_no_longer_needed_are_ignored() {
    let mut subject = idle_store();
    let stale = subject.store.scrub_targets();
    let newest = stale.iter().rfind(|target| matches!(target, ScrubTarget::Segment { .. })).expect("there is a log");
    // This repair replaces the log and the checkpoints.
    subject.step(Input::Scrub(ScrubReport::Damaged(newest.file(), "a test".into())));
    run_idle(&mut subject);
    assert!(stale.iter().all(|target| check(&mut subject.dir, target).is_err()));
    scrub(&mut subject, &stale);
    assert_eq!((run_idle(&mut subject), subject.store.scrub_status().damaged_files), (vec![], 1));
}

#[test]
fn a_file_of_the_node_is_damaged_until_the_runtime_has_written_it() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    let file = ScrubFile::Other("node.toml".into());
    for _ in 0..2 {
        subject.step(Input::Scrub(ScrubReport::Damaged(file.clone(), "a test".into())));
        scrub(&mut subject, &[]);
    }
    assert_eq!((run_idle(&mut subject).len(), subject.store.scrub_status().unrepaired_files), (1, 1));
    subject.step(Input::Scrub(ScrubReport::Intact(file)));
    assert!(warning(&subject).is_some_and(|text| text.contains("node.toml was repaired")));
}

#[test]
fn a_store_that_cannot_repair_its_files_is_read_only_until_it_can() {
    for (log, checkpoints) in [(true, true), (true, false), (false, true)] {
        let mut subject = idle_store();
        (subject.dir.log.log_directory_fails, subject.dir.checkpoint_directory_fails) = (log, checkpoints);
        for target in subject.store.scrub_targets() {
            let is_lost = if matches!(target, ScrubTarget::Segment { .. }) { log } else { checkpoints };
            if is_lost {
                subject.step(Input::Scrub(ScrubReport::Damaged(target.file(), "it is missing".into())));
            }
        }
        let wait = |subject: &mut Subject| {
            for _ in 0..5 {
                subject.pass(60_000_000);
                run_idle(subject);
            }
        };
        wait(&mut subject);
        subject.increment(&[("a", 1)]);
        assert_eq!(refusals(&subject.settle()), [ErrorCode::DiskFull], "{log} {checkpoints}");
        assert_eq!([subject.count("a"), subject.count("b")], [Some(20), Some(1)]);
        assert!(subject.store.warnings().iter().any(|warning| warning.kind == WarningKind::ReadOnly));

        (subject.dir.log.log_directory_fails, subject.dir.checkpoint_directory_fails) = (false, false);
        wait(&mut subject);
        assert_eq!((subject.store.is_read_only(), subject.store.scrub_status().unrepaired_files), (false, 0));
        subject.increment(&[("a", 1)]);
        subject.settle();
        assert_eq!(subject.restart().count("a"), Some(21));
    }
}
