"""Runs operations for any number of threads over one C client, without a thread of its own.

Each thread submits its own request. One of those that wait is the poller: it sleeps on the client's descriptor, and
delivers all results. The others sleep until they have their result or become the poller. The lock is held only during
calls of the library, which never wait.

gevent and eventlet replace parts of `select`, `threading` and `time`, possibly after this module was imported. So their
names are looked up at each use.
"""

import os
import select
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from dkc._native import CLOSED, QUEUE_TIMEOUT, Handle, Reply, Request, lib, tags
from dkc._operations import Operation
from dkc._types import T

# The longest sleep. After it, a thread notices a closed client, room for its request, or a missing poller.
SLEEP_SECONDS_MAX = 0.1
# A poller that is absent for this long is replaced. Its thread may be in a signal handler that waits for a result.
LEASE_SECONDS = 0.3
# The pause of a thread that finds the lock taken.
LOCK_PAUSE_SECONDS = 0.0001
# The pause of a thread that cannot open a descriptor to wait on.
NO_DESCRIPTOR_PAUSE_SECONDS = 0.001
FORKED = Reply(lib.DKC_UNKNOWN, "the process was forked during this call: only the parent gets the reply")


class Call:
    """A request that a thread waits for."""

    __slots__ = ("deadline", "event", "is_submitted", "paused_until", "reply", "request", "tag", "wake")

    def __init__(self, request: Request) -> None:
        self.request = request
        self.tag = next(tags)
        self.deadline = time.monotonic() + request.timeout
        self.is_submitted = False
        # Set once the call has let others pass.
        self.paused_until = 0.0
        self.reply: Reply | None = None
        self.wake = threading.Lock()
        self.wake.acquire()
        # An eventfd that accompanies `wake`, once a greenlet has needed it.
        self.event = -1

    def notify(self) -> None:
        """Ends the thread's present or next sleep as a follower."""
        if self.wake.locked():
            self.wake.release()
            if self.event >= 0:
                os.eventfd_write(self.event, 1)

    def sleep(self) -> None:
        """Sleeps as a follower, for `SLEEP_SECONDS_MAX` at most."""
        if select.select.__module__ == "select" or type(self.wake).__module__ != "_thread":
            self.wake.acquire(timeout=SLEEP_SECONDS_MAX)
            return

        # `select` is patched but `threading` is not, so the lock would block all greenlets, including the poller.
        # The client's descriptor will not do: the poller may drain it before this greenlet is woken.
        if self.event < 0:
            try:
                self.event = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
            except OSError:
                time.sleep(NO_DESCRIPTOR_PAUSE_SECONDS)
                return
        with suppress(BlockingIOError):
            os.eventfd_read(self.event)
        if not self.wake.acquire(blocking=False):
            wait_readable(self.event)
            self.wake.acquire(blocking=False)


def wait_readable(descriptor: int) -> None:
    """Sleeps until the descriptor is readable, for `SLEEP_SECONDS_MAX` at most. It may have been closed."""
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        poll.poll(SLEEP_SECONDS_MAX * 1000)
        return

    # eventlet removes `poll`. It also refuses a second reader of a descriptor, such as a late poller's replacement.
    try:
        duplicate = os.dup(descriptor)
    except OSError:
        time.sleep(NO_DESCRIPTOR_PAUSE_SECONDS)
        return
    try:
        select.select([duplicate], [], [], SLEEP_SECONDS_MAX)
    finally:
        os.close(duplicate)


class Multiplexer:
    """The state that the threads of one process share."""

    def __init__(self, handle: Handle) -> None:
        self.pid = os.getpid()
        self._handle = handle
        # Reentrant, so that a call from a signal handler can be refused instead of blocking for ever.
        self._lock = threading.RLock()
        # The thread that took the lock last.
        self._owner = 0
        self._descriptor = -1
        self._calls: dict[int, Call] = {}
        # The calls that wait for room, the oldest first.
        self._queue: dict[int, Call] = {}
        self._poller: Call | None = None
        self._lease_end = 0.0
        self._children: dict[int, Multiplexer] = {}

    def after_fork(self) -> "Multiplexer":
        """The replacement in a forked child, which lacks the threads of this one. All its threads get the same."""
        return self._children.setdefault(os.getpid(), Multiplexer(self._handle.after_fork()))

    def call(self, request: Request) -> Reply:
        """Sends a request, and waits for its reply."""
        call = Call(request)
        try:
            self._locked(self._advance, call)
            while call.reply is None:
                if self._poller is call:
                    wait_readable(self._descriptor)
                    step = self._drain_and_advance
                else:
                    call.sleep()
                    step = self._advance
                if call.reply is None:
                    # Greenlets survive a fork. They must not take the results of the child's own calls.
                    if self.pid != os.getpid():
                        return FORKED
                    self._locked(step, call)
            return call.reply
        finally:
            if (call.tag in self._calls or call.tag in self._queue or self._poller is call) and self.pid == os.getpid():
                self._locked(self._leave, call)
            # Nobody notifies a call that has left.
            if call.event >= 0:
                os.close(call.event)

    def close(self) -> None:
        """Ends all calls, and frees the C client."""
        if not self._handle.closed:
            self._locked(self._close, None)

    def _locked(self, step: Callable[[T], None], argument: T) -> None:
        handle, thread = self._handle, threading.get_ident()
        # A thread that blocked on the lock would get it while it lacks the GIL. Then the next one would block too, and
        # so on for as long as the load lasts.
        while handle.busy and self._owner != thread:
            time.sleep(LOCK_PAUSE_SECONDS)
        with self._lock:
            if handle.busy:
                raise RuntimeError("reentrant call: a signal handler or finalizer has interrupted this client")
            try:
                if self._owner != thread:
                    if self._owner:  # Threads share this client.
                        handle.keep_gil()
                    self._owner = thread
                handle.busy = True
                if handle.interrupted and not handle.closed:
                    handle.drain(self._deliver)
                step(argument)
            finally:
                handle.busy = False

    def _advance(self, call: Call) -> None:
        """Submits the request unless that is done, and makes its thread the poller if one is needed."""
        now = time.monotonic()
        if call.reply is None and not call.is_submitted:
            self._submit(call, now)
        if call.reply is not None:
            self._leave(call)
        elif self._poller is None or self._poller is call or now > self._lease_end:
            self._poller, self._lease_end = call, now + LEASE_SECONDS

    def _drain_and_advance(self, call: Call) -> None:
        if not self._handle.closed:
            self._handle.drain(self._deliver)
        self._advance(call)

    def _submit(self, call: Call, now: float) -> None:
        if self._handle.closed:
            call.reply = CLOSED
            return
        if self._descriptor < 0:
            self._descriptor = self._handle.fileno()
        self._calls[call.tag] = call
        if now < call.paused_until:
            return
        # Backpressure is first in, first out: only the oldest waiting call is submitted.
        if next(iter(self._queue), call.tag) == call.tag:
            rejection = self._handle.submit(call.request, call.tag, call.deadline if call.paused_until else None)
            if rejection is None:  # The library has accepted the request.
                call.is_submitted = True
                self._dequeue(call)
                return
            if rejection.status == lib.DKC_WOULD_WAIT:
                call.paused_until = now + call.request.pause(call.deadline)
                self._dequeue(call)
                return
            if rejection.status != lib.DKC_FULL:
                call.reply = rejection
                return
        self._queue[call.tag] = call
        if now >= call.deadline:
            call.reply = QUEUE_TIMEOUT

    def _dequeue(self, call: Call) -> None:
        if self._queue.pop(call.tag, None):
            self._wake_queue()

    def _wake_queue(self) -> None:
        """Lets the oldest call that waits for room try again."""
        if self._queue:
            next(iter(self._queue.values())).notify()

    def _deliver(self, tag: int, reply: Reply) -> None:
        if call := self._calls.get(tag):
            call.reply = reply
            call.notify()
            del self._calls[tag]
        self._wake_queue()

    def _leave(self, call: Call) -> None:
        """Removes a call, and wakes the next poller."""
        self._dequeue(call)
        if self._calls.pop(call.tag, None) and call.reply is None and not self._handle.closed:
            # It was interrupted. Left in flight, it would be sent with the client's next call, however late that is.
            self._handle.cancel(call.tag)
            self._handle.drain(self._deliver)
        if self._poller is call or self._poller is None:
            self._poller = None
            if self._calls:
                next(iter(self._calls.values())).notify()

    def _close(self, _: None) -> None:
        if not self._handle.closed:
            for tag in self._calls:
                self._handle.cancel(tag)
            self._handle.drain(self._deliver)
            self._handle.close()


class Driver:
    """What a client shares with its namespaces."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle
        self._multiplexer = Multiplexer(handle)

    def __reduce__(self) -> tuple[type["Driver"], tuple[Handle]]:
        return Driver, (self._handle,)

    def run(self, operation: Operation[T]) -> T:
        """Runs an operation to its end."""
        multiplexer = self._current()
        try:
            request = next(operation)
            while True:
                request = operation.send(multiplexer.call(request))
        except StopIteration as end:
            result: T = end.value
            return result

    def close(self) -> None:
        """Closes the client in this process."""
        self._current().close()

    def _current(self) -> Multiplexer:
        multiplexer = self._multiplexer
        # Servers that fork in C, such as uWSGI, do not run the hooks of `os.register_at_fork`.
        if multiplexer.pid != os.getpid():
            multiplexer = self._multiplexer = multiplexer.after_fork()
        return multiplexer
