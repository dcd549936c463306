//! Where a store sleeps: epoll, with its sockets, its disk, and its mailbox.
//!
//! Sockets are edge-triggered: each is reported once when something changes. So what was reported is remembered until a
//! call shows that nothing is left ([`EpollRegistration::has_bytes`]), and bytes that are left unread, because a limit
//! is reached, are not reported again and again.

use std::cell::{Cell, RefCell};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;
use std::{fmt, io};

use hashbrown::HashTable;
use rustix::event::{Timespec, epoll};

use crate::client::epoll_wait::epoll_wait;
use crate::runtime::reactor::source::Source;
use crate::types::prng::mix;

/// How many ready sockets one call returns; the next call returns the others. It is high because connections to other
/// nodes must not wait for many turns behind clients.
const EPOLL_EVENTS_MAX: usize = 1_024;

/// An epoll instance, and the sources that its sockets belong to.
pub struct Epoll {
    epoll: OwnedFd,
    sockets: RefCell<HashTable<Socket>>,
    last_id: Cell<u64>,
    events: RefCell<Vec<epoll::Event>>,
    calls: SocketCalls,
}

/// How many system calls a store has made for its sockets.
#[derive(Clone, Debug, Default)]
pub struct SocketCalls {
    /// Calls that asked for events.
    pub waits: Cell<u64>,
    /// Calls that received bytes, or tried to.
    pub receives: Cell<u64>,
    /// Calls that sent bytes, or tried to.
    pub sends: Cell<u64>,
}

struct Socket {
    id: u64,
    source: Source,
    readable: Rc<Cell<Readable>>,
}

/// What is known of the receiving side of a socket.
#[derive(Clone, Copy, Default)]
struct Readable {
    has_bytes: bool,
    /// The other side has closed it, or it has failed. Nothing more will be reported, so it has to be read to its end.
    has_ended: bool,
}

/// The id of what has no source, because the driver checks it after every wait. Those of sockets follow.
const NO_SOURCE: u64 = 0;

impl Epoll {
    /// An empty instance.
    ///
    /// # Errors
    /// If the process cannot open another file descriptor, or the kernel refuses epoll.
    pub fn new() -> io::Result<Epoll> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut events = Vec::with_capacity(EPOLL_EVENTS_MAX);
        // Tried here, because errors are ignored later.
        epoll_wait(&epoll, &mut events, Some(&Timespec::default()))?;
        let sockets = RefCell::default();
        let events = RefCell::new(events);
        Ok(Epoll { epoll, sockets, last_id: Cell::new(NO_SOURCE), events, calls: SocketCalls::default() })
    }

    /// Adds an io_uring, which is ready as long as it has completions.
    ///
    /// # Errors
    /// If the user's limit of watched descriptors is reached (`max_user_watches`).
    pub fn add_ring(&self, ring: BorrowedFd<'_>) -> io::Result<()> {
        Ok(epoll::add(&self.epoll, ring, epoll::EventData::new_u64(NO_SOURCE), epoll::EventFlags::IN)?)
    }

    /// Adds an eventfd. Each write to it ends a wait, and nobody has to read it.
    ///
    /// # Errors
    /// As [`add_ring`](Epoll::add_ring).
    pub fn add_eventfd(&self, eventfd: BorrowedFd<'_>) -> io::Result<()> {
        let flags = epoll::EventFlags::IN | epoll::EventFlags::ET;
        Ok(epoll::add(&self.epoll, eventfd, epoll::EventData::new_u64(NO_SOURCE), flags)?)
    }

    /// Adds a socket that belongs to `source`.
    ///
    /// # Errors
    /// As [`add_ring`](Epoll::add_ring).
    pub fn add_socket(self: &Rc<Epoll>, socket: BorrowedFd<'_>, source: Source) -> io::Result<EpollRegistration> {
        let id = self.last_id.get() + 1;
        self.last_id.set(id);
        let flags = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::RDHUP | epoll::EventFlags::ET;
        epoll::add(&self.epoll, socket, epoll::EventData::new_u64(id), flags)?;
        let readable = Rc::default();
        let socket = Socket { id, source, readable: Rc::clone(&readable) };
        self.sockets.borrow_mut().insert_unique(mix(id), socket, |socket| mix(socket.id));
        Ok(EpollRegistration { epoll: Rc::clone(self), id, readable })
    }

    /// Waits until something is ready or the time is over, and reports the sources of the sockets that are ready.
    pub fn wait(&self, timeout: Duration, mut tell: impl FnMut(Source)) {
        const ENDED: epoll::EventFlags =
            epoll::EventFlags::RDHUP.union(epoll::EventFlags::HUP).union(epoll::EventFlags::ERR);
        let timespec = Timespec { tv_sec: timeout.as_secs() as i64, tv_nsec: i64::from(timeout.subsec_nanos()) };
        let mut events = self.events.borrow_mut();
        events.clear();
        self.calls.waits.update(|calls| calls + 1);
        // An error, such as an interruption, is treated like a timeout: the caller checks everything again.
        let _ = epoll_wait(&self.epoll, &mut events, Some(&timespec));
        let sockets = self.sockets.borrow();
        for event in events.iter() {
            let id = event.data.u64();
            let flags = event.flags;
            let Some(socket) = sockets.find(mix(id), |socket| socket.id == id) else { continue };
            let Readable { has_bytes, has_ended } = socket.readable.get();
            socket.readable.set(Readable {
                has_bytes: has_bytes || flags.intersects(ENDED.union(epoll::EventFlags::IN)),
                has_ended: has_ended || flags.intersects(ENDED),
            });
            tell(socket.source);
        }
    }

    /// How many sockets are watched.
    #[cfg(test)]
    pub(in crate::runtime) fn socket_count(&self) -> usize {
        self.sockets.borrow().len()
    }

    /// The system calls so far.
    #[must_use]
    pub fn calls(&self) -> &SocketCalls {
        &self.calls
    }
}

impl fmt::Debug for Epoll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Epoll").field("sockets", &self.sockets.borrow().len()).finish_non_exhaustive()
    }
}

/// A socket in the epoll instance, until this is dropped. Drop it together with the socket: closing that removes it
/// from the kernel's list.
pub struct EpollRegistration {
    epoll: Rc<Epoll>,
    id: u64,
    readable: Rc<Cell<Readable>>,
}

impl EpollRegistration {
    /// Where the socket's system calls are counted.
    #[must_use]
    pub fn calls(&self) -> &SocketCalls {
        &self.epoll.calls
    }

    /// Whether the socket may have bytes to receive, or an end or an error to report.
    #[must_use]
    pub fn has_bytes(&self) -> bool {
        self.readable.get().has_bytes
    }

    /// Nothing is left to receive now, except perhaps the end of the stream.
    pub fn mark_drained(&self) {
        let Readable { has_ended, .. } = self.readable.get();
        self.readable.set(Readable { has_bytes: has_ended, has_ended });
    }

    /// From now on the socket belongs to another source.
    pub fn set_source(&self, source: Source) {
        if let Some(socket) = self.epoll.sockets.borrow_mut().find_mut(mix(self.id), |socket| socket.id == self.id) {
            socket.source = source;
        }
    }

    /// Watches the socket no longer, because another thread will. Closing it would do the same.
    pub fn release(self, socket: BorrowedFd<'_>) {
        // Fails only if it is not watched.
        let _ = epoll::delete(&self.epoll.epoll, socket);
    }
}

impl Drop for EpollRegistration {
    fn drop(&mut self) {
        if let Ok(entry) = self.epoll.sockets.borrow_mut().find_entry(mix(self.id), |socket| socket.id == self.id) {
            entry.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::gateway::ConnectionId;
    use crate::runtime::reactor::epoll::*;
    use std::io::{Read, Write};
    use std::net::Shutdown;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    const SOURCE: Source = Source::Connection(ConnectionId(7));

    fn ready(epoll: &Epoll, timeout: u64) -> usize {
        let mut told = 0;
        epoll.wait(Duration::from_secs(timeout), |source| {
            assert_eq!(source, SOURCE);
            told += 1;
        });
        told
    }

    #[test]
    fn socket_readiness_is_edge_triggered() {
        let epoll = Rc::new(Epoll::new().expect("a descriptor"));
        let (mut there, mut here) = UnixStream::pair().expect("a pair");
        let registration = epoll.add_socket(here.as_fd(), SOURCE).expect("room");
        // At first it is ready to be written to.
        assert_eq!((ready(&epoll, 10), ready(&epoll, 0), registration.has_bytes()), (1, 0, false));
        for _ in 0..2 {
            registration.mark_drained();
            there.write_all(b"ab").expect("room");
            assert_eq!((ready(&epoll, 10), ready(&epoll, 0), registration.has_bytes()), (1, 0, true));
            here.read_exact(&mut [0]).expect("there are two");
            assert_eq!(ready(&epoll, 0), 0);
        }
        there.write_all(b"c").expect("room");
        drop(registration);
        assert_eq!(ready(&epoll, 0), 0);
    }

    /// The last bytes and the end may come in one event. A store that has read the bytes must come back for the end.
    #[test]
    fn a_socket_that_has_ended_is_readable_until_its_end_is_read() {
        let epoll = Rc::new(Epoll::new().expect("a descriptor"));
        let (mut there, here) = UnixStream::pair().expect("a pair");
        let registration = epoll.add_socket(here.as_fd(), SOURCE).expect("room");
        there.write_all(b"last").expect("room");
        there.shutdown(Shutdown::Write).expect("open");
        assert_eq!(ready(&epoll, 10), 1);
        registration.mark_drained();
        assert!(registration.has_bytes());
    }
}
