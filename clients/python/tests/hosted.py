"""An application for servers that fork their workers, run by clients/python_hosts_test.go.

Its holder is created and used at import, before the fork, and must still work in each worker. A job
reports through files in the working directory: KEY.held when it has the key, and KEY.done when it
has finished.
"""

import os
import pathlib

import leasenode

holder = leasenode.Holder(leasenode.Client(timeout=60), ttl=30)
inherited = holder.acquire(f"parent/{holder.owner}")  # workers are forked after use


def hold(key):
    """Holds key until the file KEY.stop exists and the lease has been renewed since."""
    # A worker does not hold its parent's lease, and has an owner name of its own.
    assert not inherited.held and f":{os.getpid()}:" in holder.owner
    with holder.lock(key) as lease:
        pathlib.Path(f"{key}.held").touch()
        while not os.path.exists(f"{key}.stop"):
            assert not lease.wait(0.05)  # sleeps, and is true if the lease is fenced

        # The remaining time falls until a renewal raises it.
        least = lease.remaining
        while (left := lease.remaining) <= least:
            least = left
            assert not lease.wait(0.05)
    pathlib.Path(f"{key}.done").touch()


def wsgi(environ, start_response):
    hold(environ["PATH_INFO"].lstrip("/"))
    start_response("200 OK", [])
    return []
