"""Adapts to the host program: fork, signal handlers, and monkey patching by gevent or eventlet.

Patching can happen at any time, so it is detected on each use. Callers share no lock: an
exception from a signal handler can leave one held, and so can fork.
"""

import asyncio
import collections
import contextlib
import os
import selectors
import sys
from collections.abc import Callable, Iterator
from importlib import import_module
from typing import Any, Generic, TypeVar

from ._clock import MAX_SLEEP

T = TypeVar("T")

_forks: list[None] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _forks.append(None))


def process() -> tuple[int, int]:
    """Identifies this process. A descendant can reuse the PID, and a fork in C runs no hooks."""
    return os.getpid(), len(_forks)


class PerProcess(Generic[T]):
    """A value that each process creates on first use. Of concurrently created values, one is kept."""

    def __init__(self) -> None:
        # Inherited values stay reachable: finalizing them would close the parent's connections.
        self._values: dict[tuple[int, int], T] = {}

    def get(self, create: Callable[[], T]) -> T:
        key = process()
        return self._values[key] if key in self._values else self._values.setdefault(key, create())

    def latest(self) -> T | None:
        """Returns the value of this process or of its nearest ancestor."""
        return [None, *self._values.values()][-1]


def green() -> str:
    """Returns the name of the library that has patched the standard library, if any."""
    for library, module, test in (
        ("gevent", "monkey", "is_module_patched"),
        ("eventlet", "patcher", "is_monkey_patched"),
    ):
        patched = getattr(sys.modules.get(f"{library}.{module}"), test, None)
        if patched and any(map(patched, ("socket", "select", "thread", "threading"))):
            return library
    return ""


def native(module: str, name: str) -> Any:
    """Returns an unpatched attribute of a standard module."""
    match green():
        case "gevent":
            return sys.modules["gevent.monkey"].get_original(module, name)
        case "eventlet":
            return getattr(sys.modules["eventlet.patcher"].original(module), name)
    return getattr(sys.modules[module], name)


def spawn(function: Callable[[], None]) -> None:
    """Calls function on an OS thread that does not delay exit."""

    def run() -> None:
        try:
            function()
        finally:
            if green() == "gevent":  # patched sockets give the thread a hub, which has descriptors
                sys.modules["gevent"].get_hub().destroy()

    native("_thread", "start_new_thread")(run, ())


class PollSelector(selectors.SelectSelector):
    """Replaces the patched selectors, which run a hub and may be limited to 1,024 descriptors."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        poll, readable, writable = (
            native("select", name) for name in ("poll", "POLLIN", "POLLOUT")
        )
        poller, keys = poll(), self.get_map()
        read, write = selectors.EVENT_READ, selectors.EVENT_WRITE
        for key in keys.values():
            poller.register(
                key.fd, (key.events & read and readable) | (key.events & write and writable)
            )
        ready = poller.poll(None if timeout is None else max(0, timeout) * 1000)
        return [
            (keys[fd], keys[fd].events & ((got & ~writable and read) | (got & ~readable and write)))
            for fd, got in ready
        ]


class Loop(asyncio.SelectorEventLoop):
    """An event loop that uses neither greenlets nor the standard executor.

    That executor rejects work once the main thread returns, and a hung call blocks exit.
    """

    def __init__(self) -> None:
        super().__init__(PollSelector() if green() and os.name == "posix" else None)
        self.set_debug(False)  # debug mode logs from the loop

    def run_in_executor(
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        future: asyncio.Future[T] = self.create_future()

        def settle(setter: Callable[[Any], None], value: object) -> None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self.call_soon_threadsafe(lambda: None if future.done() else setter(value))

        def run() -> None:
            try:
                settle(future.set_result, func(*args))
            except Exception as error:
                settle(future.set_exception, error)

        spawn(run)
        return future

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        lookup = native("socket", "getaddrinfo")
        return await self.run_in_executor(None, lambda: lookup(host, port, **options))


class EventletRelay:
    """Runs callbacks from other threads in an eventlet hub, which has no thread-safe entry point."""

    def __init__(self) -> None:
        self._callbacks: collections.deque[Callable[[], None]] = collections.deque()
        self._reader, self._writer = native("socket", "socketpair")()
        self._reader.setblocking(False)
        self._writer.setblocking(False)
        sys.modules["eventlet.hubs"].notify_opened(self._reader.fileno())
        sys.modules["eventlet"].spawn_n(self._relay, process())

    def call(self, callback: Callable[[], None]) -> None:
        self._callbacks.append(callback)
        with contextlib.suppress(BlockingIOError):
            self._writer.send(b".")

    def _relay(self, owner: tuple[int, int]) -> None:
        while process() == owner:
            with contextlib.suppress(BlockingIOError):
                self._reader.recv(4096)
            while self._callbacks:
                self._callbacks.popleft()()
            # A forked child shares the hub's epoll instance, and can unregister the socket.
            with contextlib.suppress(TimeoutError):
                sys.modules["eventlet.hubs"].trampoline(
                    self._reader, read=True, timeout=MAX_SLEEP, timeout_exc=TimeoutError
                )


def sleeper() -> tuple[Callable[[float], object], Callable[[], object]]:
    """Returns a sleep function for this thread or greenlet, and a thread-safe function that ends the sleep."""
    # A hub, which runs signal handlers and finalizers, cannot yield.
    match green():
        case "gevent" if (hub := sys.modules["gevent"].get_hub()) is not sys.modules[
            "gevent"
        ].getcurrent():
            event = import_module("gevent.event").Event()
            return event.wait, lambda: hub.loop.run_callback_threadsafe(event.set)
        case "eventlet" if (
            hub := sys.modules["eventlet.hubs"].get_hub()
        ).greenlet is not sys.modules["eventlet"].getcurrent():
            relay = vars(hub).setdefault("leasenode_relay", PerProcess()).get(EventletRelay)
            semaphore = sys.modules["eventlet"].Semaphore(0)
            return lambda timeout: semaphore.acquire(timeout=timeout), lambda: relay.call(
                semaphore.release
            )
    # Not SimpleQueue: its get blocks forever if the timeout passes during a signal handler or a preemption.
    asleep = native("_thread", "allocate_lock")()
    asleep.acquire()

    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # already woken
            asleep.release()

    return lambda timeout: asleep.acquire(timeout=timeout), wake


class Flag:
    """A one-time event that any thread may set, and that threads, greenlets and tasks may wait for."""

    def __init__(self) -> None:
        self.done = False
        self._listeners: set[Callable[[], object]] = set()

    def set(self) -> None:
        self.done = True
        for notify in self._listeners.copy():
            with contextlib.suppress(Exception):  # the listener's event loop or hub is closed
                notify()

    @contextlib.contextmanager
    def notifying(self, notify: Callable[[], object]) -> Iterator[None]:
        """Calls notify at least once if the flag is set before the end of the block."""
        self._listeners.add(notify)
        try:
            if self.done:
                notify()
            yield
        finally:
            self._listeners.discard(notify)

    def wait(self, timeout: float = MAX_SLEEP) -> bool:
        sleep, wake = sleeper()
        with self.notifying(wake):
            sleep(max(0, timeout))
        return self.done

    async def wait_async(self) -> None:
        loop, event = asyncio.get_running_loop(), asyncio.Event()
        with self.notifying(lambda: loop.call_soon_threadsafe(event.set)):
            await event.wait()
