"""Runs operations for the tasks of an event loop over one C client. The loop watches the client's descriptor.

A loop that is not running may lose the client to a loop in another thread, and may start again at that very moment. So
every use of the C client holds a lock, which is otherwise never contended.
"""

import asyncio
import os
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import TypeAlias

from dkc._errors import Error
from dkc._native import ABANDONED, CLOSED, QUEUE_TIMEOUT, Handle, Reply, Request, lib, tags
from dkc._operations import Operation
from dkc._types import T

# A call is gathered only while this many are in flight. A gathered call waits for the other handlers of the loop, which
# may take long. That pays only if it saves many system calls.
GATHER_FROM_CALLS = 16
MORE: int = lib.DKC_MORE_PER_CONNECTION
WOULD_WAIT: int = lib.DKC_WOULD_WAIT
INTERRUPTED = Reply(lib.DKC_UNKNOWN, "the event loop was interrupted while it sent the request")

Future: TypeAlias = asyncio.Future[Reply]


class Multiplexer:
    """The state that the tasks of one event loop share.

    Attributes:
        loop: The loop that watches the descriptor. None after `detach`.
    """

    def __init__(self, handle: Handle, loop: asyncio.AbstractEventLoop, lock: AbstractContextManager[object]) -> None:
        self.loop: asyncio.AbstractEventLoop | None = loop
        self._handle = handle
        self._lock = lock
        self._futures: dict[int, Future] = {}
        # The calls that wait for room, the oldest first, with their deadlines.
        self._queue: OrderedDict[Future, tuple[Request, float | None]] = OrderedDict()
        self._is_released = False
        self._descriptor = handle.fileno()
        loop.add_reader(self._descriptor, self._drain)

    def begin(self, request: Request, future: Future, deadline: float | None) -> None:
        """Submits a request, or queues it. If the future is cancelled, a request that was submitted goes on."""
        if self._queue or not self._submit(request, future, deadline):
            self._queue[future] = (request, deadline)
            timeout = request.timeout if deadline is None else deadline - time.monotonic()
            timer = future.get_loop().call_later(timeout, self._expire, future)

            def end(_: Future) -> None:
                timer.cancel()
                self._expire(future)

            future.add_done_callback(end)

    def release(self) -> None:
        """Detaches once no request is in flight. Until then, the loop's reader keeps the C client alive."""
        self._is_released = True
        self._drain()

    def detach(self) -> None:
        """Ends all calls, and stops watching the descriptor. The caller holds the lock."""
        loop, self.loop = self.loop, None
        if loop is None:
            return
        if self._handle.is_usable:
            # This sends the gathered requests, and completes an interrupted delivery.
            self._handle.drain(self._deliver)
            for tag in list(self._futures):
                self._handle.cancel(tag)
            self._handle.drain(self._deliver)

        # Calls are left only if a finalizer closes the client. Another drain would free the result that is being read.
        for tag in list(self._futures):
            self._deliver(tag, ABANDONED)
        while self._queue:
            finish(self._queue.popitem(last=False)[0], CLOSED)

        with suppress(RuntimeError):  # The loop is closed.
            loop.remove_reader(self._descriptor)
            # If it has just started in another thread, it would not notice these results.
            loop.call_soon_threadsafe(self._drain)

    def _expire(self, future: Future) -> None:
        with self._lock:
            if self._queue.pop(future, None):
                finish(future, QUEUE_TIMEOUT)

    def _submit(self, request: Request, future: Future, deadline: float | None) -> bool:
        """Returns False if there is no room. Otherwise the future has its reply, or will get it."""
        if self._handle.interrupted:
            self._handle.drain(self._deliver)

        # A gathered request makes the descriptor readable, so the loop sends it when all tasks that are ready have run.
        # An operation may submit the same request again.
        options = request.options
        options.flags = options.flags | MORE if len(self._futures) >= GATHER_FROM_CALLS else options.flags & ~MORE

        tag = next(tags)
        rejection = self._handle.submit(request, tag, deadline)
        if rejection is None:
            self._futures[tag] = future
            if self.loop is None:
                self._deliver(tag, ABANDONED)
        elif rejection.status == lib.DKC_FULL:
            return False
        else:
            finish(future, rejection)
        return True

    def _submit_queued(self) -> None:
        while self._queue:
            # A call leaves the queue first, so that an interruption cannot make it count twice.
            future, call = self._queue.popitem(last=False)
            try:
                if not future.done() and not self._submit(call[0], future, call[1]):
                    self._queue[future] = call
                    self._queue.move_to_end(future, last=False)
                    return
            except Exception as error:  # An argument is invalid.
                future.set_exception(error)
            except BaseException:
                finish(future, INTERRUPTED)
                raise

    def _drain(self) -> None:
        with self._lock:
            if (loop := self.loop) is None:
                return
            try:
                self._handle.drain(self._deliver)
                # There is also room without a result, if the library has found that requests wait for a fault.
                if self._queue:
                    self._submit_queued()
            except (KeyboardInterrupt, SystemExit):
                # The loop may run again, and the descriptor does not announce the remaining results.
                loop.call_soon(self._drain)
                raise
            if self._is_released and not self._futures:
                self.detach()

    def _deliver(self, tag: int, reply: Reply) -> None:
        if (future := self._futures.get(tag)) is not None:
            finish(future, reply)
        # This comes last, so that an interrupted delivery can be repeated.
        self._futures.pop(tag, None)


def finish(future: Future, reply: Reply) -> None:
    """Gives a call its reply, unless nobody waits for it any more."""
    if not future.done() and not future.get_loop().is_closed():
        future.set_result(reply)


class Driver:
    """What a client shares with its namespaces. It attaches to the running event loop at the first call there."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle
        self._pid = os.getpid()
        # By process, because a child may inherit a lock that is held. Reentrant, because a finalizer may call `close`.
        self._locks = {self._pid: threading.RLock()}
        self._multiplexer: Multiplexer | None = None

    def __reduce__(self) -> tuple[type["Driver"], tuple[Handle]]:
        return Driver, (self._handle,)

    def __del__(self, getpid: Callable[[], int] = os.getpid) -> None:
        multiplexer = self._multiplexer
        if multiplexer is not None and (loop := multiplexer.loop) is not None and self._pid == getpid():
            with suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(multiplexer.release)

    async def run(self, operation: Operation[T]) -> T:
        """Runs an operation to its end."""
        try:
            request = next(operation)
            future = self._begin(request, None)
            while True:
                reply = await future
                if reply.status == WOULD_WAIT:
                    reply = await self._let_others_pass(request)
                request = operation.send(reply)
                future = self._continue(request, None)
        except StopIteration as end:
            result: T = end.value
            return result

    def close(self) -> None:
        """Closes the client in this process."""
        with self._lock_of(os.getpid()):
            self._detach()
            self._handle.close()

    async def _let_others_pass(self, request: Request) -> Reply:
        """Submits a request again after pauses. Its timeout runs meanwhile."""
        deadline = time.monotonic() + request.timeout
        while True:
            await asyncio.sleep(request.pause(deadline))
            reply = await self._continue(request, deadline)
            if reply.status != WOULD_WAIT:
                return reply

    def _begin(self, request: Request, deadline: float | None) -> Future:
        loop, pid = asyncio.get_running_loop(), os.getpid()
        future: Future = loop.create_future()
        with self._lock_of(pid):
            if self._multiplexer is None or self._multiplexer.loop is not loop or self._pid != pid:
                self._detach()
                if self._handle.closed:
                    future.set_result(CLOSED)
                    return future
                self._multiplexer = Multiplexer(self._handle, loop, self._lock_of(pid))
            self._multiplexer.begin(request, future, deadline)
        return future

    def _continue(self, request: Request, deadline: float | None) -> Future:
        """Like `_begin`, but an error becomes the reply. Raising it would hide that earlier requests were applied."""
        try:
            return self._begin(request, deadline)
        except (Error, RuntimeError) as error:
            future: Future = asyncio.get_running_loop().create_future()
            future.set_result(Reply(lib.DKC_FAILED, str(error)))
            return future

    def _lock_of(self, pid: int) -> AbstractContextManager[object]:
        return self._locks.get(pid) or self._locks.setdefault(pid, threading.RLock())

    def _detach(self) -> None:
        loop = None if self._multiplexer is None else self._multiplexer.loop
        if self._pid != os.getpid():
            # The parent's loop must be left alone: its epoll set is shared with this child. If a thread was using the
            # client, it may have been inside the library.
            self._handle.busy = (loop is not None and loop.is_running()) or not self._handle.is_usable
            self._handle, self._pid = self._handle.after_fork(), os.getpid()
        elif self._multiplexer is not None:
            if loop is not None and loop.is_running() and loop is not asyncio.get_running_loop():
                raise RuntimeError("the client is in use by another event loop; give each loop its own client")
            self._multiplexer.detach()
        self._multiplexer = None
