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
    """Data that was written for the key at this epoch or earlier counts as erased."""
    evicted: bool
    """The lease was revoked, so the cluster rejects its renewals."""
    attributes: Mapping[str, str]
    """Empty in renewal events."""
    session: int
    """The session to which the lease is attached, or 0.

    A session's renewals extend the lease without an event. So a lease that a watch lists with a
    session is held until an event ends it, regardless of remaining.
    """


@dataclass(frozen=True)
class SessionResult:
    """The result of opening or renewing a session.

    A lease can leave its session, for example by an eviction. The cluster numbers these
    "detachments" from 1, and reports their keys until the holder acknowledges them. With
    detachments=9, acknowledged=5 and two keys in detached, those keys are numbers 6 and 7.
    Numbers 8 and 9 follow in a later response.
    """

    id: int
    remaining: float  # seconds until the session expires
    detachments: int  # how many there have been since the session was opened
    acknowledged: int  # how many of those the holder has acknowledged
    detached: list[str]  # the keys of the next ones, oldest first


@dataclass(frozen=True)
class Event:
    """A change to a key. docs/guides/watch.md lists the values of event."""

    event: str
    record: Record
    index: int


@dataclass(frozen=True)
class WatchMessage:
    """One message of a watch.

    It has events, or part of a "listing" of the keys that are held. A heartbeat has neither.
    """

    reset: bool
    """A listing begins: discard all previously received state."""
    records: list[Record]
    """The keys that are held, each once, in the message that has synced. Empty in all others."""
    synced: bool
    """The listing is complete."""
    events: list[Event]


def parse_record(data: JSON, now_ms: int | None = None) -> Record:
    """Reads a record. In a watch, records have no remaining_ms, so pass the message's now_ms."""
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
