//! A server process under test.

use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use dkc::client::blocking::Connection;
use rustix::process::Signal;

use super::crash;
use super::process::Process;

/// Timeout for everything that a test waits for. It only ends tests that hang, so it is long.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of stores of a server, unless its test sets `--stores`. Users have one per core, and some code runs only
/// with several, such as the handover of connections. It is the same on every machine.
pub(crate) const STORES: u16 = 2;
const STORES_VARIABLE: &str = "DKC_STORES";

/// The number in an environment variable, which sets the length of a test; or the default.
pub(crate) fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

/// Ports for servers that are restarted on the same port. They are below the kernel's range of ephemeral ports, which
/// outgoing connections use.
const PORTS: Range<u16> = 10_000..32_000;

/// A free address of the loopback interface, reserved for a test. No other test gets it, in this process or another,
/// until this is dropped.
pub(crate) struct ReservedAddress {
    pub(crate) address: SocketAddr,
    /// Mark the ports as taken for other tests. The ports stay free for the server, because these are UDP sockets and
    /// servers use TCP.
    sockets: Vec<UdpSocket>,
}

impl ReservedAddress {
    /// An address for a server with [`STORES`] stores.
    pub(crate) fn new() -> ReservedAddress {
        ReservedAddress::for_stores(STORES)
    }

    /// Also reserves the ports that follow, for the further stores of a node.
    pub(crate) fn for_stores(stores: u16) -> ReservedAddress {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let claim_port = |port| UdpSocket::bind(at(port)).ok().filter(|_| TcpListener::bind(at(port)).is_ok());
        let claim = |_| {
            let first = PORTS.start + (RandomState::new().hash_one(()) % PORTS.len() as u64) as u16;
            let sockets = (first..first + stores).map(claim_port).collect::<Option<_>>()?;
            Some(ReservedAddress { address: at(first), sockets })
        };
        (0..PORTS.len()).find_map(claim).expect("a free port")
    }

    pub(crate) fn stores(&self) -> u16 {
        self.sockets.len() as u16
    }

    pub(crate) fn of_store(&self, store: u16) -> SocketAddr {
        SocketAddr::new(self.address.ip(), self.address.port() + store)
    }
}

/// A running `dkc-server`, killed when dropped. A crash fails the test; see [`Process`].
pub(crate) struct Server {
    pub(crate) process: Process,
    pub(crate) address: String,
    /// Where it listens for operators.
    pub(crate) admin: Option<String>,
    /// What it printed before `ready`.
    pub(crate) startup_message: String,
}

/// The command that starts a server on a free port of loopback with small log segments. A new data directory gets
/// [`STORES`] stores.
pub(crate) fn command(data_dir: &Path) -> Command {
    command_on(data_dir, "127.0.0.1:0")
}

/// Other tests may have reserved the port that a server takes for operators by default.
fn command_on(data_dir: &Path, listen: &str) -> Command {
    let mut command = command_with_default_admin_port(data_dir, listen);
    command.args(["--admin-listen", "127.0.0.1:0"]);
    command
}

/// The same, and the server listens for operators where it does by default.
pub(crate) fn command_with_default_admin_port(data_dir: &Path, listen: &str) -> Command {
    let mut command = bare_command();
    command.arg("--data-dir").arg(data_dir).args(["--listen", listen, "--wal-segment", "16MiB"]);
    // A flag of the test overrides the variable. A formatted directory would refuse another number than its own.
    if !data_dir.join("node.toml").exists() {
        command.env(STORES_VARIABLE, STORES.to_string());
    }
    command
}

/// The server's program, without arguments and without `DKC_` variables from the environment, except [`io_mode`].
pub(crate) fn bare_command() -> Command {
    bare_command_of(&given_program("dkc-server").unwrap_or_else(|| env!("CARGO_BIN_EXE_dkc-server").into()))
}

/// The setting `--io` of a node, as a variable. For tests, `DKC_IO` is a list whose items the nodes get in turn.
pub(crate) fn io_mode(node: usize) -> Option<(&'static str, String)> {
    Some(("DKC_IO", std::env::var("DKC_IO").ok()?.split(',').cycle().nth(node)?.to_owned()))
}

/// A program in the folder that the variable `DKC_PROGRAMS` names. It is tested instead of the one that cargo builds.
fn given_program(name: &str) -> Option<PathBuf> {
    std::env::var_os("DKC_PROGRAMS").map(|folder| Path::new(&folder).join(name))
}

/// Whether `DKC_PROGRAMS` and `DKC_OLDER_PROGRAMS` name the same folder. Then that release formats the data directories
/// too, so a test can show a fault in it.
pub(crate) fn tests_older_server() -> bool {
    older_server().is_some_and(|older| given_program("dkc-server") == Some(older))
}

/// The server of an earlier release, if the variable `DKC_OLDER_PROGRAMS` names its folder.
pub(crate) fn older_server() -> Option<PathBuf> {
    std::env::var_os("DKC_OLDER_PROGRAMS").map(|folder| Path::new(&folder).join("dkc-server"))
}

/// The `dkc` of that release.
pub(crate) fn older_dkc() -> PathBuf {
    older_server().expect("DKC_OLDER_PROGRAMS names a folder").with_file_name("dkc")
}

/// Where distributions install libfaketime.
const FAKETIME_FOLDERS: [&str; 5] = [
    "/usr/lib/x86_64-linux-gnu/faketime",
    "/usr/lib/aarch64-linux-gnu/faketime",
    "/usr/lib64/faketime",
    "/usr/lib/faketime",
    "/usr/local/lib/faketime",
];

/// The path of libfaketime, or advice on how to get it.
pub(crate) fn faketime() -> Result<&'static str, &'static str> {
    static PATH: LazyLock<Option<String>> = LazyLock::new(|| {
        let mut paths = FAKETIME_FOLDERS.iter().map(|folder| format!("{folder}/libfaketimeMT.so.1"));
        std::env::var("DKC_FAKETIME").ok().or_else(|| paths.find(|path| Path::new(path).is_file()))
    });
    PATH.as_deref().ok_or("libfaketime is missing; install it, or set DKC_FAKETIME to the path of libfaketimeMT.so.1")
}

/// Makes the wall clock of a program wrong by `seconds`. `library` is the path of libfaketime.
pub(crate) fn shift_clock(command: &mut Command, library: &str, seconds: f64) {
    assert!(Path::new(library).is_file(), "there is no {library}");
    command.env("LD_PRELOAD", library).env("FAKETIME", format!("{seconds:+.1}"));
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
}

/// Asks again and again until something is true.
pub(crate) fn await_that(what: &str, mut is_true: impl FnMut() -> bool) {
    let since = Instant::now();
    while !is_true() {
        assert!(since.elapsed() < TEST_TIMEOUT, "timed out before {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The same for the program of another version.
pub(crate) fn bare_command_of(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (variable, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DKC_")) {
        command.env_remove(variable);
    }
    command.envs(io_mode(0));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command under `tests/restrict`, which takes features of Linux away.
pub(crate) fn restricted(mode: &str, inner: &Command) -> Command {
    let mut command = bare_command_of(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/restrict/run"));
    command.env_remove("DKC_IO").env("TMPDIR", env!("CARGO_TARGET_TMPDIR"));
    command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value.filter(|_| name == STORES_VARIABLE)?))));
    command.arg(mode).arg(inner.get_program()).args(inner.get_args());
    command
}

/// Runs a command that sees a machine with this much memory, as in an LXC container. It needs root.
pub(crate) fn showing_memory(mebibytes: u64, folder: &Path, inner: &Command) -> Command {
    let meminfo = folder.join("meminfo");
    std::fs::write(&meminfo, format!("MemTotal: {} kB\n", mebibytes << 10)).expect("written");
    let mut command = bare_command_of(Path::new("unshare"));
    command.args(["--mount", "sh", "-c", r#"mount --bind "$0" /proc/meminfo && exec "$@""#]);
    command.arg(&meminfo).arg(inner.get_program()).args(inner.get_args());
    command
}

impl Server {
    /// Starts a server and waits until it serves.
    pub(crate) fn start(data_dir: &Path, args: &[&str]) -> Server {
        Server::await_ready(command(data_dir).args(args))
    }

    /// Starts a server at a given address, and waits until it serves.
    pub(crate) fn start_again(data_dir: &Path, address: &str, args: &[&str]) -> Server {
        Server::await_ready(command_on(data_dir, address).args(args))
    }

    /// Runs the command of a server, and waits until it serves.
    pub(crate) fn await_ready(command: &mut Command) -> Server {
        Server::await_ready_or_end(command)
            .unwrap_or_else(|log| panic!("the server did not get ready; it said:\n{log}"))
    }

    /// Runs the command of a server, and waits until it serves. If it ends before that, returns its log.
    pub(crate) fn await_ready_or_end(command: &mut Command) -> Result<Server, String> {
        let (mut process, lines) = Process::spawn(command);
        let (mut admin, mut message) = (None, Vec::new());
        while let Ok(line) = lines.recv_timeout(TEST_TIMEOUT) {
            if let Some(address) = line.strip_prefix("ready ") {
                return Ok(Server { process, address: address.to_owned(), admin, startup_message: message.join("\n") });
            } else if let Some(address) = line.trim().strip_prefix("admin    http://") {
                admin = Some(address.to_owned());
            }
            message.push(line);
        }
        process.allow_error_exit();
        process.kill();
        Err(process.log())
    }

    /// A client connection to the server.
    pub(crate) fn connect(&self) -> Connection {
        Connection::connect(std::slice::from_ref(&self.address), TEST_TIMEOUT).expect("the server answers")
    }

    /// The directory of the process in /proc.
    pub(crate) fn proc_directory(&self) -> PathBuf {
        format!("/proc/{}", self.process.id()).into()
    }

    /// The resident memory of the process.
    pub(crate) fn resident_bytes(&self) -> u64 {
        let sizes =
            std::fs::read_to_string(format!("/proc/{}/statm", self.process.id())).expect("the server is running");
        let pages: u64 = sizes.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("a number");
        pages * rustix::param::page_size() as u64
    }

    /// The most resident memory that the process has had.
    pub(crate) fn peak_resident_bytes(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).expect("the server is running");
        let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        kib.and_then(|kib| kib.parse::<u64>().ok()).expect("a number") << 10
    }

    /// The CPU time that the process has used so far.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.process.id())).expect("the server is running");
        // User and system time are the 12th and 13th field after the program's name.
        let fields = stat.rsplit_once(") ").expect("it has a name").1.split(' ');
        let ticks: u64 = fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().expect("a number")).sum();
        ticks as f64 / rustix::param::clock_ticks_per_second() as f64
    }

    /// The number of sockets that the process has open.
    pub(crate) fn open_sockets(&self) -> usize {
        let files = std::fs::read_dir(format!("/proc/{}/fd", self.process.id())).expect("the server is running");
        let targets = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
        targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
    }

    /// What it has logged so far.
    pub(crate) fn log(&self) -> String {
        self.process.log()
    }

    /// Stops it with SIGTERM, and returns its whole log.
    pub(crate) fn into_log(mut self) -> String {
        self.signal();
        assert!(self.wait().success(), "a graceful end");
        self.log()
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Sends SIGTERM and waits for the end.
    #[must_use]
    pub(crate) fn terminate(mut self) -> ExitStatus {
        self.signal();
        let status = self.wait();
        if !status.success() {
            self.print_log();
        }
        status
    }

    /// Sends SIGTERM.
    pub(crate) fn signal(&self) {
        self.send(Signal::TERM);
    }

    /// Sends a signal.
    pub(crate) fn send(&self, signal: Signal) {
        self.process.send(signal);
    }

    /// The exit status, if the process has ended.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.process.ended()
    }

    /// Waits for the end.
    #[must_use]
    pub(crate) fn wait(&mut self) -> ExitStatus {
        self.process.wait()
    }

    fn print_log(&self) {
        println!("the server at {} said last:\n{}", self.address, crash::last_lines(&self.log()));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.process.kill();
            self.print_log();
        }
    }
}

/// The path of `dkc`, the command line tool.
pub(crate) fn dkc() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| tool("dkc"));
    &PATH
}

/// The path of a program from another package of this workspace. Cargo is asked once to build them all. With the whole
/// workspace selected, dependencies have the same features as in `cargo test --workspace`, which has built the programs
/// already. After `cargo test --test it` alone, this takes minutes once.
fn tool(name: &str) -> PathBuf {
    static ARE_BUILT: LazyLock<()> = LazyLock::new(|| {
        let mut cargo = Command::new(env!("CARGO"));
        // Cargo builds the programs of a package for its integration tests. Those of the tools are named `cli`.
        cargo.args(["test", "--workspace", "--test", "cli", "--no-run"]).current_dir(env!("CARGO_MANIFEST_DIR"));
        if !cfg!(debug_assertions) {
            cargo.arg("--release");
        }
        assert!(cargo.status().expect("cargo runs").success(), "building the tools failed");
    });
    assert_ne!(env!("CARGO_CRATE_NAME"), "quick", "the quick tier must not build {name}; move this test to tests/it");
    if let Some(program) = given_program(name) {
        return program;
    }
    LazyLock::force(&ARE_BUILT);
    Path::new(env!("CARGO_BIN_EXE_dkc-server")).with_file_name(name)
}

/// The path of `dkc-bench`.
pub(crate) fn dkc_bench() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| tool("dkc-bench"));
    &PATH
}

/// Runs `dkc-bench` against a server.
pub(crate) fn bench(server: &Server, args: &[&str]) -> Output {
    let patience = TEST_TIMEOUT.as_secs().to_string();
    let patient = ["--dial-timeout", &patience, "--timeout", &patience];
    Command::new(dkc_bench())
        .env("DKC_ENDPOINTS", &server.address)
        .args(args)
        .args(patient)
        .output()
        .expect("dkc-bench runs")
}

/// Runs `dkc` against a server.
pub(crate) fn run_dkc(server: &Server, args: &[&str]) -> Output {
    let timeout = TEST_TIMEOUT.as_secs().to_string();
    let endpoints = ["--endpoints", &server.address];
    Command::new(dkc()).env("DKC_TIMEOUT", timeout).args(endpoints).args(args).output().expect("dkc runs")
}

/// The output of a command, which must have succeeded.
pub(crate) fn stdout(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).expect("text")
}

/// Asserts that a command has failed, with this text in its message.
#[track_caller]
pub(crate) fn assert_refused(output: &Output, reason: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(reason), "{reason}: {output:?}");
}
