//! What the stores of a node share: descriptors, memory and cores. And how their number is fixed.

mod sharing;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dkc::node_file::Node;
use dkc::runtime::os::affinity::allowed_cpus;
use dkc::runtime::os::cores::Cores;
use dkc::runtime::server::checks::uring_back_ends;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::admin::metric;
use crate::back_ends::count_and_back_end;
use crate::harness::faulty_disk::FaultyDisk;
use crate::harness::process::has_failed;
use crate::harness::raw::RawConnection;
use crate::harness::server::{
    Server, TEST_TIMEOUT, await_that, bare_command, bare_command_of, command, restricted, run_dkc, stdout,
};

/// Connects a Redis client. `None` if the server refuses it.
fn redis_client(server: &Server) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(&server.address).unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    stream.write_all(b"PING\r\n").ok()?;
    let mut line = String::new();
    BufReader::new(&stream).read_line(&mut line).ok()?;
    (line == "+PONG\r\n").then_some(stream)
}

fn allow_many_files() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
}

fn has_checkpoint(data_dir: &Path, store: usize) -> bool {
    let files = fs::read_dir(data_dir.join(format!("store-{store:03}/checkpoint"))).unwrap();
    files.flatten().any(|file| dkc::wal::CheckpointFile::parse(&file.file_name().to_string_lossy()).is_some())
}

#[test]
#[ignore = "writes 2 GiB"]
fn sixteen_stores_with_4096_files_serve_1000_connections_and_still_open_their_files() {
    allow_many_files();
    let folder = tempfile::tempdir().unwrap();
    let flags = ["--stores=16", "--checkpoint-log=16MiB"];
    let server = Server::await_ready(restricted("user-limits", &command(folder.path())).args(flags));
    let mut writer = server.connect();
    let _native: Vec<_> = (0..1_000).map(|_| RawConnection::connect_with_hello(&server.address)).collect();

    // Clients take all that they can get, and more of them wait.
    let redis: Vec<_> = (0..4_096).map_while(|_| redis_client(&server)).collect();
    assert!((1_000..3_000).contains(&redis.len()), "{}", redis.len());
    let _refused: Vec<_> = (0..500).map(|_| TcpStream::connect(&server.address).unwrap()).collect();

    // A checkpoint is due after a whole segment, so each store has opened files of both kinds.
    let keys: Vec<String> = (0..900).map(|key| format!("{key:01000}")).collect();
    let batch: Vec<(&str, i64)> = keys.iter().map(|key| (key.as_str(), 1)).collect();
    await_that("every store has a checkpoint", || {
        (0..20).for_each(|_| drop(writer.increment(&batch).unwrap()));
        (0..16).all(|store| has_checkpoint(folder.path(), store))
    });
    assert_eq!(metric(server.admin.as_ref().unwrap(), "dkc_file_limit_errors_total"), 0.0);
    let log = server.log();
    assert!(!log.contains("open files:") && !log.contains("cannot accept"), "{log}");
}

/// The peak memory of a restart with one key.
fn restart_peak_bytes(flags: &[&str]) -> u64 {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), flags);
    server.connect().increment(&[("a", 1)]).unwrap();
    await_that("the next segment is prepared", || folder.path().join("store-000/wal/0000000000000002.wal").exists());
    server.kill();
    let server = Server::start(folder.path(), flags);
    assert_eq!(server.connect().get(&["a"]).unwrap(), [Some(1)]);
    server.peak_resident_bytes()
}

#[test]
#[ignore = "writes 6 GiB"]
fn a_restart_of_sixteen_stores_needs_at_most_150_mib() {
    let peak = restart_peak_bytes(&["--stores=16", "--wal-segment=64MiB"]);
    println!("peak: {} MiB", peak >> 20);
    assert!(peak <= 150 << 20, "{} MiB", peak >> 20);
}

#[test]
#[ignore = "writes 3 GiB"]
fn sixty_four_stores_with_8_mib_of_locked_memory_use_io_uring() {
    if let Err(error) = uring_back_ends(1) {
        return dkc_testkit::skip(error);
    }
    let folder = tempfile::tempdir().unwrap();
    let server = Server::await_ready(restricted("user-limits", &command(folder.path())).arg("--stores=64"));
    assert_eq!(count_and_back_end(&server), (1, "io_uring".into()));
}

#[test]
fn the_doctor_finds_the_usual_limits_enough_for_many_stores() {
    if let Err(error) = uring_back_ends(1) {
        return dkc_testkit::skip(error);
    }
    let folder = tempfile::tempdir().unwrap();
    let mut doctor = restricted("user-limits", &bare_command());
    let output =
        doctor.args(["doctor", "--stores=48", "--connections-max=16", "--data-dir"]).arg(folder.path()).output();
    let text = String::from_utf8(output.unwrap().stdout).unwrap();
    for line in ["ok    locked memory", "ok    disk I/O        io_uring", "can have 768 client", "stores: 48"] {
        assert!(text.contains(line), "{text}");
    }
    assert!(text.contains("durable writes per second with 48 writers"), "{text}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "no file is left");
}

#[test]
#[ignore = "measures a disk for several seconds"]
fn the_doctor_suggests_fewer_stores_only_if_their_writes_queue() {
    let folder = tempfile::tempdir().unwrap();
    for (iops, verdict) in [(500, "WARN"), (1_000_000, "ok")] {
        let mut output = None;
        FaultyDisk::mount_with(folder.path(), |disk| {
            disk.slow_down(iops * 4_096, Duration::from_millis(20));
            output = Some(bare_command().args(["doctor", "--stores=64", "--data-dir"]).arg(folder.path()).output());
        });
        let Some(output) = output else { return };
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        let line = text.lines().find(|line| line.contains("disk IOPS")).expect(&text);
        assert!(line.starts_with(verdict) && line.contains("`--stores ") == (verdict == "WARN"), "{text}");
    }
}

#[test]
fn only_the_threads_of_stores_are_pinned() {
    // With one store for each of two CPUs, the stores are pinned on any machine. Helpers may use both if they are on one NUMA node.
    let placements = Cores::allowed().of_stores(allowed_cpus().len());
    let [first, second, ..] = placements[0].helper_cpus[..] else { return dkc_testkit::skip("this needs two CPUs") };
    let mut cpus = rustix::thread::CpuSet::new();
    [first, second].into_iter().for_each(|cpu| cpus.set(cpu));
    rustix::thread::sched_setaffinity(None, &cpus).unwrap();

    for io in ["auto", "threads"] {
        let folder = tempfile::tempdir().unwrap();
        let server = Server::start(folder.path(), &["--stores=2", "--io", io]);
        server.connect().increment(&[("a", 1)]).unwrap();
        // The kernel may keep its workers for io_uring on the CPU of their store.
        let pinned = || {
            let threads = fs::read_dir(server.proc_directory().join("task")).unwrap().flatten();
            let statuses = threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
            let field =
                |status: &str, name| status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().to_owned();
            let pinned = statuses.filter(|status| field(status, "Cpus_allowed_list:").parse::<usize>().is_ok());
            pinned.map(|status| field(&status, "Name:")).filter(|name| !name.starts_with("iou-")).collect::<Vec<_>>()
        };
        await_that("all helper threads have left their stores' cores", || pinned().len() <= 2);
        assert!(pinned().iter().all(|name| name.starts_with("store-")) && pinned().len() == 2, "{:?}", pinned());
    }
}

/// The server's program on two CPUs of a machine whose file of isolated CPUs is `list`.
fn with_isolated(list: &Path, cpus: [usize; 2], inner: &Command) -> Command {
    const SCRIPT: &str = r#"mount --bind "$0" /sys/devices/system/cpu/isolated && exec taskset -c "$@""#;
    let mut command = bare_command_of(Path::new("unshare"));
    command.args(["--mount", "sh", "-c", SCRIPT]).arg(list).arg(format!("{},{}", cpus[0], cpus[1]));
    command.arg(inner.get_program()).args(inner.get_args());
    command
}

#[test]
fn a_store_leaves_an_isolated_cpu_alone_while_an_ordinary_core_is_free() {
    // With a store for each core, each placement has the CPUs of one core.
    let cores = Cores::allowed();
    let [first, .., last] = &cores.of_stores(cores.count())[..] else {
        return dkc_testkit::skip("this needs two cores");
    };
    let cpus = [first.cpus[0], last.cpus[0]];
    let folder = tempfile::tempdir().unwrap();
    let list = folder.path().join("isolated");
    fs::write(&list, format!("{}\n", cpus[1])).unwrap();
    if !with_isolated(&list, cpus, &Command::new("true")).status().is_ok_and(|status| status.success()) {
        return dkc_testkit::skip("this needs root, unshare and taskset");
    }

    let advice = format!("isolated CPUs that no store uses: {};", cpus[1]);
    // One store fits on the CPUs that are not isolated.
    for (stores, uses_isolated) in [("1", false), ("2", true)] {
        let data_dir = folder.path().join(stores);
        let mut doctor = with_isolated(&list, cpus, &bare_command());
        let report = doctor.args(["doctor", "--stores", stores, "--data-dir"]).arg(&data_dir).output().unwrap().stdout;
        let report = String::from_utf8(report).unwrap();
        let line = report.lines().find(|line| line.starts_with("ok    cores")).expect(&report);
        assert_eq!(line.contains(&advice), !uses_isolated, "{line}");

        let server = Server::await_ready(with_isolated(&list, cpus, &command(&data_dir)).args(["--stores", stores]));
        assert_eq!(server.startup_message.contains(&advice), !uses_isolated, "{}", server.startup_message);
        let threads = fs::read_dir(server.proc_directory().join("task")).unwrap().flatten();
        let mut statuses = threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
        let is_pinned = statuses.any(|status| status.contains(&format!("Cpus_allowed_list:\t{}\n", cpus[1])));
        assert_eq!(is_pinned, uses_isolated);
    }
}

/// The server's program on a machine whose huge pages have the size in `file`.
fn with_huge_page_size(file: &Path, inner: &Command) -> Command {
    const SCRIPT: &str = r#"mount --bind "$0" /sys/kernel/mm/transparent_hugepage/hpage_pmd_size && exec "$@""#;
    let mut command = bare_command_of(Path::new("unshare"));
    command.args(["--mount", "sh", "-c", SCRIPT]).arg(file).arg(inner.get_program()).args(inner.get_args());
    command
}

#[test]
fn counters_ask_for_huge_pages_of_2_mib_but_not_of_512_mib() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("size");
    for (mebibytes, is_used) in [(2, true), (512, false)] {
        fs::write(&file, format!("{}\n", mebibytes << 20)).unwrap();
        if !with_huge_page_size(&file, &Command::new("true")).status().is_ok_and(|status| status.success()) {
            return dkc_testkit::skip("this needs root, unshare and a kernel with transparent huge pages");
        }

        // One store is enough, and saves the doctor's measurement of IOPS.
        let data_dir = folder.path().join(mebibytes.to_string());
        let server = Server::await_ready(with_huge_page_size(&file, &command(&data_dir)).arg("--stores=1"));
        server.connect().increment(&[("key", 1)]).unwrap();
        let mappings = fs::read_to_string(server.proc_directory().join("smaps")).unwrap();
        assert_eq!(mappings.lines().any(|line| line.starts_with("VmFlags:") && line.contains(" hg")), is_used);

        let report = with_huge_page_size(&file, &bare_command()).args(["doctor", "--data-dir"]).arg(&data_dir).output();
        let report = String::from_utf8(report.unwrap().stdout).unwrap();
        assert_eq!(
            report.contains("WARN  huge pages      not used, because this kernel's huge pages are 512 MiB"),
            !is_used
        );
    }
}

/// Otherwise a store would sleep in `accept` whenever the table doubles.
#[test]
fn the_descriptor_table_has_room_for_all_connections_before_the_first_one() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores=2", "--connections-max=16384"]);
    let number_after = |file: &str, label: &str| -> u64 {
        let text = fs::read_to_string(server.proc_directory().join(file)).unwrap();
        text.split_once(label).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
    };
    assert!(number_after("status", "FDSize:") >= number_after("limits", "Max open files").min(2 * 16_384));
}

#[test]
fn the_cores_are_found_on_a_machine_with_more_than_1024_possible_cpus() {
    let folder = tempfile::tempdir().unwrap();
    let output = restricted("many-cpus", &bare_command()).args(["doctor", "--data-dir"]).arg(folder.path()).output();
    let text = String::from_utf8(output.unwrap().stdout).unwrap();
    let cores = Cores::allowed().count();
    assert!(cores > 0 && text.contains(&format!("ok    cores           physical cores: {cores};")), "{text}");
}

fn stores_of(server: &Server) -> usize {
    server.connect().status().unwrap().stores.len()
}

fn refusal(data_dir: &Path, flags: &[&str]) -> String {
    Server::await_ready_or_end(command(data_dir).args(flags)).err().expect("it is refused")
}

/// Makes the node file say that the server has never opened, and removes the files of store 1.
fn pretend_unfinished(data_dir: &Path) {
    Node { opened: false, ..Node::read_identity(data_dir).unwrap() }.save(data_dir).unwrap();
    fs::remove_dir_all(data_dir.join("store-001")).unwrap();
}

#[test]
fn a_failed_first_start_does_not_fix_the_number_of_stores() {
    let folder = tempfile::tempdir().unwrap();
    let limited = Server::await_ready_or_end(restricted("user-limits", &command(folder.path())).arg("--stores=200"));
    assert!(limited.is_err_and(|log| log.contains("ulimit -n")));
    assert!(!folder.path().join("node.toml").exists());

    // This start fails after formatting.
    assert!(refusal(folder.path(), &["--stores=3", "--listen=127.0.0.1:65535"]).contains("port"));
    let mut server = Server::start(folder.path(), &["--stores=2"]);
    assert_eq!(stores_of(&server), 2);
    server.kill();
    assert!(refusal(folder.path(), &["--stores=1"]).contains("set it to 2"), "a server that has served");

    // As if the disk had been full before store 1 had its log.
    pretend_unfinished(folder.path());
    // It now starts with the number that was refused before.
    let server = Server::start(folder.path(), &["--stores=1"]);
    assert_eq!(stores_of(&server), 1);
    server.connect().increment(&[("a", 1)]).unwrap();
}

#[test]
fn counters_are_never_removed_even_if_the_node_file_says_that_there_are_none() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &["--stores=2"]);
    let keys: Vec<String> = (0..100).map(|key| key.to_string()).collect();
    server.connect().increment(&keys.iter().map(|key| (key.as_str(), 1)).collect::<Vec<_>>()).unwrap();
    server.kill();
    pretend_unfinished(folder.path());
    assert!(refusal(folder.path(), &["--stores=1"]).contains("set it to 2"));
    assert!(folder.path().join("store-000/wal/0000000000000001.wal").exists());
}

#[test]
fn a_namespace_without_counters_is_not_removed_either() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &["--stores=2"]);
    stdout(&run_dkc(&server, &["namespace", "create", "kept"]));
    server.kill();
    pretend_unfinished(folder.path());
    assert!(refusal(folder.path(), &["--stores=1"]).contains("set it to 2"));
}

#[test]
fn every_command_that_fixes_the_number_of_stores_prints_it() {
    let folder = tempfile::tempdir().unwrap();
    let run = |line: &str| bare_command().current_dir(folder.path()).args(line.split(' ')).output().unwrap();
    assert!(stdout(&run("new-cluster --nodes=127.0.0.1:7400 --stores=2")).contains("each node has 2 stores"));
    assert!(stdout(&run("format --node=1 --data-dir=one")).contains("this node has 2 stores"));
    fs::write(folder.path().join("invitation"), stdout(&run("invite --data-dir=one"))).unwrap();
    let joined =
        run("join invitation --at=127.0.0.1:7500 --data-dir=two --stores=3 --format-only -- --wal-segment=16MiB");
    assert!(stdout(&joined).contains("this node has 3 stores"));
}

#[test]
#[ignore = "waits 5 seconds for the port"]
fn a_local_cluster_that_cannot_listen_is_not_made() {
    let folder = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = format!("--listen={}", taken.local_addr().unwrap());
    let output = bare_command().args(["local", &listen, "--data-dir"]).arg(folder.path()).output().unwrap();
    assert!(has_failed(&output) && !folder.path().join("cluster.toml").exists(), "{output:?}");
}
