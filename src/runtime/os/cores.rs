//! The cores that this process may use, and where each store and its helper threads run.
//!
//! A *CPU* is a hardware thread, as the kernel numbers them. A *core* is a physical core, with one CPU or several.
//!
//! Two rules of Linux shape the placement. It takes a page from the NUMA node of the thread that first touches it, and
//! helpers touch memory for their store. And it never moves a thread to or from an *isolated* CPU (`isolcpus=`) to
//! balance the load.

use std::collections::{BTreeMap, BTreeSet};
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
    /// The CPUs of the threads that work for it. The workers of io_uring get only those that are in `cpus` too, if any
    /// is.
    pub helper_cpus: Vec<usize>,
}

/// The cores of this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cores {
    /// The allowed CPUs of each core.
    cores: Vec<Vec<usize>>,
    /// The isolated CPUs of the machine. They need not be allowed.
    isolated: BTreeSet<usize>,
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
            isolated: ISOLATED_FILES.into_iter().flat_map(list).collect(),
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

    /// Number of NUMA nodes of the machine. 0 if the kernel does not tell.
    #[must_use]
    pub fn numa_node_count(&self) -> usize {
        self.numa_nodes.len()
    }

    /// Whether this many stores are pinned to their CPUs.
    #[must_use]
    pub fn pins(&self, stores: usize) -> bool {
        self.of_stores(stores).iter().all(|placement| !placement.cpus.is_empty())
    }

    /// Where each store runs.
    #[must_use]
    pub fn of_stores(&self, stores: usize) -> Vec<Placement> {
        // A container may run on all CPUs, also on those that were isolated for another program. So stores take
        // isolated CPUs only if the other cores are too few.
        let ordinary = self.ordinary_cores();
        let allows_isolated = self.cores.iter().flatten().any(|cpu| self.isolated.contains(cpu));
        if allows_isolated && ordinary.len() < stores {
            return self.spread(stores);
        }

        // With fewer stores than cores, other nodes on this machine would choose the same cores. With more stores than
        // CPUs, stores share CPUs anyway, and should follow a cpuset that grows.
        let cpus: Vec<usize> = ordinary.concat();
        if stores < self.count() || stores > cpus.len() {
            return vec![Placement::default(); stores];
        }

        // If a store has a whole core, the kernel can use the idle hyperthread for interrupts and helpers.
        let places = if stores < cpus.len() { ordinary } else { cpus.iter().map(|&cpu| vec![cpu]).collect() };
        let place = |own: &Vec<usize>| Placement { cpus: own.clone(), helper_cpus: self.on_node_of(own[0], &cpus) };
        places.iter().cycle().take(stores).map(place).collect()
    }

    /// Names the isolated CPUs that neither these stores nor their helpers use, and says how to use them.
    #[must_use]
    pub fn advice_on_isolated(&self, stores: usize) -> Option<String> {
        let places = self.of_stores(stores).into_iter();
        let used: BTreeSet<usize> = places.flat_map(|place| [place.cpus, place.helper_cpus].concat()).collect();
        let unused: Vec<usize> = self.isolated.difference(&used).copied().collect();
        if unused.is_empty() {
            return None;
        }
        Some(format!(
            "isolated CPUs that no store uses: {}; to use them, set CPUAffinity= or taskset to them and to fewer \
             ordinary cores than stores",
            show_list(&unused)
        ))
    }

    /// The allowed CPUs of each core that are not isolated. A core without any is left out.
    fn ordinary_cores(&self) -> Vec<Vec<usize>> {
        let mut cores = self.cores.clone();
        cores.iter_mut().for_each(|core| core.retain(|cpu| !self.isolated.contains(cpu)));
        cores.retain(|core| !core.is_empty());
        cores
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

/// Ascending numbers as a list of the kernel.
fn show_list(numbers: &[usize]) -> String {
    let show = |run: &[usize]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    numbers.chunk_by(|number, next| number + 1 == *next).map(show).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::cores::*;

    /// Two cores with two CPUs each.
    fn two_cores() -> Cores {
        Cores { cores: vec![vec![0, 2], vec![1, 3]], isolated: BTreeSet::new(), numa_nodes: Vec::new() }
    }

    /// Each CPU is a core.
    fn cores(cpus: &str, isolated: &str, numa_nodes: &[&str]) -> Cores {
        Cores {
            cores: parse_list(cpus).into_iter().map(|cpu| vec![cpu]).collect(),
            isolated: parse_list(isolated).into_iter().collect(),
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
        let expected = Cores { cores: vec![vec![1], vec![2, 8]], ..cores("", "2-7", &["0-1", "2-3,8"]) };
        assert_eq!(Cores::read(sys.path(), &[1, 2, 8]), expected);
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
        assert_eq!(stores(&Cores { isolated: [0, 1, 2, 3].into(), ..two_cores() }, 3), [[0], [1], [2]]);
    }

    #[test]
    fn stores_take_isolated_cpus_only_if_the_ordinary_cores_are_fewer() {
        assert_eq!(stores(&cores("0-1", "1", &[]), 1), [[0; 0]]);
        assert_eq!(stores(&cores("1", "1", &[]), 1), [[1]]);
        assert_eq!(stores(&cores("0-5", "1-2,4-5", &[]), 2), [[0; 0]; 2]);
        assert_eq!(stores(&cores("0-5", "1-2,4-5", &[]), 4), [[1], [2], [4], [5]]);

        // Isolated CPUs that are not allowed change nothing.
        assert_eq!(stores(&cores("0,3", "1-2,4-5", &[]), 2), [[0], [3]]);
        assert_eq!(stores(&cores("0,3", "1-2,4-5", &[]), 4), [[0; 0]; 4]);

        let isolated_siblings = Cores { isolated: [2, 3].into(), ..two_cores() };
        assert_eq!(stores(&isolated_siblings, 2), [[0], [1]]);
        assert_eq!(helpers(&isolated_siblings, 2), [[0, 1]; 2]);
    }

    #[test]
    fn the_advice_names_the_isolated_cpus_that_stay_unused() {
        let unused = |cpus, isolated, stores| {
            let advice = cores(cpus, isolated, &[]).advice_on_isolated(stores)?;
            advice.split([':', ';']).nth(1).map(|list| list.trim().to_owned())
        };
        assert_eq!(unused("0,3", "1-2,4-5", 4).as_deref(), Some("1-2,4-5"));
        assert_eq!(unused("0-1", "1", 1).as_deref(), Some("1"));
        assert_eq!(unused("0-5", "1-2,4-5", 3).as_deref(), Some("5"));
        assert_eq!(unused("0-5", "1-2,4-5", 4), None);
        assert_eq!(unused("1-2", "1-2", 1), None, "the helpers have the second one");
        assert_eq!(unused("0-5", "", 1), None);
    }

    #[test]
    fn beside_isolated_cpus_helpers_get_spare_ones_of_their_numa_node() {
        assert_eq!(helpers(&cores("1-3", "1-3", &[]), 2), [[3], [3]]);
        assert_eq!(helpers(&cores("1-4", "1-4", &[]), 2), [[3], [4]]);
        assert_eq!(helpers(&cores("0-5", "2-5", &[]), 3), [[0, 1]; 3]);
        assert_eq!(helpers(&cores("1-3", "1-3", &[]), 3), [[1], [2], [3]], "none is spare");
        assert_eq!(helpers(&cores("1-3", "1-3", &["0-1", "2-3"]), 2), [[1], [3]]);
    }
}
