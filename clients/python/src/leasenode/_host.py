"""Adapts to the host program: fork, signal handlers, and monkey patching by gevent or eventlet.

gevent and eventlet run many greenlets on one OS thread, scheduled by a "hub". They replace, or
"patch", the standard library's blocking functions. That can happen at any time, so this module
checks for it on each use.

Callers share no lock, because an exception from a signal handler can leave one held, and so can
fork.

It provides PerProcess for state that a forked child must not share, spawn for real OS threads, and
Flag, with which the client's background thread wakes a caller of any kind.
"""

import asyncio
import collections
import contextlib
import os
import sys
from collections.abc import Callable, Iterator
from importlib import import_module
from typing import Any, Generic, TypeVar

from ._clock import MAX_SLEEP

T = TypeVar("T")

_forks: list[None] = []  # one element for each fork that led to this process
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _forks.append(None))


def process() -> tuple[int, int]:
    """Identifies this process by its PID and its number of forks.

    Neither is enough alone: a descendant can reuse the PID, and a fork in C code is not counted.
    """
    return os.getpid(), len(_forks)


class PerProcess(Generic[T]):
    """A value that each process creates on first use."""

    def __init__(self) -> None:
        # Inherited values stay reachable: finalizing them would close the parent's connections.
        self._values: dict[tuple[int, int], T] = {}

    def get(self, create: Callable[[], T]) -> T:
        key = process()
        if key in self._values:
            return self._values[key]
        # If two threads get here at once, setdefault gives both the same value.
        return self._values.setdefault(key, create())

    def latest(self) -> T | None:
        """Returns the value of this process or of its nearest ancestor."""
        values = list(self._values.values())
        return values[-1] if values else None


def green() -> str:
    """Returns the name of the library that has patched the standard library, if any."""
    if _reports_patch("gevent.monkey", "is_module_patched"):
        return "gevent"
    if _reports_patch("eventlet.patcher", "is_monkey_patched"):
        return "eventlet"
    return ""


def _reports_patch(module: str, function: str) -> bool:
    """Asks a library whether it has patched sockets or threads, without importing it."""
    is_patched = getattr(sys.modules.get(module), function, None)
    if not is_patched:
        return False
    return any(map(is_patched, ("socket", "select", "thread", "threading")))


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
            # Using a patched socket creates a hub for the thread. Close its file descriptors.
            if green() == "gevent":
                sys.modules["gevent"].get_hub().destroy()

    start_new_thread = native("_thread", "start_new_thread")
    start_new_thread(run, ())


class EventletRelay:
    """Runs callbacks from other threads in an eventlet hub.

    The hub has no thread-safe entry point, so a thread queues its callback and writes a byte to a
    socket. A greenlet waits for that socket, and runs the queued callbacks.
    """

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

    def _relay(self, starting_process: tuple[int, int]) -> None:
        """Runs queued callbacks. A forked child inherits this greenlet, and there it ends."""
        while process() == starting_process:
            with contextlib.suppress(BlockingIOError):
                self._reader.recv(4096)
            while self._callbacks:
                callback = self._callbacks.popleft()
                callback()

            # Wait until the socket is readable. That needs a timeout, because a forked child shares
            # the hub's epoll instance and can unregister the socket.
            with contextlib.suppress(TimeoutError):
                sys.modules["eventlet.hubs"].trampoline(
                    self._reader, read=True, timeout=MAX_SLEEP, timeout_exc=TimeoutError
                )


# A function that sleeps for some seconds, and one with which any thread can end that sleep.
Sleeper = tuple[Callable[[float], object], Callable[[], object]]


def sleeper() -> Sleeper:
    """Returns a Sleeper that blocks only the calling thread or greenlet."""
    # Signal handlers and finalizers can run in the hub itself, which cannot yield to another
    # greenlet. There, the whole thread has to sleep.
    match green():
        case "gevent":
            hub = sys.modules["gevent"].get_hub()
            if hub is not sys.modules["gevent"].getcurrent():
                return _gevent_sleeper(hub)
        case "eventlet":
            hub = sys.modules["eventlet.hubs"].get_hub()
            if hub.greenlet is not sys.modules["eventlet"].getcurrent():
                return _eventlet_sleeper(hub)
    return _thread_sleeper()


def _gevent_sleeper(hub: Any) -> Sleeper:
    event = import_module("gevent.event").Event()

    def wake() -> None:
        hub.loop.run_callback_threadsafe(event.set)

    return event.wait, wake


def _eventlet_sleeper(hub: Any) -> Sleeper:
    # Each hub needs one relay in each process, so the relays are stored on the hub.
    relays = vars(hub).setdefault("leasenode_relay", PerProcess())
    relay = relays.get(EventletRelay)
    semaphore = sys.modules["eventlet"].Semaphore(0)

    def sleep(timeout: float) -> None:
        semaphore.acquire(timeout=timeout)

    def wake() -> None:
        relay.call(semaphore.release)

    return sleep, wake


def _thread_sleeper() -> Sleeper:
    # Sleep by waiting for a lock that is already taken. A SimpleQueue would not do: its get blocks
    # forever if the timeout passes during a signal handler or a preemption.
    asleep = native("_thread", "allocate_lock")()
    asleep.acquire()

    def sleep(timeout: float) -> None:
        asleep.acquire(timeout=timeout)

    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # already woken
            asleep.release()

    return sleep, wake


class Flag:
    """A one-time event. Any thread may set it, and threads, greenlets and tasks may wait for it."""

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
        loop = asyncio.get_running_loop()
        event = asyncio.Event()
        with self.notifying(lambda: loop.call_soon_threadsafe(event.set)):
            await event.wait()
