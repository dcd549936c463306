//! Tests `dkc count` and `dkc import` with input that pauses, and runs that stop early: what was counted, and whether the
//! next run can resume.

use dkc::client::blocking::Client;
use dkc::host::Server;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use crate::stalls::with_short_timeout;

/// Timeout for every step.
const PATIENCE: Duration = Duration::from_secs(60);

/// A running `dkc`.
struct Run {
    child: Child,
    stderr: BufReader<ChildStderr>,
    said: String,
}

impl Run {
    fn start(server: &Server, args: &[&str]) -> Run {
        Run::start_program(server, env!("CARGO_BIN_EXE_dkc"), args)
    }

    fn start_program(server: &Server, program: &str, args: &[&str]) -> Run {
        let mut child = command(server, program)
            .args(args)
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary runs");
        let stderr = BufReader::new(child.stderr.take().expect("piped"));
        Run { child, stderr, said: String::new() }
    }

    fn write(&mut self, text: &str) {
        self.child.stdin.as_mut().expect("piped").write_all(text.as_bytes()).expect("it reads");
    }

    fn send(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("it runs");
    }

    /// Reads standard error until it contains `text`.
    fn wait_for(&mut self, text: &str) {
        while !self.said.contains(text) {
            assert!(self.stderr.read_line(&mut self.said).expect("text") > 0, "it ended and said {}", self.said);
        }
    }

    /// Waits for the end of the process. Returns its exit code and everything that it printed.
    fn end(mut self) -> (Option<i32>, String) {
        self.stderr.read_to_string(&mut self.said).expect("text");
        (self.child.wait().expect("it ends").code(), self.said)
    }
}

fn command(server: &Server, program: &str) -> Command {
    // Child processes inherit ignored signals, which scripts and `nohup` leave behind, but not handlers. With a handler
    // here, a signal has its default effect in the child.
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGHUP] {
        signal_hook::flag::register_conditional_shutdown(signal, 128 + signal, Arc::new(AtomicBool::new(true)))
            .expect("a handler");
    }
    let mut command = Command::new(program);
    command.env("DKC_ENDPOINTS", server.endpoint()).env("DKC_TIMEOUT", PATIENCE.as_secs().to_string());
    command
}

fn client(server: &Server) -> Client {
    Client::connect(&[server.endpoint()], PATIENCE).expect("served")
}

/// Waits until a key has a count.
fn wait_for_count(client: &mut Client, key: &str, count: i64) {
    let until = Instant::now() + PATIENCE;
    while client.get(&[key]).expect("served") != [Some(count)] {
        assert!(Instant::now() < until, "{key} never got to {count}");
    }
}

/// The sum of all counts, and the highest count.
fn sum_and_highest(server: &Server) -> (i64, i64) {
    let top = client(server).top_k(10_000).expect("served");
    (top.counts.iter().sum(), top.counts[0])
}

/// For input such as `tail -f log`, lines must be counted while the pipe is open, and none may be lost when the count
/// is stopped.
#[test]
fn what_comes_from_a_pipe_is_counted_while_the_pipe_is_open() {
    let server = Server::start();
    let mut client = client(&server);
    let mut run = Run::start(&server, &["count"]);
    for count in 1..=3 {
        run.write("live\n");
        wait_for_count(&mut client, "live", count);
    }
    server.hold_answers(true);
    run.write("not answered\n");
    wait_for_count(&mut client, "not answered", 1);
    run.write("behind it\nhalf a li");
    wait_for_count(&mut client, "behind it", 1);
    server.hold_answers(false);
    run.send(Signal::INT);
    let (code, said) = run.end();
    assert_eq!(code, Some(130), "{said}");
    assert!(said.contains("5 lines counted") && said.contains("Ctrl-C after line 5 of standard input"), "{said}");
    assert_eq!(client.get(&["half a li"]), Ok(vec![None]), "its end may say something else");
}

/// A script that sees the exit code of a signal would count everything again.
#[test]
fn a_count_whose_input_was_read_before_a_signal_is_complete() {
    let server = Server::start();
    server.hold_answers(true);
    let mut run = Run::start(&server, &["count"]);
    run.write("a\nlast");
    drop(run.child.stdin.take());
    // The last line has no line ending, so it is counted only when the input has ended.
    wait_for_count(&mut client(&server), "last", 1);
    run.send(Signal::INT);
    run.wait_for("a second Ctrl-C exits immediately");
    server.hold_answers(false);
    let (code, said) = run.end();
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("2 lines counted") && !said.contains("stopped by"), "{said}");
}

#[test]
fn a_script_that_is_stopped_names_the_request_in_flight_and_runs_no_more_commands() {
    let server = Server::start();
    server.hold_answers(true);
    let mut run = Run::start(&server, &[]);
    run.write("incr a\nincr b\n");
    wait_for_count(&mut client(&server), "a", 1);
    run.send(Signal::INT);
    let (code, said) = run.end();
    assert_eq!(code, Some(5), "{said}");
    assert!(said.contains("dkc resolve ") && said.contains("stopped at line 1"), "{said}");
    assert!(said.contains("may have been applied: cancelled before the reply arrived"), "{said}");
    assert_eq!(client(&server).get(&["b"]), Ok(vec![None]));
}

/// Shells start the background jobs of a script like this, so that Ctrl-C ends only the script.
#[test]
fn a_signal_that_was_ignored_from_the_start_stays_so() {
    let server = Server::start();
    let script = ["-c", "trap '' INT; exec \"$0\" count", env!("CARGO_BIN_EXE_dkc")];
    let mut run = Run::start_program(&server, "sh", &script);
    run.write("a\n");
    wait_for_count(&mut client(&server), "a", 1);
    run.send(Signal::INT);
    run.write("a\n");
    drop(run.child.stdin.take());
    let (code, said) = run.end();
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(sum_and_highest(&server), (2, 2));
}

#[test]
fn a_closed_terminal_stops_a_count_like_sigterm_although_it_sends_two_signals() {
    let server = Server::start();
    server.hold_answers(true);
    let mut run = Run::start(&server, &["count"]);
    run.write("a\n");
    wait_for_count(&mut client(&server), "a", 1);
    run.send(Signal::HUP);
    run.wait_for("waiting for replies");
    run.send(Signal::HUP);
    server.hold_answers(false);
    let (code, said) = run.end();
    assert_eq!(code, Some(129), "{said}");
    assert!(
        said.contains("stopped by SIGHUP") && said.contains("after line 1") && !said.contains("exited immediately"),
        "{said}"
    );
}

/// Writes three keys per line, and so many lines that a run waits for answers long before the end.
fn write_words(path: &Path) {
    let letters = |number: usize| -> String {
        [number / 26 % 26, number % 26].iter().map(|&digit| char::from(b'a' + digit as u8)).collect()
    };
    let line = |line: usize| format!("{} {} {}\n", letters(3 * line), letters(3 * line + 1), letters(3 * line + 2));
    std::fs::write(path, (0..60_000).map(line).collect::<String>()).expect("written");
}

/// Starts a count that blocks in the middle of its input, sends it a signal, and waits for its end.
fn stop_in_the_middle(server: &Server, args: &[&str]) -> String {
    server.hold_answers(true);
    let mut run = Run::start(server, args);
    let until = Instant::now() + PATIENCE;
    while client(server).top_k(1).expect("served").counts.is_empty() {
        assert!(Instant::now() < until, "nothing was counted");
    }
    run.send(Signal::TERM);
    run.wait_for("a second Ctrl-C exits immediately");
    server.hold_answers(false);
    let (code, said) = run.end();
    assert_eq!(code, Some(143), "{said}");
    assert!(said.contains("stopped by SIGTERM"), "{said}");
    said
}

#[test]
fn a_stopped_count_prints_a_command_that_counts_the_rest_exactly_once() {
    let (server, folder) = (Server::start(), tempfile::tempdir().expect("a directory"));
    let file = folder.path().join("it's big.txt");
    write_words(&file);
    let said = stop_in_the_middle(&server, &["count", "--words", file.to_str().expect("text")]);
    assert!((1..180_000).contains(&sum_and_highest(&server).0), "{said}");
    let rest = said.lines().find_map(|line| line.strip_prefix("dkc: to count the rest: ")).expect("a command");
    count_rest(&server, rest);
    assert_eq!(sum_and_highest(&server), (180_000, 267), "after {rest}");
}

/// Runs a command that a run has printed.
#[track_caller]
fn count_rest(server: &Server, rest: &str) {
    let programs = Path::new(env!("CARGO_BIN_EXE_dkc")).parent().expect("a folder").display().to_string();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap_or_default());
    assert!(command(server, "sh").args(["-c", rest]).env("PATH", path).status().expect("it runs").success(), "{rest}");
}

/// What a run that stopped early has printed.
#[derive(Debug, Default)]
struct Numbers {
    /// The sum of all its numbers of lines, or of words.
    sum: u64,
    /// Those that were certainly not counted.
    uncounted: u64,
    /// The line after which it stopped.
    line: u64,
    /// The command that counts the rest.
    rest: String,
}

fn numbers(said: &str, unit: &str) -> Numbers {
    let number = |text: &str| text.replace(',', "").parse::<u64>();
    let mut numbers = Numbers::default();
    for line in said.lines().filter_map(|line| line.strip_prefix("dkc: ")) {
        let mut words = line.split(' ');
        let count = words.next().map(number);
        let is_of_unit = words.next().is_some_and(|word| word.trim_end_matches('s') == unit);
        let verb = words.next().unwrap_or_default();
        if let Some(Ok(count)) = count
            && is_of_unit
            && ["counted,", "was", "were"].contains(&verb)
        {
            numbers.sum += count;
            let is_uncounted = line.contains("not counted") || line.contains("not sent");
            numbers.uncounted += if is_uncounted { count } else { 0 };
        }
        if let Some((_, after)) = line.split_once(" after line ") {
            numbers.line = number(after.split(' ').next().unwrap_or_default()).expect("a number");
        }
        if line.starts_with("to count the rest") {
            numbers.rest = line.split_once(": ").expect("a command").1.to_owned();
        }
    }
    numbers
}

/// Why a server does not take increments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    /// It applies them, and does not answer.
    Silent,
    /// Its memory is full.
    Full,
}

/// Runs a count that ends with an error in the middle of its input, and then the command that it prints.
fn count_in_trouble(trouble: Trouble, text: &str, args: &[&str], unit: &str) -> (Numbers, i64) {
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("input.txt");
    std::fs::write(&file, text).expect("written");
    let path = file.to_str().expect("text");
    let (server, code, said) = with_short_timeout(1, |timeout| {
        let server = Server::start();
        match trouble {
            Trouble::Silent => server.hold_answers(true),
            Trouble::Full => server.fill_memory_after(Some(5)),
        }
        let (code, said) = Run::start(&server, &[&["--timeout", timeout], args, &[path]].concat()).end();
        // Nothing was sent, or a refusal has not come yet.
        let is_early = code == Some(3) || (trouble == Trouble::Full && code == Some(5));
        if is_early { Err(said) } else { Ok((server, code, said)) }
    });
    server.hold_answers(false);
    server.fill_memory_after(None);
    assert_eq!(code, Some(if trouble == Trouble::Silent { 5 } else { 4 }), "{said}");
    let numbers = numbers(&said, unit);
    assert_eq!(numbers.uncounted, 0, "{said}");
    count_rest(&server, &numbers.rest);
    (numbers, sum_and_highest(&server).0)
}

#[test]
fn the_numbers_of_a_count_that_failed_add_up_and_every_line_counts_once() {
    // Some lines are empty or too long for a key.
    let mut text = "0\n1\n2\n\n4\n5\n".repeat(30_000);
    text.insert_str(0, &format!("{}\n", "k".repeat(1_025)));
    for trouble in [Trouble::Silent, Trouble::Full] {
        let (numbers, counted) = count_in_trouble(trouble, &text, &["count"], "line");
        assert_eq!(numbers.sum, numbers.line, "{trouble:?}: {numbers:?}");
        assert_eq!(counted, 150_000, "{trouble:?}: {numbers:?}");
    }
    let text = "one two three\n".repeat(60_000);
    for trouble in [Trouble::Silent, Trouble::Full] {
        let (numbers, counted) = count_in_trouble(trouble, &text, &["count", "--words"], "word");
        assert_eq!(numbers.sum, 3 * numbers.line, "{trouble:?}: {numbers:?}");
        assert_eq!(counted, 180_000, "{trouble:?}: {numbers:?}");
    }
}

#[test]
fn the_numbers_of_a_count_that_was_stopped_add_up() {
    let (server, folder) = (Server::start(), tempfile::tempdir().expect("a directory"));
    let file = folder.path().join("big.txt");
    std::fs::write(&file, "a\n\nb\n".repeat(100_000)).expect("written");
    let said = stop_in_the_middle(&server, &["count", "--skip-lines", "3", file.to_str().expect("text")]);
    let numbers = numbers(&said, "line");
    assert_eq!((numbers.sum, numbers.uncounted), (numbers.line, 0), "{said}");
    count_rest(&server, &numbers.rest);
    assert_eq!(sum_and_highest(&server).0, 199_998, "{said}");
}

#[test]
fn a_damaged_file_is_counted_to_its_last_whole_line_and_the_rest_when_it_is_mended() {
    let (server, folder) = (Server::start(), tempfile::tempdir().expect("a directory"));
    let text: String = (0..50_000).map(|line| format!("line {}\n", line % 1_000)).collect();
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(text.as_bytes()).expect("a Vec takes everything");
    let packed = packed.finish().expect("a Vec takes everything");
    let (damaged, other) = (folder.path().join("a.gz"), folder.path().join("b.txt"));
    std::fs::write(&damaged, &packed[..packed.len() / 2]).expect("written");
    std::fs::write(&other, "other\n").expect("written");
    let args = ["count", damaged.to_str().expect("text"), other.to_str().expect("text")];
    let (code, said) = Run::start(&server, &args).end();
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("the file is truncated"), "{said}");
    assert_eq!(client(&server).get(&["other"]), Ok(vec![Some(1)]));
    let numbers = numbers(&said, "line");
    assert_eq!(sum_and_highest(&server).0 as u64, numbers.line + 1, "{said}");
    std::fs::write(&damaged, &packed).expect("written");
    count_rest(&server, &numbers.rest);
    assert_eq!(
        (sum_and_highest(&server).0, client(&server).top_k(10_000).expect("served").counts.len()),
        (50_001, 1_001)
    );
}

#[test]
fn a_count_under_a_session_that_is_stopped_goes_on_when_it_is_run_again() {
    let (server, folder) = (Server::start(), tempfile::tempdir().expect("a directory"));
    let file = folder.path().join("big.txt");
    write_words(&file);
    let args = ["count", "--words", "--session", "job", file.to_str().expect("text")];
    let said = stop_in_the_middle(&server, &args);
    assert!(said.contains("run it again to resume; session job counts nothing twice"), "{said}");
    assert!((1..180_000).contains(&sum_and_highest(&server).0), "{said}");
    let (code, said) = Run::start(&server, &args).end();
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(sum_and_highest(&server), (180_000, 267));
}

/// `timeout` signals its child, and then the whole process group.
#[test]
fn two_signals_in_quick_succession_keep_the_resume_point() {
    let server = Server::start();
    server.hold_answers(true);
    let mut run = Run::start(&server, &["count"]);
    run.write("a\n");
    wait_for_count(&mut client(&server), "a", 1);
    // A stopped process receives both signals when it continues. They differ, because the kernel merges equal ones.
    run.send(Signal::STOP);
    waitpid(Some(Pid::from_child(&run.child)), WaitOptions::UNTRACED).expect("it stops");
    [Signal::INT, Signal::TERM, Signal::CONT].into_iter().for_each(|signal| run.send(signal));
    run.wait_for("waiting for replies");
    server.hold_answers(false);
    let (_, said) = run.end();
    assert!(said.contains("after line 1") && !said.contains("exited immediately"), "{said}");
}

#[test]
fn a_second_signal_ends_at_once() {
    let server = Server::start();
    server.hold_answers(true);
    let mut run = Run::start(&server, &["count"]);
    run.write("a\n");
    wait_for_count(&mut client(&server), "a", 1);
    run.send(Signal::INT);
    run.wait_for("a second Ctrl-C exits immediately");
    run.send(Signal::INT);
    let (code, said) = run.end();
    assert_eq!(code, Some(130), "{said}");
    assert!(said.contains("exited immediately"), "{said}");
}

#[test]
fn an_import_from_a_pipe_that_is_stopped_has_counted_nothing() {
    let server = Server::start();
    let args = ["import", "--session", "job", "-"];
    let mut run = Run::start(&server, &args);
    let rows = |rows: std::ops::Range<u64>| rows.map(|row| format!("key {row}\t2\n")).collect::<String>();
    // This is more than a pipe holds, so `dkc` is reading when the write ends.
    run.write(&rows(0..100_000));
    run.send(Signal::INT);
    let (code, said) = run.end();
    assert_eq!(code, Some(130), "{said}");
    assert!(said.contains("nothing was counted"), "{said}");
    let mut run = Run::start(&server, &args);
    run.write(&rows(0..6_000));
    drop(run.child.stdin.take());
    let (code, said) = run.end();
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(sum_and_highest(&server), (12_000, 2));
}

/// Rows of one length, and so many that an import waits for answers long before the end.
fn import_rows(delta: u32) -> String {
    (0..400_000).map(|row| format!("key {row:06}\t{delta}\n")).collect()
}

/// Imports a file that is changed when a part of it has been counted.
fn import_while(server: &Server, file: &Path, change: impl FnOnce()) -> (Option<i32>, String) {
    std::fs::write(file, import_rows(1)).expect("written");
    server.hold_answers(true);
    let run = Run::start(server, &["import", file.to_str().expect("text")]);
    wait_for_count(&mut client(server), "key 000000", 1);
    change();
    server.hold_answers(false);
    run.end()
}

#[test]
fn an_import_counts_the_content_that_it_has_checked() {
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("counts.txt");
    // Another program appends to the file, or puts another file in its place.
    let append = || {
        let mut file = std::fs::File::options().append(true).open(&file).expect("it exists");
        file.write_all(b"late\t5\n").expect("written");
    };
    let replace = || {
        let other = folder.path().join("other");
        std::fs::write(&other, import_rows(7)).expect("written");
        std::fs::rename(&other, &file).expect("renamed");
    };
    for change in [&append as &dyn Fn(), &replace] {
        let server = Server::start();
        let (code, said) = import_while(&server, &file, change);
        assert_eq!(code, Some(0), "{said}");
        assert_eq!(sum_and_highest(&server), (10_000, 1));
        assert_eq!(client(&server).get(&["late", "key 399999"]), Ok(vec![None, Some(1)]));
    }
    // If it overwrites the content, the user has to know.
    let server = Server::start();
    let (code, said) = import_while(&server, &file, || {
        let text = import_rows(7);
        let open = std::fs::File::options().write(true).open(&file).expect("it exists");
        open.write_all_at(text.as_bytes(), 0).expect("written");
    });
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("another program changed the file during the import"), "{said}");
}

#[test]
fn the_first_process_of_a_container_ends_at_a_signal() {
    if !Command::new("unshare").args(["-rpf", "true"]).output().is_ok_and(|output| output.status.success()) {
        return dkc_testkit::skip("this needs unshare, and user namespaces");
    }
    let server = Server::start();
    for signal in [Signal::TERM, Signal::INT] {
        let arguments = ["-rpf", "--kill-child", env!("CARGO_BIN_EXE_dkc"), "restore", "-"];
        let mut run = Run::start_program(&server, "unshare", &arguments);
        let _open_input = run.child.stdin.take();
        let catching = || {
            let read = |path: String| std::fs::read_to_string(path).ok();
            let pid = read(format!("/proc/{0}/task/{0}/children", run.child.id()))?.trim().parse().ok()?;
            let status = read(format!("/proc/{pid}/status")).filter(|status| status.starts_with("Name:\tdkc\n"))?;
            let caught =
                u64::from_str_radix(status.lines().find_map(|line| line.strip_prefix("SigCgt:\t"))?, 16).ok()?;
            // A handler is installed just before it can be used. That of SIGHUP is the last one.
            Pid::from_raw(pid).filter(|_| caught & 1 << (Signal::HUP.as_raw() - 1) != 0)
        };
        let deadline = Instant::now() + PATIENCE;
        let first = std::iter::repeat_with(catching).take_while(|_| Instant::now() < deadline).flatten().next();
        kill_process(first.expect("dkc handles the signal"), signal).expect("it runs");
        assert_eq!(run.end().0, Some(128 + signal.as_raw()));
    }
}
