"""The threads of a client. Log handlers and token functions never run on its event loop."""

import asyncio
import concurrent.futures
import contextlib
import logging
import os
import queue
import sys
import threading
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from typing import Any, TypeVar

from ._errors import ClosedError

T = TypeVar("T")

MAX_WARNINGS = 100
MAX_WARNING_LENGTH = 2000
LOG_FLUSH_TIMEOUT = 1.0


async def cancel_all(tasks: Iterable[asyncio.Task[Any]]) -> None:
    tasks = list(tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


class DaemonExecutor(concurrent.futures.ThreadPoolExecutor):
    """Runs DNS lookups and token callbacks, which cannot be cancelled.

    The standard executor rejects work once the main thread returns, and a hung call blocks exit.
    """

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        result: Future[T] = Future()
        result.set_running_or_notify_cancel()

        def run() -> None:
            try:
                result.set_result(fn(*args, **kwargs))
            except Exception as error:
                result.set_exception(error)

        threading.Thread(target=run, name="leasenode-call", daemon=True).start()
        return result


class Runtime:
    """Runs coroutines on a private event loop, for both blocking and asyncio callers."""

    def __init__(self) -> None:
        self.closed = False
        # The loop's thread keeps these reachable in a forked child, where finalizing them would
        # close the parent's connections.
        self.resources = contextlib.AsyncExitStack()
        self._pid = os.getpid()
        self._closing = threading.RLock()  # reentrant for signal handlers
        self._stop = asyncio.Event()
        self._warnings: queue.SimpleQueue[str | None] = queue.SimpleQueue()
        self._loop = asyncio.SelectorEventLoop()
        self._loop.set_debug(False)  # debug mode logs from the loop
        self._loop.set_default_executor(DaemonExecutor())
        self._loop.set_exception_handler(lambda _, c: self.warn(f"{c['message']}: {c.get('exception')!r}"))
        self._thread = threading.Thread(target=self._run, name="leasenode", daemon=True)
        self._logger = threading.Thread(target=self._log, name="leasenode-log", daemon=True)
        self._thread.start()
        self._logger.start()

    @property
    def forked(self) -> bool:
        """Check this before taking a lock: a child inherits locks without the threads that hold them."""
        return os.getpid() != self._pid

    def submit(self, work: Callable[[], Awaitable[T]]) -> Future[T]:
        """Starts work. It fails with ClosedError if the client is closed first."""

        async def run() -> T:
            try:
                return await work()
            except asyncio.CancelledError:
                if self.closed:
                    raise ClosedError("the client is closed") from None
                raise

        if self.forked:
            raise ClosedError("the client belongs to the parent process: create a new one after fork")
        if sys.is_finalizing():  # daemon threads no longer run
            raise ClosedError("the interpreter is exiting")
        with self._closing:
            if self.closed:
                raise ClosedError("the client is closed")
            return asyncio.run_coroutine_threadsafe(run(), self._loop)

    def call(self, work: Callable[[], Awaitable[T]]) -> T:
        future = self.submit(work)
        try:
            return self._result(future)
        finally:
            future.cancel()

    def finish(self, work: Callable[[], Awaitable[T]]) -> T:
        """Like call, but work continues if the caller is interrupted or cannot wait."""
        return self._result(self.submit(work))

    async def call_async(self, work: Callable[[], Awaitable[T]]) -> T:
        return await asyncio.wrap_future(self.submit(work))

    async def finish_async(self, work: Callable[[], Awaitable[T]]) -> T:
        """Like call_async, but work continues if the caller is cancelled."""
        return await asyncio.shield(asyncio.wrap_future(self.submit(work)))

    def warn(self, message: str) -> None:
        """Queues a warning, or drops it if the log handlers are too far behind."""
        if self._warnings.qsize() < MAX_WARNINGS:
            self._warnings.put(message[:MAX_WARNING_LENGTH])

    def close(self) -> None:
        if self.forked or sys.is_finalizing():
            return
        with self._closing:
            if not self.closed:
                self.closed = True
                self._loop.call_soon_threadsafe(self._stop.set)
        if threading.current_thread() not in (self._thread, self._logger):
            self._thread.join()
            self._logger.join(LOG_FLUSH_TIMEOUT)

    def _result(self, future: Future[T]) -> T:
        # The garbage collector runs on any thread, and leaves the `with` blocks of abandoned generators.
        if threading.current_thread() is self._thread:
            raise ClosedError("a finalizer cannot wait on the client's own thread")
        return future.result()

    def _run(self) -> None:
        self._loop.run_until_complete(self._serve())
        self._loop.close()
        self._warnings.put(None)

    async def _serve(self) -> None:
        async with self.resources:
            await self._stop.wait()
            while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                await cancel_all(tasks)

    def _log(self) -> None:
        while (message := self._warnings.get()) is not None:
            logging.getLogger("leasenode").warning("%s", message)
