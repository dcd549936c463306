//! The state behind a `dkc_client`: requests in flight, results that were not taken, and the ids of namespaces.
//!
//! ```text
//! submit ─┬─► deferred, until the id of its namespace is known ─┬─► in flight ─► ready ─► take_result
//!         ├─► gathered, while more requests follow ─────────────┤
//!         └─────────────────────────────────────────────────────┘
//! ```
//!
//! If a cached id belongs to a dropped namespace, the request is deferred once more: the name may have a new id.
//! A local read first asks one node for the id (`local_namespaces`), which needs no majority.
//! A report stays in flight until its last operation has ended.
//!
//! Each accepted request is in one of these four until its result is taken, also after a fork or a panic.

mod admission;
mod gathering;
mod local_namespaces;
mod namespaces;
mod spares;

use crate::abi::{DkcResult, Status};
use crate::outcome::{Failure, Kind, Outcome};
use crate::request::Request;
use crate::work::{AnyReport, Start};
use dkc::client::batch::BatchBuffers;
use dkc::client::blocking::{Polled, Wakeup};
use dkc::client::core::{Answer, AnyOp, Op, OpId, Patience, Places, Rejected};
use dkc::client::{ClientError, Namespace, Options, Scope};
use dkc::types::error::ErrorCode;
use dkc::types::ids::Micros;
use dkc::types::limits::CLIENT_REQUEST_BYTES_DEFAULT;
use dkc::types::ring_map::RingMap;
use gathering::Gathering;
use namespaces::{Cached, Deferred, Lookup, Named, Retry, scope_in};
use spares::Spares;
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::os::fd::{AsRawFd, RawFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Turns after its timeout in which `wait` goes on while connections have events. A server cannot keep it longer.
const LATE_TURNS_MAX: usize = 16;

const CANCELLED: &str = "cancelled before it was sent";
const FORKED: &str = "the process was forked while the request was in flight: only the parent gets its result";

pub(crate) struct Client {
    polled: Polled,
    places: Places,
    deferred: VecDeque<Deferred>,
    /// In flight whenever a request is deferred.
    lookup: Option<Lookup>,
    gathered: Gathering,
    /// Whether the descriptor was made readable for the gathered requests.
    is_announced: bool,
    in_flight: RingMap<OpId, Box<Pending>>,
    spares: Spares,
    /// The bytes of the requests that are deferred, gathered or in flight.
    bytes: usize,
    ready: VecDeque<(u64, Outcome)>,
    /// The result that `call` waits for.
    awaited: Option<Outcome>,
    namespaces: BTreeMap<String, Cached>,
    /// Namespaces as one node knew them. Only local reads use them, and the next lookup ends them.
    local_namespaces: BTreeMap<String, Cached>,
    /// Why the client refuses all requests: its options were invalid, or it has panicked.
    broken: Option<String>,
    /// Whether the descriptor has to be readable until the next `wait`.
    wake: bool,
    result: Exposed,
    error: Exposed,
}

/// A request without a result.
struct Pending {
    /// `None` for the request of `call`.
    tag: Option<u64>,
    kind: Kind,
    bytes: usize,
    timeout: Option<Duration>,
    deadline: Micros,
    patience: Patience,
    report: Option<Box<dyn AnyReport>>,
    /// Set if it was sent with a cached id.
    retry: Option<Retry>,
    /// A local read whose operation in flight only asks a node for the namespace. Boxed, because that is rare.
    unsent_read: Option<Box<Named>>,
}

/// A result that C may be reading. A pointer to it is also one to its view.
#[repr(C)]
pub(crate) struct Exposed {
    view: DkcResult,
    owner: Outcome,
}

impl Exposed {
    fn empty() -> Exposed {
        let owner = Outcome::default();
        Exposed { view: owner.view(0), owner }
    }

    /// In place, because both fields are large.
    #[inline]
    fn replace(&mut self, tag: u64, outcome: Outcome) {
        self.owner = outcome;
        self.view = self.owner.view(tag);
    }
}

impl Client {
    pub(crate) fn new(options: &Options, requests_max: Option<usize>) -> Client {
        Client {
            polled: Polled::new(options),
            places: Places::new(requests_max, CLIENT_REQUEST_BYTES_DEFAULT),
            deferred: VecDeque::new(),
            lookup: None,
            gathered: Gathering::default(),
            is_announced: false,
            in_flight: RingMap::default(),
            spares: Spares::default(),
            bytes: 0,
            ready: VecDeque::new(),
            awaited: None,
            namespaces: BTreeMap::new(),
            local_namespaces: BTreeMap::new(),
            broken: None,
            wake: false,
            result: Exposed::empty(),
            error: Exposed::empty(),
        }
    }

    /// A client that could not be opened. It only reports why.
    pub(crate) fn unopened(failure: Failure) -> Client {
        let mut client = Client::new(&Options::new(&[]), None);
        client.broken = Some("the client could not be opened".to_owned());
        client.report(failure.into());
        client
    }

    /// Runs the body of an exported function. Before it, notices a fork. After it, sends all that it has queued, and
    /// updates the descriptor. A panic breaks the client. The result is `None` if the body did not end.
    pub(crate) fn enter<T>(&mut self, body: impl FnOnce(&mut Client) -> T) -> Option<T> {
        let mut value = None;
        let result = catch_unwind(AssertUnwindSafe(|| {
            if self.polled.resume() {
                self.end_all(FORKED, Status::Unreachable);
            }
            value = Some(body(self));
            self.polled.flush();
            self.update_descriptor();
        }));
        if let Err(panic) = result {
            self.break_down(&describe_panic(panic.as_ref()));
        }
        value
    }

    /// Gathered requests make the descriptor readable, so that an event loop comes to send them.
    fn update_descriptor(&mut self) {
        // It stays readable while they wait. To announce each of them would cost the system call that gathering saves.
        let has_gathered = !self.gathered.is_empty();
        if !(has_gathered && self.is_announced) {
            self.polled.suspend(self.wake || has_gathered);
        }
        self.is_announced = has_gathered && self.polled.has_descriptor();
    }

    /// Sends the gathered requests, unless they belong to the parent process, and frees the client.
    pub(crate) fn close(mut self) {
        if !self.gathered.is_empty() {
            self.enter(Client::start_gathered);
        }
    }

    #[cold]
    fn break_down(&mut self, text: &str) {
        self.broken = Some(text.to_owned());
        // If this panics too, there is nothing left to try.
        let _ = catch_unwind(AssertUnwindSafe(|| {
            self.end_all(text, Status::Failed);
            // The call may have sent its request before it panicked.
            let outcome = self.awaited.take().unwrap_or_else(|| Failure::new(Status::Unknown, text).into());
            self.report(outcome);
            self.polled.reset();
            self.polled.suspend(self.wake);
        }));
    }

    /// Ends all requests in flight without a reply. Writes are unknown, and the others get `status`.
    #[cold]
    fn end_all(&mut self, text: &str, status: Status) {
        let deferred = std::mem::take(&mut self.deferred).into_iter().map(|deferred| deferred.pending);
        let gathered = std::mem::take(&mut self.gathered).into_pending();
        let in_flight = std::mem::take(&mut self.in_flight).into_entries().map(|(_, pending)| pending);
        for pending in in_flight.chain(deferred).chain(gathered) {
            let status = if pending.kind.is_read() { status } else { Status::Unknown };
            self.finish(&pending, Failure::new(status, text).into());
        }
        self.lookup = None;
        self.wake = true;
    }

    /// Keeps the details of a failed call for `dkc_error`.
    pub(crate) fn report(&mut self, outcome: Outcome) {
        self.error.replace(0, outcome);
    }

    pub(crate) fn error(&self) -> &DkcResult {
        &self.error.view
    }

    pub(crate) fn pending(&self) -> usize {
        self.deferred.len() + self.gathered.len() + self.in_flight.len() + self.ready.len()
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.polled.timeout()
    }

    pub(crate) fn shard_of(&self, namespace: Option<&str>, key: &[u8]) -> usize {
        self.cached_scope(namespace).map_or(0, |scope| self.polled.shard_of(scope, key))
    }

    fn cached_scope(&self, namespace: Option<&str>) -> Option<Scope> {
        namespace.map_or(Some(Scope::default()), |name| Some(self.namespaces.get(name)?.info.namespace.scope()))
    }

    pub(crate) fn descriptor(&mut self) -> Result<RawFd, Failure> {
        self.wake |= !self.polled.has_descriptor() && !self.ready.is_empty();
        let failed = |error| Failure::new(Status::Failed, format!("cannot create the client's descriptor: {error}"));
        self.polled.descriptor().map(|file| file.as_raw_fd()).map_err(failed)
    }

    /// Memory for the batch of the next request.
    pub(crate) fn spare_buffers(&mut self) -> BatchBuffers {
        self.spares.take()
    }

    /// Accepts a request, unless it is invalid or too many are pending.
    pub(crate) fn submit(&mut self, request: Result<Request<'_>, Failure>, tag: u64) -> Result<(), Failure> {
        // After a refusal, the caller may never submit the request that was to end the gathering.
        request.and_then(|request| self.accept(request, tag)).inspect_err(|_| self.start_gathered())
    }

    fn accept(&mut self, request: Request<'_>, tag: u64) -> Result<(), Failure> {
        self.admit(&request)?;
        self.start(request, Some(tag))
    }

    /// Runs a request, and waits for its result. It needs no room, because the caller cannot take results meanwhile.
    pub(crate) fn call(&mut self, request: Request<'_>) -> Result<Outcome, Failure> {
        self.start(request, None)?;
        loop {
            self.collect();
            if let Some(outcome) = self.awaited.take() {
                self.wake |= !self.ready.is_empty();
                return Ok(outcome);
            }
            self.polled.turn(None);
        }
    }

    /// Takes the oldest result that is ready. This cannot panic.
    pub(crate) fn take_result(&mut self) -> Option<&DkcResult> {
        let (tag, outcome) = self.ready.pop_front()?;
        self.result.replace(tag, outcome);
        Some(&self.result.view)
    }

    /// Gives up the result that was taken last. Its columns stay where they are.
    pub(crate) fn keep_result(&mut self) -> Box<Exposed> {
        Box::new(std::mem::replace(&mut self.result, Exposed::empty()))
    }

    /// Waits until a result is ready, the timeout has passed, or a signal handler has run.
    pub(crate) fn wait(&mut self, timeout: Option<Duration>) {
        self.wake = false;
        let timeout = match (self.pending() == 0, self.polled.has_descriptor()) {
            (false, _) => timeout,
            // The connections of an idle client have events too, and its descriptor must not stay readable.
            (true, true) => Some(Duration::ZERO),
            (true, false) => return,
        };
        let until = timeout.and_then(|timeout| Instant::now().checked_add(timeout));

        // While results are ready, the caller may submit a further request for each. Those are gathered too.
        self.collect();
        if self.ready.is_empty() {
            self.start_gathered();
            self.collect();
        }

        let mut late_turns = 0;
        while self.ready.is_empty() {
            let wakeup = self.polled.turn(until);
            let has_continued_report = self.collect();
            let is_late = until.is_some_and(|until| until <= Instant::now());
            late_turns += usize::from(is_late);
            if is_late && wakeup == Wakeup::Timeout {
                return;
            }
            // A step of a report can take a millisecond, and a fast server would keep an event loop here for many.
            if wakeup == Wakeup::Signal || late_turns == LATE_TURNS_MAX || (is_late && has_continued_report) {
                // Events may be left, and an edge-triggered poller would not report them again.
                self.wake = true;
                return;
            }
        }
    }

    /// Ends the requests with this tag, and returns how many there were.
    pub(crate) fn cancel(&mut self, tag: u64) -> usize {
        self.collect();
        let tagged = self.in_flight.iter().filter(|(_, pending)| pending.tag == Some(tag));
        let ids: Vec<OpId> = tagged.map(|(id, _)| id).collect();
        ids.iter().for_each(|id| self.polled.cancel(*id));
        let cancelled = ids.len() + self.cancel_deferred(tag) + self.cancel_gathered(tag);
        self.collect();
        self.wake |= !self.ready.is_empty();
        cancelled
    }

    /// Queues or gathers a request, or defers it until its namespace has been looked up.
    fn start(&mut self, request: Request<'_>, tag: Option<u64>) -> Result<(), Failure> {
        if let Some(text) = &self.broken {
            return Err(Failure::new(Status::Failed, text.as_str()));
        }

        let patience = self.patience_of(&request);
        let Request { work, kind, namespace: name, at, timeout, bytes, gathering, .. } = request;
        if gathering.is_none() {
            self.start_gathered();
        }
        let deadline = self.polled.deadline(timeout);
        let pending =
            Pending { tag, kind, bytes, timeout, deadline, patience, report: None, retry: None, unsent_read: None };
        let mut pending = self.spares.boxed(pending);

        // A request in a named namespace starts with the cached id, or is deferred until a lookup has found the id.
        let Start { op, scope, report } = match name {
            None => {
                let info = Namespace::default().into();
                work.start(&info, scope_in(&info, at)?)?
            }
            Some(name) => {
                // The cache may be stale, so only a lookup can refuse a request.
                let is_usable = |cached: &Cached| {
                    let is_fresh = |expires| self.polled.deadline(Some(Duration::ZERO)) < expires;
                    !work.needs_calendar(at) || cached.calendar_expires.is_none_or(is_fresh)
                };
                let cached = self.namespaces.get(name).filter(|cached| is_usable(cached) && !work.needs_lookup());
                let local = || if work.is_local_read() { self.local_namespaces.get(name) } else { None };
                let cached = cached.or_else(|| local().filter(|cached| is_usable(cached)));
                let Some((cached, Ok(scope))) = cached.map(|cached| (cached, scope_in(&cached.info, at))) else {
                    self.bytes += bytes;
                    self.find_namespace(pending, Named { work, name: name.to_owned(), at });
                    return Ok(());
                };

                // The cached id may belong to a dropped namespace. `continue_after` then defers the request.
                pending.retry = Some(Retry::new(&work, Arc::clone(&cached.name), at));
                work.start(&cached.info, scope)?
            }
        };

        pending.report = report;
        if let Some(limit) = gathering {
            self.bytes += bytes;
            self.gather(pending, op, scope, limit);
            return Ok(());
        }

        let id = self.send(op, scope, deadline)?;
        self.keep_in_flight(id, pending);
        self.bytes += bytes;
        Ok(())
    }

    /// Keeps a request until the operation that was just sent for it ends.
    fn keep_in_flight(&mut self, id: OpId, pending: Box<Pending>) {
        self.polled.set_patience(id, pending.patience);
        self.polled.return_request(id);
        self.in_flight.insert(id, pending);
    }

    /// The operation leaves with the next turn, or at the end of `enter`. So those of one call share a system call.
    fn send(&mut self, op: AnyOp, scope: Scope, deadline: Micros) -> Result<OpId, Failure> {
        self.polled.queue(op, scope, deadline).map_err(|error| match error {
            Rejected::Refused(error) => error.into(),
            _ => unreachable!("the options set no limit"),
        })
    }

    /// Handles the operations that have ended. Returns whether a report has sent its next one.
    fn collect(&mut self) -> bool {
        let mut has_continued_report = false;
        while let Some((id, result)) = self.polled.try_done() {
            let mut returned = self.polled.take_request(id);
            if let Some(lookup) = self.lookup.take_if(|lookup| lookup.id == id) {
                self.continue_lookup(lookup, result);
                continue;
            }
            if self.in_flight.get(&id).is_some_and(|pending| pending.unsent_read.is_some()) {
                self.continue_local_read(id, result);
                continue;
            }
            if result.as_ref().is_err_and(|error| self.continue_after(id, error, &mut returned)) {
                continue;
            }
            if let Some(Op::Increment { batch, .. }) = returned {
                self.spares.keep(batch);
            }

            let Some(outcome) = self.advance(id, result) else {
                has_continued_report = true;
                continue;
            };
            let pending = self.in_flight.remove(&id).expect("it was found");
            if let Kind::Creating { name } = &pending.kind {
                // The new namespace may replace a dropped one, whose id is still cached.
                self.forget_namespace(name);
            }
            self.finish(&pending, outcome);
            self.spares.keep_box(pending);
        }
        has_continued_report
    }

    /// Gives a result to its request. Returns the outcome if that ends it.
    fn advance(&mut self, id: OpId, result: Result<Answer, ClientError>) -> Option<Outcome> {
        // The map has no entry for a cancelled lookup, nor for a request of the parent process. A request stays in the
        // map for now, so that a panic cannot lose it.
        let pending = self.in_flight.get_mut(&id)?;
        let Some(report) = &mut pending.report else { return Some(Outcome::new(&pending.kind, result)) };
        let (scope, op) = match report.advance(result, &self.polled.shard_starts()) {
            ControlFlow::Continue(request) => request,
            ControlFlow::Break(outcome) => return Some(outcome),
        };

        // Each operation of a report has the whole timeout.
        let deadline = self.polled.deadline(pending.timeout);
        match self.send(op, scope, deadline) {
            Ok(next) => {
                let mut pending = self.in_flight.remove(&id).expect("it was found");
                pending.deadline = deadline;
                self.in_flight.insert(next, pending);
                None
            }
            Err(failure) => Some(failure.into()),
        }
    }

    /// Looks a namespace up again if its cached id belongs to a dropped one, because the name may have a new id.
    /// Returns whether the request continues. Nothing of it was applied.
    fn continue_after(&mut self, id: OpId, error: &ClientError, returned: &mut Option<Op>) -> bool {
        let ClientError::Refused { code: ErrorCode::NoNamespace, .. } = error else { return false };
        let retry = self.in_flight.get_mut(&id).and_then(|pending| pending.retry.take());
        let Some(named) = retry.and_then(|retry| retry.into_named(returned.take())) else { return false };
        self.forget_namespace(&named.name);
        let pending = self.in_flight.remove(&id).expect("it was found");
        self.defer(pending, named);
        true
    }

    fn forget_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
        self.local_namespaces.remove(name);
    }

    fn finish(&mut self, pending: &Pending, outcome: Outcome) {
        self.bytes -= pending.bytes;
        match pending.tag {
            Some(tag) => self.ready.push_back((tag, outcome)),
            None => self.awaited = Some(outcome),
        }
    }
}

/// The message for a caught panic.
pub(crate) fn describe_panic(panic: &(dyn std::any::Any + Send)) -> String {
    let message = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("internal error of libdkc; open a new client, and report this: {}", message.unwrap_or("a panic"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{At, Columns, Events, Parameters};
    use dkc::host::Server;
    use dkc::types::ids::UnixSeconds;
    use dkc::wire::frame::FrameKind;

    pub(super) const KEY: Columns<'_> = Columns { keys: b"a", ends: &[1], deltas: None };

    pub(super) fn submit(client: &mut Client, request: Result<Request<'_>, Failure>, tag: u64) -> Status {
        let result = client.enter(|client| client.submit(request, tag)).expect("no panic");
        result.map_or_else(|failure| failure.status, |()| Status::Ok)
    }

    pub(super) fn next(client: &mut Client) -> Option<(u64, Status)> {
        client.enter(|client| client.wait(None)).expect("no panic");
        client.take_result().map(|result| (result.tag, result.status))
    }

    #[test]
    fn a_panic_ends_each_request_once_and_the_client_for_good() {
        let server = Server::start();
        let mut client = Client::new(&Options::new(&[server.endpoint()]), None);
        assert_eq!(submit(&mut client, Parameters::default().increment(&KEY), 1), Status::Ok);
        assert_eq!(submit(&mut client, Parameters::default().get(&KEY), 2), Status::Ok);
        assert_eq!(client.enter(|_| panic!("a bug")), None::<()>);
        assert_eq!(client.error().status, Status::Unknown);
        let results = [(); 3].map(|()| next(&mut client));
        assert_eq!(results, [Some((1, Status::Unknown)), Some((2, Status::Failed)), None]);
        assert_eq!(submit(&mut client, Parameters::default().increment(&KEY), 3), Status::Failed);
    }

    #[test]
    fn requests_share_a_lookup_and_keep_their_own_timeouts() {
        let server = Server::start();
        let mut client = Client::new(&Options::new(&[server.endpoint()]).timeout(Duration::from_secs(60)), None);
        let within = |name, timeout| Parameters { namespace: Some(name), timeout, ..Parameters::default() };
        assert_eq!(submit(&mut client, within("a", None).create_namespace(0, 0), 0), Status::Ok);
        assert_eq!(next(&mut client), Some((0, Status::Ok)));

        server.hold_answers_after(FrameKind::Namespaces, 0);
        let requests =
            [within("a", None), within("a", Some(Duration::from_millis(5))), within("b", None), within("a", None)];
        for (tag, parameters) in (1..).zip(requests) {
            assert_eq!(submit(&mut client, parameters.increment(&KEY), tag), Status::Ok);
        }
        assert_eq!(next(&mut client), Some((2, Status::Unreachable)));
        assert_eq!(client.enter(|client| client.cancel(4)), Some(1));
        server.hold_answers(false);
        let results = [(); 4].map(|()| next(&mut client));
        assert_eq!(results, [Some((4, Status::Unreachable)), Some((3, Status::Refused)), Some((1, Status::Ok)), None]);
        assert_eq!(client.bytes, 0);
    }

    #[test]
    fn one_lookup_serves_all_namespaces_unless_a_request_needs_a_calendar() {
        const NOW: UnixSeconds = UnixSeconds(1_800_000_000);
        let server = Server::start();
        server.set_time(NOW);
        let mut client = Client::new(&Options::new(&[server.endpoint()]).timeout(Duration::from_secs(60)), None);
        let within = |name| Parameters { namespace: Some(name), ..Parameters::default() };
        let by_date = || Parameters { at: Some(At::Date(NOW)), ..within("days") };

        // A slot of a calendar has 900 seconds, so only a further request tells that `days` has no calendar.
        let requests = [
            (within("a").create_namespace(0, 0), false),
            (within("b").create_namespace(0, 0), false),
            (within("days").create_namespace(900, 200), false),
            (within("a").get(&KEY), true),
            (within("b").get(&KEY), false),
            (within("days").get(&KEY), false),
            (by_date().get(&KEY), true),
            (within("c").create_namespace(0, 0), false),
            (within("c").get(&KEY), true),
            (within("days").report(crate::work::Work::Series { key: b"a".to_vec(), periods: 1 }), false),
        ];
        for (tag, (request, looks_up)) in (0..).zip(requests) {
            let submitted = submit(&mut client, request, tag);
            assert_eq!(client.lookup.is_some(), looks_up, "request {tag}");
            let result = if submitted == Status::Ok { next(&mut client) } else { Some((tag, submitted)) };
            // Without a calendar, a date has 96 of these periods.
            assert_eq!(result, Some((tag, if tag == 6 { Status::Usage } else { Status::Ok })));
        }
    }

    /// Runs a request as the exported functions do, in spare buffers. Returns its counts.
    fn run(client: &mut Client, build: impl FnOnce(Parameters<'static>) -> Built) -> Vec<i64> {
        let parameters = Parameters { namespace: Some("a"), buffers: client.spare_buffers(), ..Parameters::default() };
        assert_eq!(submit(client, build(parameters), 0), Status::Ok);
        client.enter(|client| client.wait(None)).expect("no panic");
        let (_, outcome) = client.ready.pop_front().expect("it has ended");
        assert_eq!(outcome.status, Status::Ok, "{outcome:?}");
        outcome.counts
    }

    type Built = Result<Request<'static>, Failure>;
    type Build = fn(Parameters<'static>) -> Built;

    fn event(parameters: Parameters<'static>) -> Built {
        let ids = Columns { keys: b"id", ends: &[2], deltas: None };
        parameters.increment_once(&Events { columns: KEY, ids, id_ttl: None, also: Vec::new() })
    }

    #[test]
    fn a_request_with_the_id_of_a_dropped_namespace_is_repeated_in_its_successor() {
        let server = Server::start();
        let open = || Client::new(&Options::new(&[server.endpoint()]).timeout(Duration::from_secs(60)), None);
        let (mut admin, mut client) = (open(), open());
        run(&mut admin, |parameters| parameters.create_namespace(0, 0));
        run(&mut client, |parameters| parameters.increment(&KEY));

        // The first three come back from the Rust client. The TopK is copied.
        let requests: [(Build, i64); 4] = [
            (|parameters| parameters.increment(&KEY), 8),
            (event, 8),
            (|parameters| parameters.get(&KEY), 7),
            (|parameters| parameters.top(1), 7),
        ];
        for (build, count) in requests {
            run(&mut admin, |parameters| parameters.change_namespace(crate::work::Work::DropNamespace));
            run(&mut admin, |parameters| parameters.create_namespace(0, 0));
            run(&mut admin, |parameters| parameters.increment(&Columns { deltas: Some(&[7]), ..KEY }));
            assert_eq!(run(&mut client, build), [count]);
        }
    }

    #[test]
    fn a_write_in_reused_buffers_sends_only_its_own_keys() {
        let server = Server::start();
        let mut client = Client::new(&Options::new(&[server.endpoint()]).timeout(Duration::from_secs(60)), None);
        run(&mut client, |parameters| parameters.create_namespace(0, 0));

        let two = Columns { keys: b"ab", ends: &[1, 2], deltas: Some(&[10, 20]) };
        assert_eq!(run(&mut client, |parameters| parameters.increment(&two)), [10, 20]);
        assert_eq!(run(&mut client, event), [11]);
        assert_eq!(run(&mut client, event), [11], "a duplicate");
        assert_eq!(run(&mut client, |parameters| parameters.increment(&KEY)), [12], "it has no id");
        assert!(client.spare_buffers().capacity_bytes() > 0, "the buffers were reused");
    }

    #[test]
    fn the_bytes_of_pending_requests_are_limited_also_during_lookups() {
        let server = Server::start();
        let mut client = Client::new(&Options::new(&[server.endpoint()]), None);
        let large = || {
            let request = Parameters { namespace: Some("missing"), ..Parameters::default() }.get(&KEY)?;
            Ok(Request { bytes: CLIENT_REQUEST_BYTES_DEFAULT / 2, ..request })
        };
        assert_eq!([1, 2, 3].map(|tag| submit(&mut client, large(), tag)), [Status::Ok, Status::Ok, Status::Full]);
        assert_eq!(next(&mut client).map(|(_, status)| status), Some(Status::Refused));
        assert_eq!(submit(&mut client, large(), 3), Status::Ok);
    }
}
