//! Tests backups and exports of all namespaces. The clock of the server is years behind that of `dkc`.

mod closed_periods;
mod compressed;
mod deadlines;
mod event_ids;
mod export_folder;
mod metered;
mod mistakes;
mod old_events;
mod periods;
mod quotas;
mod records;
mod repeats;
mod replays;
mod restore;
mod splits;
mod sums;

use std::process::Command;

use dkc::host::Server;
use dkc::types::ids::UnixSeconds;
use tempfile::TempDir;

/// 2020-06-15T12:10:00Z.
const START: u64 = 1_592_223_000;
const DAY: u64 = 86_400;

/// A server, and the working directory of `dkc`.
pub(crate) struct Site {
    pub(crate) server: Server,
    folder: TempDir,
}

impl Site {
    pub(crate) fn start() -> Site {
        Site::of(Server::start())
    }

    pub(crate) fn of(server: Server) -> Site {
        let site = Site { server, folder: tempfile::tempdir().expect("a directory") };
        site.server.set_time(UnixSeconds(START));
        site
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
        command.args(line.split(' ')).env("DKC_ENDPOINTS", self.server.endpoint()).current_dir(&self.folder);
        // On a busy machine, a large import or restore can need more than the default.
        command.env("DKC_TIMEOUT", "120");
        command
    }

    /// Runs a command line. Returns its exit code, standard output and standard error.
    pub(crate) fn try_run(&self, line: &str) -> (Option<i32>, String, String) {
        let output = self.command(line).output().expect("dkc runs");
        let [printed, said] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
        (output.status.code(), printed, said)
    }

    /// The same for a command line that must end with `code`.
    #[track_caller]
    pub(crate) fn run(&self, code: i32, line: &str) -> (String, String) {
        let (ended_with, printed, said) = self.try_run(line);
        assert_eq!(ended_with, Some(code), "{line}: {said}");
        (printed, said)
    }

    #[track_caller]
    pub(crate) fn printed(&self, line: &str) -> String {
        self.run(0, line).0
    }

    #[track_caller]
    pub(crate) fn assert_says(&self, code: i32, line: &str, expected: &str) {
        let (_, said) = self.run(code, line);
        assert!(said.contains(expected), "{line}: {said}");
    }
}
