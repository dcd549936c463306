//! Redis clients with one command in flight each. Unlike native clients, they hide no error by a retry.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::report::{Report, figure};
use super::site::{Redis, Site};

const CLIENTS: usize = 12;
/// Each client takes this many keys in turn, so that it meets all leaders.
const KEYS: usize = 32;
/// The pause between a reply and the next command.
const PAUSE: Duration = Duration::from_millis(5);

/// Gives each client keys of its own.
static NEXT_CLIENT: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Incr,
    Get,
    Top,
}

pub(super) struct LightClients {
    /// The clients stop when this is dropped.
    running: Arc<()>,
    threads: Vec<JoinHandle<Replies>>,
}

/// The replies that clients got.
#[derive(Default)]
pub(super) struct Replies {
    /// For each success, the time since the first attempt. Sorted.
    waits: Vec<Duration>,
    /// The longest wait, also of those that never ended.
    pub(super) longest_wait: Duration,
    /// The number of errors, by their first word.
    pub(super) errors: BTreeMap<String, u64>,
    /// Counts that show a lost or doubled increment.
    wrong_counts: u64,
}

impl LightClients {
    /// Starts clients that increment, spread over these nodes.
    pub(super) fn start(site: &Site, nodes: &[usize]) -> LightClients {
        LightClients::start_with(site, nodes, Command::Incr, CLIENTS)
    }

    pub(super) fn start_with(site: &Site, nodes: &[usize], command: Command, clients: usize) -> LightClients {
        let running = Arc::new(());
        let start = |&node: &usize| {
            let redis = site.redis(node);
            let running = Arc::downgrade(&running);
            std::thread::spawn(move || send(redis, command, &running))
        };
        LightClients { threads: nodes.iter().cycle().take(clients).map(start).collect(), running }
    }

    /// Lets the clients go on for this long, and waits for their last replies.
    pub(super) fn stop_after(self, time: Duration) -> Replies {
        std::thread::sleep(time);
        self.stop()
    }

    pub(super) fn stop(self) -> Replies {
        drop(self.running);
        self.threads.into_iter().map(|thread| thread.join().expect("the connection stays open")).collect()
    }
}

/// After an error the client stays with its key, so its wait is as long as the outage of that shard.
fn send(mut redis: Redis, command: Command, running: &Weak<()>) -> Replies {
    let (client, mut replies) = (NEXT_CLIENT.fetch_add(1, Ordering::SeqCst), Replies::default());
    let (mut counted, mut unknown, mut first_attempt) = ([0; KEYS], [0; KEYS], None);
    while running.strong_count() > 0 {
        let (key, since) = (replies.waits.len() % KEYS, *first_attempt.get_or_insert_with(Instant::now));
        let reply = redis(&match command {
            Command::Incr => format!("INCR light-{client}-{key}"),
            Command::Get => format!("GET light-{client}-{key}"),
            Command::Top => "DKC.TOP 10".to_owned(),
        });
        replies.longest_wait = replies.longest_wait.max(since.elapsed());
        if let Some(code) = reply.strip_prefix('-').and_then(|error| error.split(' ').next()) {
            *replies.errors.entry(code.to_owned()).or_default() += 1;
            unknown[key] += u64::from(code == "UNKNOWN");
        } else {
            replies.waits.push(since.elapsed());
            first_attempt = None;
            if command == Command::Incr {
                counted[key] += 1;
                let possible = counted[key]..=counted[key] + unknown[key];
                replies.wrong_counts += u64::from(!reply[1..].parse().is_ok_and(|count| possible.contains(&count)));
            }
        }
        std::thread::sleep(PAUSE);
    }
    replies
}

impl FromIterator<Replies> for Replies {
    fn from_iter<I: IntoIterator<Item = Replies>>(parts: I) -> Replies {
        let mut all = Replies::default();
        for part in parts {
            all.waits.extend(part.waits);
            all.longest_wait = all.longest_wait.max(part.longest_wait);
            all.wrong_counts += part.wrong_counts;
            part.errors.into_iter().for_each(|(code, count)| *all.errors.entry(code).or_default() += count);
        }
        all.waits.sort_unstable();
        all
    }
}

impl Replies {
    pub(super) fn percentile(&self, percent: usize) -> Duration {
        self.waits.get(self.waits.len() * percent / 100).copied().unwrap_or_default()
    }

    pub(super) fn check_no_error(&self, report: &mut Report) {
        self.check_errors(report, &[]);
    }

    /// Checks that the clients were served, with right counts, and got only errors with these codes.
    pub(super) fn check_errors(&self, report: &mut Report, allowed: &[&str]) {
        let is_met = !self.waits.is_empty() && self.errors.keys().all(|code| allowed.contains(&code.as_str()));
        let errors = if self.errors.is_empty() { "none".to_owned() } else { format!("{:?}", self.errors) };
        report.check("Redis clients: errors", format!("{errors} beside {} successes", self.waits.len()), is_met);
        report.at_most("Redis clients: wrong counts", self.wrong_counts, 0);
        let waits = [self.percentile(50), self.percentile(99), self.longest_wait];
        figure("Redis clients: median, p99 and longest wait", format!("{waits:.1?}"));
    }
}
