//! Servers that a task starts for itself on the loopback interface.

use crate::crash;
use crate::process::output;
use anyhow::{Context, Result, ensure};
use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The number of stores of a server in a test. Some code runs only with several, such as the handover of connections.
pub(crate) const STORES: u16 = 2;

/// A running server, killed when dropped. If it has crashed by then, the task fails.
pub(crate) struct Server {
    child: Child,
    log: PathBuf,
    /// The directory in which it runs, unless that is the task's.
    directory: Option<PathBuf>,
    pub(crate) address: SocketAddr,
}

impl Server {
    /// Runs a command, and waits until it listens at the address. What it prints goes to the file `log`.
    pub(crate) fn start(command: &mut Command, address: SocketAddr, log: &Path) -> Result<Server> {
        Server::spawn(command, log, || TcpStream::connect(address).ok().map(|_| address))
    }

    /// Runs `dkc-server` or `dkc-server local`, and waits until it prints its first address. Local nodes end with it.
    pub(crate) fn start_local(command: &mut Command, log: &Path) -> Result<Server> {
        let address = |line: &str| line.strip_prefix("ready ")?.strip_suffix('\n')?.parse().ok();
        Server::spawn(command, log, || fs::read_to_string(log).ok()?.split_inclusive('\n').find_map(address))
    }

    /// Runs a command, and waits until `ready` returns its address.
    fn spawn(command: &mut Command, log: &Path, ready: impl Fn() -> Option<SocketAddr>) -> Result<Server> {
        println!("$ {command:?}");
        let program = command.get_program().to_string_lossy().into_owned();
        let file = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let child = command.spawn().with_context(|| format!("cannot run {program}; is it installed?"))?;

        // It is a `Server` already, so that an error kills it.
        let directory = command.get_current_dir().map(Path::to_owned);
        let mut server = Server { child, log: log.to_owned(), directory, address: SocketAddr::from(([0; 4], 0)) };
        let since = Instant::now();
        loop {
            if let Some(address) = ready() {
                server.address = address;
                return Ok(server);
            }
            let is_starting = server.child.try_wait()?.is_none() && since.elapsed() < START_TIMEOUT;
            ensure!(is_starting, "{program} does not start; see {}", log.display());
            std::thread::sleep(POLL_PAUSE);
        }
    }

    /// The id of its process.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGTERM, and waits until the server has ended normally.
    pub(crate) fn stop(mut self) -> Result<()> {
        output("sh", &["-c", &format!("kill -TERM {}", self.id())])?;
        let since = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait()? {
                ensure!(status.success(), "the server at {} has ended with {status}", self.address);
                return Ok(());
            }
            ensure!(since.elapsed() < STOP_TIMEOUT, "the server at {} does not stop", self.address);
            std::thread::sleep(POLL_PAUSE);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let ended = crash::kill(&mut self.child);
        if let Some(crash) = crash::find(ended, &crash::read_log(&self.log), self.directory.as_deref(), &[]) {
            crash::report(&format!("{}: {crash}", self.log.display()));
        }
    }
}

/// Makes an empty folder in `target`, and returns its absolute path.
pub(crate) fn empty_folder(name: &str) -> Result<PathBuf> {
    let folder = Path::new("target").join(name);
    if folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
    Ok(fs::canonicalize(folder)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_has_panicked_fails_the_task_when_it_is_dropped() {
        let log = std::env::temp_dir().join(format!("xtask-server-{}.log", std::process::id()));
        for (line, is_crash) in [("serving", false), ("internal error, stopping: panicked at a.rs:1:1", true)] {
            let script = format!("echo '{line}'; echo ready 127.0.0.1:1; exec sleep 600");
            drop(Server::start_local(Command::new("sh").args(["-c", &script]), &log).expect("it starts"));
            assert_eq!(crash::is_reported(), is_crash);
        }
        fs::remove_file(log).expect("it was written");
    }
}
