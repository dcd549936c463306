//! One descriptor for an event loop: an epoll set with a client's sockets and a timer.
//!
//! The client never waits on the set. It polls the sockets themselves, and keeps the set up to date for its caller.

use super::fork_safe::ForkSafe;
use crate::core::LinkId;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

#[derive(Debug)]
pub(super) struct Descriptor {
    epoll: ForkSafe<OwnedFd>,
    timer: ForkSafe<OwnedFd>,
    /// When the timer expires, or has expired.
    expires: Option<Instant>,
    watched: BTreeMap<LinkId, EventFlags>,
}

impl Descriptor {
    pub(super) fn new() -> io::Result<Descriptor> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        epoll::add(&epoll, &timer, EventData::new_u64(0), EventFlags::IN)?;
        Ok(Descriptor {
            epoll: ForkSafe::new(epoll),
            timer: ForkSafe::new(timer),
            expires: None,
            watched: BTreeMap::new(),
        })
    }

    pub(super) fn file(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }

    /// Sets the events of a link's file that make the descriptor readable.
    pub(super) fn watch(&mut self, link: LinkId, file: BorrowedFd<'_>, events: EventFlags) -> io::Result<()> {
        let data = EventData::new_u64(link.0);
        match self.watched.get(&link) {
            Some(watched) if *watched == events => return Ok(()),
            Some(_) => epoll::modify(&self.epoll, file, data, events)?,
            None => epoll::add(&self.epoll, file, data, events)?,
        }
        self.watched.insert(link, events);
        Ok(())
    }

    pub(super) fn unwatch(&mut self, link: LinkId, file: BorrowedFd<'_>) {
        if self.watched.remove(&link).is_some() {
            // This fails only if the file is not in the set.
            let _ = epoll::delete(&self.epoll, file);
        }
    }

    /// Makes the descriptor readable at `deadline` at the latest. A timer that expires earlier is left running: most
    /// requests then need no system call here.
    pub(super) fn wake_by(&mut self, now: Instant, deadline: Option<Instant>) {
        let is_set = match self.expires {
            Some(expires) => now < expires && deadline.is_none_or(|deadline| expires <= deadline),
            None => deadline.is_none(),
        };
        if is_set {
            return;
        }

        // A time of zero stops the timer, so a deadline that has passed gets 1 ns. Setting the timer also clears an
        // earlier expiry.
        let left = deadline.map(|at| at.saturating_duration_since(now).max(Duration::from_nanos(1)));
        let it_value = left.and_then(|left| Timespec::try_from(left).ok()).unwrap_or_default();
        let time = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &time).expect("the timer and its time are valid");
        self.expires = deadline;
    }
}
