//! A log that reuses its files on the simulated disk.

use super::{Faults, SimDisk};
use crate::sabotage::Sabotage;
use dkc_engine::store::input::Input;
use dkc_types::ids::{Micros, SegmentEpoch};
use dkc_wal::busy_log::BusyLog;
use dkc_wal::recovery::RecoveryCase;

/// Writes and preparations overlap in random order here.
#[test]
fn a_kill_or_a_power_failure_at_any_step_of_a_reuse_loses_nothing() {
    let mut torn_in_third_use = 0;
    for seed in 0..4 {
        let mut disk = SimDisk::new(seed, Faults::default(), Sabotage::None);
        let mut log = BusyLog::starting_at(1);
        while log.wal.segment() < SegmentEpoch(14) {
            log.next_ops().into_iter().for_each(|op| disk.submit(op, Micros(0)));
            disk.background_event();
            for cuts_power in [false, true] {
                let is_torn = log.assert_intact(&disk.image(cuts_power).log) == RecoveryCase::TornTail;
                torn_in_third_use += usize::from(is_torn && log.wal.segment().0 > 2 * u64::from(disk.next_file));
            }
            let Some(Input::Disk(done)) = disk.complete_one(Micros(0)) else { panic!("the log is busy") };
            log.wal.done(Micros(0), done);
        }
    }
    assert!(torn_in_third_use > 20, "{torn_in_third_use}");
}
