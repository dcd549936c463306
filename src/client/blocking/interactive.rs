//! Support for interactive programs: outages are reported long before the timeout, and calls can be cancelled.

use super::Client;
use std::fmt;
use std::time::{Duration, Instant};

/// An outage is reported after this time. A server that only restarts is usually back sooner.
const OUTAGE_AFTER: Duration = Duration::from_millis(500);

/// How often a call checks whether it was cancelled.
const STOP_EVERY: Duration = Duration::from_millis(100);

/// Callback that is given the reason why a call has to wait.
type OutageCallback = Box<dyn FnMut(&str) + Send>;

/// The time that a call has waited for one reason.
#[derive(Clone, Copy, Debug)]
struct Delay {
    since: Instant,
    is_reported: bool,
}

/// Callbacks of an interactive program: one reports an outage, one cancels calls.
#[derive(Default)]
pub(super) struct Interactive {
    on_outage: Option<OutageCallback>,
    on_refusal: Option<OutageCallback>,
    /// Set while a call waits for a connection to a server.
    outage: Option<Delay>,
    /// Set while increments are refused for the moment.
    refusal: Option<Delay>,
    stop: Option<Box<dyn Fn() -> bool + Send>>,
}

impl fmt::Debug for Interactive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Interactive").field("outage", &self.outage).finish_non_exhaustive()
    }
}

impl Interactive {
    pub(super) fn is_stopped(&self) -> bool {
        self.stop.as_ref().is_some_and(|stop| stop())
    }

    /// How long to sleep at most, so that outages are reported in time, and cancelled calls end soon.
    pub(super) fn sleep_max(&self) -> Option<Duration> {
        let due = |delay: Option<Delay>, callback: &Option<OutageCallback>| {
            let delay = delay.filter(|delay| !delay.is_reported && callback.is_some())?;
            OUTAGE_AFTER.checked_sub(delay.since.elapsed())
        };
        let reports = [due(self.outage, &self.on_outage), due(self.refusal, &self.on_refusal)];
        reports.into_iter().flatten().chain(self.stop.as_ref().map(|_| STOP_EVERY)).min()
    }

    /// A call begins. The time between calls does not count as an outage.
    pub(super) fn resume(&mut self) {
        self.outage = self.outage.filter(|delay| delay.is_reported);
        self.refusal = self.refusal.filter(|delay| delay.is_reported);
    }
}

/// Reports once that a call waits, after half a second. `reason` is `None` if there is nothing to say yet.
fn report(delay: &mut Option<Delay>, callback: &mut Option<OutageCallback>, reason: impl Fn() -> Option<String>) {
    let delay = delay.get_or_insert_with(|| Delay { since: Instant::now(), is_reported: false });
    if !delay.is_reported
        && delay.since.elapsed() >= OUTAGE_AFTER
        && let Some(callback) = callback
        && let Some(reason) = reason()
    {
        callback(&reason);
        delay.is_reported = true;
    }
}

impl Client {
    /// Sets a callback that is told why no server can be reached, once a call has waited for half a second. It is
    /// called once for each outage. The call itself continues until its timeout, since servers may come back.
    ///
    /// With this callback set, a call fails immediately if no server was ever reached and waiting cannot help: the host
    /// names do not exist, or something other than a server replies.
    pub fn tell_outages(&mut self, on_outage: impl FnMut(&str) + Send + 'static) {
        self.interactive.on_outage = Some(Box::new(on_outage));
    }

    /// Sets a callback that is told why increments are refused for the moment, such as full memory, once a call has
    /// waited for half a second. The call itself continues until its timeout, since keys may be deleted.
    pub fn tell_refusals(&mut self, on_refusal: impl FnMut(&str) + Send + 'static) {
        self.interactive.on_refusal = Some(Box::new(on_refusal));
    }

    /// Sets a condition that cancels calls. Soon after `stop` returns true, and for as long as it does, calls end with
    /// an error that says so. Increments that were sent but got no reply are then unknown.
    pub fn stop_when(&mut self, stop: impl Fn() -> bool + Send + 'static) {
        self.interactive.stop = Some(Box::new(stop));
    }

    /// Reports an outage once, and ends all calls if they are cancelled or the address is not a server's.
    pub(super) fn check_callbacks(&mut self) {
        let is_hopeless = self.interactive.on_outage.is_some() && self.core.is_misdirected();
        if self.interactive.is_stopped() {
            return self.core.cancel_all();
        }
        if is_hopeless {
            return self.core.end_all();
        }

        let Interactive { on_outage, on_refusal, outage, refusal, .. } = &mut self.interactive;
        match self.core.hindrance() {
            Some(code) => report(refusal, on_refusal, || Some(code.cause().to_owned())),
            None => *refusal = None,
        }

        // Without operations in flight, nobody waits for a server.
        if self.core.is_connected() || self.core.in_flight() == 0 {
            *outage = None;
        } else {
            // Without a reason, no attempt has failed yet: the server may only be slow.
            report(outage, on_outage, || self.core.outage());
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::ClientError;
    use crate::blocking::interactive::*;
    use crate::core::Config;
    use dkc_engine::host::{ClosedPort, Server, start_http_server};
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, Mutex};

    const PATIENCE: Duration = Duration::from_secs(60);

    /// A client, and the outages that it reports.
    fn client(endpoint: &str, timeout: Duration) -> (Client, Arc<Mutex<Vec<String>>>) {
        let mut client = Client::new(Config::new(&[endpoint.to_owned()]), timeout);
        let told = Arc::new(Mutex::new(Vec::new()));
        let on_outage = Arc::clone(&told);
        client.tell_outages(move |reason| on_outage.lock().expect("no panic").push(reason.to_owned()));
        (client, told)
    }

    #[test]
    fn an_outage_is_reported_once_while_the_call_keeps_retrying() {
        let closed = ClosedPort::new();
        let (mut client, told) = client(closed.endpoint(), 3 * OUTAGE_AFTER);
        assert!(matches!(client.get(&["a"]), Err(ClientError::Unreachable { .. })));
        let told = told.lock().expect("no panic");
        let expected = format!("{}: Connection refused", closed.endpoint());
        assert!(matches!(told.as_slice(), [reason] if reason.contains(&expected)), "{told:?}");
    }

    #[test]
    fn full_memory_is_reported_once_while_the_call_keeps_retrying() {
        let server = Server::start();
        server.fill_memory_after(Some(0));
        let mut client = Client::new(Config::new(&[server.endpoint()]), 3 * OUTAGE_AFTER);
        let told = Arc::new(Mutex::new(Vec::new()));
        let on_refusal = Arc::clone(&told);
        client.tell_refusals(move |reason| on_refusal.lock().expect("no panic").push(reason.to_owned()));
        assert!(client.increment("a", 1).is_err());
        assert_eq!(*told.lock().expect("no panic"), ["the server's memory or a memory quota is exhausted"]);
        server.fill_memory_after(None);
        assert_eq!(client.increment("a", 1), Ok(1));
    }

    #[test]
    fn a_wrong_server_ends_a_call_at_once() {
        let endpoint = start_http_server();
        // The timeout is far longer than the test runs, so only an early error can end the call.
        let (mut client, _) = client(&endpoint, Duration::from_secs(1 << 30));
        let result = client.get(&["a"]);
        assert!(matches!(&result, Err(ClientError::Unreachable { reason }) if reason.contains("HTTP")), "{result:?}");
    }

    #[test]
    fn a_call_that_is_stopped_ends_and_the_next_one_works() {
        let server = Server::start();
        let (mut client, _) = client(&server.endpoint(), PATIENCE);
        let stop = Arc::new(AtomicBool::new(true));
        let asked = Arc::clone(&stop);
        client.stop_when(move || asked.load(Ordering::Relaxed));
        let result = client.increment("a", 1);
        let Err(error @ ClientError::Unreachable { .. }) = result else { panic!("it was not sent: {result:?}") };
        assert_eq!(error.to_string(), "cancelled before it was sent");
        stop.store(false, Ordering::Relaxed);
        assert_eq!(client.increment("a", 1), Ok(1));
    }
}
