"""Runs operations for the tasks of an event loop over one C client. The loop watches the client's descriptor."""

import asyncio
import os
import time

from dkc._native import ABANDONED, CLOSED, QUEUE_TIMEOUT, Handle, Reply, Request, lib, tags
from dkc._operations import Operation
from dkc._types import T

# A call is gathered only while this many are in flight. A gathered call waits for the other handlers of the loop, which
# may take long. That pays only if it saves many system calls.
GATHER_FROM_CALLS = 16
MORE: int = lib.DKC_MORE_PER_CONNECTION
WOULD_WAIT: int = lib.DKC_WOULD_WAIT


class Multiplexer:
    """The state that the tasks of one event loop share."""

    def __init__(self, handle: Handle, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._handle = handle
        self._futures: dict[int, asyncio.Future[Reply]] = {}
        # Under backpressure, tasks queue for this lock. The one that has it waits for room.
        self._queue = asyncio.Lock()
        self._room = asyncio.Event()
        self._descriptor = handle.fileno()
        loop.add_reader(self._descriptor, self._drain)

    async def call(self, request: Request) -> Reply:
        """Sends a request, and waits for its reply. If the task is cancelled, a request that was submitted goes on."""
        deadline: float | None = None
        while True:
            future: asyncio.Future[Reply] = self.loop.create_future()
            if self._queue.locked() or not self._submit(request, future, deadline):
                timeout = request.timeout if deadline is None else deadline - time.monotonic()
                try:
                    await asyncio.wait_for(self._submit_when_room(request, future, deadline), timeout)
                except asyncio.TimeoutError:
                    if not future.done() and future not in self._futures.values():
                        return QUEUE_TIMEOUT
            reply = await future
            if reply.status != WOULD_WAIT:
                return reply

            # The call lets others pass. Its timeout runs meanwhile.
            deadline = deadline or time.monotonic() + request.timeout
            await asyncio.sleep(request.pause(deadline))

    def detach(self) -> None:
        """Ends all calls, and stops watching the descriptor."""
        if self._handle.is_usable:
            # This sends the gathered requests, and completes an interrupted delivery.
            self._drain()
            for tag in list(self._futures):
                self._handle.cancel(tag)
            self._drain()

        # Calls are left only if a finalizer closes the client. Another drain would free the result that is being read.
        for tag in list(self._futures):
            self._deliver(tag, ABANDONED)

        if self._descriptor >= 0 and not self.loop.is_closed():
            self.loop.remove_reader(self._descriptor)
            self._room.set()
        self._descriptor = -1

    async def _submit_when_room(self, request: Request, future: asyncio.Future[Reply], deadline: float | None) -> None:
        async with self._queue:
            while not self._submit(request, future, deadline):
                self._room.clear()
                await self._room.wait()

    def _submit(self, request: Request, future: asyncio.Future[Reply], deadline: float | None) -> bool:
        """Returns False if there is no room. Otherwise the future has its reply, or will get it."""
        if self._descriptor < 0:
            future.set_result(CLOSED)
            return True
        if self._handle.interrupted:
            self._drain()

        # A gathered request makes the descriptor readable, so the loop sends it when all tasks that are ready have run.
        # An operation may submit the same request again.
        options = request.options
        options.flags = options.flags | MORE if len(self._futures) >= GATHER_FROM_CALLS else options.flags & ~MORE

        tag = next(tags)
        rejection = self._handle.submit(request, tag, deadline)
        if rejection is None:
            self._futures[tag] = future
            if self._descriptor < 0:
                self._deliver(tag, ABANDONED)
        elif rejection.status == lib.DKC_FULL:
            return False
        else:
            future.set_result(rejection)
        return True

    def _drain(self) -> None:
        if self._descriptor < 0:
            return
        try:
            self._handle.drain(self._deliver)
        except (KeyboardInterrupt, SystemExit):
            # The loop may run again, and the descriptor does not announce the remaining results.
            if not self.loop.is_closed():
                self.loop.call_soon(self._drain)
            raise
        # There is also room without a result, if the library has found that requests wait for a fault.
        if not self.loop.is_closed():
            self._room.set()

    def _deliver(self, tag: int, reply: Reply) -> None:
        future = self._futures.get(tag)
        if future is not None and not future.done() and not self.loop.is_closed():
            future.set_result(reply)
        # This comes last, so that an interrupted delivery can be repeated.
        self._futures.pop(tag, None)


class Driver:
    """What a client shares with its namespaces. It attaches to the running event loop at the first call there."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle
        self._pid = os.getpid()
        self._multiplexer: Multiplexer | None = None

    def __reduce__(self) -> tuple[type["Driver"], tuple[Handle]]:
        return Driver, (self._handle,)

    async def run(self, operation: Operation[T]) -> T:
        """Runs an operation to its end."""
        try:
            request = next(operation)
            while True:
                multiplexer = self._attach()
                request = operation.send(await multiplexer.call(request) if multiplexer else CLOSED)
        except StopIteration as end:
            result: T = end.value
            return result

    def close(self) -> None:
        """Closes the client in this process."""
        self._detach()
        self._handle.close()

    def _attach(self) -> Multiplexer | None:
        """The multiplexer for the running loop, unless the client is closed."""
        loop = asyncio.get_running_loop()
        if self._multiplexer is None or self._multiplexer.loop is not loop or self._pid != os.getpid():
            self._detach()
            if not self._handle.closed:
                self._multiplexer = Multiplexer(self._handle, loop)
        return self._multiplexer

    def _detach(self) -> None:
        if self._pid != os.getpid():
            # The parent's loop must be left alone: its epoll set is shared with this child. If it was running,
            # its thread may have been inside the library.
            self._handle.busy = self._multiplexer is not None and self._multiplexer.loop.is_running()
            self._handle, self._pid = self._handle.after_fork(), os.getpid()
        elif self._multiplexer is not None:
            loop = self._multiplexer.loop
            if loop.is_running() and loop is not asyncio.get_running_loop():
                raise RuntimeError("the client is in use by another event loop; give each loop its own client")
            self._multiplexer.detach()
        self._multiplexer = None
