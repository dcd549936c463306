//! The server exits without running the destructors of C libraries, because its other threads may still use them.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::process::Process;
use crate::harness::server::{Server, command};

const MARKER: &str = "a destructor has run";

/// Builds a library whose destructor prints the marker.
fn library_in(folder: &Path) -> PathBuf {
    let [source, library] = ["marker.c", "marker.so"].map(|name| folder.join(name));
    let code = format!(
        "#include <stdio.h>\n__attribute__((destructor)) void end(void) {{ fputs(\"{MARKER}\\n\", stderr); }}\n"
    );
    std::fs::write(&source, code).expect("written");
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
    assert!(built.expect("cc runs").success());
    library
}

#[test]
fn destructors_run_only_if_the_server_has_to_write_a_profile() {
    let folder = tempfile::tempdir().unwrap();
    let library = library_in(folder.path());
    let server = || {
        let mut command = command(&folder.path().join("data"));
        command.env("LD_PRELOAD", &library).env_remove("LLVM_PROFILE_FILE");
        command
    };
    let stopped = Server::await_ready(&mut server()).into_log();
    assert!(stopped.contains("stopped") && !stopped.contains(MARKER), "{stopped}");

    let (mut refused, _) = Process::spawn(server().arg("--shards=77"));
    assert_eq!(refused.wait().code(), Some(1));
    assert!(refused.log().contains("dkc-server: ") && !refused.log().contains(MARKER), "{}", refused.log());

    let profiled = Server::await_ready(server().env("LLVM_PROFILE_FILE", "/dev/null")).into_log();
    assert!(profiled.contains(MARKER), "{profiled}");
}
