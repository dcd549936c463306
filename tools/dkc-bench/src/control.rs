//! The connection and the client for requests before and after a run.

use crate::plan::Plan;
use dkc::client::blocking::{Client, Connection};
use dkc::client::{ClientError, Options};
use std::thread;
use std::time::{Duration, Instant};

const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// Connects to the first endpoint of `options` that replies. Each has the plan's timeout for connecting.
///
/// # Errors
/// No server could be reached, or it refused the connection.
pub(crate) fn connect(plan: &Plan, options: &Options) -> Result<Connection, ClientError> {
    let mut connection =
        Connection::open(&options.clone().timeout(plan.dial_timeout * options.endpoints().len() as u32))?;
    connection.set_timeout(plan.timeout);
    Ok(connection)
}

/// A client for the plan's namespace. Unlike a connection, it retries until the plan's timeout.
pub(crate) fn client(plan: &Plan) -> Client {
    let mut client = Client::with_options(&plan.options.clone().timeout(plan.timeout));
    client.select(plan.namespace.scope());
    client
}

/// Connects again. The server may be restarting, so this retries for as long as it would wait for a reply.
///
/// # Errors
/// The error of the last attempt.
pub(crate) fn reconnect(plan: &Plan) -> Result<Connection, ClientError> {
    let deadline = Instant::now() + plan.timeout;
    loop {
        match connect(plan, &plan.options) {
            // There is no notification when a server begins to listen.
            Err(ClientError::Unreachable { .. }) if Instant::now() < deadline => thread::sleep(RECONNECT_PAUSE),
            result => return result,
        }
    }
}
