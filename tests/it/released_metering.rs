//! The metered namespace that `tests/released/0.12.0/make.sh` has stored keeps its counts, although later rules would
//! refuse some of its writes.

use std::fs;
use std::process::Output;

use crate::harness::redis_client::RedisClient;
use crate::harness::server::{Server, assert_refused, bare_command, run_dkc, stdout};
use crate::released::unpack;

const RELEASE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.12.0");

fn run(server: &Server, line: &str) -> Output {
    run_dkc(server, &line.split(' ').collect::<Vec<_>>())
}

/// Checks the counts, the limits, the top-ups and the closing.
fn assert_lists(server: &Server) {
    let months = |name| ["05", "06"].map(|month| format!("-n {name} --at 2020-{month} "));
    let tables = [[String::new(), "-n tokens:limits ".into()], months("tokens"), months("tokens:topups")].concat();
    let lists = tables.iter().map(|options| stdout(&run(server, &format!("{options}list --sorted"))));
    // The bans got their TTL from a refused increment, and have expired since.
    let expected = fs::read_to_string(format!("{RELEASE}/lists.txt")).expect("the lists");
    let expected = expected.split_inclusive('\n').filter(|line| !line.contains("-ban"));
    assert_eq!(String::from_iter(lists), String::from_iter(expected));
    assert_refused(&run(server, "-n tokens --at 2020-05 incr early -1"), "closed");
}

/// Delivers the events again, and checks that they change nothing. Also checks the user.
fn assert_state(server: &Server) {
    for (key, month) in [("early", "2020-05"), ("late", "2020-06")] {
        let deliver = |namespace, line: &str| {
            run(server, &format!("-n {namespace} --at {month}-15T12:00:00Z {}", line.replace("KEY", key)))
        };
        stdout(&deliver("tokens:topups", "incr KEY 500 --id pay"));
        stdout(&deliver("tokens", "settle KEY 412 --also KEY/red --id settled"));
        stdout(&deliver("tokens", "correct KEY -12 --also KEY/red --id ticket"));
        assert_eq!(deliver("tokens", "incr KEY 300 --also KEY/red --id refused").status.code(), Some(4));
    }
    assert_lists(server);

    let user = fs::read_to_string(format!("{RELEASE}/user.csv")).expect("the user and its token");
    let mut biller = RedisClient::connect(&server.address);
    assert_eq!(biller.ask(&format!("AUTH {}", user.trim().replace(',', " "))), "+OK");
    assert_eq!(biller.ask("ZADD tokens:limits 700 late"), ":0", "it may set limits");
}

#[test]
fn data_of_0_12_opens_with_its_limits_top_ups_and_linked_calls() {
    let folder = unpack(&format!("{RELEASE}/one.tar.gz"));
    let mut server = Server::start(folder.path(), &[]);
    assert_state(&server);
    stdout(&run(&server, "cluster finalize"));
    server.kill();
    assert_state(&Server::start(folder.path(), &[]));
}

#[test]
fn a_backup_of_0_12_is_restored_with_its_limits_top_ups_and_ids() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (data, key) = (folder.path().join("data"), folder.path().join("key").display().to_string());
    let server = Server::start(&data, &[]);
    let printed = bare_command().arg("operator-key").arg("--data-dir").arg(&data).output().expect("it runs");
    fs::write(&key, stdout(&printed)).expect("written");
    stdout(&run_dkc(&server, &["restore", "--operator-key", &key, &format!("{RELEASE}/backup.dkc")]));
    assert_state(&server);
}

#[test]
fn an_export_of_0_12_is_imported_with_its_limits_and_top_ups() {
    let (export, data) = (unpack(&format!("{RELEASE}/export.tar.gz")), tempfile::tempdir().expect("a directory"));
    let server = Server::start(data.path(), &[]);
    stdout(&run_dkc(&server, &["import", "--all", "--without-event-ids", &export.path().display().to_string()]));
    assert_lists(&server);
}
