//! Requests with `DKC_MORE` or `DKC_MORE_PER_CONNECTION`. They wait here, and then leave together: with one system call
//! for each connection.
//!
//! They do not wait in the buffers of their connections, because their timers would run there. A caller that pauses
//! would then make them time out with an unknown outcome, and would make the client avoid a healthy server.

use super::{CANCELLED, Client, Pending};
use crate::abi::Status;
use crate::outcome::Failure;
use crate::request::GatheringLimit;
use dkc::client::Scope;
use dkc::client::core::AnyOp;
use std::collections::VecDeque;

/// Requests leave when this many are gathered, in all or for each connection. More would save little, and servers would
/// idle meanwhile.
const GATHERED_REQUESTS_MAX: usize = 32;
/// The same for their bytes.
const GATHERED_BYTES_MAX: usize = 64 << 10;

struct Gathered {
    pending: Box<Pending>,
    /// `None` while it is being started.
    op: Option<AnyOp>,
    scope: Scope,
    limit: GatheringLimit,
}

/// The gathered requests, in order.
#[derive(Default)]
pub(super) struct Gathering {
    requests: VecDeque<Gathered>,
    bytes: usize,
    /// How many of them have [`GatheringLimit::PerClient`]. That limit holds, whatever flags the others have.
    limited_per_client: usize,
}

impl Gathering {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn into_pending(self) -> impl Iterator<Item = Box<Pending>> {
        self.requests.into_iter().map(|gathered| gathered.pending)
    }

    fn push(&mut self, gathered: Gathered) {
        self.bytes += gathered.pending.bytes;
        self.limited_per_client += usize::from(gathered.limit == GatheringLimit::PerClient);
        self.requests.push_back(gathered);
    }

    #[inline]
    fn remove(&mut self, index: usize) -> Box<Pending> {
        // `pop_front` copies the large entry less often.
        let gathered = if index == 0 { self.requests.pop_front() } else { self.requests.remove(index) };
        let gathered = gathered.expect("it was found");
        self.bytes -= gathered.pending.bytes;
        self.limited_per_client -= usize::from(gathered.limit == GatheringLimit::PerClient);
        gathered.pending
    }

    fn is_full(&self, connections: usize) -> bool {
        let factor = if self.limited_per_client > 0 { 1 } else { connections.max(1) };
        self.len() >= factor * GATHERED_REQUESTS_MAX || self.bytes >= factor * GATHERED_BYTES_MAX
    }
}

impl Client {
    pub(super) fn gather(&mut self, pending: Box<Pending>, op: AnyOp, scope: Scope, limit: GatheringLimit) {
        self.gathered.push(Gathered { pending, op: Some(op), scope, limit });
        if self.gathered.is_full(self.polled.connections()) {
            self.start_gathered();
        }
    }

    /// Starts all gathered requests, in order. Their timeouts begin now.
    pub(super) fn start_gathered(&mut self) {
        // A request stays in the queue until it has started, so that a panic cannot lose it.
        while let Some(first) = self.gathered.requests.front_mut() {
            let op = first.op.take().expect("it is started once");
            let scope = first.scope;
            let deadline = self.polled.deadline(first.pending.timeout);
            first.pending.deadline = deadline;
            let started = self.send(op, scope, deadline);

            let pending = self.gathered.remove(0);
            match started {
                Ok(id) => self.keep_in_flight(id, pending),
                Err(failure) => {
                    self.finish(&pending, failure.into());
                    self.wake = true;
                }
            }
        }
    }

    /// Ends the gathered requests with this tag, and returns how many there were.
    pub(super) fn cancel_gathered(&mut self, tag: u64) -> usize {
        let before = self.gathered.len();
        while let Some(index) = self.gathered.requests.iter().position(|gathered| gathered.pending.tag == Some(tag)) {
            let pending = self.gathered.remove(index);
            self.finish(&pending, Failure::new(Status::Unreachable, CANCELLED).into());
        }
        before - self.gathered.len()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{KEY, next, submit};
    use super::*;
    use crate::outcome::Kind;
    use crate::request::{Parameters, Request};
    use dkc::client::Options;
    use dkc::client::core::Patience;
    use dkc::host::Server;
    use dkc::types::ids::Micros;
    use std::time::Duration;

    fn client_of(server: &Server) -> Client {
        Client::new(&Options::new(&[server.endpoint()]).timeout(Duration::from_secs(60)), None)
    }

    fn more() -> Parameters<'static> {
        Parameters { gathering: Some(GatheringLimit::PerClient), ..Parameters::default() }
    }

    #[test]
    fn gathering_ends_at_its_limits() {
        let server = Server::start();
        for (bytes, limit) in [(1, GATHERED_REQUESTS_MAX), (GATHERED_BYTES_MAX / 4, 4)] {
            let mut client = client_of(&server);
            for submitted in 1..=2 * limit {
                let request = more().increment(&KEY).map(|request| Request { bytes, ..request });
                assert_eq!(submit(&mut client, request, 0), Status::Ok);
                assert_eq!((client.gathered.len(), client.pending()), (submitted % limit, submitted));
            }
            (0..2 * limit).for_each(|_| assert_eq!(next(&mut client), Some((0, Status::Ok))));
            assert_eq!(client.bytes, 0);
        }
    }

    #[test]
    fn the_limits_grow_with_the_connections_unless_a_request_has_the_fixed_ones() {
        let gathered = |bytes, limit| {
            let pending = Pending {
                tag: None,
                kind: Kind::Read,
                bytes,
                timeout: None,
                deadline: Micros(0),
                patience: Patience::default(),
                report: None,
                retry: None,
                unsent_read: None,
            };
            Gathered { pending: Box::new(pending), op: None, scope: Scope::default(), limit }
        };
        let fill = |gathering: &mut Gathering, connections, bytes| {
            while !gathering.is_full(connections) {
                gathering.push(gathered(bytes, GatheringLimit::PerConnection));
            }
            gathering.len()
        };

        for (bytes, limit) in [(1, GATHERED_REQUESTS_MAX), (GATHERED_BYTES_MAX / 4, 4)] {
            let lengths = [0, 1, 12].map(|connections| fill(&mut Gathering::default(), connections, bytes));
            assert_eq!(lengths, [limit, limit, 12 * limit]);

            let mut mixed = Gathering::default();
            mixed.push(gathered(bytes, GatheringLimit::PerClient));
            assert_eq!(fill(&mut mixed, 12, bytes), limit);
            mixed.remove(0);
            assert_eq!(fill(&mut mixed, 12, bytes), 12 * limit);
        }
    }

    #[test]
    fn gathering_goes_on_while_results_are_ready() {
        let server = Server::start();
        let mut client = client_of(&server);
        for tag in [1, 2] {
            assert_eq!(submit(&mut client, more().increment(&KEY), tag), Status::Ok);
        }
        assert_eq!(client.enter(|client| client.cancel(1)), Some(1));
        assert_eq!((next(&mut client), client.gathered.len()), (Some((1, Status::Unreachable)), 1));
        assert_eq!([(); 2].map(|()| next(&mut client)), [Some((2, Status::Ok)), None]);
    }

    #[test]
    fn the_timeout_begins_when_the_request_leaves() {
        let server = Server::start();
        let mut client = client_of(&server);
        assert_eq!(submit(&mut client, more().increment(&KEY), 1), Status::Ok);
        client.gathered.requests[0].pending.deadline = Micros(0);
        assert_eq!(next(&mut client), Some((1, Status::Ok)));
    }

    #[test]
    fn a_request_that_cannot_start_fails_alone() {
        let server = Server::start();
        let mut client = client_of(&server);
        let empty_window = Parameters { last_seconds: Some(0), ..more() };
        assert_eq!(submit(&mut client, empty_window.top(1), 1), Status::Ok);
        assert_eq!(submit(&mut client, more().increment(&KEY), 2), Status::Ok);
        assert_eq!([(); 3].map(|()| next(&mut client)), [Some((1, Status::Refused)), Some((2, Status::Ok)), None]);
    }

    #[test]
    fn a_panic_ends_the_gathered_requests() {
        let server = Server::start();
        let mut client = client_of(&server);
        assert_eq!(submit(&mut client, more().get(&KEY), 1), Status::Ok);
        assert_eq!(client.enter(|_| panic!("a bug")), None::<()>);
        assert_eq!(submit(&mut client, more().get(&KEY), 2), Status::Failed);
        assert_eq!([(); 2].map(|()| next(&mut client)), [Some((1, Status::Failed)), None]);
    }
}
