//! Steal time: how long the hypervisor has kept this virtual machine's CPUs from running. Such pauses stop the generator
//! and local servers alike, and can decide the tail of the latencies.

use rustix::param::clock_ticks_per_second;
use serde::{Deserialize, Serialize};

/// The columns of the line `cpu` in `/proc/stat`, up to the steal time. Later ones repeat parts of these.
const COLUMNS: usize = 8;

/// The time of all CPUs since the machine has started, in clock ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CpuTicks {
    all: u64,
    stolen: u64,
}

/// The steal time during a run.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub(crate) struct Steal {
    /// Of all CPUs together.
    pub(crate) seconds: f64,
    /// Its share of the time of all CPUs.
    pub(crate) percent: f64,
}

impl Steal {
    /// The steal time from a reading until now. `None` if the system does not tell.
    pub(crate) fn since(earlier: Option<CpuTicks>) -> Option<Steal> {
        Some(CpuTicks::read()?.steal_since(earlier?))
    }
}

impl CpuTicks {
    /// `None` if the system does not tell.
    pub(crate) fn read() -> Option<CpuTicks> {
        CpuTicks::parse(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    fn parse(stat: &str) -> Option<CpuTicks> {
        let columns = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(COLUMNS);
        let ticks: Vec<u64> = columns.map(|column| column.parse().ok()).collect::<Option<_>>()?;
        Some(CpuTicks { all: ticks.iter().copied().fold(0, u64::saturating_add), stolen: *ticks.get(COLUMNS - 1)? })
    }

    fn steal_since(self, earlier: CpuTicks) -> Steal {
        let (all, stolen) = (self.all.saturating_sub(earlier.all), self.stolen.saturating_sub(earlier.stolen));
        Steal {
            seconds: stolen as f64 / clock_ticks_per_second() as f64,
            percent: 100.0 * stolen as f64 / all.max(stolen).max(1) as f64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_time_is_a_share_of_all_ticks_between_two_readings() {
        let before = CpuTicks::parse("cpu  10 0 10 70 0 0 0 10 5 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n").expect("valid");
        let after = CpuTicks::parse("cpu  110 0 30 100 0 0 0 60 99 0\n").expect("valid");
        let seconds = 50.0 / clock_ticks_per_second() as f64;
        assert_eq!(after.steal_since(before), Steal { seconds, percent: 25.0 });
        assert_eq!(before.steal_since(after), Steal { seconds: 0.0, percent: 0.0 });
        assert!(["", "cpu  1 2 3 4", "cpu  1 2 3 4 5 6 7 x"].iter().all(|stat| CpuTicks::parse(stat).is_none()));
        assert!(CpuTicks::read().is_some());
    }
}
