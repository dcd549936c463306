//! The task of a tokio client: it owns the sockets, and drives the core.

use super::{Command, Reply};
use crate::core::{self, Event, LinkId, NO_ROOM, OpId, Patience, Rejected};
use crate::process::{self, Process};
use crate::{Options, first_address};
use ::tokio::net::{TcpStream, lookup_host};
use ::tokio::sync::mpsc;
use ::tokio::time::{Instant, Sleep, sleep_until};
use dkc_types::ids::Micros;
use dkc_types::limits::CLIENT_LAST_CHANCE_MICROS;
use dkc_types::ring_map::RingMap;
use std::collections::BTreeMap;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Operations that wait for the task, at most. When the queue is full, calls wait (backpressure).
const COMMANDS_MAX: usize = 256;
/// Reads from one socket before the others get their turn.
const READS_MAX: usize = 16;
/// How often the task yields to callers before it sends their requests, at most.
const YIELDS_MAX: u32 = 2;
/// Timers are set at most this far ahead, because tokio's timers have a limit.
const TIMER_MAX: Duration = Duration::from_secs(3_600);
/// The shortest and the longest pause of a command that lets others pass.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

type Dialling = Pin<Box<dyn Future<Output = io::Result<Dialled>> + Send>>;

/// A step of a connection attempt that has succeeded.
enum Dialled {
    LookedUp(Vec<SocketAddr>),
    Connected(TcpStream),
}

/// The task that owns the sockets and drives the core.
pub(super) struct Driver {
    core: core::Client,
    pub(super) process: Process,
    origin: Instant,
    commands: mpsc::Receiver<Command>,
    /// For commands that have let others pass, and queue again.
    sender: mpsc::WeakSender<Command>,
    /// How often the task has yielded since it last did I/O.
    yields: u32,
    /// A command that the core has no room for yet.
    waiting: Option<Command>,
    closed: bool,
    replies: RingMap<OpId, Reply>,
    dialling: BTreeMap<LinkId, Dialling>,
    sockets: BTreeMap<LinkId, TcpStream>,
    timer: Pin<Box<Sleep>>,
    deadline: Option<Micros>,
}

impl Driver {
    /// Also returns the channel for its commands.
    pub(super) fn new(options: &Options) -> (Driver, mpsc::Sender<Command>) {
        let (sender, commands) = mpsc::channel(COMMANDS_MAX);
        let mut core = core::Client::with_options(options.clone(), process::seed());
        core.has_extra_places = options.has_default_limits;
        let driver = Driver {
            core,
            sender: sender.downgrade(),
            process: Process::current(),
            origin: Instant::now(),
            commands,
            yields: 0,
            waiting: None,
            closed: false,
            replies: RingMap::default(),
            dialling: BTreeMap::new(),
            sockets: BTreeMap::new(),
            timer: Box::pin(sleep_until(Instant::now())),
            deadline: None,
        };
        (driver, sender)
    }

    /// Does everything that can be done now. Ready when the task has nothing left to do, ever.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.process.is_current() {
            // A single-threaded runtime that was forked. Its sockets are registered with the epoll instance that it
            // shares with the parent: dropping them would deregister them there, too.
            std::mem::forget((std::mem::take(&mut self.sockets), std::mem::take(&mut self.dialling)));
            return Poll::Ready(());
        }

        loop {
            // The first caller wakes this task, and tokio runs it before the other callers. So yield while their
            // commands keep coming, or most requests would have a system call of their own. A lone one leaves at once.
            let mut busy = self.take_commands(context);
            if busy && self.replies.len() > 1 && self.yields < YIELDS_MAX {
                self.yields += 1;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            self.yields = 0;

            busy |= self.take_output();
            busy |= self.dial(context);
            let links: Vec<LinkId> = self.sockets.keys().copied().collect();
            for &link in &links {
                busy |= self.send(context, link) | self.receive(context, link);
            }
            busy |= self.tick(context);

            if self.closed && self.replies.is_empty() && self.waiting.is_none() {
                // Closes the session. Nobody waits for the answer: without it, the session expires.
                self.core.leave(self.now());
                for link in links {
                    self.send(context, link);
                }
                return Poll::Ready(());
            }
            if !busy {
                return Poll::Pending;
            }
        }
    }

    fn now(&self) -> Micros {
        Micros(1 + self.origin.elapsed().as_micros() as u64)
    }

    /// Submits commands while the core has room for them. Returns whether it submitted any.
    fn take_commands(&mut self, context: &mut Context<'_>) -> bool {
        let mut busy = false;
        loop {
            // A command that has found no room comes first. Meanwhile the others stay in the channel (backpressure).
            let command = match self.waiting.take() {
                Some(command) => command,
                None if self.closed => return busy,
                None => match self.commands.poll_recv(context) {
                    Poll::Ready(Some(command)) => command,
                    Poll::Ready(None) => {
                        self.closed = true;
                        return busy;
                    }
                    Poll::Pending => return busy,
                },
            };

            let now = self.now();
            let until = Micros(1 + command.deadline.duration_since(self.origin).as_micros() as u64);
            if self.core.places().must_yield(self.core.waiting(), until.0.saturating_sub(now.0))
                && self.core.would_wait(now, command.scope, &command.op)
            {
                self.let_others_pass(command);
                continue;
            }

            let Command { op, scope, deadline, reply } = command;
            self.core.select(scope);
            match self.core.submit_any(now, op, until) {
                Ok(id) => {
                    self.core.set_patience(id, Patience::WhileHarmless(self.core.places()));
                    self.replies.insert(id, reply);
                    busy = true;
                }
                // The caller has dropped its future if this fails.
                Err(Rejected::Refused(error)) => drop(reply.outcome.send(Err(error))),
                Err(Rejected::Full(op)) if self.replies.is_empty() || until <= self.now() => {
                    drop(reply.outcome.send(Err(self.core.any_not_sent(&op, NO_ROOM))));
                }
                Err(Rejected::Full(op)) => {
                    self.waiting = Some(Command { op, scope, deadline, reply });
                    return busy;
                }
            }
        }
    }

    /// Queues a command again after a pause, in time for its last chance. If its caller has left, it is never sent.
    fn let_others_pass(&self, command: Command) {
        let now = Instant::now();
        let left = command.deadline.duration_since(now);
        let waited = self.core.options().timeout.saturating_sub(left);
        let until_last_chance = left.saturating_sub(Duration::from_micros(CLIENT_LAST_CHANCE_MICROS));
        let pause = waited.clamp(PAUSE_MIN, PAUSE_MAX).min(until_last_chance);

        let sender = self.sender.clone();
        ::tokio::spawn(async move {
            sleep_until(now + pause).await;
            if let Some(sender) = sender.upgrade().filter(|_| !command.reply.outcome.is_closed()) {
                // This fails only if the runtime ends.
                drop(sender.send(command).await);
            }
        });
    }

    /// Carries out what the core asks for. Returns whether there was anything to do.
    fn take_output(&mut self) -> bool {
        let mut output = self.core.take_output();
        self.deadline = output.deadline;
        let busy = !(output.dials.is_empty() && output.closes.is_empty() && output.done.is_empty());

        for (link, address) in output.dials {
            self.core.lookup_started(self.now(), link);
            self.dialling.insert(link, Box::pin(look_up(address, link.0 - 1)));
        }
        for link in output.closes {
            self.dialling.remove(&link);
            self.sockets.remove(&link);
        }

        for (id, outcome) in output.done.drain(..) {
            if let Some(reply) = self.replies.remove(&id) {
                // The caller has dropped its future if this fails.
                drop(reply.outcome.send(outcome));
                if let Some(shards) = reply.shards {
                    drop(shards.send(self.core.shard_starts()));
                }
            }
        }
        self.core.recycle_results(output.done);
        busy
    }

    fn dial(&mut self, context: &mut Context<'_>) -> bool {
        let mut ended = Vec::new();
        for (&link, dialling) in &mut self.dialling {
            if let Poll::Ready(result) = dialling.as_mut().poll(context) {
                ended.push((link, result));
            }
        }

        let busy = !ended.is_empty();
        for (link, result) in ended {
            self.dialling.remove(&link);
            let event = match result {
                Ok(Dialled::LookedUp(addresses)) => {
                    self.core.lookup_ended(self.now(), link);
                    self.core.note_addresses(self.now(), link, addresses.len());
                    self.dialling.insert(link, Box::pin(connect(addresses)));
                    continue;
                }
                Ok(Dialled::Connected(stream)) => {
                    if let Ok(remote) = stream.peer_addr() {
                        self.core.note_remote_address(link, remote.to_string());
                    }
                    self.sockets.insert(link, stream);
                    Event::Connected(link)
                }
                Err(error) => Event::Disconnected(link, error.to_string()),
            };
            self.core.step(self.now(), event);
        }
        busy
    }

    fn send(&mut self, context: &mut Context<'_>, link: LinkId) -> bool {
        let mut busy = false;
        while let Some(stream) = self.sockets.get(&link)
            && !self.core.seal_unsent(link).is_empty()
            && let Poll::Ready(ready) = stream.poll_write_ready(context)
        {
            match ready.and_then(|()| stream.try_write(self.core.unsent(link))) {
                Ok(count) => self.core.step(self.now(), Event::Sent(link, count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                Err(error) => self.broken(link, error.to_string()),
            }
            busy = true;
        }
        busy
    }

    fn receive(&mut self, context: &mut Context<'_>, link: LinkId) -> bool {
        let mut busy = false;
        for _ in 0..READS_MAX {
            let Some(stream) = self.sockets.get(&link) else { break };
            let Poll::Ready(ready) = stream.poll_read_ready(context) else { break };
            let space = self.core.space(link);
            if space.is_empty() {
                break;
            }
            match ready.and_then(|()| stream.try_read(space)) {
                Ok(0) => self.broken(link, "the server closed the connection".to_owned()),
                Ok(count) => self.core.step(self.now(), Event::Received(link, count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                Err(error) => self.broken(link, error.to_string()),
            }
            busy = true;
        }
        busy
    }

    /// Tells the core that its deadline has passed, or sets the timer for it.
    fn tick(&mut self, context: &mut Context<'_>) -> bool {
        let Some(at) = self.deadline else { return false };
        let now = self.now();
        if at <= now {
            self.core.step(now, Event::Tick);
            return true;
        }
        let left = Duration::from_micros(at.0 - now.0).min(TIMER_MAX);
        self.timer.as_mut().reset(Instant::now() + left);
        self.timer.as_mut().poll(context).is_ready()
    }

    fn broken(&mut self, link: LinkId, reason: String) {
        self.sockets.remove(&link);
        self.core.step(self.now(), Event::Disconnected(link, reason));
    }
}

/// `attempt` determines which address is tried first.
async fn look_up(address: Arc<str>, attempt: u64) -> io::Result<Dialled> {
    let mut addresses: Vec<SocketAddr> = lookup_host(&*address).await?.collect();
    let first = first_address(attempt, addresses.len());
    addresses.rotate_left(first);
    Ok(Dialled::LookedUp(addresses))
}

async fn connect(addresses: Vec<SocketAddr>) -> io::Result<Dialled> {
    let stream = TcpStream::connect(&addresses[..]).await?;
    stream.set_nodelay(true)?;
    Ok(Dialled::Connected(stream))
}

#[cfg(test)]
mod tests;
