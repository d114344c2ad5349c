"""Locks and leader election on a leasenode cluster. Start with Client and Holder.

All durations are in seconds. A process can be paused right after it checks its lease, so send
Lease.epoch with each read and write, and have the resource reject epochs below the highest it has
seen.
"""

# Where to start reading:
#
# - The application calls _client, _holder, _lock and _lease, on its own threads.
# - They pass each operation to the client's loop, a private asyncio event loop in _runtime.
# - On that loop, _core acquires and releases leases, and _renewer renews them.
# - _grant decides whether a lease is held. Any thread may ask it.
# - _call, _wait and _watch retry requests, and _transport sends each attempt.

from ._client import Client
from ._errors import ClosedError, FencedError, HeldError, LeaseError
from ._holder import Holder
from ._lease import Lease
from ._lock import Lock
from ._records import Event, Record, WatchMessage
from ._scheduled import current_lease
from ._watch import Watch

__all__ = [
    "Client",
    "ClosedError",
    "Event",
    "FencedError",
    "HeldError",
    "Holder",
    "Lease",
    "LeaseError",
    "Lock",
    "Record",
    "Watch",
    "WatchMessage",
    "current_lease",
]
