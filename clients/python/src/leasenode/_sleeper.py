"""Interruptible sleep for an OS thread, or for a greenlet of gevent or eventlet.

Those libraries run many greenlets on one OS thread, scheduled by a "hub".
"""

import collections
import contextlib
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any, Protocol

from ._clock import MAX_SLEEP
from ._fork import PerProcess, process
from ._host import native, patching_library


class Sleeper(Protocol):
    def sleep(self, timeout: float) -> None: ...

    def wake(self) -> None:
        """Ends the sleep, even if it has not begun yet. Any thread may call it."""


def new_sleeper() -> Sleeper:
    """Returns a Sleeper that blocks only the calling thread or greenlet."""
    # Signal handlers and finalizers can run in the hub itself, which cannot yield to another
    # greenlet. There, the whole thread has to sleep.
    match patching_library():
        case "gevent":
            hub = sys.modules["gevent"].get_hub()
            if hub is not sys.modules["gevent"].getcurrent():
                return GeventSleeper(hub)
        case "eventlet":
            hub = sys.modules["eventlet.hubs"].get_hub()
            if hub.greenlet is not sys.modules["eventlet"].getcurrent():
                return EventletSleeper(hub)
    return ThreadSleeper()


class ThreadSleeper:
    """Sleeps by waiting for a lock that is already taken.

    A SimpleQueue would not do: its get blocks forever if the timeout passes during a signal handler
    or a preemption.
    """

    def __init__(self) -> None:
        self._asleep = native("_thread", "allocate_lock")()
        self._asleep.acquire()

    def sleep(self, timeout: float) -> None:
        self._asleep.acquire(timeout=timeout)

    def wake(self) -> None:
        with contextlib.suppress(RuntimeError):  # already woken
            self._asleep.release()


class GeventSleeper:
    def __init__(self, hub: Any) -> None:
        self._hub = hub
        self._event = import_module("gevent.event").Event()

    def sleep(self, timeout: float) -> None:
        self._event.wait(timeout)

    def wake(self) -> None:
        self._hub.loop.run_callback_threadsafe(self._event.set)


class EventletSleeper:
    def __init__(self, hub: Any) -> None:
        # Each hub needs one relay in each process, so the relays are stored on the hub.
        relays = vars(hub).setdefault("leasenode_relay", PerProcess())
        self._relay = relays.get(EventletRelay)
        self._semaphore = sys.modules["eventlet"].Semaphore(0)

    def sleep(self, timeout: float) -> None:
        self._semaphore.acquire(timeout=timeout)

    def wake(self) -> None:
        self._relay.call(self._semaphore.release)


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
