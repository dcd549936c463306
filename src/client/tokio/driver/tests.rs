//! When the client's task yields to callers, when it does I/O, and how long it lets a refused write wait.

use super::*;
use crate::core::{Config, Op};
use crate::tokio::Client;
use crate::{ClientError, Scope};
use ::tokio::sync::oneshot;
use dkc_engine::host::Server;
use dkc_types::error::ErrorCode;
use std::net::TcpListener;
use std::task::Waker;

/// Gives a new task these numbers of commands, one number before each poll. Returns how often it has yielded before it
/// began to connect, or `None` if it never began.
fn yields_before_io(arrivals: &[usize]) -> Option<usize> {
    let server = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let options = Options::new(&[server.local_addr().expect("bound").to_string()]);
    let runtime = ::tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let _entered = runtime.enter();
    let (mut driver, commands) = Driver::new(&options);

    arrivals.iter().position(|&count| {
        for _ in 0..count {
            let reply = Reply { outcome: oneshot::channel().0, shards: None };
            let deadline = Instant::now() + TIMER_MAX;
            let command = Command { op: Op::Status.into(), scope: Scope::default(), deadline, reply };
            assert!(commands.try_send(command).is_ok());
        }
        assert!(driver.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        !driver.dialling.is_empty()
    })
}

#[test]
fn a_lone_request_waits_for_no_other_caller() {
    assert_eq!(yields_before_io(&[1]), Some(0));
}

#[test]
fn the_task_yields_only_while_commands_keep_coming() {
    assert_eq!(yields_before_io(&[2, 0]), Some(1));
}

#[test]
fn callers_that_never_pause_cannot_hold_back_a_request() {
    assert_eq!(yields_before_io(&[2; 10]), Some(YIELDS_MAX as usize));
}

#[test]
fn one_refused_write_waits_and_the_next_fails_when_in_flight_slots_run_low() {
    let server = Server::start();
    server.fill_memory_after(Some(0));
    let runtime = ::tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = Client::new(Config { requests_max: 4, ..Config::new(&[server.endpoint()]) }, TIMER_MAX);
        let mut calls = ::tokio::task::JoinSet::new();
        for client in [client.clone(), client] {
            calls.spawn(async move { client.increment("new", 1).await });
        }

        let first = ::tokio::time::timeout(Duration::from_secs(60), calls.join_next()).await.expect("it ends early");
        assert!(matches!(first, Some(Ok(Err(ClientError::Refused { code: ErrorCode::MemoryFull, .. })))), "{first:?}");
        server.fill_memory_after(None);
        assert_eq!(calls.join_all().await, [Ok(1)]);
    });
}
