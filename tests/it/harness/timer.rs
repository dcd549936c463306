//! One thread that runs short tasks at given times.
//!
//! A slow disk delays thousands of replies a second. A thread for each would take most of a core from the servers,
//! which no real disk does.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

type Task = Box<dyn FnOnce() + Send>;

/// Dropping the timer ends its thread, and drops the tasks that are not due.
pub(crate) struct Timer(Sender<(Instant, Task)>);

impl Timer {
    pub(crate) fn start() -> Timer {
        let (sender, tasks) = mpsc::channel();
        std::thread::Builder::new().name("timer".into()).spawn(move || run_tasks(&tasks)).expect("a thread");
        Timer(sender)
    }

    /// Runs a task at `time` or later. If that time has come, the caller's thread runs it.
    pub(crate) fn run_at(&self, time: Instant, task: impl FnOnce() + Send + 'static) {
        if time <= Instant::now() {
            return task();
        }
        self.0.send((time, Box::new(task))).expect("no task has panicked");
    }
}

fn run_tasks(tasks: &Receiver<(Instant, Task)>) {
    let mut waiting: BTreeMap<Instant, Vec<Task>> = BTreeMap::new();
    loop {
        while let Some(due) = waiting.first_entry().filter(|first| *first.key() <= Instant::now()) {
            due.remove().into_iter().for_each(|task| task());
        }
        let wait = waiting.keys().next().map_or(Duration::MAX, |time| time.saturating_duration_since(Instant::now()));
        match tasks.recv_timeout(wait) {
            Ok((time, task)) => waiting.entry(time).or_default().push(task),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

#[test]
fn no_task_runs_early_or_waits_for_a_later_task() {
    let (timer, start, (sender, results)) = (Timer::start(), Instant::now(), mpsc::channel());
    for millis in [3_600_000, 20, 10, 10, 0] {
        let (time, sender) = (start + Duration::from_millis(millis), sender.clone());
        timer.run_at(time, move || sender.send((time, Instant::now())).expect("the test listens"));
    }
    let next = || results.recv_timeout(Duration::from_secs(60));
    for _ in 0..4 {
        let (due, ran) = next().expect("a task runs");
        assert!(due <= ran);
    }
    drop((timer, sender));
    assert_eq!(next(), Err(RecvTimeoutError::Disconnected));
}
