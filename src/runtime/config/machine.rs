//! The default number of stores, which follows the machine.

use std::path::Path;

use crate::runtime::os::cores::Cores;
use crate::runtime::os::{disk_space, memory};
use crate::types::limits::{STORE_CACHE_BYTES_MAX, STORE_REQUEST_BYTES_MAX, STORES_MAX};

/// What this process may use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Machine {
    /// Physical cores.
    cores: usize,
    /// Hardware threads. A container may see all of them, but have a quota for the time of a few.
    cpus: usize,
    memory_bytes: u64,
    /// `None` if the file system does not tell.
    free_disk_bytes: Option<u64>,
}

impl Machine {
    pub(super) fn read(data_dir: &Path) -> Machine {
        // The standard library knows the quota. But it misses the affinity on a machine with more than 1,024 possible
        // CPUs.
        let cores = Cores::allowed();
        Machine {
            cores: cores.count(),
            cpus: std::thread::available_parallelism().map_or(usize::MAX, usize::from).min(cores.cpu_count()),
            memory_bytes: memory::process_limit(),
            free_disk_bytes: disk_space::free_bytes_for(data_dir),
        }
    }

    /// One store for each core. But two stores on two CPUs are slower than one for single increments, because the
    /// kernel and the clients need a CPU, too, and because fewer increments share a log write.
    pub(super) fn stores_for_cores(self) -> u16 {
        if self.cpus <= 2 { 1 } else { self.cores.min(self.cpus).clamp(1, STORES_MAX) as u16 }
    }

    /// The same, as far as half of the memory and half of the free disk space suffice for stores with a log of this
    /// size. The other halves are for counters and checkpoints. Also returns why the machine gets no more.
    pub(super) fn stores_that_fit(self, log_bytes: u64) -> (u16, &'static str) {
        let by_cores = self.stores_for_cores();
        let by_memory = self.memory_bytes / 2 / (STORE_CACHE_BYTES_MAX + STORE_REQUEST_BYTES_MAX) as u64;
        let by_disk = self.free_disk_bytes.map_or(u64::MAX, |free| free / 2 / log_bytes);
        let stores = by_memory.min(by_disk).clamp(1, by_cores.into()) as u16;
        let reason = match stores == by_cores {
            true if self.cpus <= 2 => "a machine with up to two CPUs gets one store by default",
            true => "the default is one store per physical core that the process may use",
            false if by_memory <= by_disk => "more stores would need over half of the memory",
            false => "more stores would need over half of the free disk space",
        };
        (stores, reason)
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::config::machine::*;
    use crate::runtime::config::{Config, Invocation};

    const LARGE: Machine = Machine { cores: 32, cpus: 64, memory_bytes: 256 << 30, free_disk_bytes: Some(1 << 40) };

    fn stores(machine: Machine, flags: &[&str], variable: &str) -> u16 {
        let environment = |name: &str| (name == variable).then(|| "/dev/null".into());
        let parsed = Config::parse(["dkc-server"].iter().chain(flags), environment);
        let Ok(Invocation::Serve(config)) = parsed else { panic!("{parsed:?}") };
        config.shape_on(machine).stores
    }

    #[test]
    fn the_default_is_capped_at_four_stores_only_for_an_unconfigured_server() {
        assert_eq!(stores(LARGE, &[], ""), 4);
        assert_eq!(stores(LARGE, &["--listen=127.0.0.1:1"], ""), 4);
        assert_eq!(stores(LARGE, &["--stores=16"], ""), 16);
        for flags in [&["--data-dir=dkc-data"][..], &["--config=/dev/null"], &["join", "file", "--at=db4:7400"]] {
            assert_eq!(stores(LARGE, flags, ""), 32, "{flags:?}");
        }
        for variable in ["DKC_DATA_DIR", "DKC_CONFIG"] {
            assert_eq!(stores(LARGE, &[], variable), 32, "{variable}");
        }
    }

    #[test]
    fn the_scarcest_resource_limits_the_default_and_never_a_setting() {
        for (machine, expected) in [
            (Machine { cores: 2, cpus: 2, ..LARGE }, 1),
            (Machine { cores: 2, cpus: 4, ..LARGE }, 2),
            (Machine { cpus: 3, ..LARGE }, 3),
            (Machine { memory_bytes: 2 << 30, ..LARGE }, 3),
            (Machine { memory_bytes: 256 << 20, ..LARGE }, 1),
            (Machine { free_disk_bytes: Some(3 << 30), ..LARGE }, 2),
            (Machine { free_disk_bytes: Some((3 << 30) - 1), ..LARGE }, 1),
            (Machine { free_disk_bytes: Some(900 << 20), ..LARGE }, 1),
        ] {
            assert_eq!(
                [&[][..], &["--data-dir=x"]].map(|flags| stores(machine, flags, "")),
                [expected; 2],
                "{machine:?}"
            );
            assert_eq!(stores(machine, &["--stores=9"], ""), 9);
        }
        let huge = Machine { cores: 1_000, cpus: 1_000, memory_bytes: u64::MAX, free_disk_bytes: None };
        assert_eq!(usize::from(stores(huge, &["--data-dir=x"], "")), STORES_MAX);
    }

    #[test]
    fn the_resource_that_limits_the_stores_is_named() {
        for (machine, stores, resource) in [
            (LARGE, 32, "physical core"),
            (Machine { cpus: 2, ..LARGE }, 1, "two CPUs"),
            (Machine { memory_bytes: 2 << 30, ..LARGE }, 3, "memory"),
            (Machine { free_disk_bytes: Some(8 << 30), ..LARGE }, 4, "disk space"),
        ] {
            let (found, reason) = machine.stores_that_fit(1 << 30);
            assert!(found == stores && reason.contains(resource), "{found}: {reason}");
        }
    }
}
