//! The light client: single `GET` and `INCR` commands in an open loop. Every server gets the same commands.

use super::server::Server;
use crate::compare::redis::{self, Value};
use crate::load::mix::Operation;
use crate::load::socket::Socket;
use crate::load::tally::Tally;
use crate::plan::{Plan, Until};
use crate::protocol::{Answer, Protocol, Request};
use crate::run;
use anyhow::{Context, bail};
use dkc::client::ClientError;
use dkc::types::error::ErrorCode;
use dkc::wire::frame::Decoder;
use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

/// The keys of the light client. They are few, so that they hardly change a TopK.
pub(super) const KEYS: u64 = 100;
/// The light client runs alone for this long before the load, and is not measured.
pub(super) const WARMUP: Duration = Duration::from_millis(500);
/// Replies of a connection come in order. So each command has its own connections: no `GET` waits for an `INCR`.
const COMMANDS: [&str; 2] = ["--op get --rate 1000 --seed 1", "--op increment --rate 200 --seed 2"];

/// What a load has done, in its own unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Work {
    pub(super) done: u64,
    pub(super) errors: u64,
}

/// One measurement.
pub(super) struct Sample {
    /// The results of `GET` and of `INCR`.
    pub(super) light: [Tally; 2],
    pub(super) work: Work,
    /// The duration of the load.
    pub(super) elapsed: Duration,
}

fn plan(server: &Server, flags: &str) -> anyhow::Result<Plan> {
    server.plan(&format!("--prefix light: --keys {KEYS} --batch 1 {flags}"))
}

/// Creates the keys of the light client, so that each `GET` finds its key.
pub(super) fn create_keys(server: &Server) -> anyhow::Result<()> {
    send::<SingleCommands>(&plan(server, "--distribution sequential")?, &server.endpoint).map(drop)
}

/// Measures the light client while `load` runs.
///
/// # Errors
/// The load fails, or a connection of the light client breaks.
pub(super) fn beside(server: &Server, load: impl FnOnce() -> anyhow::Result<Work>) -> anyhow::Result<Sample> {
    // Random arrivals cannot fall into step with each other, or with a periodic job of the server.
    let [get, incr] = COMMANDS.map(|command| -> anyhow::Result<Plan> {
        let plan = plan(server, &format!("{command} --arrivals poisson"))?;
        Ok(Plan { warmup: WARMUP, until: Until::Requests(u64::MAX), ..plan })
    });
    let plans = [get?, incr?];

    thread::scope(|scope| {
        let clients = plans.each_ref().map(|plan| scope.spawn(|| send::<SingleCommands>(plan, &server.endpoint)));
        thread::sleep(WARMUP);
        let start = Instant::now();
        let work = load();
        let end = Instant::now();

        // The clients must stop also if the load has failed.
        plans.iter().for_each(|plan| _ = plan.stop_at.set(end));
        let [get, incr] = clients.map(|client| client.join().expect("no panic").context("the light client failed"));
        Ok(Sample { work: work?, light: [get?, incr?], elapsed: end - start })
    })
}

/// Runs a plan against one address.
///
/// # Errors
/// A connection cannot be opened, or breaks.
pub(super) fn send<P: Protocol>(plan: &Plan, endpoint: &str) -> anyhow::Result<Tally> {
    let measured = run::measure::<P>(plan, &[endpoint.to_owned()])?;
    if let Some(failure) = measured.failures().next() {
        bail!("{failure}");
    }
    Ok(measured.tallies.total())
}

/// The Redis protocol with one command for each request. An error reply is a result, and the connection goes on.
#[derive(Debug, Default)]
struct SingleCommands {
    waiting: VecDeque<(u64, Operation)>,
}

impl Protocol for SingleCommands {
    type Writer = ();

    fn open(plan: &Plan, endpoint: &str, deadline: Instant) -> Result<(Socket, Self), ClientError> {
        Ok((redis::connect(&plan.options, endpoint, deadline)?, SingleCommands::default()))
    }

    fn write(&mut self, (): &mut (), out: &mut Vec<u8>, id: u64, request: &Request<'_>) {
        assert!(request.keys.len() == 1, "a command has one key");
        let command: &[u8] = if request.operation == Operation::Get { b"GET" } else { b"INCR" };
        redis::write_command(out, &[command, &request.keys.bytes]);
        self.waiting.push_back((id, request.operation));
    }

    fn next_answer(&mut self, received: &mut Decoder) -> Result<Option<(u64, Answer)>, String> {
        let Some(reply) = redis::take_value(received).map_err(|error| format!("{error:#}"))? else { return Ok(None) };
        let (id, operation) = self.waiting.pop_front().ok_or("the server sent a reply without a request")?;
        let answer = match (reply, operation) {
            (Value::Error(_), _) => Answer::Refused(ErrorCode::Refused),
            (Value::Text(count), Operation::Get) => Answer::Counts { keys: 1, found: usize::from(!count.is_empty()) },
            (Value::Text(_), _) => Answer::Acknowledged { keys: 1 },
            (Value::List(_), _) => return Err("the server replied with a list instead of a count".to_owned()),
        };
        Ok(Some((id, answer)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::keys::PackedKeys;

    #[test]
    fn replies_belong_to_the_commands_in_order_and_an_error_ends_nothing() {
        let mut keys = PackedKeys::default();
        keys.push(b"k");
        let mut protocol = SingleCommands::default();
        let mut sent = Vec::new();
        for (id, operation) in (1..).zip([Operation::Get, Operation::Increment].repeat(2)) {
            let request =
                Request { operation, keys: &keys, deltas: &[1], events: None, want_values: false, top_keys: 0 };
            protocol.write(&mut (), &mut sent, id, &request);
        }
        assert_eq!(sent, b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n".repeat(2));

        let mut received = Decoder::new(0);
        let mut feed = |bytes: &[u8]| {
            received.space(bytes.len())[..bytes.len()].copy_from_slice(bytes);
            received.filled(bytes.len());
            protocol.next_answer(&mut received)
        };
        assert_eq!(feed(b"$-1\r\n"), Ok(Some((1, Answer::Counts { keys: 1, found: 0 }))));
        assert_eq!(feed(b"-UNAVAILABLE no leader\r\n"), Ok(Some((2, Answer::Refused(ErrorCode::Refused)))));
        assert_eq!(feed(b"$2\r\n4"), Ok(None));
        assert_eq!(feed(b"1\r\n"), Ok(Some((3, Answer::Counts { keys: 1, found: 1 }))));
        assert_eq!(feed(b":42\r\n"), Ok(Some((4, Answer::Acknowledged { keys: 1 }))));
        assert!(feed(b":43\r\n").is_err(), "no command is waiting");
    }
}
