//! Keeps data up to date while a browser wants it.
//!
//! Each feed has a thread that reads its source, pauses for a second, and reads again. Requests do not change that
//! pace, so ten browsers cost the cluster as much as one. Without requests the thread ends, and closes its connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, sleep};
use std::time::Duration;

use crate::runtime::admin::http::Response;
use crate::runtime::os::clock::Clock;
use crate::types::cluster::since;
use crate::types::escape::escape;
use crate::types::ids::Micros;

/// The pause between two reads of a source.
const PAUSE: Duration = Duration::from_secs(1);
/// A feed ends when it has had no request for this long.
const IDLE_MICROS_MAX: u64 = 5_000_000;
/// An older update is not served.
const AGE_MICROS_MAX: u64 = 15_000_000;

/// What a source returns: JSON, or an error message.
pub(super) type Update = Result<String, String>;

struct Feed {
    requested_at: Micros,
    /// When the feed began, or got its latest update.
    updated_at: Micros,
    latest: Option<Update>,
}

/// A limited number of feeds, each with a key.
pub(super) struct Feeds<K> {
    clock: Clock,
    count_max: usize,
    running: Arc<Mutex<BTreeMap<K, Feed>>>,
}

impl<K: Copy + Ord + Send + 'static> Feeds<K> {
    pub(super) fn new(clock: Clock, count_max: usize) -> Feeds<K> {
        Feeds { clock, count_max, running: Arc::default() }
    }

    /// The latest update of a feed. If the feed does not run, starts it with the source that `open` returns.
    pub(super) fn latest<S>(&self, key: K, open: impl FnOnce() -> S) -> Response
    where
        S: FnMut() -> Update + Send + 'static,
    {
        let now = self.clock.now();
        let mut running = lock(&self.running);
        if let Some(feed) = running.get_mut(&key) {
            return feed.respond(now);
        }
        if running.len() >= self.count_max {
            return unavailable(&format!("this node already serves {} other views; use another node", self.count_max));
        }

        // The thread reads the source until nobody requests the feed any more.
        let clock = self.clock;
        let shared = Arc::clone(&self.running);
        let mut source = open();
        let run = move || {
            loop {
                let update = source();
                lock(&shared).entry(key).and_modify(|feed| {
                    feed.updated_at = clock.now();
                    feed.latest = Some(update);
                });
                sleep(PAUSE);
                if end_if_idle(&mut lock(&shared), &key, clock.now()) {
                    return;
                }
            }
        };

        // The lock is still held, so the feed is entered before the thread can store its first update.
        match Builder::new().name("console".into()).spawn(run) {
            Ok(_) => {
                running.entry(key).or_insert(Feed { requested_at: now, updated_at: now, latest: None }).respond(now)
            }
            Err(error) => unavailable(&format!("cannot start a thread: {error}")),
        }
    }
}

impl Feed {
    fn respond(&mut self, now: Micros) -> Response {
        self.requested_at = now;
        match &self.latest {
            // A DNS lookup has no timeout.
            _ if since(now, self.updated_at) > AGE_MICROS_MAX => unavailable("reading from the cluster takes too long"),
            Some(Ok(json)) => Response::json(json.clone()),
            Some(Err(reason)) => unavailable(reason),
            None => Response::text(202, "no data yet; try again\n".into()),
        }
    }
}

/// Removes a feed that has had no requests. Returns whether it is gone.
fn end_if_idle<K: Ord>(running: &mut BTreeMap<K, Feed>, key: &K, now: Micros) -> bool {
    let is_idle = running.get(key).is_none_or(|feed| since(now, feed.requested_at) > IDLE_MICROS_MAX);
    if is_idle {
        running.remove(key);
    }
    is_idle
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
            feeds.latest(key, open).code
        };
        assert_eq!([1, 1, 2, 1, 2, 3].map(&mut request), [202, 202, 202, 202, 202, 503]);
        assert_eq!(opened, [1, 2]);
    }

    #[test]
    fn a_feed_serves_no_old_update_and_ends_without_requests() {
        let feed = Feed { requested_at: Micros(0), updated_at: Micros(0), latest: Some(Ok("{}".into())) };
        let mut running = BTreeMap::from([((), feed)]);
        let mut code_at = |micros| running.get_mut(&()).expect("it runs").respond(Micros(micros)).code;
        assert_eq!([code_at(AGE_MICROS_MAX), code_at(AGE_MICROS_MAX + 1)], [200, 503]);
        let idle_at = AGE_MICROS_MAX + 1 + IDLE_MICROS_MAX;
        assert!(!end_if_idle(&mut running, &(), Micros(idle_at)));
        assert!(end_if_idle(&mut running, &(), Micros(idle_at + 1)) && running.is_empty());
    }
}
