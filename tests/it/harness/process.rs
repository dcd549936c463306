//! The process of a server, and the check that it has not crashed.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::crash;
use super::server::TEST_TIMEOUT;

/// A process of `dkc-server`, killed when dropped.
///
/// However it ends, the test fails if it has panicked, if it has died of a signal other than the test's SIGKILL, or if
/// it has exited with an error and the test has not asked for its exit status.
pub(crate) struct Process {
    child: Child,
    directory: Option<PathBuf>,
    stdout: Stream,
    stderr: Stream,
    /// The test has sent SIGKILL, or judges the exit code itself.
    is_end_expected: AtomicBool,
    is_checked: bool,
    /// The nodes of a `dkc-server local` that the test kills, by their numbers.
    pub(crate) killed_nodes: Vec<usize>,
    /// Whether it runs with libfaketime, which leaves two files behind when it is killed.
    has_faketime: bool,
}

/// What a process has written to a pipe so far, and the thread that reads it.
struct Stream {
    text: Arc<Mutex<String>>,
    reader: JoinHandle<()>,
}

impl Stream {
    fn read(pipe: impl Read + Send + 'static, on_line: impl Fn(String) + Send + 'static) -> Stream {
        let text = Arc::new(Mutex::new(String::new()));
        let written = Arc::clone(&text);
        let reader = std::thread::spawn(move || {
            for line in BufReader::new(pipe).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line).into_owned();
                written.lock().unwrap().extend([line.as_str(), "\n"]);
                on_line(line);
            }
        });
        Stream { text, reader }
    }

    fn text(&self) -> String {
        self.text.lock().unwrap().clone()
    }

    /// The whole text of a process that has ended. The wait is bounded, because its children may keep the pipe open.
    fn await_end(&self) -> String {
        let since = Instant::now();
        while !self.reader.is_finished() && since.elapsed() < TEST_TIMEOUT {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.text()
    }
}

impl Process {
    /// Runs a command whose output is piped. Also returns the lines of its standard output, as they come.
    pub(crate) fn spawn(command: &mut Command) -> (Process, mpsc::Receiver<String>) {
        let mut child = command.spawn().expect("the server's binary runs");
        let (sender, lines) = mpsc::channel();
        let process = Process {
            stdout: Stream::read(child.stdout.take().expect("it is piped"), move |line| _ = sender.send(line)),
            stderr: Stream::read(child.stderr.take().expect("it is piped"), drop),
            child,
            directory: command.get_current_dir().map(Path::to_path_buf),
            is_end_expected: AtomicBool::new(false),
            is_checked: false,
            killed_nodes: Vec::new(),
            has_faketime: command.get_envs().any(|(name, _)| name.as_encoded_bytes().starts_with(b"FAKETIME")),
        };
        (process, lines)
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Its standard output so far.
    #[allow(dead_code, reason = "only tests/quick uses it")]
    pub(crate) fn printed(&self) -> String {
        self.stdout.text()
    }

    /// Its standard error so far.
    pub(crate) fn log(&self) -> String {
        self.stderr.text()
    }

    pub(crate) fn send(&self, signal: Signal) {
        self.is_end_expected.fetch_or(signal == Signal::KILL, Ordering::Relaxed);
        kill_process(Pid::from_child(&self.child), signal).expect("the server is running");
    }

    /// Allows it to have exited with an error, as it does after a failed disk write. A crash still fails the test.
    pub(crate) fn allow_error_exit(&self) {
        self.is_end_expected.store(true, Ordering::Relaxed);
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self) {
        let ended = crash::kill(&mut self.child);
        self.check(ended);
    }

    /// The exit status, if the process has ended.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("it can be asked").map(|_| self.wait())
    }

    /// Waits for the end. The caller has to judge the exit code.
    #[must_use]
    pub(crate) fn wait(&mut self) -> ExitStatus {
        let status = self.child.wait().expect("the process ends");
        self.allow_error_exit();
        self.check(Some(status));
        status
    }

    /// Fails the test if the process, which has ended, has crashed.
    fn check(&mut self, ended: Option<ExitStatus>) {
        if std::mem::replace(&mut self.is_checked, true) {
            return;
        }
        let is_expected = |status: &ExitStatus| self.is_end_expected.load(Ordering::Relaxed) && !is_crash(*status);
        let log = self.stdout.await_end() + &self.stderr.await_end();
        let unexpected = ended.filter(|status| !is_expected(status));
        match crash::find(unexpected, &log, self.directory.as_deref(), &self.killed_nodes) {
            // A second panic would abort all tests.
            Some(crash) if std::thread::panicking() => println!("{crash}"),
            Some(crash) => panic!("{crash}"),
            None => {}
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let ended = crash::kill(&mut self.child);
        if self.has_faketime {
            for name in ["faketime_shm", "sem.faketime_sem"] {
                let _ = std::fs::remove_file(format!("/dev/shm/{name}_{}", self.id()));
            }
        }
        self.check(ended);
    }
}

/// Whether a process has died of a signal with which tests do not kill.
fn is_crash(status: ExitStatus) -> bool {
    status.signal().is_some_and(|signal| signal != Signal::KILL.as_raw())
}

/// Whether a command of `dkc-server` has failed or was killed. A crash is neither, and fails the test.
pub(crate) fn has_failed(output: &Output) -> bool {
    let ended = Some(output.status).filter(|status| is_crash(*status));
    if let Some(crash) = crash::find(ended, &String::from_utf8_lossy(&output.stderr), None, &[]) {
        panic!("{crash}");
    }
    !output.status.success()
}
