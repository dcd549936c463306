//! A data directory that belongs to the user of a service, and commands that root runs on it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;

use crate::harness::operator::{failure, files};
use crate::harness::server::{STORES, Server, await_that, bare_command, bare_command_of, command, run_dkc, stdout};

const OWNER: u32 = 7_400;

/// A folder of another user, with the server's program: that user may have no access to the build directory.
struct Service {
    folder: tempfile::TempDir,
    stores: u16,
}

impl Service {
    /// `None` if this is not root.
    fn new() -> Option<Service> {
        let service = Service { folder: tempfile::tempdir().unwrap(), stores: STORES };
        if chown(service.folder.path(), Some(OWNER), Some(OWNER)).is_err() {
            dkc_testkit::skip("running a server as another user needs root");
            return None;
        }
        let (built, program) = (bare_command(), service.path("dkc-server"));
        let built = built.get_program();
        fs::hard_link(built, &program).or_else(|_| fs::copy(built, &program).map(drop)).unwrap();
        Some(service)
    }

    /// It has one store: with several, each run of `doctor` saturates the disk for seconds to measure its IOPS.
    fn for_doctor() -> Option<Service> {
        Some(Service { stores: 1, ..Service::new()? })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn as_owner(&self, command: &Command) -> Command {
        let mut own = bare_command_of(&self.path("dkc-server"));
        own.args(command.get_args()).current_dir(self.folder.path()).uid(OWNER).gid(OWNER);
        own
    }

    fn server(&self) -> Command {
        let mut server = command(&self.path("data"));
        server.arg(format!("--stores={}", self.stores));
        server
    }

    fn tool(&self, args: &[&str]) -> Command {
        let mut tool = bare_command();
        tool.args(args).arg("--data-dir").arg(self.path("data"));
        tool
    }
}

/// Starts a server, increments a key, and stops it. Returns the count.
fn count(server: &mut Command, delta: &str) -> String {
    let server = Server::await_ready(server);
    let count = stdout(&run_dkc(&server, &["incr", "a", delta]));
    assert!(server.terminate().success());
    count
}

/// What `doctor` says about the data directory.
fn doctor(command: &mut Command) -> String {
    let report = String::from_utf8(command.output().unwrap().stdout).unwrap();
    report.lines().find(|line| line.contains("data directory")).expect(&report).to_owned()
}

/// Gives each log segment of a store to root in turn, and then the first store's directory, as an older release leaves
/// them after a start as root. `check` gets the error that the owner must see meanwhile.
fn deny_each(data: &Path, store: &str, check: impl Fn(&str)) {
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "wal");
    for path in files(&data.join(store).join("wal")).into_iter().filter(is_segment).chain([data.join("store-000")]) {
        let permissions = path.metadata().unwrap().permissions();
        chown(&path, Some(0), Some(0)).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o700)).unwrap();
        check(&format!("permission denied for {}, which belongs to user 0", path.display()));
        chown(&path, Some(OWNER), Some(OWNER)).unwrap();
        fs::set_permissions(&path, permissions).unwrap();
    }
}

fn assert_all_belong_to_the_owner(directory: &Path) {
    for file in files(directory) {
        let owners = [&*file, file.parent().unwrap()].map(|path| path.metadata().unwrap().uid());
        assert_eq!(owners, [OWNER; 2], "{}", file.display());
    }
}

#[test]
fn the_owner_serves_after_a_start_as_root() {
    let Some(service) = Service::new() else { return };
    assert_eq!(count(&mut service.as_owner(&service.server()), "5"), "5\n");
    assert_eq!(count(&mut service.server(), "100"), "105\n");
    assert_all_belong_to_the_owner(&service.path("data"));
    assert_eq!(count(&mut service.as_owner(&service.server()), "1"), "106\n");
}

#[test]
fn the_doctor_names_each_file_that_the_owner_cannot_use() {
    let Some(service) = Service::for_doctor() else { return };
    count(&mut service.as_owner(&service.server()), "5");
    deny_each(&service.path("data"), "store-000", |denied| {
        let finding = doctor(&mut service.as_owner(&service.tool(&["doctor"])));
        assert!(finding.starts_with("FAIL") && finding.contains(denied), "{finding}");
        let finding = doctor(&mut service.tool(&["doctor"]));
        assert!(finding.starts_with("WARN") && finding.contains("belongs to root"), "{finding}");
    });
}

#[test]
fn a_directory_of_root_with_the_group_of_the_service_gets_no_files_of_root() {
    let Some(service) = Service::for_doctor() else { return };
    let data = service.path("data");
    fs::create_dir(&data).unwrap();
    chown(&data, Some(0), Some(OWNER)).unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o2770)).unwrap();
    count(&mut service.as_owner(&service.server()), "5");
    count(&mut service.server(), "100");
    assert!(files(&data).iter().all(|file| file.metadata().unwrap().uid() == OWNER));
    assert_eq!(count(&mut service.as_owner(&service.server()), "1"), "106\n");
    assert!(doctor(&mut service.tool(&["doctor"])).starts_with("ok"));

    chown(data.join("store-000"), Some(0), None).unwrap();
    let finding = doctor(&mut service.tool(&["doctor"]));
    let advice = format!("--reference={}", data.join("node.toml").display());
    assert!(finding.starts_with("WARN") && finding.contains(&advice), "{finding}");
}

#[test]
fn a_local_cluster_that_root_starts_belongs_to_the_owner_and_ends_with_its_command() {
    let Some(service) = Service::new() else { return };
    let data = service.path("data");
    fs::create_dir(&data).unwrap();
    chown(&data, Some(OWNER), Some(OWNER)).unwrap();
    let flags = ["local", "--nodes=1", "--stores=2", "--listen=127.0.0.1:0", "--wal-segment=16MiB"];
    let mut cluster = Server::await_ready(&mut service.tool(&flags));
    assert_eq!(stdout(&run_dkc(&cluster, &["incr", "a"])), "1\n");

    cluster.kill();
    let lock = || dkc::runtime::data_dir::lock::DirectoryLock::acquire_read_only(&data.join("node-1"));
    await_that("the node has ended", || lock().is_ok());
    assert_all_belong_to_the_owner(&data);
}

#[test]
fn a_denied_permission_is_named_and_is_no_damage() {
    let Some(service) = Service::new() else { return };
    count(&mut service.as_owner(&service.server()), "5");
    count(&mut service.as_owner(&service.server()), "100");
    let (data, salvaged) = (service.path("data"), service.path("salvaged.dkc"));
    let run = |command: &Command| service.as_owner(command).output().unwrap();
    let salvage = service.tool(&["salvage", salvaged.to_str().unwrap()]);

    // One run shows that the doctor looks beyond the first store. Further ones would take seconds each.
    let doctor_run = Once::new();
    deny_each(&data, "store-001", |denied| {
        doctor_run.call_once(|| {
            let finding = doctor(&mut service.as_owner(&service.tool(&["doctor"])));
            assert!(finding.starts_with("FAIL") && finding.contains(denied), "{finding}");
        });
        for command in [&service.server(), &service.tool(&["--verify"]), &salvage] {
            let output = run(command);
            let said = failure(&output) + &String::from_utf8_lossy(&output.stdout);
            assert!(said.contains(denied) && said.contains("chown") && !said.contains("DAMAGED"), "{said}");
        }
        assert!(!salvaged.exists());
    });

    // A file that the server never reads may belong to anybody.
    let notes = data.join("store-000/notes.txt");
    fs::write(&notes, "").unwrap();
    fs::set_permissions(&notes, Permissions::from_mode(0o600)).unwrap();
    assert!(doctor(&mut service.tool(&["doctor"])).starts_with("ok"));
    stdout(&run(&salvage));
    stdout(&run(&service.tool(&["--verify"])));
    assert_eq!(count(&mut service.as_owner(&service.server()), "1"), "106\n");
}
