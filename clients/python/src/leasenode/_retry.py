"""When and where to send attempts; see docs/internals/client-retries.md.

An attempt is one HTTP request to one endpoint, which is the URL of a node or a load balancer. The
endpoint "serves" it by returning a result or a definite error. All calls of a client share one
Hedges and one Endpoints. Times are in seconds, and a time of -math.inf means "not yet".
"""

import math
import random
from collections.abc import Callable, Sequence

from ._clock import now
from ._errors import LeaseError

FIRST_HEDGE_DELAY = 0.25  # until a latency has been measured
MIN_HEDGE_DELAY = 0.1
MAX_HEDGE_DELAY = 5.0

REDIAL_PER_ENDPOINT = 0.5  # see Endpoints.redial
MIN_REDIAL_INTERVAL = 0.25
MAX_REDIAL_INTERVAL = 4.0
FIRST_OUTAGE_WARNING = 5.0
MAX_WARNING_INTERVAL = 600.0
OUTAGE_MEMORY = 60.0  # failures that are further apart belong to different outages


def requested_delay(error: LeaseError) -> float:
    """Returns the retry delay that the error asks for, or 0. Jitter adds up to half."""
    return error.retry_after * random.uniform(1, 1.5)


class Hedges:
    """Decides when a slow attempt gets a hedge: a second attempt while the first is still open.

    The delay follows the measured latency, by the formulas of TCP's retransmission timeout
    (RFC 6298).
    """

    def __init__(self) -> None:
        self._latency: float | None = None
        self._deviation = 0.0

    @property
    def latency(self) -> float:
        return self._latency or 0

    @property
    def delay(self) -> float:
        if self._latency is None:
            return FIRST_HEDGE_DELAY
        usual = self._latency + 4 * self._deviation
        return min(MAX_HEDGE_DELAY, max(MIN_HEDGE_DELAY, usual))

    def observe(self, latency: float) -> None:
        """Records the latency of an attempt that was served."""
        if self._latency is None:
            self._latency = latency
            self._deviation = latency / 2
        self._deviation += (abs(latency - self._latency) - self._deviation) / 4
        self._latency += (latency - self._latency) / 8


class Throttle:
    """Limits a warning to one per interval."""

    def __init__(self, warn: Callable[[str], None], interval: float) -> None:
        self._warn = warn
        self._interval = interval
        self._next = -math.inf

    def __call__(self, message: str) -> None:
        if now() >= self._next:
            self._next = now() + self._interval
            self._warn(message)


class Endpoints:
    """Prefers an endpoint for as long as it serves, and warns when none does."""

    def __init__(self, urls: Sequence[str], warn: Callable[[str], None]) -> None:
        # All endpoints, without duplicates. The preferred one is first, the latest to fail last.
        self.order = list(dict.fromkeys(url.rstrip("/") for url in urls))
        self.members: dict[str, str] = {}  # discovered URLs by node ID
        self._given = self.order.copy()  # the configured endpoints, which are never removed
        # The endpoints that seem dead: a call sent an attempt there, and had no response yet when
        # its next attempt was served elsewhere. Calls add to this set, and try these last.
        self.silent: set[str] = set()
        self._failing_since: dict[str, float] = {}
        self._redial_at: dict[str, float] = {}
        # Since when renewals have needed retries, and when the next may use a new connection.
        self._renewal_redial: tuple[float, float] | None = None

        self._warn = warn
        self._warn_of = {
            "WRONG_CLUSTER": Throttle(warn, MAX_WARNING_INTERVAL),
            "ROLLED_BACK": Throttle(warn, MAX_WARNING_INTERVAL),
        }
        # An outage is a series of failures with no served attempt in between.
        self._outage_began = self._last_failure = self._next_warning = -math.inf

    @property
    def redial(self) -> float:
        """How long an endpoint may fail before it is tried on a new connection."""
        return REDIAL_PER_ENDPOINT * len(self.order)

    def learn(self, members: dict[str, str]) -> None:
        """Replaces the discovered endpoints. A member that is down keeps its last URL."""
        self.members = {node: url or self.members.get(node, "") for node, url in members.items()}
        known = self._given + [url for url in self.members.values() if url]
        kept = [url for url in self.order if url in known]
        self.order = list(dict.fromkeys(kept + known))

    def take_redial(self, url: str) -> bool:
        """Reports whether to retry url on a new connection, which it allows at growing intervals.

        An address that no member advertises may be a load balancer, through which a new connection
        reaches a node that works.
        """
        failing_for = now() - self._failing_since.get(url, math.inf)
        too_soon = failing_for < self.redial or now() < self._redial_at.get(url, -math.inf)
        if too_soon or url in self.members.values():
            return False
        self._redial_at[url] = now() + min(failing_for, MAX_REDIAL_INTERVAL)
        return True

    def take_renewal_redial(self, url: str) -> bool:
        """Like take_redial, for a renewal of a client that has few other addresses to try.

        Renewals have their own connection, so other requests may succeed while they keep failing.
        """
        if len(self._given) >= 3 or url in self.members.values():
            return False
        since, due_at = self._renewal_redial or (now(), now() + MIN_REDIAL_INTERVAL)
        is_due = now() >= due_at
        if is_due:
            due_at = now() + min(max(MIN_REDIAL_INTERVAL, (now() - since) / 2), MAX_REDIAL_INTERVAL)
        self._renewal_redial = since, due_at
        return is_due

    def renewed(self) -> None:
        self._renewal_redial = None

    def served(self, url: str) -> None:
        """Makes url the preferred endpoint, and ends any outage."""
        self.order.sort(key=lambda other: other != url)  # moves url to the front
        self.silent.discard(url)
        self._failing_since.pop(url, None)
        self._last_failure = -math.inf

    def failed(self, url: str, error: LeaseError) -> None:
        """Makes url the last choice, and warns if the failure needs attention."""
        at = now()
        self.order.sort(key=lambda other: other == url)  # moves url to the end
        self._failing_since.setdefault(url, at)
        if error.reason in self._warn_of:
            self._warn_of[error.reason](f"cannot use the cluster at {url}: {error}")
        self._warn_of_outage(at, error)

    def _warn_of_outage(self, at: float, error: LeaseError) -> None:
        """Warns once an outage has lasted a while, and again whenever its length has doubled."""
        if at - self._last_failure > OUTAGE_MEMORY:
            self._outage_began = at
            self._next_warning = at + FIRST_OUTAGE_WARNING
        self._last_failure = at
        if at >= self._next_warning:
            lasted = at - self._outage_began
            self._next_warning = at + min(lasted, MAX_WARNING_INTERVAL)
            urls = ", ".join(self.order)
            self._warn(
                f"the cluster has seemed unavailable for {lasted:.0f} s; check its nodes, the "
                f"network, and whether this process is short of CPU. At {urls}: {error}"
            )
