"""Keeps log handlers off the client's loop, where a slow one would delay renewals."""

import _thread
import collections
import logging

from ._flag import Flag
from ._fork import process

MAX_WARNINGS = 100
MAX_WARNING_LENGTH = 2000

END_OF_LOG = None


class Log:
    """Passes warnings to the application's log handlers, on a thread of its own.

    Under gevent or eventlet that is a greenlet, because the handlers' locks are patched too.
    """

    def __init__(self) -> None:
        self.flushed = Flag()
        self._messages: collections.deque[str | None] = collections.deque()
        self._message_queued = Flag()
        self._started = False

    def start(self) -> None:
        if not self._started:
            self._started = True
            _thread.start_new_thread(self._deliver, (process(),))

    def warn(self, message: str) -> None:
        """Queues a warning, or drops it if the handlers are too far behind."""
        if len(self._messages) < MAX_WARNINGS:
            self._put(message[:MAX_WARNING_LENGTH])

    def close(self) -> None:
        """Makes the thread deliver the queued warnings, set `flushed`, and exit."""
        self._put(END_OF_LOG)

    def _put(self, message: str | None) -> None:
        self._messages.append(message)
        self._message_queued.set()

    def _deliver(self, starting_process: tuple[int, int]) -> None:
        # A greenlet survives fork, but must not repeat the parent's warnings in the child.
        while process() == starting_process and not self.flushed.done:
            self._message_queued = Flag()  # a Flag cannot be cleared
            if not self._messages:
                self._message_queued.wait(60)
                continue
            message = self._messages.popleft()
            if message:
                logging.getLogger("leasenode").warning("%s", message)
            else:  # END_OF_LOG
                self.flushed.set()
