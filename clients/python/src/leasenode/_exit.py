"""Decides whether anything could still use a lease after an exit or an interruption."""

import sys
import traceback

from ._host import is_patched, spawn, thread_id
from ._log import Log


def work_may_be_running(finished_thread: int = 0) -> bool:
    """Reports whether a thread, a child process or a greenlet may still be using a lease.

    finished_thread has run a block that has ended. A garbage collection can end it on any thread.
    """
    has_threads = _has_other_threads(finished_thread)
    has_children = _has_children()
    return has_threads or has_children or is_patched()


def _has_other_threads(finished_thread: int) -> bool:
    """Reports whether any thread exists apart from that one, the caller's and this package's."""
    # The threading module does not know all threads, so look at their stacks.
    frames = sys._current_frames()
    del frames[thread_id()]
    frames.pop(finished_thread, None)
    own_modules = (Log.__module__, spawn.__module__)  # where our threads begin
    for frame in frames.values():
        outermost, _ = list(traceback.walk_stack(frame))[-1]
        if outermost.f_globals.get("__name__") not in own_modules:
            return True
    return False


def _has_children() -> bool:
    # The exit handler of multiprocessing joins its children, but it may run after ours.
    multiprocessing = sys.modules.get("multiprocessing")
    return bool(multiprocessing and multiprocessing.active_children())
