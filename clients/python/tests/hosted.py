"""A WSGI and Celery application with a module-level holder. Jobs report through files in the working directory."""

import os
import pathlib

import leasenode

holder = leasenode.Holder(leasenode.Client(timeout=60), ttl=30)
inherited = holder.acquire(f"parent/{holder.owner}")  # workers are forked after use


def hold(key):
    """Holds key until the file KEY.stop exists and the lease has been renewed since."""
    assert not inherited.held and f":{os.getpid()}:" in holder.owner
    with holder.lock(key) as lease:
        pathlib.Path(f"{key}.held").touch()
        while not os.path.exists(f"{key}.stop"):
            assert not lease.wait(0.05)
        least = lease.remaining
        while (left := lease.remaining) <= least:
            least = left
            assert not lease.wait(0.05)
    pathlib.Path(f"{key}.done").touch()


def wsgi(environ, start_response):
    hold(environ["PATH_INFO"].lstrip("/"))
    start_response("200 OK", [])
    return []
