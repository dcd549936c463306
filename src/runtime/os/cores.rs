//! The cores that this process may use, and which of them each store gets.
//!
//! A *CPU* is a hardware thread, as the kernel numbers them. A *core* is a physical core, with one CPU or several.

use std::collections::BTreeMap;
use std::fs;

use rustix::thread::CpuSet;

/// The CPUs that this thread may run on. Empty if the kernel does not tell.
#[must_use]
pub fn allowed_cpus() -> Vec<usize> {
    let allowed = rustix::thread::sched_getaffinity(None).unwrap_or_else(|_| CpuSet::new());
    (0..CpuSet::MAX_CPU).filter(|&cpu| allowed.is_set(cpu)).collect()
}

/// The cores of this process, each with its allowed CPUs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cores(Vec<Vec<usize>>);

impl Cores {
    /// Reads the topology. Without /sys, each CPU counts as a core.
    #[must_use]
    pub fn allowed() -> Cores {
        let siblings =
            |cpu| fs::read_to_string(format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"));
        Cores::group(&allowed_cpus(), |cpu| siblings(cpu).ok())
    }

    /// `siblings` lists the CPUs of a CPU's core, such as `0,8` or `0-1`.
    fn group(cpus: &[usize], siblings: impl Fn(usize) -> Option<String>) -> Cores {
        let mut cores: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for &cpu in cpus {
            let first = siblings(cpu).and_then(|list| list.trim().split([',', '-']).next()?.parse().ok());
            cores.entry(first.unwrap_or(cpu)).or_default().push(cpu);
        }
        Cores(cores.into_values().collect())
    }

    /// Number of cores.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// For each store, the CPUs to pin it to.
    ///
    /// With fewer stores than physical cores, no store is pinned, because other nodes on this machine would choose the
    /// same cores. With fewer stores than logical CPUs, each store is pinned to a whole physical core. The kernel can then
    /// use the core's idle hyperthread for interrupts and helper threads.
    #[must_use]
    pub fn of_stores(&self, stores: usize) -> Vec<Vec<usize>> {
        let cpus: Vec<Vec<usize>> = self.0.iter().flatten().map(|&cpu| vec![cpu]).collect();
        if stores < self.count() || cpus.is_empty() {
            return vec![Vec::new(); stores];
        }
        let places = if stores < cpus.len() { &self.0 } else { &cpus };
        places.iter().cycle().take(stores).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::cores::*;

    fn two_cores() -> Cores {
        Cores::group(&[0, 1, 2, 3], |cpu| Some(format!("{},{}\n", cpu % 2, cpu % 2 + 2)))
    }

    #[test]
    fn siblings_are_one_core() {
        assert_eq!(two_cores().0, [[0, 2], [1, 3]]);
        let adjacent = |cpu: usize| Some(format!("{}-{}\n", cpu & !1, cpu | 1));
        assert_eq!(Cores::group(&[1, 2, 3], adjacent).0, [vec![1], vec![2, 3]], "CPU 0 is not allowed");
        assert_eq!(Cores::group(&[4, 5], |_| None).count(), 2);
    }

    #[test]
    fn stores_are_pinned_if_each_core_gets_one() {
        assert_eq!(two_cores().of_stores(1), [[0; 0]]);
        assert_eq!(two_cores().of_stores(2), [[0, 2], [1, 3]]);
        assert_eq!(two_cores().of_stores(3), [[0, 2], [1, 3], [0, 2]]);
        assert_eq!(two_cores().of_stores(5), [[0], [2], [1], [3], [0]]);
        assert_eq!(Cores(Vec::new()).of_stores(2), [[0; 0]; 2]);
    }
}
