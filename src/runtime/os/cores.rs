//! The cores that this process may use, and where each store and its helper threads run.
//!
//! A *CPU* is a hardware thread, as the kernel numbers them. A *core* is a physical core, with one CPU or several.
//!
//! Two rules of Linux shape the placement. It takes a page from the NUMA node of the thread that first touches it, and helpers
//! touch memory for their store. And it never moves a thread to or from an *isolated* CPU (`isolcpus=`) to balance the load.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::runtime::os::affinity::allowed_cpus;

/// The files below /sys that list isolated CPUs: those of `isolcpus=`, and those of cpuset partitions.
const ISOLATED_FILES: [&str; 2] = ["devices/system/cpu/isolated", "fs/cgroup/cpuset.cpus.isolated"];

/// Where a store runs. An empty list means all CPUs of the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The CPUs of the store's thread.
    pub cpus: Vec<usize>,
    /// The CPUs of the threads that work for it, also those of the kernel.
    pub helper_cpus: Vec<usize>,
}

/// The cores of this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cores {
    /// The allowed CPUs of each core.
    cores: Vec<Vec<usize>>,
    /// The allowed CPUs that are isolated.
    isolated: Vec<usize>,
    /// The CPUs of each NUMA node of the machine.
    numa_nodes: Vec<Vec<usize>>,
}

impl Cores {
    /// Reads the topology. Without /sys, each CPU counts as a core.
    #[must_use]
    pub fn allowed() -> Cores {
        Cores::read(Path::new("/sys"), &allowed_cpus())
    }

    fn read(sys: &Path, allowed: &[usize]) -> Cores {
        let list = |file: &str| parse_list(&fs::read_to_string(sys.join(file)).unwrap_or_default());

        // A core is known by its first CPU, which need not be allowed.
        let mut cores: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for &cpu in allowed {
            let siblings = list(&format!("devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"));
            cores.entry(siblings.first().copied().unwrap_or(cpu)).or_default().push(cpu);
        }

        let numa_nodes = list("devices/system/node/online").into_iter();
        Cores {
            cores: cores.into_values().collect(),
            isolated: ISOLATED_FILES.into_iter().flat_map(list).filter(|cpu| allowed.contains(cpu)).collect(),
            numa_nodes: numa_nodes.map(|node| list(&format!("devices/system/node/node{node}/cpulist"))).collect(),
        }
    }

    /// Number of cores.
    #[must_use]
    pub fn count(&self) -> usize {
        self.cores.len()
    }

    /// Number of CPUs.
    #[must_use]
    pub fn cpu_count(&self) -> usize {
        self.cores.iter().map(Vec::len).sum()
    }

    /// Where each store runs.
    #[must_use]
    pub fn of_stores(&self, stores: usize) -> Vec<Placement> {
        if !self.isolated.is_empty() {
            return self.spread(stores);
        }

        // With fewer stores than cores, other nodes on this machine would choose the same cores. With more stores than CPUs,
        // stores share CPUs anyway, and should follow a cpuset that grows.
        let cpus: Vec<usize> = self.cores.concat();
        if stores < self.count() || stores > cpus.len() {
            return vec![Placement::default(); stores];
        }

        // If a store has a whole core, the kernel can use the idle hyperthread for interrupts and helpers.
        let places = if stores < cpus.len() { self.cores.clone() } else { cpus.iter().map(|&cpu| vec![cpu]).collect() };
        let place = |own: &Vec<usize>| Placement { cpus: own.clone(), helper_cpus: self.on_node_of(own[0], &cpus) };
        places.iter().cycle().take(stores).map(place).collect()
    }

    /// Pins each store to one CPU, however many there are, because the kernel would leave them all on the same one.
    fn spread(&self, stores: usize) -> Vec<Placement> {
        // Each core gets a store before any gets a second one. Isolated cores go first: they were set aside for this.
        let mut ranked: Vec<(usize, usize)> =
            self.cores.iter().flat_map(|core| core.iter().copied().enumerate()).collect();
        ranked.sort_by_key(|&(sibling, cpu)| (sibling, !self.isolated.contains(&cpu)));
        let cpus: Vec<usize> = ranked.into_iter().map(|(_, cpu)| cpu).collect();
        let spare = cpus.get(stores..).unwrap_or_default();

        // Helpers share the spare CPUs that the kernel balances. Isolated ones are dealt out, one to each store.
        let place = |store: usize| {
            let own = cpus[store % cpus.len()];
            let (isolated, balanced): (Vec<usize>, Vec<usize>) =
                self.on_node_of(own, spare).into_iter().partition(|cpu| self.isolated.contains(cpu));
            let dealt = isolated.into_iter().cycle().nth(store).unwrap_or(own);
            Placement { cpus: vec![own], helper_cpus: if balanced.is_empty() { vec![dealt] } else { balanced } }
        };
        (0..stores).map(place).collect()
    }

    /// Those of `candidates` that are on the NUMA node of `cpu`, in order. All of them if the node is unknown.
    fn on_node_of(&self, cpu: usize, candidates: &[usize]) -> Vec<usize> {
        let node = self.numa_nodes.iter().find(|node| node.contains(&cpu));
        let mut near: Vec<usize> =
            candidates.iter().copied().filter(|cpu| node.is_none_or(|node| node.contains(cpu))).collect();
        near.sort_unstable();
        near
    }
}

/// The numbers in a list of the kernel, such as `0-3,8`.
fn parse_list(text: &str) -> Vec<usize> {
    let range = |item: &str| {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    text.trim().split(',').filter_map(range).flatten().collect()
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::cores::*;

    /// Two cores with two CPUs each.
    fn two_cores() -> Cores {
        Cores { cores: vec![vec![0, 2], vec![1, 3]], isolated: Vec::new(), numa_nodes: Vec::new() }
    }

    /// Each CPU is a core.
    fn cores(cpus: &str, isolated: &str, numa_nodes: &[&str]) -> Cores {
        Cores {
            cores: parse_list(cpus).into_iter().map(|cpu| vec![cpu]).collect(),
            isolated: parse_list(isolated),
            numa_nodes: numa_nodes.iter().copied().map(parse_list).collect(),
        }
    }

    fn stores(cores: &Cores, stores: usize) -> Vec<Vec<usize>> {
        cores.of_stores(stores).into_iter().map(|place| place.cpus).collect()
    }

    fn helpers(cores: &Cores, stores: usize) -> Vec<Vec<usize>> {
        cores.of_stores(stores).into_iter().map(|place| place.helper_cpus).collect()
    }

    #[test]
    fn the_topology_is_read_from_sys() {
        let sys = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(Cores::read(sys.path(), &[4, 5]), cores("4-5", "", &[]), "there is no /sys");
        for (file, text) in [
            ("cpu/cpu1/topology/thread_siblings_list", "0-1\n"),
            ("cpu/cpu2/topology/thread_siblings_list", "2,8\n"),
            ("cpu/cpu8/topology/thread_siblings_list", "2,8\n"),
            ("cpu/isolated", "2-7\n"),
            ("node/online", "0,2\n"),
            ("node/node0/cpulist", "0-1\n"),
            ("node/node2/cpulist", "2-3,8\n"),
        ] {
            let path = sys.path().join("devices/system").join(file);
            fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            fs::write(path, text).expect("written");
        }
        let expected = Cores { cores: vec![vec![1], vec![2, 8]], ..cores("", "2", &["0-1", "2-3,8"]) };
        assert_eq!(Cores::read(sys.path(), &[1, 2, 8]), expected);
        assert_eq!(Cores::read(sys.path(), &[1, 8]).isolated, [0; 0], "others' isolated CPUs do not matter");
    }

    #[test]
    fn stores_are_pinned_if_each_core_gets_one_and_no_cpu_two() {
        assert_eq!(stores(&two_cores(), 1), [[0; 0]]);
        assert_eq!(stores(&two_cores(), 2), [[0, 2], [1, 3]]);
        assert_eq!(stores(&two_cores(), 3), [[0, 2], [1, 3], [0, 2]]);
        assert_eq!(stores(&two_cores(), 4), [[0], [2], [1], [3]]);
        assert_eq!(stores(&two_cores(), 5), [[0; 0]; 5]);
        assert_eq!(stores(&cores("0", "", &[]), 2), [[0; 0]; 2]);
        assert_eq!(stores(&cores("", "", &[]), 2), [[0; 0]; 2]);
    }

    #[test]
    fn the_helpers_of_a_pinned_store_stay_on_its_numa_node() {
        let sockets = cores("0-3", "", &["0,2,4", "1,3,5"]);
        assert_eq!(helpers(&sockets, 4), [[0, 2], [1, 3], [0, 2], [1, 3]]);
        assert_eq!(helpers(&sockets, 2), [[0; 0]; 2], "these stores have no node");
        assert_eq!(helpers(&two_cores(), 2), [[0, 1, 2, 3]; 2]);
    }

    #[test]
    fn stores_are_spread_over_isolated_cpus_however_many_they_are() {
        let isolated = cores("1-3", "1-3", &[]);
        assert_eq!(stores(&isolated, 2), [[1], [2]]);
        assert_eq!(stores(&isolated, 4), [[1], [2], [3], [1]]);
        assert_eq!(stores(&cores("0-3", "2-3", &[]), 3), [[2], [3], [0]]);
        assert_eq!(stores(&Cores { isolated: vec![0, 1, 2, 3], ..two_cores() }, 3), [[0], [1], [2]]);
    }

    #[test]
    fn beside_isolated_cpus_helpers_get_spare_ones_of_their_numa_node() {
        assert_eq!(helpers(&cores("1-3", "1-3", &[]), 2), [[3], [3]]);
        assert_eq!(helpers(&cores("1-4", "1-4", &[]), 2), [[3], [4]]);
        assert_eq!(helpers(&cores("0-4", "2-4", &[]), 2), [[0, 1], [0, 1]]);
        assert_eq!(helpers(&cores("1-3", "1-3", &[]), 3), [[1], [2], [3]], "none is spare");
        assert_eq!(helpers(&cores("1-3", "1-3", &["0-1", "2-3"]), 2), [[1], [3]]);
    }
}
