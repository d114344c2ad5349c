"""Locks and leader election on a leasenode cluster. Start with Client and Holder.

All durations are in seconds. A process can be paused right after it checks its lease, so send
Lease.epoch with each write, and have the resource reject epochs below the highest it has seen.
"""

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
