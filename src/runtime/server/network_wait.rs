//! The wait of a starting server for its network. At boot its name may not resolve yet, and its address may not be
//! assigned yet. Neither can be told from a wrong setting, so the server retries for a limited time.

use std::sync::mpsc::Receiver;
use std::time::Duration;

use crate::runtime::net::ListenError;
use crate::runtime::os::clock::Clock;
use crate::runtime::reactor::lifecycle::ServerEvent;
use crate::runtime::server::serve_error::ServeError;
use crate::types::ids::Micros;

/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Interval of the log lines about the wait.
const LOG_MICROS: u64 = 10_000_000;

/// What the wait needs.
pub(crate) struct NetworkWait<'a> {
    /// How long it takes at most (`--network-wait`).
    pub(crate) micros_max: u64,
    pub(crate) events: &'a Receiver<ServerEvent>,
}

impl NetworkWait<'_> {
    /// Calls `bind` until the network is there. `None` if a signal came first.
    ///
    /// # Errors
    /// Any other error of `bind`, or its last one when the time is over.
    pub(crate) fn retry<T>(&self, mut bind: impl FnMut() -> Result<T, ServeError>) -> Result<Option<T>, ServeError> {
        let clock = Clock::start();
        let mut log_at = Micros(0);
        loop {
            let error = match bind() {
                Err(error) if may_be_late(&error) && clock.now().0 < self.micros_max => error,
                result => return result.map(Some),
            };
            if log_at <= clock.now() {
                log_at = clock.now().plus(LOG_MICROS);
                let seconds_left = self.micros_max.saturating_sub(clock.now().0).div_ceil(1_000_000);
                tracing::warn!(%error, seconds_left, "waiting for the network (--network-wait)");
            }
            if let Ok(ServerEvent::Signal(signal)) = self.events.recv_timeout(RETRY_PAUSE) {
                tracing::info!(signal, "stopped while waiting for the network");
                return Ok(None);
            }
        }
    }
}

/// Whether an error may end when the network is up.
fn may_be_late(error: &ServeError) -> bool {
    matches!(error, ServeError::Address(..) | ServeError::Listen(ListenError::NotOurs { .. }))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use crate::runtime::server::network_wait::*;

    fn unresolved() -> ServeError {
        ServeError::Address("db1:7400".into(), "Temporary failure in name resolution".into())
    }

    #[test]
    fn a_late_name_and_a_late_address_are_awaited() {
        let (_signals, events) = channel();
        let unassigned = ListenError::NotOurs { address: ([127, 0, 0, 1], 1).into(), setting: "--listen" };
        let mut results = [Err(unresolved()), Err(unassigned.into()), Ok(7)].into_iter();
        let wait = NetworkWait { micros_max: u64::MAX, events: &events };
        assert_eq!(wait.retry(|| results.next().expect("no further attempt")).expect("bound"), Some(7));
    }

    #[test]
    fn the_wait_ends_with_its_time_with_another_error_or_with_a_signal() {
        let (signals, events) = channel();
        let retry = |micros_max, error: fn() -> ServeError| {
            NetworkWait { micros_max, events: &events }.retry(|| Err::<(), _>(error()))
        };
        assert!(matches!(retry(1, unresolved), Err(ServeError::Address(..))));
        assert!(matches!(retry(u64::MAX, || ServeError::Certificate(String::new())), Err(ServeError::Certificate(_))));
        signals.send(ServerEvent::Signal(15)).expect("it listens");
        assert!(matches!(retry(u64::MAX, unresolved), Ok(None)));
    }
}
