//! `--io`: which disk back end a server uses, also where `tests/restrict` takes features of Linux away.

use dkc::runtime::server::checks::uring_back_ends;

use crate::admin::metric;
use crate::harness::server::{Server, await_that, bare_command, command, restricted, run_dkc, stdout};

const FALLBACK: &str = "using threads for disk I/O";

/// Increments a counter. Returns its count, and the back end that `dkc status` and the metric agree on.
pub(crate) fn count_and_back_end(server: &Server) -> (i64, String) {
    let mut connection = server.connect();
    connection.increment(&[("a", 1)]).unwrap();
    let status = stdout(&run_dkc(server, &["status"]));
    let name = status.lines().find_map(|line| line.strip_prefix("disk I/O   ")).expect(&status);
    assert_eq!(metric(server.admin.as_ref().unwrap(), "dkc_io_uring"), f64::from(name == "io_uring"));
    (connection.get(&["a"]).unwrap()[0].unwrap(), name.into())
}

#[test]
fn a_restricted_server_falls_back_to_threads_and_says_so_once() {
    let folder = tempfile::tempdir().unwrap();
    for (count, mode) in (1..).zip(["plain-files", "container", "old-kernel", "locked-memory"]) {
        let server = Server::await_ready(restricted(mode, &command(folder.path())).arg("--scrub-every=100ms"));
        assert_eq!(count_and_back_end(&server), (count, "threads".into()), "{mode}");
        await_that("the files are scrubbed", || metric(server.admin.as_ref().unwrap(), "dkc_scrub_passes_total") > 0.0);
        let log = server.into_log();
        assert!(log.matches(FALLBACK).count() == 1 && !log.contains("ERROR"), "{mode}: {log}");
    }
}

#[test]
fn a_server_that_must_use_the_ring_refuses_to_start_without_it() {
    let folder = tempfile::tempdir().unwrap();
    for mode in ["container", "old-kernel", "locked-memory"] {
        let started = Server::await_ready_or_end(restricted(mode, &command(folder.path())).arg("--io=uring"));
        let log = started.err().expect(mode);
        assert!(log.contains("io_uring") || log.contains("ulimit -l"), "{mode}: {log}");
    }
}

#[test]
fn the_doctor_fails_without_the_ring_only_if_it_is_demanded() {
    let folder = tempfile::tempdir().unwrap();
    for (io, verdict) in [("auto", "WARN"), ("uring", "FAIL"), ("threads", "ok  ")] {
        let mut doctor = restricted("container", &bare_command());
        let output = doctor.args(["doctor", "--io", io, "--data-dir"]).arg(folder.path()).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        for check in ["kernel", "locked memory", "disk I/O"] {
            assert!(text.contains(&format!("{verdict}  {check}")), "{io}: {text}");
        }
    }
}

#[test]
fn each_back_end_opens_what_the_other_wrote_before_it_was_killed() {
    if let Err(error) = uring_back_ends(1) {
        return dkc_testkit::skip(error);
    }
    let folder = tempfile::tempdir().unwrap();
    for (count, (io, name)) in (1..).zip([("auto", "io_uring"), ("threads", "threads"), ("uring", "io_uring")]) {
        let server = Server::start(folder.path(), &["--io", io]);
        assert_eq!(count_and_back_end(&server), (count, name.into()));
        assert!(!server.log().contains(FALLBACK));
    }
}

/// All processes of a user share the limit of locked memory, so it can run out during a start.
#[test]
fn a_server_starts_if_memory_suffices_only_for_the_rings_of_its_disks() {
    if let Err(error) = uring_back_ends(1) {
        return dkc_testkit::skip(error);
    }
    let folder = tempfile::tempdir().unwrap();
    let start = |io| Server::await_ready_or_end(restricted("small-rings", &command(folder.path())).args(["--io", io]));
    assert!(start("uring").is_err_and(|log| log.contains("executor")));
    assert_eq!(count_and_back_end(&start("auto").unwrap()), (1, "io_uring".into()));
}

/// Linux counts a thread that waits in io_uring as iowait and as I/O pressure, also if it waits for no disk.
#[test]
fn no_thread_of_an_idle_server_waits_in_io_uring() {
    if let Err(error) = uring_back_ends(1) {
        return dkc_testkit::skip(error);
    }
    // Before the scrubber's first pass, and between its passes.
    for (scrub_every, passes) in [("--scrub-every=24h", 0.0), ("--scrub-every=1s", 1.0)] {
        let folder = tempfile::tempdir().unwrap();
        let server = Server::start(folder.path(), &["--stores=2", "--io=uring", scrub_every]);
        assert_eq!(count_and_back_end(&server), (1, "io_uring".into()));
        await_that("the passes are done", || {
            metric(server.admin.as_ref().unwrap(), "dkc_scrub_passes_total") >= passes
        });

        // The file begins with the number of the system call in which the thread sleeps, or with `running`.
        let threads = server.proc_directory().join("task");
        if let Err(error) = std::fs::read(server.proc_directory().join("syscall")) {
            return dkc_testkit::skip(format!("the system calls of another process cannot be read: {error}"));
        }
        let sleeps_elsewhere = |thread: std::fs::DirEntry| {
            let call = std::fs::read_to_string(thread.path().join("syscall")).unwrap_or_default();
            let number = call.split(' ').next().and_then(|number| number.parse().ok());
            number.is_some_and(|number: libc::c_long| number != libc::SYS_io_uring_enter)
                || std::fs::read(thread.path().join("comm")).is_ok_and(|name| name.starts_with(b"iou-"))
        };
        await_that("all threads sleep outside io_uring", || {
            threads.read_dir().unwrap().flatten().all(sleeps_elsewhere)
        });
    }
}
