//! Keeps data up to date while a browser wants it.
//!
//! Each feed has a thread that reads its source, pauses for a second, and reads again. Requests do not change that
//! pace, so ten browsers cost the cluster as much as one. Without requests the thread ends, and closes its connections.
//! The feeds of a node are limited, and so are those of each user, so that one team cannot lock out the others. At a
//! limit, a new feed gets the thread of one that was left.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Builder, Thread};
use std::time::Duration;

use crate::runtime::admin::http::Response;
use crate::runtime::os::clock::Clock;
use crate::types::cluster::since;
use crate::types::escape::escape;
use crate::types::ids::Micros;

/// The pause between two reads of a source.
const PAUSE_MICROS: u64 = 1_000_000;
/// A feed ends when it has had no request for this long.
const IDLE_MICROS_MAX: u64 = 5_000_000;
/// It may be replaced after this time without a request. A page sends one every second.
const LEFT_MICROS: u64 = 2_000_000;
/// An older update is not served.
const AGE_MICROS_MAX: u64 = 15_000_000;

/// Maximum number of feeds of one user. All visitors without a login are one user.
const USER_FEEDS_MAX: usize = 8;

/// What a source returns: JSON, or an error message.
pub(super) type Update = Result<String, String>;

type Source = Box<dyn FnMut() -> Update + Send>;

/// Who sends a request.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Visitor {
    pub(super) user: Option<String>,
    /// A random number that a tab of a browser sends with its requests.
    pub(super) tab: Option<u32>,
}

struct Feed<K> {
    key: K,
    /// Reads the source.
    thread: Thread,
    /// The source of `key`, until the thread has taken it. Meanwhile the thread's updates belong to an earlier key.
    new_source: Option<Source>,
    requested_at: Micros,
    /// The sender of the latest request. The feed counts against the limit of that user.
    requested_by: Visitor,
    /// When the feed began, or got its latest update.
    updated_at: Micros,
    latest: Option<Update>,
}

/// A limited number of feeds, each with a key.
pub(super) struct Feeds<K> {
    clock: Clock,
    count_max: usize,
    running: Arc<Mutex<Vec<Feed<K>>>>,
}

impl<K: Eq + Send + 'static> Feeds<K> {
    pub(super) fn new(clock: Clock, count_max: usize) -> Feeds<K> {
        Feeds { clock, count_max, running: Arc::default() }
    }

    /// The latest update of a feed. If the feed does not run, starts it with the source that `open` returns.
    pub(super) fn latest<S>(&self, key: K, visitor: Visitor, open: impl FnOnce() -> S) -> Response
    where
        S: FnMut() -> Update + Send + 'static,
    {
        let now = self.clock.now();
        let mut running = lock(&self.running);
        if let Some(feed) = running.iter_mut().find(|feed| feed.key == key) {
            return feed.respond(now, visitor);
        }

        // The lock is still held, so the feed is entered before its thread looks for it.
        let has_user_room = running.iter().filter(|feed| feed.is_of(&visitor)).count() < USER_FEEDS_MAX;
        let thread = if has_user_room && running.len() < self.count_max {
            let (clock, shared) = (self.clock, Arc::clone(&self.running));
            match Builder::new().name("console".into()).spawn(move || read_until_idle(&shared, clock)) {
                Ok(handle) => handle.thread().clone(),
                Err(error) => return unavailable(&format!("cannot start a thread: {error}")),
            }
        } else if let Some(position) = find_left(&running, now, &visitor, has_user_room) {
            let thread = running.swap_remove(position).thread;
            thread.unpark();
            thread
        } else if has_user_room {
            return unavailable(&format!("this node already serves {} other views; try again later", self.count_max));
        } else {
            let who = if visitor.user.is_some() { "this user has" } else { "visitors without a login have" };
            return unavailable(&format!("{who} {USER_FEEDS_MAX} other views open on this node; close one of them"));
        };
        let mut feed = Feed::new(key, thread, Box::new(open()), now);
        let response = feed.respond(now, visitor);
        running.push(feed);
        response
    }
}

/// A feed that nobody seems to want any more: this tab has gone on to another one, or its requests have stopped. A user
/// without room can only replace one of its own.
fn find_left<K>(running: &[Feed<K>], now: Micros, visitor: &Visitor, has_user_room: bool) -> Option<usize> {
    let was_left = |feed: &Feed<K>| {
        (visitor.tab.is_some() && feed.requested_by == *visitor) || since(now, feed.requested_at) > LEFT_MICROS
    };
    let may_replace = |at: &usize| was_left(&running[*at]) && (has_user_room || running[*at].is_of(visitor));
    (0..running.len()).filter(may_replace).min_by_key(|at| running[*at].requested_at)
}

/// Reads the source of this thread's feed, until that has had no request for a while.
fn read_until_idle<K>(running: &Mutex<Vec<Feed<K>>>, clock: Clock) {
    let is_own = |feed: &Feed<K>| feed.thread.id() == thread::current().id();
    let mut source = None;
    loop {
        let new_source = {
            let mut running = lock(running);
            let Some(position) = running.iter().position(is_own) else { return };
            if running[position].is_idle(clock.now()) {
                running.swap_remove(position);
                return;
            }
            running[position].new_source.take()
        };
        source = new_source.or(source);

        let update = source.as_mut().map(|read| read());
        if let Some(feed) = lock(running).iter_mut().find(|feed| is_own(feed) && feed.new_source.is_none()) {
            feed.updated_at = clock.now();
            feed.latest = update;
        }

        // A source can leave an unpark token behind, as `thread::scope` does. Only a new source ends the pause early.
        let until = clock.now().plus(PAUSE_MICROS);
        while clock.now() < until && !lock(running).iter().any(|feed| is_own(feed) && feed.new_source.is_some()) {
            thread::park_timeout(Duration::from_micros(since(until, clock.now())));
        }
    }
}

impl<K> Feed<K> {
    fn new(key: K, thread: Thread, source: Source, now: Micros) -> Feed<K> {
        let (new_source, requested_by) = (Some(source), Visitor::default());
        Feed { key, thread, new_source, requested_at: now, requested_by, updated_at: now, latest: None }
    }

    fn is_of(&self, visitor: &Visitor) -> bool {
        self.requested_by.user == visitor.user
    }

    fn is_idle(&self, now: Micros) -> bool {
        since(now, self.requested_at) > IDLE_MICROS_MAX
    }

    fn respond(&mut self, now: Micros, visitor: Visitor) -> Response {
        self.requested_at = now;
        self.requested_by = visitor;
        match &self.latest {
            // A DNS lookup has no timeout.
            _ if since(now, self.updated_at) > AGE_MICROS_MAX => unavailable("reading from the cluster takes too long"),
            Some(Ok(json)) => Response::json(json.clone()),
            Some(Err(reason)) => unavailable(reason),
            None => Response::text(202, "no data yet; try again\n".into()),
        }
    }
}

fn unavailable(reason: &str) -> Response {
    Response::text(503, escape(reason.as_bytes()) + "\n")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use crate::runtime::admin::console::feed::*;

    fn visitor(user: &str, tab: Option<u32>) -> Visitor {
        Visitor { user: Some(user.to_owned()), tab }
    }

    fn feed(requested_at: u64, tab: Option<u32>) -> Feed<()> {
        let mut feed = Feed::new((), thread::current(), Box::new(|| Ok(String::new())), Micros(0));
        feed.respond(Micros(requested_at), visitor("web", tab));
        feed
    }

    #[test]
    fn requests_share_a_limited_number_of_sources_and_never_wait_for_them() {
        let (feeds, mut opened, mut releases) = (Feeds::new(Clock::start(), 2), Vec::new(), Vec::new());
        let mut request = |key: u8| {
            let open = || {
                let (release, released) = mpsc::channel::<String>();
                opened.push(key);
                releases.push(release);
                move || released.recv().map_err(|error| error.to_string())
            };
            feeds.latest(key, visitor("web", Some(7)), open).code
        };
        assert_eq!([1, 1, 2, 1, 2, 3].map(&mut request), [202; 6]);
        assert_eq!((opened, lock(&feeds.running).len()), (vec![1, 2, 3], 2));
    }

    #[test]
    fn a_source_that_leaves_an_unpark_token_does_not_shorten_the_pause() {
        let (clock, (read, reads)) = (Clock::start(), mpsc::channel());
        let source = move || {
            thread::current().unpark();
            read.send(clock.now()).map(|()| String::new()).map_err(|error| error.to_string())
        };
        Feeds::new(clock, 1).latest((), Visitor::default(), || source);
        let [first, second] = [(); 2].map(|()| reads.recv().expect("it is read until the feed is idle"));
        assert!(since(second, first) >= PAUSE_MICROS);
    }

    #[test]
    fn a_feed_that_takes_over_a_thread_never_serves_the_update_of_the_earlier_one() {
        let feeds = Feeds::new(Clock::start(), 1);
        let (began, begins) = mpsc::channel();
        let start = |key: u8| {
            let ((release, released), began) = (mpsc::channel::<String>(), began.clone());
            let read = move || {
                began.send(thread::current().id()).map_err(|error| error.to_string())?;
                released.recv().map_err(|error| error.to_string())
            };
            feeds.latest(key, visitor("web", Some(7)), || read);
            release
        };
        let first = start(1);
        let thread = begins.recv().expect("the first source is read");
        let _second = start(2);
        first.send("of the first".into()).expect("it waits");
        assert_eq!(begins.recv(), Ok(thread));
        assert_eq!(lock(&feeds.running)[0].latest, None);
    }

    #[test]
    fn only_a_feed_that_was_left_is_replaced() {
        let running = [feed(30, Some(1)), feed(20, Some(1)), feed(10, Some(2)), feed(15, None)];
        let left = |now, tab| find_left(&running, Micros(now), &visitor("web", tab), false);
        assert_eq!([None, Some(1), Some(3)].map(|tab| left(10 + LEFT_MICROS, tab)), [None, Some(1), None]);
        assert_eq!(left(11 + LEFT_MICROS, Some(3)), Some(2));

        // Another user gets one only once its requests have stopped, and only below its own limit.
        let left = |now, has_room| find_left(&running, Micros(now), &visitor("shop", Some(1)), has_room);
        assert_eq!(
            [left(30, true), left(11 + LEFT_MICROS, false), left(11 + LEFT_MICROS, true)],
            [None, None, Some(2)]
        );
    }

    #[test]
    fn a_user_with_all_its_views_open_locks_out_nobody_else() {
        let feeds = Feeds::new(Clock::start(), USER_FEEDS_MAX + 1);
        let request = |key: usize, user| {
            // However slow the machine is, no feed seems to have been left.
            lock(&feeds.running).iter_mut().for_each(|feed| feed.requested_at = Micros(u64::MAX));
            feeds.latest(key, visitor(user, None), || || Ok(String::new()))
        };
        assert!((0..USER_FEEDS_MAX).all(|key| request(key, "web").code == 202));
        assert_eq!(request(100, "web").body, "this user has 8 other views open on this node; close one of them\n");
        assert_eq!(request(101, "shop").code, 202);
        assert_eq!(request(102, "shop").body, "this node already serves 9 other views; try again later\n");
    }

    #[test]
    fn a_feed_serves_no_old_update_and_ends_without_requests() {
        let mut feed = Feed { latest: Some(Ok("{}".into())), ..feed(0, None) };
        let mut code_at = |micros| feed.respond(Micros(micros), Visitor::default()).code;
        assert_eq!([code_at(AGE_MICROS_MAX), code_at(AGE_MICROS_MAX + 1)], [200, 503]);
        let idle_at = AGE_MICROS_MAX + 1 + IDLE_MICROS_MAX;
        assert_eq!([idle_at, idle_at + 1].map(|now| feed.is_idle(Micros(now))), [false, true]);
    }
}
