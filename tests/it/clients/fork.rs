//! Processes that fork and continue to use the client that they inherit, like servers that fork a process for each
//! worker.

use std::env;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;

use dkc::client::batch::Batch;
use dkc::client::blocking::{Client, Connection};
use dkc::client::core::{Answer, Delivery, Op, OpId};
use dkc::client::{ClientError, Credentials, Options};
use rustix::process::{Pid, WaitOptions, waitpid};

use super::secure::Secure;
use crate::harness::server::TEST_TIMEOUT;

const CHILDREN: usize = 8;
const INCREMENTS: i64 = 1_000;
/// If this variable is set, the test is the process that forks. Its value is the path of the credentials.
const CREDENTIALS: &str = "DKC_TEST_FORK";

/// The test runs itself again as a process of its own. So the process that forks has no threads but those of the test
/// harness, and no other child processes.
#[test]
fn forked_processes_count_under_sessions_and_connections_of_their_own() {
    let options = |credentials: &Credentials| Options::new(&[]).timeout(TEST_TIMEOUT).credentials(credentials).unwrap();
    if let Ok(path) = env::var(CREDENTIALS) {
        return fork_and_count(&options(&Credentials::read(path).unwrap()));
    }
    let secure = Secure::start();
    let name = "clients::fork::forked_processes_count_under_sessions_and_connections_of_their_own";
    let mut itself = Command::new(env::current_exe().unwrap());
    let run =
        itself.args(["--exact", name, "--nocapture"]).env(CREDENTIALS, secure.path("admin.pem")).output().unwrap();
    assert!(run.status.success(), "{run:?}");
    let counts = Client::with_options(&options(&secure.admin)).get(&["all", "before", "gathered"]).unwrap();
    assert_eq!(counts, [Some((CHILDREN as i64 + 1) * INCREMENTS), Some(1), Some(1)]);
}

fn fork_and_count(options: &Options) {
    // It never connects again, so it would fail if a child had disturbed its TLS session.
    let mut connection = Some(Connection::open(options).unwrap());
    await_success(fork(|| assert!(connection.take().unwrap().status().is_err())));
    connection.unwrap().status().unwrap();

    let mut client = Client::with_options(options);
    client.call(Op::Connect).unwrap();
    let before = submit(&mut client, "before");
    let children: Vec<Pid> = (0..CHILDREN)
        .map(|_| {
            fork(|| {
                let (id, result) = client.next_done().expect("an error for what is the parent's");
                assert!(id == before && matches!(result, Err(ClientError::Unknown { id: None, .. })), "{result:?}");
                count(&mut client);
            })
        })
        .collect();
    count(&mut client);
    children.into_iter().for_each(await_success);

    let mut producer = client.producer(|failed| panic!("{failed:?}"));
    producer.push(b"gathered", 1).unwrap();
    let child = fork(|| producer.flush());
    await_success(child);
    assert_eq!(producer.finish().acknowledged, 1);
}

fn submit(client: &mut Client, key: &str) -> OpId {
    let mut batch = Batch::new();
    batch.push(key.as_bytes(), 1).unwrap();
    client.submit(Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce }).unwrap()
}

fn count(client: &mut Client) {
    for _ in 0..INCREMENTS {
        submit(client, "all");
    }
    while let Some((_, result)) = client.next_done() {
        assert!(matches!(result, Ok(Answer::Incremented(_))), "{result:?}");
    }
}

/// Runs a function in a forked child. The child then exits without running this process's exit handlers.
fn fork(child: impl FnOnce()) -> Pid {
    // SAFETY: the child is a copy of this thread alone. The harness's other thread only waits for this one, and holds
    // no lock that the child needs.
    match unsafe { libc::fork() } {
        0 => {
            let is_well = catch_unwind(AssertUnwindSafe(child)).is_ok();
            // SAFETY: ends the child; nothing that it holds is used again.
            unsafe { libc::_exit(i32::from(!is_well)) }
        }
        pid => Pid::from_raw(pid).expect("a child was made"),
    }
}

fn await_success(child: Pid) {
    let (_, status) = waitpid(Some(child), WaitOptions::empty()).unwrap().expect("it has ended");
    assert_eq!(status.exit_status(), Some(0));
}
