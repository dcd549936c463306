//! Clients that increment keys at a fixed rate while something happens to the cluster.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::harness::cluster::Cluster;
use crate::harness::server::TEST_TIMEOUT;

/// The number of clients, each with a key of its own.
pub(crate) const KEYS: usize = 24;
/// The pause between two increments of a key.
const EVERY: Duration = Duration::from_millis(5);
/// After this time a fault no longer delays any client.
const AFTERWARDS: Duration = Duration::from_millis(700);

/// Clients that increment one key each, and check the new count every time.
pub(crate) struct Writers {
    stop: Arc<AtomicBool>,
    /// The pause between two increments of a key now, microseconds.
    every_micros: Arc<AtomicU64>,
    /// When each key was answered.
    answered: Arc<Mutex<Vec<Vec<Instant>>>>,
    /// How long each answer took.
    latencies: Arc<Mutex<Vec<Duration>>>,
    threads: Vec<JoinHandle<()>>,
}

/// What the clients noticed while something happened.
pub(crate) struct Noticed {
    /// How long it took.
    pub(crate) took: Duration,
    /// Number of increments that were answered.
    pub(crate) answers: usize,
    /// The 99th percentile of their latencies.
    pub(crate) p99: Duration,
    /// The longest time without an answer for any key.
    pub(crate) longest_silence: Duration,
}

impl Writers {
    pub(crate) fn start(cluster: &Cluster) -> Writers {
        let (stop, answered) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(vec![Vec::new(); KEYS])));
        let latencies = Arc::new(Mutex::new(Vec::new()));
        let every_micros = Arc::new(AtomicU64::new(EVERY.as_micros() as u64));
        let write = |number: usize| {
            let (mut client, stop, answered) = (cluster.client(TEST_TIMEOUT), Arc::clone(&stop), Arc::clone(&answered));
            let (latencies, every_micros) = (Arc::clone(&latencies), Arc::clone(&every_micros));
            move || {
                let (key, mut count, mut due) = (format!("key-{number}"), 0, Instant::now());
                while !stop.load(Ordering::SeqCst) {
                    count += 1;
                    let asked = Instant::now();
                    assert_eq!(client.increment(&key, 1), Ok(count), "each once, and in order");
                    latencies.lock().unwrap().push(asked.elapsed());
                    answered.lock().unwrap()[number].push(Instant::now());
                    due = asked.max(due + Duration::from_micros(every_micros.load(Ordering::SeqCst)));
                    std::thread::sleep(due.saturating_duration_since(Instant::now()));
                }
            }
        };
        let threads = (0..KEYS).map(|number| std::thread::spawn(write(number))).collect();
        Writers { stop, every_micros, answered, latencies, threads }
    }

    /// The longest time without an answer for any key, from the fault until all keys are answered again.
    #[allow(dead_code, reason = "only tests/quick uses it")]
    pub(crate) fn longest_wait(&self, happens: impl FnOnce()) -> Duration {
        // A wait is the time between two answers. In a new cluster the first answer may come only after the fault.
        self.await_answers_after(Instant::now());
        let forget = |times: &mut Vec<Instant>| drop(times.drain(..times.len().saturating_sub(1)));
        self.answered.lock().unwrap().iter_mut().for_each(forget);
        std::thread::sleep(10 * EVERY);

        happens();
        std::thread::sleep(AFTERWARDS);
        self.await_answers_after(Instant::now());

        let longest = |times: &Vec<Instant>| times.windows(2).map(|pair| pair[1] - pair[0]).max();
        let longest: Vec<_> = self.answered.lock().unwrap().iter().map(longest).collect();
        longest.into_iter().flatten().max().expect("there were answers before")
    }

    /// Waits until every key has an answer that is later than `since`.
    fn await_answers_after(&self, since: Instant) {
        let is_answered = |times: &Vec<Instant>| times.last().is_some_and(|last| *last > since);
        while !self.answered.lock().unwrap().iter().all(is_answered) {
            assert!(
                since.elapsed() < TEST_TIMEOUT && !self.threads.iter().any(JoinHandle::is_finished),
                "a key is not answered"
            );
            std::thread::sleep(EVERY);
        }
    }

    /// Measures for so long how many increments all clients together can send, and lets them go on at a third of that.
    pub(crate) fn slow_down_to_a_third(&self, measures: Duration) {
        self.every_micros.store(0, Ordering::SeqCst);
        let full = self.watch(|| std::thread::sleep(measures));
        let each = full.took / (full.answers / KEYS).max(1) as u32;
        self.every_micros.store(3 * each.as_micros() as u64, Ordering::SeqCst);
    }

    /// Lets something happen, and returns what the clients noticed meanwhile.
    pub(crate) fn watch(&self, happens: impl FnOnce()) -> Noticed {
        self.latencies.lock().unwrap().clear();
        let begun = Instant::now();
        happens();
        let took = begun.elapsed();
        let mut times = std::mem::take(&mut *self.latencies.lock().unwrap());
        times.sort_unstable();
        let p99 = times.get(times.len() * 99 / 100).copied().unwrap_or_default();
        Noticed { took, answers: times.len(), p99, longest_silence: self.longest_silence(begun) }
    }

    /// The longest time without an answer for any key since `begun`. Some may wait for one now.
    fn longest_silence(&self, begun: Instant) -> Duration {
        let answered = self.answered.lock().unwrap();
        let silences = answered.iter().flat_map(|times| {
            let recent = times.windows(2).rev().take_while(move |pair| pair[1] > begun);
            recent.map(|pair| pair[1] - pair[0]).chain(times.last().map(Instant::elapsed))
        });
        silences.max().unwrap_or_default()
    }

    pub(crate) fn finish(self) {
        self.stop.store(true, Ordering::SeqCst);
        self.threads.into_iter().for_each(|writer| writer.join().expect("every increment is counted"));
    }
}
