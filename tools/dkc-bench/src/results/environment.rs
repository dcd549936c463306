//! The machine and the versions that a figure was measured on. Without them it cannot be compared with other figures.

use dkc::wire::client::Status;
use rustix::thread::{CpuSet, sched_getaffinity};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;
use std::{env, fs, thread};

const CPU_FOLDER: &str = "/sys/devices/system/cpu";

/// The load generator's machine, and both programs.
#[derive(Deserialize, Serialize)]
pub(crate) struct Environment<N = u64> {
    pub(crate) kernel: String,
    /// The hardware threads that this process may use.
    pub(crate) cpus: N,
    /// Their physical cores. Older files lack them.
    pub(crate) cores: Option<N>,
    pub(crate) cpu_model: String,
    pub(crate) memory_bytes: N,
    /// Of the machine, as the kernel prints them.
    load_averages: String,
    /// A warning, if the machine was busy when the run began.
    pub(crate) busy: Option<String>,
    bench_version: String,
    /// `None` if it did not report its status.
    pub(crate) server: Option<Server<N>>,
    pub(crate) command_line: Vec<String>,
}

/// The parts of a server's status that influence the figures.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Server<N = u64> {
    pub(crate) version: String,
    stores: N,
    shards: N,
    /// Whether all logs are written with O_DIRECT.
    direct_io: bool,
    /// Whether a log is on a file system in memory, so that nothing is durable. Older files do not say.
    pub(crate) log_in_memory: Option<bool>,
    memory_bytes_max: N,
    segment_bytes: N,
}

impl Server {
    fn new(status: &Status) -> Server {
        let stores = &status.stores;
        Server {
            version: status.server_version.clone(),
            stores: stores.len() as u64,
            shards: stores.iter().map(|store| store.shards.len() as u64).sum(),
            direct_io: stores.iter().all(|store| store.direct_io),
            log_in_memory: Some(stores.iter().any(|store| store.log_in_memory)),
            memory_bytes_max: stores.iter().map(|store| store.memory_bytes_max).sum(),
            segment_bytes: stores.iter().map(|store| store.segment_bytes).sum(),
        }
    }
}

impl Environment {
    /// Collects what can be found out. The rest stays empty, because a measurement should not fail for it.
    pub(crate) fn new(status: Option<&Status>) -> Environment {
        let read = |path| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let value = |text: &str, name| {
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'));
            line.map(|(_, value)| value.trim().to_owned()).unwrap_or_default()
        };
        let memory = value(&read("/proc/meminfo"), "MemTotal");

        // A quota of CPU time can allow fewer CPUs than the affinity does.
        let cpus = thread::available_parallelism().map_or(0, usize::from);
        let cores = sched_getaffinity(None).ok().and_then(|allowed| count_cores(Path::new(CPU_FOLDER), &allowed));
        let load_averages = read("/proc/loadavg").split(' ').take(3).collect::<Vec<_>>().join(" ");
        Environment {
            kernel: read("/proc/sys/kernel/osrelease"),
            cpus: cpus as u64,
            cores: Some(cores.unwrap_or(cpus).min(cpus) as u64),
            cpu_model: value(&read("/proc/cpuinfo"), "model name"),
            memory_bytes: memory.trim_end_matches(" kB").parse::<u64>().unwrap_or(0) << 10,
            busy: busy_warning(&load_averages, cpus),
            load_averages,
            bench_version: env!("CARGO_PKG_VERSION").to_owned(),
            server: status.map(Server::new),
            command_line: env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect(),
        }
    }

    /// Adds a server's status that was read later.
    pub(crate) fn with_server(self, status: Option<&Status>) -> Environment {
        Environment { server: status.map(Server::new), ..self }
    }

    /// The physical cores that this process may use; 0 if the system does not tell.
    pub(crate) fn cores(&self) -> usize {
        self.cores.unwrap_or(0) as usize
    }

    /// Prints two lines.
    ///
    /// # Errors
    /// Those of the writer.
    pub(crate) fn text(&self, out: &mut impl Write) -> io::Result<()> {
        match &self.server {
            Some(Server { version, stores, shards, direct_io, .. }) => {
                let writes = if *direct_io { "direct I/O" } else { "through the page cache" };
                writeln!(out, "server {version}: stores {stores}, replicas {shards}, {writes}")?;
            }
            None => writeln!(out, "server: did not report its status")?,
        }
        let Environment { kernel, cpus, cpu_model, memory_bytes, load_averages, .. } = self;
        let gib = *memory_bytes as f64 / f64::from(1u32 << 30);
        writeln!(out, "kernel {kernel}, {cpus} CPUs {cpu_model}, {gib:.1} GiB, load averages {load_averages}")
    }
}

fn busy_warning(load_averages: &str, cpus: usize) -> Option<String> {
    let load: f64 = load_averages.split(' ').next()?.parse().ok()?;
    (load > cpus as f64 / 2.0).then(|| {
        format!(
            "the machine was busy before the run (load average {load} on {cpus} CPUs): latencies of single requests are \
             then mostly scheduling delays"
        )
    })
}

/// The physical cores of some CPUs. All hyperthreads of a core have the same list of siblings.
fn count_cores(folder: &Path, cpus: &CpuSet) -> Option<usize> {
    let siblings = |cpu| fs::read_to_string(folder.join(format!("cpu{cpu}/topology/thread_siblings_list"))).ok();
    let cores: Option<BTreeSet<String>> = (0..CpuSet::MAX_CPU).filter(|cpu| cpus.is_set(*cpu)).map(siblings).collect();
    cores.map(|cores| cores.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::status::{ShardStatus, StoreStatus};
    use serde_json::json;

    #[test]
    fn the_hyperthreads_of_a_core_count_once() {
        let folder = crate::process::Folder::create(&env::temp_dir()).expect("a folder");
        for (cpu, siblings) in ["0,2", "1,3", "0,2", "1,3"].into_iter().enumerate() {
            let topology = folder.0.join(format!("cpu{cpu}/topology"));
            fs::create_dir_all(&topology).expect("created");
            fs::write(topology.join("thread_siblings_list"), siblings).expect("written");
        }
        let cores = |allowed: &[usize]| {
            let mut cpus = CpuSet::new();
            allowed.iter().for_each(|cpu| cpus.set(*cpu));
            count_cores(&folder.0, &cpus)
        };
        assert_eq!([&[0, 1, 2, 3][..], &[0, 2], &[2, 3], &[0, 4]].map(cores), [Some(2), Some(1), Some(2), None]);
    }

    #[test]
    fn a_busy_machine_is_noticed() {
        let busy = |load, cpus| busy_warning(load, cpus).is_some();
        assert!(busy("4.45 4.20 3.03", 2) && !busy("0.99 4.20 3.03", 2) && !busy("4.45 4.20 3.03", 16) && !busy("", 2));
    }

    #[test]
    fn stores_and_shards_are_counted() {
        let store =
            |direct_io| StoreStatus { direct_io, shards: vec![ShardStatus::default(); 3], ..StoreStatus::default() };
        let status = Status { stores: vec![store(true), store(false)], ..Status::default() };
        let json = json!(Environment::new(Some(&status)));
        let server = &json["server"];
        assert_eq!((&server["stores"], &server["shards"], &server["direct_io"]), (&json!(2), &json!(6), &json!(false)));
        assert!(json["memory_bytes"].as_u64() > Some(1 << 20), "{json}");
    }
}
