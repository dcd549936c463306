//! A client that its caller drives one step at a time, for event loops and for bindings to other languages.

use super::descriptor::Descriptor;
use super::{Client, Wakeup};
use crate::core::{Answer, AnyOp, Client as Core, Op, OpId, Patience, Rejected, SubmitError, Taken};
use crate::{ClientError, Options, Scope, TIMEOUT_MAX};
use dkc_types::ids::{KeyHash, Micros, ShardId};
use rustix::event::epoll::EventFlags;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// How late a caller may be before the client's clock stops. Servers must not be blamed for a busy caller. But some
/// time has to pass, or a caller that polls now and then would never see a retry or a timeout.
const LATE_MAX: Duration = Duration::from_millis(250);

/// A client that waits only in [`turn`](Polled::turn), and has one descriptor for any event loop.
///
/// Each round of calls begins with [`resume`](Polled::resume) and ends with [`suspend`](Polled::suspend). Unlike with
/// [`Client`], the time between rounds counts towards timeouts, unless the caller is late.
#[derive(Debug)]
pub struct Polled(Client);

impl Polled {
    /// Creates a client. It connects when it is first used.
    #[must_use]
    pub fn new(options: &Options) -> Polled {
        Polled(Client::with_options(options))
    }

    /// Begins a round of calls. Returns true if the process was forked since the last one: the client has then dropped
    /// its connections and its descriptor, and has ended all operations.
    pub fn resume(&mut self) -> bool {
        let is_forked = !self.0.process.is_current();
        if is_forked {
            self.0.begin_anew();
        }

        // A caller with a descriptor is expected back at the next timer, and any other at once. If it is later than
        // that by more than `LATE_MAX`, the client's clock stops for the excess.
        let now = Instant::now();
        let expected = self.0.descriptor.as_ref().and_then(|_| self.next_timer()).unwrap_or(self.0.called);
        let pause = now.saturating_duration_since(expected.max(self.0.called) + LATE_MAX);
        if !pause.is_zero() && self.0.core.in_flight() > 0 {
            self.0.origin += pause;
            self.0.core.note_pause(pause.as_micros() as u64);
        }
        self.0.called = now;
        is_forked
    }

    /// The deadline of an operation that begins in this round. Without a timeout, that of the client applies.
    #[must_use]
    pub fn deadline(&self, timeout: Option<Duration>) -> Micros {
        self.0.now().plus(timeout.unwrap_or(self.0.timeout()).min(TIMEOUT_MAX).as_micros() as u64)
    }

    /// Starts an operation, and sends what can be sent.
    ///
    /// # Errors
    /// Too much is in flight, or the operation is invalid. It was not sent.
    pub fn submit(&mut self, op: Op, scope: Scope, deadline: Micros) -> Result<OpId, SubmitError> {
        self.start(scope, deadline, |core, now, deadline| core.submit(now, op, deadline)).inspect(|_| self.flush())
    }

    /// Like [`Polled::submit`], but also accepts calls that are not an [`Op`].
    ///
    /// # Errors
    /// As for [`Polled::submit`].
    pub fn submit_any(&mut self, op: AnyOp, scope: Scope, deadline: Micros) -> Result<OpId, Rejected> {
        self.queue(op, scope, deadline).inspect(|_| self.flush())
    }

    /// Like [`Polled::submit_any`], but sends nothing: the next [`flush`](Polled::flush), submit or turn sends all
    /// queued operations together. Make that call in the same round, because their timers are running.
    ///
    /// # Errors
    /// As for [`Polled::submit`].
    pub fn queue(&mut self, op: AnyOp, scope: Scope, deadline: Micros) -> Result<OpId, Rejected> {
        self.start(scope, deadline, |core, now, deadline| core.submit_any(now, op, deadline))
    }

    /// Sends as much as the sockets take, without waiting. With nothing to send, it makes no system call.
    pub fn flush(&mut self) {
        if self.0.core.may_have_unsent {
            self.0.take_output();
            self.0.send();
        }
    }

    fn start<E>(
        &mut self,
        scope: Scope,
        deadline: Micros,
        submit: impl FnOnce(&mut Core, Micros, Micros) -> Result<OpId, E>,
    ) -> Result<OpId, E> {
        let client = &mut self.0;
        client.drop_closed_links();
        client.core.select(scope);
        // Even the shortest timeout gives a result, and not an error here.
        let now = client.now();
        let id = submit(&mut client.core, now, deadline.max(now.plus(1)))?;

        // The next timer is found once for all queued operations, when they are sent.
        if client.core.has_actions() {
            client.take_output();
        }
        Ok(id)
    }

    /// See [`Core::set_patience`].
    pub fn set_patience(&mut self, id: OpId, patience: Patience) {
        self.0.core.set_patience(id, patience);
    }

    /// Asks to get an [`Op::Increment`] or an [`Op::Get`] back when it has ended, to send it again or to reuse its
    /// buffers. Then [`take_request`](Polled::take_request) has to be called for every result.
    #[doc(hidden)]
    pub fn return_request(&mut self, id: OpId) {
        self.0.core.return_request(id);
    }

    /// The operation of the result that was just taken, if it was to be returned.
    #[doc(hidden)]
    pub fn take_request(&mut self, id: OpId) -> Option<Op> {
        self.0.core.take_request(id)
    }

    /// Ends an operation now. Its result says whether it may have been applied.
    pub fn cancel(&mut self, id: OpId) {
        self.0.core.cancel(id);
        self.0.take_output();
    }

    /// Waits for an event, a timer of the client, or `until`. Then does all I/O that is possible.
    pub fn turn(&mut self, until: Option<Instant>) -> Wakeup {
        self.0.turn_with(&[], until)
    }

    /// The next result, if there is one.
    pub fn try_done(&mut self) -> Option<(OpId, Result<Answer, ClientError>)> {
        self.0.try_done()
    }

    /// Position in the shard map of the shard that owns a key; 0 until the client has the map.
    #[must_use]
    pub fn shard_of(&self, scope: Scope, key: &[u8]) -> usize {
        self.0.core.shard_in(scope, key)
    }

    /// The timeout of an operation that has none of its own.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.0.timeout()
    }

    /// See [`Core::waiting`].
    #[must_use]
    pub fn waiting(&self) -> Taken {
        self.0.core.waiting()
    }

    /// See [`Core::is_waiting`].
    #[must_use]
    pub fn is_waiting(&self, id: OpId) -> bool {
        self.0.core.is_waiting(id)
    }

    /// See [`Core::would_wait`].
    #[must_use]
    pub fn would_wait(&self, scope: Scope, op: &AnyOp) -> bool {
        self.0.core.would_wait(self.0.now(), scope, op)
    }

    /// The number of established connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.0.sockets.len()
    }

    /// See [`Client::shard_starts`].
    #[must_use]
    pub fn shard_starts(&self) -> Vec<(ShardId, KeyHash)> {
        self.0.shard_starts()
    }

    /// A descriptor that is readable between rounds when the client needs a [`turn`](Polled::turn). The first call
    /// creates it. An edge-triggered poller gets a new event only after a turn that has returned [`Wakeup::Timeout`].
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn descriptor(&mut self) -> io::Result<BorrowedFd<'_>> {
        let descriptor = self.0.descriptor.take().map_or_else(Descriptor::new, Ok)?;
        Ok(self.0.descriptor.insert(descriptor).file())
    }

    /// Whether the descriptor was created.
    #[must_use]
    pub fn has_descriptor(&self) -> bool {
        self.0.descriptor.is_some()
    }

    /// Ends a round of calls, and updates the descriptor. With `wake`, that becomes readable immediately.
    pub fn suspend(&mut self, wake: bool) {
        if !self.has_descriptor() {
            return;
        }
        self.0.take_output();
        let is_due = !self.watch_links() || wake || !self.0.done.is_empty();
        let now = Instant::now();
        let deadline = if is_due { Some(now) } else { self.next_timer() };
        if let Some(descriptor) = &mut self.0.descriptor {
            descriptor.wake_by(now, deadline);
        }
    }

    /// Drops all connections and operations, without results. The descriptor stays. This is for a client whose state
    /// cannot be trusted, after a panic.
    pub fn reset(&mut self) {
        let client = &mut self.0;
        while let Some(&link) = client.sockets.keys().chain(client.dialling.keys()).next() {
            client.close_link(link);
        }
        client.core = crate::core::Client::with_options(client.options().clone(), super::process::seed());
        client.done.clear();
    }

    fn next_timer(&self) -> Option<Instant> {
        self.0.origin.checked_add(Duration::from_micros(self.0.deadline?.0))
    }

    /// Puts all links into the epoll set. Returns false if one of them has work to do that no event would announce.
    fn watch_links(&mut self) -> bool {
        let Client { descriptor: Some(descriptor), sockets, dialling, core, .. } = &mut self.0 else { return true };
        let connected = sockets.iter().map(|(link, socket)| {
            let has_unsent = socket.full || !core.seal_unsent(*link).is_empty();
            let events = if has_unsent { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
            (*link, Some(socket.stream.as_fd()), events)
        });
        let connecting = dialling.iter().map(|(link, dialling)| {
            (*link, dialling.file(), if dialling.is_looking_up() { EventFlags::IN } else { EventFlags::OUT })
        });

        let mut is_complete = true;
        let mut failed = Vec::new();
        for (link, file, events) in connected.chain(connecting) {
            match file.map(|file| descriptor.watch(link, file, events)) {
                Some(Ok(())) => {}
                Some(Err(error)) => failed.push((link, format!("cannot add the socket to an epoll set: {error}"))),
                None => is_complete = false,
            }
        }

        is_complete &= failed.is_empty();
        failed.into_iter().for_each(|(link, reason)| self.0.broken(link, reason));
        is_complete
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch_of;
    use crate::core::Delivery;
    use dkc_engine::host::Server;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn increment() -> Op {
        let batch = batch_of(&[("a", 1)]).expect("it fits");
        Op::Increment { batch, want_values: true, delivery: Delivery::ExactlyOnce }
    }

    fn submit_one(client: &mut Polled) -> OpId {
        client.submit(increment(), Scope::default(), client.deadline(Some(TIMEOUT))).expect("there is room")
    }

    fn is_readable(client: &mut Polled, within: Duration) -> bool {
        let file = PollFd::from_borrowed_fd(client.descriptor().expect("created"), PollFlags::IN);
        poll(&mut [file], Timespec::try_from(within).ok().as_ref()) == Ok(1)
    }

    /// Turns only when the descriptor is readable.
    fn run_event_loop(client: &mut Polled) -> Result<i64, ClientError> {
        loop {
            if let Some((_, result)) = client.try_done() {
                return Ok(result?.into_increments()?.values[0]);
            }
            client.suspend(false);
            assert!(is_readable(client, TIMEOUT));
            client.resume();
            client.turn(Some(Instant::now()));
        }
    }

    #[test]
    fn the_descriptor_announces_lookups_replies_and_broken_connections() {
        let server = Server::start_breaking(5);
        let mut client = Polled::new(&Options::new(&[server.endpoint().replace("127.0.0.1", "localhost")]));
        client.descriptor().expect("created");
        for count in 1..=12 {
            submit_one(&mut client);
            assert_eq!(run_event_loop(&mut client), Ok(count));
        }
    }

    #[test]
    fn a_closed_socket_leaves_the_set_although_another_process_has_a_duplicate() {
        let server = Server::start();
        let mut client = Polled::new(&Options::new(&[server.endpoint()]));
        client.descriptor().expect("created");
        submit_one(&mut client);
        assert_eq!(run_event_loop(&mut client), Ok(1));
        let duplicates: Vec<_> = client.0.sockets.values().map(|socket| socket.stream.try_clone()).collect();
        client.reset();
        for duplicate in duplicates.iter().flatten() {
            duplicate.shutdown(std::net::Shutdown::Both).expect("connected");
        }
        client.0.descriptor.as_mut().expect("it stays").wake_by(Instant::now() + 2 * TIMEOUT, None);
        assert!(!duplicates.is_empty() && !is_readable(&mut client, Duration::ZERO));
    }

    #[test]
    fn nothing_is_sent_on_a_connection_that_was_closed_during_a_pause() {
        let submit_blocking = |client: &mut Polled| client.0.submit(increment()).expect("there is room");
        for submit in [submit_one, submit_blocking] {
            let server = Server::start();
            let mut client = Polled::new(&Options::new(&[server.endpoint()]).timeout(TIMEOUT));
            assert_eq!(client.0.increment("a", 1), Ok(1));

            drop(server);
            for socket in client.0.sockets.values() {
                let closed = PollFd::new(&socket.stream, PollFlags::RDHUP);
                assert_eq!(poll(&mut [closed], Timespec::try_from(TIMEOUT).ok().as_ref()), Ok(1));
            }
            client.0.polled -= Duration::from_secs(1);

            let id = submit(&mut client);
            client.cancel(id);
            let (_, result) = client.try_done().expect("it was cancelled");
            assert!(matches!(result, Err(ClientError::Unreachable { .. })), "{result:?}");
        }
    }

    #[test]
    fn queued_operations_leave_with_the_next_flush_or_submit() {
        let has_unsent = |client: &Polled| client.0.core.links().any(|link| !client.0.core.unsent(link).is_empty());
        let server = Server::start();
        let mut client = Polled::new(&Options::new(&[server.endpoint()]).timeout(TIMEOUT));
        assert_eq!(client.0.increment("a", 1), Ok(1));

        let senders: [fn(&mut Polled); 2] = [Polled::flush, |client| _ = submit_one(client)];
        for send in senders {
            client.queue(increment().into(), Scope::default(), client.deadline(None)).expect("there is room");
            assert!(has_unsent(&client));
            send(&mut client);
            assert!(!has_unsent(&client));
        }
    }

    #[test]
    fn a_late_caller_makes_nothing_time_out() {
        let server = Server::start();
        let mut client = Polled::new(&Options::new(&[server.endpoint()]));
        client.descriptor().expect("created");
        submit_one(&mut client);
        client.suspend(false);
        client.0.origin -= 2 * TIMEOUT;
        client.0.called -= 2 * TIMEOUT;
        assert_eq!(run_event_loop(&mut client), Ok(1));
    }
}
