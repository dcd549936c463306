//! The commands and the script that set a cluster up can run twice.

use std::fs;
use std::path::Path;

use dkc::runtime::data_dir::node::Node;

use crate::harness::hosts::{HOSTS, Hosts};
use crate::harness::operator::failure;
use crate::harness::server::{ReservedAddress, STORES, Server, await_that, bare_command, bare_command_of, stdout};

#[test]
fn the_script_of_the_manual_runs_again_after_a_failure_and_after_its_end() {
    let mut hosts = Hosts::new(STORES, "");
    let script = hosts.deployment();
    fs::write(hosts.path("db3/down"), "").unwrap();
    assert_eq!(hosts.run(&script).status.code(), Some(255));
    fs::remove_file(hosts.path("db3/down")).unwrap();
    assert!(stdout(&hosts.run(&script)).contains("already formatted for this node"));

    let state = |hosts: &Hosts| {
        let files = ["admin.pem", "web.pem", "db1/dkc.toml"].map(|name| fs::read(hosts.path(name)).unwrap());
        (files, HOSTS.map(|host| Node::read_identity(&hosts.data_dir(host)).unwrap().incarnation))
    };
    let before = state(&hosts);
    let increment = "dkc --credentials web.pem -n views incr page";
    assert_eq!(stdout(&hosts.run(increment)), "1\n");
    stdout(&hosts.run(&script));
    assert!(state(&hosts) == before && !hosts.path("cluster.toml").exists());
    assert_eq!(stdout(&hosts.run(increment)), "2\n");
}

#[test]
fn format_says_whose_directory_it_has_found() {
    let folder = tempfile::tempdir().unwrap();
    let command = |line: &str| {
        let mut command = bare_command();
        command.args(line.split(' ')).current_dir(folder.path());
        command
    };
    let run = |line: &str| command(line).output().unwrap();
    let nodes = "new-cluster --nodes db1:7400,db2:7400,db3:7400";
    assert!(stdout(&run(nodes)).contains("`dkc-server rebuild --stores N`"));
    assert!(!stdout(&run(&format!("{nodes} --stores 1 --cluster-file other.toml"))).contains("rebuild"));

    // Only another size in the environment is worth a warning.
    for (node, size, is_warned) in [(1, "16MiB", true), (2, "64MiB", false)] {
        let mut format = command(&format!("format --node {node} --data-dir db{node}"));
        let output = format.env("DKC_WAL_SEGMENT", size).output().unwrap();
        stdout(&output);
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("ignores DKC_WAL_SEGMENT"), is_warned);
    }

    let own = "format --node 1 --data-dir db1";
    let before = fs::read(folder.path().join("db1/node.toml")).unwrap();
    assert!(failure(&run(own)).contains("already formatted for this node"));
    assert!(stdout(&run(&format!("{own} --ignore-formatted"))).contains("nothing was changed"));
    assert_eq!(fs::read(folder.path().join("db1/node.toml")).unwrap(), before);

    let _single = Server::start(&folder.path().join("single"), &[]);
    let removed = folder.path().join("db2");
    Node::read_identity(&removed).unwrap().as_removed().save(&removed).unwrap();
    for (flags, whose) in [
        ("--node 2 --data-dir db1", "db1:7400, another node of this cluster"),
        ("--node 1 --data-dir db1 --cluster-file other.toml", "db1:7400, a node of another cluster"),
        ("--node 1 --data-dir single", "a single server"),
        ("--node 2 --data-dir db2", "was permanently removed"),
    ] {
        let refusal = failure(&run(&format!("format --ignore-formatted {flags}")));
        assert!(refusal.contains(whose), "{refusal}");
    }
}

/// Runs the image's scripts with its variables, without a container engine.
#[test]
fn the_configuration_file_overrides_the_defaults_of_the_image() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/package");
    let image = fs::read_to_string(package.join("Containerfile")).unwrap();
    let variables = image.lines().find_map(|line| line.strip_prefix("ENV ")).expect("the image has variables");
    let programs = Path::new(bare_command().get_program()).parent().unwrap().to_owned();

    for is_named_by_flag in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let [file, data, volume] = ["dkc.toml", "data", "volume"].map(|name| folder.path().join(name));
        let [listen, admin] = [(); 2].map(|()| ReservedAddress::new());
        let (listen, admin) = (listen.address, admin.address);
        let settings =
            format!("data_dir = {data:?}\nlisten = '{listen}'\nadmin_listen = '{admin}'\nwal_segment = '16MiB'");
        fs::write(&file, settings).unwrap();
        let variables = variables.replace("/var/lib/dkc", volume.to_str().unwrap());
        let script = |name: &str| {
            let mut command = bare_command_of(Path::new("bash"));
            command.arg(package.join(name)).env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
            command.envs(variables.split(' ').filter_map(|variable| variable.split_once('=')));
            command.envs((!is_named_by_flag).then_some(("DKC_CONFIG", &file)));
            command
        };

        let flags = if is_named_by_flag { &["--config", file.to_str().unwrap()][..] } else { &[] };
        let server = Server::await_ready(script("dkc-start").args(flags));
        assert_eq!(server.address, listen.to_string());
        assert!(Node::read_identity(&data).unwrap().shape.stores == 1 && !volume.exists());
        let process = server.proc_directory().file_name().unwrap().to_owned();
        await_that("the health check passes", || script("dkc-ready").arg(&process).output().unwrap().status.success());
        if !is_named_by_flag {
            assert!(stdout(&script("dkc-start").arg("credentials").output().unwrap()).contains("token"));
        }
    }
}
