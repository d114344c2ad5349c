"""The values that the cluster returns, and how they are read from the HTTP API's JSON."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

JSON = dict[str, Any]


@dataclass(frozen=True)
class Record:
    """The state of a key as the cluster reported it. It is never permission to act."""

    key: str
    owner: str
    epoch: int
    """0 if the key was never granted."""
    remaining: float
    """Seconds until the lease ends; 0 if the key is free."""
    forgotten_at_epoch: int
    evicted: bool
    attributes: Mapping[str, str]
    """Empty in renewal events."""
    session: int
    """The session to which the lease is attached, or 0.

    A session's renewals extend the lease without an event. So a lease that a watch lists with a
    session is held until an event ends it, regardless of remaining.
    """


@dataclass(frozen=True)
class SessionResult:
    """The result of opening or renewing a session. _session explains detachments."""

    id: int
    remaining: float
    detachments: int  # since the session was opened
    acknowledged: int  # the number of those that precede the page
    detached: list[str]  # a page of keys, oldest first; it may end before the latest detachment


@dataclass(frozen=True)
class Event:
    """A change to a key. docs/guides/watch.md lists the values of event."""

    event: str
    record: Record
    index: int


@dataclass(frozen=True)
class WatchMessage:
    """Part of a listing, events, or a heartbeat with neither."""

    reset: bool
    """A listing begins: discard all previously received state."""
    records: list[Record]
    synced: bool
    """The listing is complete."""
    events: list[Event]


def parse_record(data: JSON, now_ms: int | None = None) -> Record:
    """Watches send now_ms instead of each record's remaining_ms."""
    remaining_ms = data["remaining_ms"] if now_ms is None else data["lease_until_ms"] - now_ms
    return Record(
        key=data["key"],
        owner=data["owner"],
        epoch=int(data["epoch"]),
        remaining=max(0, remaining_ms) / 1000,
        forgotten_at_epoch=int(data["forgotten_at_epoch"]),
        evicted=data["evicted"],
        attributes=data["attributes"],
        session=int(data["session"]),
    )


def parse_session(data: JSON) -> SessionResult:
    return SessionResult(
        id=int(data["session"]),
        remaining=data["remaining_ms"] / 1000,
        detachments=int(data["detachments"]),
        acknowledged=int(data["acknowledged"]),
        detached=list(data["detached"]),
    )
