//! Starts PostgreSQL and MariaDB from Debian's packages. They listen only on sockets in a temporary directory.

use rustix::process::{Pid, Signal, geteuid, kill_process};
use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// The user and group `nobody`. The servers refuse to run as root.
const NOBODY: u32 = 65_534;
const POSTGRES_VERSIONS: &str = "/usr/lib/postgresql";

/// A directory in which the client programs reach the database `shop`.
pub(super) struct Database {
    /// The server, and the signal that stops it. SQLite has none.
    server: Option<(Child, Signal)>,
    folder: TempDir,
}

impl Database {
    pub(super) fn sqlite() -> Database {
        let folder = tempfile::tempdir().expect("a directory");
        fs::set_permissions(&folder, Permissions::from_mode(0o777)).expect("it is ours");
        Database { server: None, folder }
    }

    pub(super) fn postgres() -> Database {
        let mut database = Database::sqlite();
        let versions = fs::read_dir(POSTGRES_VERSIONS).expect("PostgreSQL is installed");
        let programs = versions.map(|version| version.expect("an entry").path().join("bin"));
        let programs =
            programs.filter(|folder| folder.join("postgres").exists()).max().expect("its server is installed");
        let programs = programs.display();

        database.prepare(&format!("{programs}/initdb --no-sync --auth=trust --username=shop --encoding=UTF8 data"));
        let server = format!("{programs}/postgres -D data -k \"$HOME\" -c listen_addresses= -c fsync=off");
        database.start(&server, "ready to accept connections", Signal::INT);
        database.run("psql -c 'create database shop' postgres", "");
        database
    }

    pub(super) fn mariadb() -> Database {
        let mut database = Database::sqlite();
        // This overrides the socket in the system's configuration.
        let client = format!("[client]\nuser=root\nsocket={}\n", database.path("socket").display());
        fs::write(database.path(".my.cnf"), client).expect("written");

        let options = "--no-defaults --datadir=\"$HOME/data\"";
        database.prepare(&format!("mariadb-install-db {options} --auth-root-authentication-method=normal"));
        let server = format!("/usr/sbin/mariadbd {options} --socket=\"$HOME/socket\" --skip-networking");
        database.start(&server, "ready for connections", Signal::TERM);
        database.run("mysql -e 'create database shop character set utf8mb4'", "");
        database
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Runs a command of the shell, which must succeed. Returns its output.
    #[track_caller]
    pub(super) fn run(&self, script: &str, input: &str) -> Vec<u8> {
        let mut command = shell(self.folder.path(), script);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("sh runs");
        child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("it reads its input");
        let output = child.wait_with_output().expect("sh ends");
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    fn prepare(&self, script: &str) {
        let output = self.unprivileged(script).output().expect("sh runs");
        assert!(output.status.success(), "{script}: {output:?}");
    }

    /// Starts the server, and waits until its log says `ready`.
    fn start(&mut self, script: &str, ready: &str, stop: Signal) {
        let mut server = self.unprivileged(&format!("exec {script}")).stderr(Stdio::piped()).spawn().expect("sh runs");
        let mut log = BufReader::new(server.stderr.take().expect("piped")).lines().map_while(Result::ok);
        self.server = Some((server, stop));
        assert!(log.by_ref().inspect(|line| println!("{line}")).any(|line| line.contains(ready)), "{script} failed");
        std::thread::spawn(move || log.count());
    }

    fn unprivileged(&self, script: &str) -> Command {
        let mut command = shell(self.folder.path(), script);
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        if let Some((server, stop)) = &mut self.server {
            let _ = kill_process(Pid::from_child(server), *stop);
            let _ = server.wait();
        }
    }
}

/// A shell without the user's settings, which could lead a client to another server.
fn shell(folder: &Path, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]).current_dir(folder).env_clear().env("HOME", folder).env("PGHOST", folder);
    command.envs([("PATH", "/usr/bin:/bin"), ("LANG", "C.UTF-8"), ("PGUSER", "shop"), ("PGPORT", "5432")]);
    command
}
