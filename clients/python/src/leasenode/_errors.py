"""The package's errors, and the rules for which of them are worth a retry."""

import re
from collections.abc import Mapping
from typing import TypeGuard

from ._records import JSON, Record, parse_record

# These reasons mean that no node has served the request. Another node, or a later attempt, may.
UNSERVED = frozenset({"UNAVAILABLE", "OUTCOME_UNKNOWN", "WRONG_CLUSTER"})

MAX_KEY_BYTES = 512
# Python represents a byte that is not UTF-8, as in a file name, by a surrogate. A URL would drop it.
SURROGATE = re.compile(r"[\ud800-\udfff]")
CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")


class LeaseError(Exception):
    """The base of all errors. docs/reference/grpc-api.md lists the reasons and their metadata.

    UNAVAILABLE means that the request was not applied, and OUTCOME_UNKNOWN that it may have been.
    """

    def __init__(
        self, reason: str, message: str, metadata: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(f"{reason}: {message}")
        self.reason = reason
        self.metadata = metadata or {}

    @property
    def retry_after(self) -> float:
        """Seconds to wait after EXHAUSTED; 0 if waiting is not known to help."""
        return int(self.metadata.get("retry_after_ms", 0)) / 1000

    def __reduce__(self) -> tuple[object, ...]:
        # Process pools pickle errors, and by default would pass args to the constructor.
        return Exception.__new__, (type(self), *self.args), self.__dict__


class HeldError(LeaseError):
    """The key is held, possibly by the same owner. record describes that lease."""

    def __init__(self, message: str, record: Record) -> None:
        super().__init__("LEASE_HELD", message)
        self.record = record


class EvictedError(LeaseError):
    """A LEASE_LOST for a key whose evicted lease, of the given epoch, has not ended yet."""

    def __init__(self, message: str, metadata: Mapping[str, str], epoch: int) -> None:
        super().__init__("LEASE_LOST", message, metadata)
        self.epoch = epoch


class FencedError(LeaseError):
    """This process does not hold the lease.

    fence_reason is lease_expired_locally, lease_lost, lease_released or holder_closed.
    """

    def __init__(self, fence_reason: str, message: str) -> None:
        super().__init__("FENCED", f"{message} ({fence_reason})")
        self.fence_reason = fence_reason


class ClosedError(LeaseError):
    """The client or holder is closed, or is shutting down."""

    def __init__(self, message: str) -> None:
        super().__init__("CLOSED", message)


def require(valid: object, field: str, limit: str) -> None:
    """Unless valid is true, raises INVALID with the message "<field> must be <limit>"."""
    if not valid:
        raise LeaseError("INVALID", f"{field} must be {limit}", {"field": field, "limit": limit})


def is_utf8(value: object) -> TypeGuard[str]:
    return isinstance(value, str) and not SURROGATE.search(value)


def require_text(value: object, field: str, max_bytes: int) -> None:
    """Raises INVALID unless value can be a key or an owner of up to max_bytes."""
    valid = is_utf8(value) and 0 < len(value.encode()) <= max_bytes and not CONTROL.search(value)
    require(valid, field, f"a string of 1 to {max_bytes} bytes of UTF-8 without control characters")


def parse_error(data: JSON) -> LeaseError:
    if data["reason"] == "LEASE_HELD":
        return HeldError(data["message"], parse_record(data["record"]))
    if data["reason"] == "LEASE_LOST" and data.get("record"):
        record = parse_record(data["record"])
        if record.evicted and record.remaining:
            return EvictedError(data["message"], data["metadata"], record.epoch)
    return LeaseError(data["reason"], data["message"], data["metadata"])


def is_conclusive(error: LeaseError) -> bool:
    """Reports whether the error of a retry also settles an earlier attempt that got no response.

    For example, if a retried acquire gets LEASE_HELD, the first attempt does not hold the key. The
    caller then gets that error instead of OUTCOME_UNKNOWN.
    """
    if error.reason == "INVALID":
        # The earlier attempt was just as invalid, unless the problem is the TTL: its limit is a
        # setting, which may have changed in between.
        return error.metadata.get("field") != "ttl_ms"
    return error.reason in ("LEASE_HELD", "LEASE_LOST", "SESSION_LOST", "RESTORING", "ROLLED_BACK")


def is_transient(error: BaseException) -> bool:
    """Reports whether error is due to an outage or an overload."""
    return isinstance(error, LeaseError) and (error.reason in UNSERVED or error.retry_after > 0)
