from dataclasses import dataclass

from ._clock import now
from ._errors import FencedError, require
from ._host import Flag
from ._records import JSON, Record
from ._runtime import Runtime
from ._transport import Response

EXPIRED = "lease_expired_locally"
LOST = "lease_lost"
RELEASED = "lease_released"
CLOSED = "holder_closed"

CLOCK_DRIFT = 1.01
MAX_TTL = 86400.0


@dataclass(frozen=True, kw_only=True)
class Timing:
    """See "Renewals" in docs/reference/retries.md."""

    ttl: float
    margin: float

    def __post_init__(self) -> None:
        require(0.1 <= self.ttl <= MAX_TTL, "ttl", f"from 0.1 to {MAX_TTL:.0f} seconds")
        require(0 < self.margin < self.ttl, "margin", "positive and less than the ttl")

    @property
    def window(self) -> float:
        return self.ttl - self.margin

    @property
    def interval(self) -> float:
        return min(self.ttl / 3, self.window / 2)

    def deadline(self, sent: float, record: Record) -> float:
        return sent + min(record.remaining, self.ttl) - self.margin


class Stop(Flag):
    """Signals the work to stop."""

    fence: FencedError | None = None  # the first one; a shutdown alone sets none

    def signal(self, fence: FencedError | None) -> None:
        self.fence = self.fence or fence
        self.set()


class Grant:
    """The state of a lease. Any thread may call fence and end; only the client's loop changes the rest."""

    def __init__(self, runtime: Runtime, response: Response, timing: Timing, at_least: float) -> None:
        self.record = response.record
        self.deadline = timing.deadline(response.sent, self.record)
        self.keep_until = now() + at_least * CLOCK_DRIFT  # a release takes effect no earlier
        self.renewal_began = response.sent  # of the newest renewal; only its outcome schedules another
        self.retry_at: float | None = None  # set while that renewal is open or has failed
        self.expiry: FencedError | None = None  # the latest missed deadline that any thread has seen
        self.rejected = False  # the cluster rejected the latest renewal without ending the lease
        self.settled = False  # there is nothing left to release
        self.stop = Stop()  # replaced when the lease resumes
        self.pin = response.pin
        self._runtime = runtime
        self._ended: tuple[str, str] | None = None

    @property
    def name(self) -> JSON:
        return {"key": self.record.key, "owner": self.record.owner, "epoch": str(self.record.epoch)}

    def end(self, reason: str, detail: str) -> None:
        """Fences the lease permanently."""
        self._ended = self._ended or (reason, detail)

    def signal(self) -> None:
        self.stop.signal(self.fence())

    def fence(self) -> FencedError | None:
        """Returns why the lease is not held now. It reads the clock and takes no lock."""
        if self._runtime.forked:
            reason, detail = CLOSED, "it belongs to the parent process"
        elif self._ended:
            reason, detail = self._ended
        elif self.pin.rollback:
            reason, detail = LOST, self.pin.rollback
        elif self._runtime.closed:
            reason, detail = CLOSED, "the client is closed"
        elif now() >= self.deadline:
            reason, detail = EXPIRED, "it was not renewed in time"
        else:
            return None
        fence = FencedError(reason, f"{self.record.key!r} is not held at epoch {self.record.epoch}: {detail}")
        if reason == EXPIRED:
            self.expiry = fence
        return fence
