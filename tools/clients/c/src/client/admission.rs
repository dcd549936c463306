//! Backpressure: whether a request is accepted, or gets `DKC_FULL` or `DKC_WOULD_WAIT`, and how long it may keep its
//! slot at a quota.

use super::Client;
use crate::abi::Status;
use crate::outcome::Failure;
use crate::request::Request;
use crate::work::Work;
use dkc::client::Namespace;
use dkc::client::core::{Patience, Taken};

const FULL: &str = "too many requests are pending; take a result first";
const WOULD_WAIT: &str =
    "too many requests are stalled on a lost shard, a quota or a full disk; resubmit this one later";

impl Client {
    pub(super) fn admit(&mut self, request: &Request<'_>) -> Result<(), Failure> {
        if request.yields && self.must_yield(request) {
            return Err(Failure::new(Status::WouldWait, WOULD_WAIT));
        }
        let waiting = if request.yields { self.waiting().requests } else { 0 };
        match self.places.is_full(self.pending(), waiting, self.bytes + request.bytes) {
            true => Err(Failure::new(Status::Full, FULL)),
            false => Ok(()),
        }
    }

    pub(super) fn patience_of(&self, request: &Request<'_>) -> Patience {
        match (request.fails_fast, request.yields) {
            (true, _) => Patience::FailFast,
            (false, true) => Patience::WhileHarmless(self.places),
            (false, false) => Patience::UntilDeadline,
        }
    }

    fn must_yield(&mut self, request: &Request<'_>) -> bool {
        let micros_left = request.timeout.unwrap_or(self.timeout()).as_micros() as u64;
        let mut at_most = self.waiting();
        at_most.requests += self.gathered.len();
        if !(self.places.must_yield(at_most, micros_left) && self.would_wait(request)) {
            return false;
        }

        // Only their start shows which of the gathered requests wait.
        self.start_gathered();
        self.places.must_yield(self.waiting(), micros_left)
    }

    /// The requests that wait for a fault. Without the meta shard, the deferred ones wait in place of their lookup.
    fn waiting(&self) -> Taken {
        let mut waiting = self.polled.waiting();
        if self.is_lookup_waiting() {
            waiting.requests = waiting.requests - 1 + self.deferred.len();
        }
        waiting
    }

    fn is_lookup_waiting(&self) -> bool {
        self.lookup.as_ref().is_some_and(|lookup| self.polled.is_waiting(lookup.id))
    }

    fn would_wait(&self, request: &Request<'_>) -> bool {
        match (self.cached_scope(request.namespace), &request.work) {
            (None, work) => !work.is_local_read() && self.is_lookup_waiting(),
            (Some(scope), Work::Op(op)) => self.polled.would_wait(scope, op),
            // A report is judged by its first operation.
            (Some(scope), work) => (work.clone().start(&Namespace::default().into(), scope))
                .is_ok_and(|first| self.polled.would_wait(first.scope, &first.op)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{KEY, next, submit};
    use super::*;
    use crate::request::{GatheringLimit, Parameters};
    use dkc::client::Options;
    use dkc::client::core::Config;
    use dkc::host::Server;
    use dkc::types::limits::{CLIENT_LAST_CHANCE_MICROS, CLIENT_REQUESTS_DEFAULT};
    use std::time::Duration;

    fn yielding() -> Parameters<'static> {
        Parameters { yields: true, ..Parameters::default() }
    }

    /// A client with one write that waits for memory until its deadline, because it lacks the flag.
    fn with_waiting_write(server: &Server, requests_max: Option<usize>) -> Client {
        let config = Config { requests_max: usize::MAX, ..Config::new(&[server.endpoint()]) };
        let mut client = Client::new(&Options::from(config).timeout(Duration::from_secs(60)), requests_max);
        server.fill_memory_after(Some(0));
        assert_eq!(submit(&mut client, Parameters::default().increment(&KEY), 0), Status::Ok);
        while client.waiting().requests == 0 {
            assert!(client.ready.is_empty());
            client.enter(|client| client.wait(Some(Duration::from_millis(1))));
        }
        client
    }

    #[test]
    fn stalled_requests_get_half_of_the_slots_unless_their_deadline_is_near() {
        let server = Server::start();
        let mut client = with_waiting_write(&server, Some(4));
        assert_eq!(submit(&mut client, Parameters::default().increment(&KEY), 1), Status::Ok);
        assert_eq!(submit(&mut client, yielding().increment(&KEY), 2), Status::WouldWait);
        assert_eq!(submit(&mut client, yielding().get(&KEY), 3), Status::Ok);
        assert_eq!(next(&mut client), Some((3, Status::Ok)));

        let late = Parameters { timeout: Some(Duration::from_micros(CLIENT_LAST_CHANCE_MICROS)), ..yielding() };
        assert_eq!(submit(&mut client, late.increment(&KEY), 4), Status::Ok);
        assert_eq!(submit(&mut client, Parameters::default().increment(&KEY), 5), Status::Ok, "it lacks the flag");
        assert_eq!(submit(&mut client, yielding().get(&KEY), 6), Status::Full, "the limit counts every request");
    }

    #[test]
    fn the_flags_end_a_refused_write_early_however_it_was_started() {
        let server = Server::start();
        let mut client = with_waiting_write(&server, Some(4));
        let named = || Parameters { namespace: Some("a"), ..Parameters::default() };

        for (yields, fails_fast) in [(true, false), (false, true)] {
            // This also makes the next request look the name up.
            assert_eq!(submit(&mut client, named().create_namespace(0, 0), 1), Status::Ok);
            assert_eq!(next(&mut client), Some((1, Status::Ok)));

            // The first write is deferred, the second is sent directly, and the third is gathered.
            for gathering in [None, None, Some(GatheringLimit::PerClient)] {
                let write = Parameters { yields, fails_fast, gathering, ..named() }.increment(&KEY);
                assert_eq!(submit(&mut client, write, 2), Status::Ok);
                assert_eq!(next(&mut client), Some((2, Status::Refused)));
            }
        }
        assert_eq!(client.pending(), 1, "the write without a flag still waits");
    }

    #[test]
    fn only_requests_with_the_flag_get_extra_places() {
        let server = Server::start();
        let mut client = with_waiting_write(&server, None);
        while submit(&mut client, Parameters::default().increment(&KEY), 1) == Status::Ok {}
        assert_eq!(client.pending(), CLIENT_REQUESTS_DEFAULT);
        assert_eq!(submit(&mut client, yielding().get(&KEY), 2), Status::Ok);
        assert_eq!(next(&mut client), Some((2, Status::Ok)));
    }
}
