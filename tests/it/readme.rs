//! Runs the commands that the README and the tutorials show, as they stand there, and compares what they print.
//!
//! Only addresses and process ids are others, because those in the README may be taken. Charts have other dates.

use std::io::{BufRead, BufReader, Lines};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Instant;

use dkc_testkit::skip;
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::redis_client::RedisClient;
use crate::harness::server::{ReservedAddress, STORES, Server, TEST_TIMEOUT, bare_command_of, dkc};
use crate::harness::time_zones::zone_or_utc;

const README: &str = concat!(
    include_str!("../../README.md"),
    include_str!("../../docs/counting.md"),
    include_str!("../../docs/rate-limits.md"),
    include_str!("../../docs/event-ids.md"),
    include_str!("../../docs/holds.md"),
    include_str!("../../docs/reports.md"),
    include_str!("../../docs/redis.md"),
    include_str!("../../docs/reference/metered.md"),
    include_str!("../../docs/local-cluster.md")
);
/// A line that stands for any others.
const ANY_LINES: &str = "...";
/// The time zone in the tutorials.
const ZONE: &str = "Europe/Berlin";
/// What the servers of a test need, and users do not.
const SMALL_LOG: &str = "--wal-segment 16MiB";

/// The commands in the README, each with the output that it shows.
fn transcript(readme: &str) -> Vec<(&str, Vec<&str>)> {
    let mut commands: Vec<(&str, Vec<&str>)> = Vec::new();
    for block in readme.split("```console\n").skip(1) {
        for line in block.lines().take_while(|line| *line != "```") {
            match line.strip_prefix("$ ") {
                Some(command) => commands.push((command.split("  #").next().unwrap().trim(), Vec::new())),
                None => commands.last_mut().expect("a command comes first").1.push(line),
            }
        }
    }
    commands
}

/// A line with one space between two words. In a table of nodes only the columns that are the same each time.
fn words(line: &str) -> String {
    let is_date = |word: &str| word.replace(|c: char| c.is_ascii_digit(), "0") == "0000-00-00";
    if let Some((_, rest)) = line.split_once(' ').filter(|(first, _)| is_date(first)) {
        return format!("DATE {}", words(rest));
    }
    let is_node = line.contains("127.0.0.1:");
    line.split_whitespace().take(if is_node { 4 } else { usize::MAX }).collect::<Vec<_>>().join(" ")
}

/// A process that is stopped when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Somebody who types what the README says.
struct Reader {
    /// Declared before `folder`, so that they end before their data is removed.
    servers: Vec<Server>,
    folder: tempfile::TempDir,
    /// Addresses and process ids in the README, and what they are here.
    names: Vec<(String, String)>,
}

impl Reader {
    fn translate(&self, command: &str) -> String {
        self.names.iter().fold(command.to_owned(), |text, (theirs, ours)| text.replace(theirs, ours))
    }

    fn translate_back(&self, line: &str) -> String {
        let addresses = self.names.iter().filter(|(theirs, _)| theirs.contains(':'));
        words(&addresses.fold(line.to_owned(), |text, (theirs, ours)| text.replace(ours, theirs)))
    }

    /// A shell that runs this command.
    fn shell(&self, command: &str) -> Command {
        let mut shell = bare_command_of(Path::new("/bin/sh"));
        let programs = dkc().parent().expect("a folder").display().to_string();
        shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").expect("there is one")));
        shell.env("DKC_ENDPOINTS", self.translate("127.0.0.1:7400"));
        shell.env("DKC_TIMEOUT", TEST_TIMEOUT.as_secs().to_string());
        shell.args(["-c", command]).current_dir(self.folder.path());
        shell
    }

    fn spawn(&self, command: &str) -> (Running, Lines<BufReader<ChildStdout>>) {
        let mut child = self.shell(command).stderr(Stdio::inherit()).spawn().expect("there is a shell");
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        (Running(child), lines)
    }

    /// Starts a server, and learns its addresses and process ids.
    fn serve(&mut self, command: &str, shown: &[&str]) {
        let server = Server::await_ready(&mut self.shell(&format!("exec {command}")));
        let message = server.startup_message.clone();
        self.servers.push(server);
        let mut printed = message.lines();
        for shown in shown.iter().take_while(|shown| shown.trim() != ANY_LINES) {
            let line = printed.next().expect("it gets ready, and prints as much as in the README");
            let (theirs, ours): (Vec<&str>, Vec<&str>) = (shown.split(' ').collect(), line.split(' ').collect());
            assert_eq!(theirs.len(), ours.len(), "{shown:?} {line:?}");
            let differ = theirs.into_iter().zip(ours).filter(|(theirs, ours)| theirs != ours);
            for (theirs, ours) in differ {
                let is_name = |text: &str| text.starts_with("127.0.0.1:") || text.parse::<u32>().is_ok();
                assert!(is_name(theirs) && is_name(ours), "{shown:?} {line:?}");
                self.names.push((theirs.to_owned(), ours.to_owned()));
            }
        }
    }

    /// Watches until the last lines are those that are shown, and then ends it.
    fn watch(&self, command: &str, shown: &[&str]) {
        let (mut watching, lines) = self.spawn(&format!("exec {command}"));
        let (expected, since) = (shown.iter().copied().map(words).collect::<Vec<_>>(), Instant::now());
        let mut printed = Vec::new();
        for line in lines.map_while(Result::ok) {
            printed.push(self.translate_back(&line));
            if printed.ends_with(&expected) {
                // Not Ctrl-C: where the tests run in the background of a shell, that signal may be ignored.
                kill_process(Pid::from_child(&watching.0), Signal::TERM).expect("it runs");
                watching.0.wait().expect("it ends");
                return;
            }
            assert!(since.elapsed() < TEST_TIMEOUT, "{command}: {printed:#?}");
        }
        panic!("it ended: {command}: {printed:#?}");
    }

    /// Does what `redis-cli -p PORT COMMAND` would do, which may not be installed.
    fn ask_redis(&self, command: &str, shown: &[&str]) {
        let (_, command) = command.split_once(" 7400 ").expect("the port of the quick start");
        let reply = RedisClient::connect(&self.translate("127.0.0.1:7400")).ask(command).replace(':', "(integer) ");
        // redis-cli numbers the items of a list.
        let items: Vec<&str> =
            shown.iter().map(|line| line.trim_start_matches(|c| matches!(c, '0'..='9' | ')' | ' '))).collect();
        let list = if items.len() > 1 { format!("*{} ", items.len()) } else { String::new() };
        assert_eq!(reply, list + &items.join(" "), "{command}");
    }

    /// Runs a command that draws bars, which need a terminal.
    fn run_on_terminal(&self, command: &str, shown: &[&str]) {
        if Command::new("script").arg("--version").output().is_err() {
            return skip(format_args!("`{command}` needs the program script"));
        }
        self.run(&format!("script -qec '{command}' /dev/null </dev/null"), shown);
    }

    fn run(&self, command: &str, shown: &[&str]) {
        // Messages go to standard error, and the README shows them like a terminal. No result follows an error.
        let is_message = |line: &&str| line.starts_with("dkc: ");
        let (warns, fails) = (shown.iter().any(is_message), shown.last().is_some_and(is_message));
        let (mut running, lines) = self.spawn(&if warns { format!("{command} 2>&1") } else { command.to_owned() });
        let printed: Vec<String> = lines.map_while(Result::ok).map(|line| self.translate_back(&line)).collect();
        assert_eq!(running.0.wait().expect("it ends").success(), !fails, "{command}: {printed:?}");
        assert_eq!(printed, shown.iter().copied().map(words).collect::<Vec<_>>(), "{command}");
    }
}

#[test]
fn a_node_is_lost_as_the_readme_shows_and_the_counts_stay_right() {
    let text = concat!(env!("CARGO_MANIFEST_DIR"), "/LICENSE-APACHE");
    let folder = tempfile::tempdir().expect("a temporary directory");
    std::fs::copy(text, folder.path().join("LICENSE-APACHE")).expect("copied");
    let (clients, peers) = (ReservedAddress::new(), ReservedAddress::new());
    let mut reader = Reader { servers: Vec::new(), folder, names: Vec::new() };
    let mut done = Vec::new();
    let readme = README.replace(ZONE, zone_or_utc(ZONE));
    for (command, shown) in transcript(&readme) {
        let words: Vec<&str> = command.split(' ').take(2).collect();
        match words[..] {
            ["redis-cli", _] => reader.ask_redis(command, &shown),
            ["cargo", "run"] => {
                let (address, flags) = (clients.address.to_string(), format!("--stores {STORES} {SMALL_LOG}"));
                reader.names = vec![("127.0.0.1:7400".into(), address.clone())];
                reader.serve(&format!("dkc-server --listen {address} --admin-listen 127.0.0.1:0 {flags}"), &[]);
            }
            ["cargo", _] => continue,
            ["dkc-server", "local"] => {
                // The README says to stop the server before.
                reader.servers.clear();
                reader.names.clear();
                // Its nodes have one store each, as in the tutorial, which kills node 2.
                reader.serve(&format!("{command} --listen 127.0.0.1:0 {SMALL_LOG}"), &shown);
                reader.servers[0].process.killed_nodes.push(2);
            }
            ["dkc-server", "join"] => {
                reader.names.push(("127.0.0.1:7403".into(), clients.address.to_string()));
                let own = format!("--peers {} -- --admin-listen 127.0.0.1:0 {SMALL_LOG}", peers.address);
                reader.serve(&format!("{} {own}", reader.translate(command)), &shown);
            }
            _ if command.ends_with(" --watch") => reader.watch(command, &shown),
            _ if shown.concat().contains('█') => reader.run_on_terminal(command, &shown),
            _ => reader.run(&reader.translate(command), &shown),
        }
        done.push(words.join(" "));
    }
    for needed in
        ["cargo run", "dkc-server local", "dkc-server join", "kill -9", "dkc status", "dkc top", "redis-cli -p"]
    {
        assert!(done.iter().any(|done| done == needed), "the README has no {needed}: {done:?}");
    }
}
