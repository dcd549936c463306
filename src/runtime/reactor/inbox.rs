//! The queue of sources that are ready for a store's driver.
//!
//! Whatever can become ready (a connection, a listener, the disk, a message from another thread) ends the driver's
//! sleep in `epoll.rs`. Only the driver reads from the sources, and it reads everything that is ready before the engine
//! decides anything. So there is one place that waits, one that reads, and one that writes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use crate::runtime::reactor::epoll::Epoll;
use crate::runtime::reactor::source::Source;

/// The sources that are ready. Each is in here about once, so the length is bounded by their number.
#[derive(Debug)]
pub struct Inbox {
    /// Connections with other nodes. They have priority.
    links: RefCell<VecDeque<Source>>,
    ready: RefCell<VecDeque<Source>>,
    /// Deferred sources, which come after all others.
    deferred: RefCell<VecDeque<Source>>,
    epoll: Rc<Epoll>,
}

impl Inbox {
    /// An empty queue.
    ///
    /// # Errors
    /// If the process cannot open another file descriptor.
    pub fn new() -> io::Result<Inbox> {
        let (links, ready, deferred) = Default::default();
        Ok(Inbox { links, ready, deferred, epoll: Rc::new(Epoll::new()?) })
    }

    /// The epoll instance.
    #[must_use]
    pub fn epoll(&self) -> &Rc<Epoll> {
        &self.epoll
    }

    /// Sleeps until something is ready or the time is over, and queues the sources that are ready.
    pub fn wait(&self, timeout: Duration) {
        self.epoll.wait(timeout, |source| self.wake(source));
    }

    /// Queues a source.
    pub fn wake(&self, source: Source) {
        let is_link = matches!(source, Source::LinkTo(_) | Source::LinkFrom(_));
        let queue = if is_link { &self.links } else { &self.ready };
        queue.borrow_mut().push_back(source);
    }

    /// Queues a source behind all others, because it has had its share.
    pub fn wake_deferred(&self, source: Source) {
        self.deferred.borrow_mut().push_back(source);
    }

    /// The next link to handle. Links come before clients: if heartbeats waited behind many clients, followers would
    /// take their leader for dead, and a leader would step down because it has no contact with a quorum.
    pub fn next_link(&self) -> Option<Source> {
        self.links.borrow_mut().pop_front()
    }

    /// The next source that is neither a link nor deferred.
    pub fn next(&self) -> Option<Source> {
        self.ready.borrow_mut().pop_front()
    }

    /// Shows the first sources that [`Inbox::next`] will return, at most this many. A lone one is not shown.
    pub fn peek(&self, count: usize, show: impl FnMut(Source)) {
        let ready = self.ready.borrow();
        ready.iter().take(if ready.len() > 1 { count } else { 0 }).copied().for_each(show);
    }

    /// The next deferred source.
    pub fn next_deferred(&self) -> Option<Source> {
        self.deferred.borrow_mut().pop_front()
    }

    /// Whether nothing is ready.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        [&self.links, &self.ready, &self.deferred].into_iter().all(|queue| queue.borrow().is_empty())
    }
}
