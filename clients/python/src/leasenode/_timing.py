"""The durations that follow from a lease's TTL.

The deadline is a safety margin before the cluster may expire the lease. With a TTL of 10 s and a
margin of 2 s, a successful renewal that was sent at 100 s sets the deadline to 108 s.
"""

from dataclasses import dataclass

from ._errors import require

MAX_TTL = 86400.0
MIN_RETRY_DELAY = 0.02
MAX_RETRY_DELAY = 1.0


@dataclass(frozen=True, kw_only=True)
class Timing:
    """The durations of a lease. See "Renewals" in docs/internals/client-retries.md."""

    ttl: float
    margin: float
    manual: bool = False  # only the application renews

    def __post_init__(self) -> None:
        require(0.1 <= self.ttl <= MAX_TTL, "ttl", f"from 0.1 to {MAX_TTL:.0f} seconds")
        require(0 < self.margin < self.ttl, "margin", "positive and less than the ttl")

    @property
    def window(self) -> float:
        """How long the work may continue after a successful renewal was sent."""
        return self.ttl - self.margin

    @property
    def interval(self) -> float:
        """The time between renewals."""
        return min(self.ttl / 3, self.window / 2)

    @property
    def retry_delay(self) -> float:
        """The time from a failed renewal to the next."""
        return max(MIN_RETRY_DELAY, min(MAX_RETRY_DELAY, self.interval / 8))

    def deadline(self, sent: float, remaining: float) -> float:
        """Returns when the work must stop, given a request's send time and the time it gained."""
        return sent + min(remaining, self.ttl) - self.margin
