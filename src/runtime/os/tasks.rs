//! The background executor: one executor for the work of a node that is no store's, such as the admin port and
//! scrubbing. Its tasks share one thread, so none of them may block. It is glommio's, or tokio's without io_uring.
//! Only this file and `task_io.rs` know which.
//!
//! This file works around four faults of glommio:
//!
//! - **Late wake-ups.** Its loop can go to sleep although a task is ready: when a completion that no task waits for
//!   arrives just before the tasks are run. The task then waits for the next event, which may never come. A timer is no
//!   cure, because the task that sets it again can be the one that waits. So a heartbeat thread wakes the executor.
//! - **Wakers on other threads.** Dropping one races with the end of its task. So other threads get only the waker of
//!   the root task, which never ends, and which passes the wake-up on ([`Replies`]).
//! - **`DmaFile::open` panics** if the file is removed meanwhile, or if /sys is incomplete. So it gets open files.
//! - **Each poll of a timer adds another timer** in glommio-ng. At 257 timers the executor changes to a timing wheel,
//!   and steps through every millisecond since its start. So a timer is polled only to set it, and when it is due.
//!
//! The executor looks for I/O only when no task is ready. So a task with much to do must [`sleep`], not just yield.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{self, Sender, TryRecvError};
use std::task::{Poll, Waker};
use std::thread::Builder;
use std::time::{Duration, Instant};

use futures_lite::future;

use crate::runtime::os::executors::{self, IoMode};

/// The interval of the heartbeat, which is the longest delay of a wake-up.
const HEARTBEAT: Duration = Duration::from_millis(250);
/// A timer of glommio may fire this much too early. Then it has to be set again.
const TIMER_SLACK: Duration = Duration::from_millis(1);

/// Starts the executor, which runs until the process ends. `start` is called on its thread, and [`spawn`]s the tasks.
///
/// # Errors
/// If the executor or one of its threads cannot be started.
pub fn start_executor(mode: IoMode, start: impl FnOnce(Replies) + Send + 'static) -> io::Result<()> {
    start_with_preemption(mode, executors::PREEMPT_AFTER, start)
}

/// Starts the thread of the executor, waits until it runs, and then starts the heartbeat. See the module for the root
/// task and the heartbeat.
fn start_with_preemption(
    mode: IoMode,
    preempt_after: Duration,
    start: impl FnOnce(Replies) + Send + 'static,
) -> io::Result<()> {
    let (started, result) = mpsc::channel();
    Builder::new().name("background".into()).spawn(move || {
        // The receiver waits for one message, so sending cannot fail.
        let failed = started.clone();
        let root_task = async move {
            let root = Arc::new(poll_fn(|context| Poll::Ready(context.waker().clone())).await);
            let _ = started.send(Ok(Arc::clone(&root)));
            let replies = Replies { root, waiting: Rc::default() };
            start(replies.clone());

            // The root task never ends. Whenever it is woken, it wakes the tasks that wait for a reply.
            poll_fn(|_| {
                replies.waiting.take().into_iter().for_each(Waker::wake);
                Poll::<()>::Pending
            })
            .await;
        };

        if let Err(error) = run_executor(mode, preempt_after, root_task) {
            let _ = failed.send(Err(error));
        }
    })?;

    let root = result.recv().map_err(io::Error::other)??;
    Builder::new().name("heartbeat".into()).spawn(move || {
        loop {
            std::thread::sleep(HEARTBEAT);
            root.wake_by_ref();
        }
    })?;
    Ok(())
}

fn run_executor(
    mode: IoMode,
    preempt_after: Duration,
    root_task: impl Future<Output = ()> + 'static,
) -> io::Result<()> {
    if let Some(executor) = executors::executor(mode, preempt_after)? {
        executor.run(root_task);
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build()?;
    let tasks = tokio::task::LocalSet::new();
    // As the future of `block_on`, the root would be polled whenever a task runs, and would wake that task again.
    tasks.spawn_local(root_task);
    runtime.block_on(tasks);
    Ok(())
}

pub(super) fn is_on_tokio() -> bool {
    tokio::runtime::Handle::try_current().is_ok()
}

/// Makes channels by which other threads reply to tasks.
#[derive(Clone, Debug)]
pub struct Replies {
    root: Arc<Waker>,
    /// The tasks that wait for a reply. Each reply and each heartbeat wakes them all: they are few.
    waiting: Rc<RefCell<Vec<Waker>>>,
}

/// Where another thread sends its reply to a task.
#[derive(Debug)]
pub struct ReplyTo<T> {
    sender: Sender<T>,
    root: Arc<Waker>,
}

impl Replies {
    /// A channel for one reply. The future yields `None` if the sending end is dropped without a reply.
    pub fn channel<T>(&self) -> (ReplyTo<T>, impl Future<Output = Option<T>> + use<T>) {
        let (sender, receiver) = mpsc::channel();
        let waiting = Rc::clone(&self.waiting);
        let reply = poll_fn(move |context| match receiver.try_recv() {
            Err(TryRecvError::Empty) => {
                waiting.borrow_mut().push(context.waker().clone());
                Poll::Pending
            }
            received => Poll::Ready(received.ok()),
        });
        (ReplyTo { sender, root: Arc::clone(&self.root) }, reply)
    }
}

impl<T> ReplyTo<T> {
    /// Sends the reply. It is dropped if the task has stopped waiting.
    pub fn send(&self, reply: T) {
        if self.sender.send(reply).is_ok() {
            self.root.wake_by_ref();
        }
    }

    /// One that wakes no task.
    #[cfg(test)]
    pub(crate) fn channel_only(sender: Sender<T>) -> ReplyTo<T> {
        ReplyTo { sender, root: Arc::new(Waker::noop().clone()) }
    }
}

/// Runs a task until it ends.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    match is_on_tokio() {
        true => drop(tokio::task::spawn_local(task)),
        false => drop(glommio::spawn_local(task).detach()),
    }
}

/// Cancels its task when it is dropped.
#[derive(Debug)]
pub struct TaskGuard {
    _cancel: tokio::sync::oneshot::Sender<()>,
}

/// Runs a task until it ends, or the guard is dropped.
#[must_use]
pub fn spawn_guarded(task: impl Future<Output = ()> + 'static) -> TaskGuard {
    let (_cancel, cancelled) = tokio::sync::oneshot::channel();
    spawn(future::or(async { cancelled.await.unwrap_or_default() }, task));
    TaskGuard { _cancel }
}

/// Lets the other tasks run for this time.
pub async fn sleep(micros: u64) {
    let time = Duration::from_micros(micros);
    match is_on_tokio() {
        true => tokio::time::sleep(time).await,
        false => sleep_on_glommio(time).await,
    }
}

/// Keeps one timer, however often it is polled. No future here moves to another task, so the first waker stays valid.
async fn sleep_on_glommio(time: Duration) {
    let began = Instant::now();
    let mut timer = glommio::timer::Timer::new(time);
    let mut is_set = false;
    poll_fn(|context| match std::mem::replace(&mut is_set, true) && began.elapsed() + TIMER_SLACK < time {
        true => Poll::Pending,
        false => Pin::new(&mut timer).poll(context).map(drop),
    })
    .await;
}

/// The result of `work`, or `None` if it takes longer than this. Work that is complete counts even if no time is left.
pub async fn timeout<T>(micros: u64, work: impl Future<Output = Option<T>>) -> Option<T> {
    let expired = async {
        sleep(micros).await;
        None
    };
    future::or(work, expired).await
}

/// Runs a call that may block on the executor's helper thread.
pub async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    match is_on_tokio() {
        true => tokio::task::spawn_blocking(call).await.expect("nothing cancels it, and a panic ends the process"),
        false => glommio::executor().spawn_blocking(call).await,
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::tasks::*;

    /// Only ends a test that hangs.
    const PATIENCE: Duration = Duration::from_secs(60);

    /// With so short a timer, glommio's loop sleeps beside a ready task about once in 10,000 wake-ups on a busy machine.
    const PREEMPT_AFTER: Duration = Duration::from_micros(300);

    /// Runs a task on a new executor of each kind, and returns the result, which must be the same.
    fn run<T: PartialEq + Send + 'static>(task: impl AsyncFnOnce(Replies) -> T + Clone + Send + 'static) -> T {
        let [first, second] = [(IoMode::Auto, task.clone()), (IoMode::Threads, task)].map(|(mode, task)| {
            let (done, result) = mpsc::channel();
            let start = move |replies| spawn(async move { drop(done.send(task(replies).await)) });
            start_with_preemption(mode, PREEMPT_AFTER, start).expect("it starts");
            result.recv_timeout(PATIENCE).expect("a task was not woken")
        });
        assert!(first == second, "the executors differ");
        first
    }

    /// Dropping the sender wakes no task, and no timer or I/O is pending: only the heartbeat ends the sleep.
    #[test]
    fn the_heartbeat_runs_a_task_whose_wake_up_is_lost() {
        let reply = run(async |replies| {
            let (reply_to, mut reply) = replies.channel::<()>();
            assert_eq!(future::poll_once(&mut reply).await, None);
            spawn(async move {
                sleep(1_000).await;
                drop(reply_to);
            });
            reply.await
        });
        assert_eq!(reply, None);
    }

    /// Replies race with timers, whose completions can make glommio sleep while a task is ready.
    #[test]
    fn no_reply_is_left_with_a_sleeping_executor() {
        const ROUNDS: u64 = 4_000;
        let (requests, received) = mpsc::channel::<(u64, ReplyTo<u64>)>();
        std::thread::spawn(move || received.iter().for_each(|(round, reply_to)| reply_to.send(round)));
        let replied = run(async move |replies| {
            let mut replied = Vec::new();
            for round in 0..ROUNDS {
                let (reply_to, mut reply) = replies.channel();
                requests.send((round, reply_to)).expect("the thread listens");
                replied.push(match timeout(round % 100, &mut reply).await {
                    None => reply.await,
                    in_time => in_time,
                });
            }
            replied
        });
        assert!(replied.into_iter().eq((0..ROUNDS).map(Some)));
    }

    #[test]
    fn a_sleep_that_is_polled_often_keeps_one_timer() {
        struct Unused;
        impl std::task::Wake for Unused {
            fn wake(self: Arc<Self>) {
                unreachable!("the sleep is dropped before it ends");
            }
        }

        // Each timer holds a clone of the waker.
        let timers = run(async |_| {
            let task = Arc::new(Unused);
            let mut sleeping = Box::pin(sleep(3_600_000_000));
            for _ in 0..100 {
                let waker = Waker::from(Arc::clone(&task));
                assert!(sleeping.as_mut().poll(&mut std::task::Context::from_waker(&waker)).is_pending());
            }
            Arc::strong_count(&task) - 1
        });
        assert_eq!(timers, 1);
    }

    #[test]
    fn a_timeout_ends_only_work_that_waits() {
        let results = run(async |_| [timeout(0, async { Some(1) }).await, timeout(1_000, future::pending()).await]);
        assert_eq!(results, [Some(1), None]);
    }
}
