"""Provides real OS threads and unpatched functions, even under gevent or eventlet.

Those libraries replace, or "patch", the standard library's blocking functions with ones that run
their scheduler, the "hub". That can happen at any time, so this module checks for it on each use.
It finds the libraries in sys.modules, so that it never imports one itself.
"""

import sys
from collections.abc import Callable
from typing import Any, Literal


def is_patched() -> bool:
    return patching_library() is not None


def patching_library() -> Literal["gevent", "eventlet"] | None:
    """Returns the name of the library that has patched the standard library, if any."""
    if _reports_patch("gevent.monkey", "is_module_patched"):
        return "gevent"
    if _reports_patch("eventlet.patcher", "is_monkey_patched"):
        return "eventlet"
    return None


def _reports_patch(module: str, function: str) -> bool:
    """Asks a library whether it has patched sockets or threads, without importing it."""
    has_patched = getattr(sys.modules.get(module), function, None)
    if not has_patched:
        return False
    return any(map(has_patched, ("socket", "select", "thread", "threading")))


def native(module: str, name: str) -> Any:
    """Returns an unpatched attribute of a standard module."""
    match patching_library():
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
            if patching_library() == "gevent":
                sys.modules["gevent"].get_hub().destroy()

    start_new_thread = native("_thread", "start_new_thread")
    start_new_thread(run, ())


def thread_id() -> int:
    """Identifies the calling OS thread, even under gevent or eventlet."""
    ident: int = native("_thread", "get_ident")()
    return ident
