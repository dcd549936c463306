//! The I/O of the blocking client: it connects, sends, waits and receives as the core asks.

use super::Client;
use super::dial::Dialling;
use super::fork_safe::ForkSafe;
use crate::core::{Event, LinkId};
use dkc_types::ids::Micros;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// Reads from one socket before the others get their turn.
const READS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Socket {
    pub(super) stream: ForkSafe<TcpStream>,
    /// The socket took less than it was given, so it has to become writable first.
    pub(super) full: bool,
}

/// Why a wait has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wakeup {
    /// Nothing was ready in time.
    Timeout,
    /// A connection had an event.
    Connection,
    /// A file of the caller is readable.
    File,
    /// A signal handler has run.
    Signal,
}

impl Client {
    /// Carries out what the core asks for.
    pub(super) fn take_output(&mut self) {
        let mut output = self.core.take_output();
        self.deadline = output.deadline;
        for (link, address) in output.dials {
            let dialling = Dialling::new(&address, link.0 - 1, self.resolver);
            if dialling.is_looking_up() {
                self.core.lookup_started(self.now(), link);
            }
            self.dialling.insert(link, dialling);
        }
        for link in output.closes {
            self.close_link(link);
        }
        self.done.extend(output.done.drain(..));
        self.core.recycle_results(output.done);
    }

    /// Sends as much as the sockets take.
    pub(super) fn send(&mut self) {
        self.core.may_have_unsent = false;
        let now = self.now();
        let mut broken = Vec::new();
        for (&link, socket) in &mut self.sockets {
            while !socket.full && !self.core.seal_unsent(link).is_empty() {
                match socket.stream.write(self.core.unsent(link)) {
                    Ok(count) => self.core.step(now, Event::Sent(link, count)),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => socket.full = true,
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => {
                        broken.push((link, error.to_string()));
                        break;
                    }
                }
            }
        }
        broken.into_iter().for_each(|(link, reason)| self.broken(link, reason));
    }

    /// Waits for sockets and files, or until the core's next deadline, and handles what has arrived. If `may_sleep` is
    /// false, it does not wait.
    pub(super) fn wait(&mut self, may_sleep: bool, files: &[BorrowedFd<'_>], until: Option<Instant>) -> Wakeup {
        let deadline = if may_sleep { self.deadline } else { Some(Micros(0)) };
        let left = deadline.map(|at| Duration::from_micros(at.0.saturating_sub(self.now().0)));
        let until = until.map(|until| until.saturating_duration_since(Instant::now()));
        let left = [left, until, self.interactive.sleep_max()].into_iter().flatten().min();
        // A timeout that the kernel cannot express is as good as none.
        let left = left.and_then(|left| Timespec::try_from(left).ok());

        // `links` names the first entries of `fds`. The caller's files come after them.
        let mut links = Vec::with_capacity(self.sockets.len() + self.dialling.len());
        let mut fds = Vec::with_capacity(links.capacity());
        for (link, socket) in &self.sockets {
            links.push(*link);
            let events = if socket.full { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
            fds.push(PollFd::new(&socket.stream, events));
        }
        let mut failed = Vec::new();
        for (link, dialling) in &self.dialling {
            match dialling.event() {
                Some(event) => {
                    links.push(*link);
                    fds.push(event);
                }
                None => failed.push((*link, dialling.reason(), dialling.is_misdirected())),
            }
        }
        fds.extend(files.iter().map(|file| PollFd::from_borrowed_fd(*file, PollFlags::IN)));

        // A dial without any address left causes no event, so it is reported at once, without a poll.
        let wakeup = match failed.is_empty().then(|| poll(&mut fds, left.as_ref())) {
            Some(Err(rustix::io::Errno::INTR)) => return Wakeup::Signal,
            Some(Ok(0) | Err(_)) => return Wakeup::Timeout,
            _ if fds.iter().rev().take(files.len()).any(|fd| !fd.revents().is_empty()) => Wakeup::File,
            _ => Wakeup::Connection,
        };
        let ready: Vec<(LinkId, PollFlags)> = links.into_iter().zip(fds.iter().map(PollFd::revents)).collect();

        for (link, reason, is_misdirected) in failed {
            if is_misdirected {
                self.core.note_misdirection(link);
            }
            self.broken(link, reason);
        }
        for (link, flags) in ready.into_iter().filter(|(_, flags)| !flags.is_empty()) {
            if self.dialling.contains_key(&link) {
                self.dialled(link);
            } else {
                self.receive(link, flags);
            }
        }
        wakeup
    }

    fn dialled(&mut self, link: LinkId) {
        self.unwatch(link);
        let Some(dialling) = self.dialling.get_mut(&link) else { return };
        if dialling.is_looking_up() {
            dialling.end_lookup();
            let addresses = dialling.addresses_left();
            self.core.lookup_ended(self.now(), link);
            self.core.note_addresses(self.now(), link, addresses);
        } else if let Some(stream) = dialling.take() {
            self.dialling.remove(&link);
            if let Ok(remote) = stream.peer_addr() {
                self.core.note_remote_address(link, remote.to_string());
            }
            self.sockets.insert(link, Socket { stream, full: false });
            let now = self.now();
            self.core.step(now, Event::Connected(link));
        }
    }

    fn receive(&mut self, link: LinkId, flags: PollFlags) {
        let Some(socket) = self.sockets.get_mut(&link) else { return };
        socket.full &= !flags.contains(PollFlags::OUT);

        for _ in 0..READS_MAX {
            // The core may have closed the link after the previous read.
            let socket = self.sockets.get_mut(&link);
            let space = self.core.space(link);
            let Some(socket) = socket else { return };
            if space.is_empty() {
                return;
            }

            let offered = space.len();
            match socket.stream.read(space) {
                Ok(0) => return self.broken(link, "the server closed the connection".to_owned()),
                Ok(count) => {
                    let now = self.now();
                    self.core.step(now, Event::Received(link, count));
                    self.take_output();
                    if count < offered {
                        return;
                    }
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return,
                Err(error) => return self.broken(link, error.to_string()),
            }
        }
    }

    pub(super) fn broken(&mut self, link: LinkId, reason: String) {
        self.close_link(link);
        let now = self.now();
        self.core.step(now, Event::Disconnected(link, reason));
    }

    pub(super) fn close_link(&mut self, link: LinkId) {
        self.unwatch(link);
        self.sockets.remove(&link);
        self.dialling.remove(&link);
    }

    /// Removes a link's file from the epoll set, before it is closed or replaced. To close it would not be enough if a
    /// forked process has a duplicate.
    fn unwatch(&mut self, link: LinkId) {
        let Some(descriptor) = &mut self.descriptor else { return };
        let socket = self.sockets.get(&link).map(|socket| socket.stream.as_fd());
        if let Some(file) = socket.or_else(|| self.dialling.get(&link)?.file()) {
            descriptor.unwatch(link, file);
        }
    }
}
