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

INITIAL_BACKOFF = 0.005
MAX_BACKOFF = 0.5
BACKOFF_GROWTH = 1.2
MAX_BACKOFF_STEP = 30  # enough to reach MAX_BACKOFF; an unlimited exponent would overflow

FIRST_HEDGE_DELAY = 0.25  # until a latency has been measured
MIN_HEDGE_DELAY = 0.1
MAX_HEDGE_DELAY = 5.0
MAX_TOKENS = 10.0  # the size of the token bucket that pays for hedges
TOKENS_PER_CALL = 0.1  # each served attempt adds this to the bucket

REDIAL_PER_ENDPOINT = 0.5  # see Endpoints.redial
FIRST_OUTAGE_WARNING = 5.0
MAX_WARNING_INTERVAL = 600.0
OUTAGE_MEMORY = 60.0  # failures that are further apart belong to different outages


def backoff(failures: int, error: LeaseError) -> float:
    """Returns the delay before a retry, with jitter. It is at least what the error asks for."""
    step = min(failures, MAX_BACKOFF_STEP)
    delay = min(MAX_BACKOFF, INITIAL_BACKOFF * BACKOFF_GROWTH**step) * random.uniform(0.5, 1)
    requested = error.retry_after * random.uniform(1, 1.5)
    return max(delay, requested)


class Hedges:
    """Decides when a slow attempt gets a hedge: a second attempt while the first is still open.

    The delay follows the measured latency, by the formulas of TCP's retransmission timeout
    (RFC 6298). Each hedge costs tokens, so that hedges add little load to an overloaded cluster.
    """

    def __init__(self) -> None:
        self._latency: float | None = None
        self._deviation = 0.0
        self._tokens = MAX_TOKENS
        self._refilled = now()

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
        self._tokens += TOKENS_PER_CALL

    def spend(self, tokens: int) -> bool:
        """Takes tokens, and reports whether there were enough. One is regained per second."""
        self._tokens = min(MAX_TOKENS, self._tokens + now() - self._refilled)
        self._refilled = now()
        if self._tokens < tokens:
            return False
        self._tokens -= tokens
        return True

    def refund(self) -> None:
        """Returns the token of an attempt that turned out not to be a duplicate."""
        self._tokens += 1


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
        self._served_at: dict[str, float] = {}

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

    def is_stale(self, url: str) -> bool:
        """Reports whether url has failed for so long that its pooled connections are bypassed.

        Behind a load balancer, a new connection may reach a node that works.
        """
        return now() - self._failing_since.get(url, math.inf) >= self.redial

    def is_silent_since(self, url: str, at: float) -> bool:
        """Reports whether url has served nothing since `at`, while the preferred endpoint has.

        The problem is then with url, and not with the whole cluster.
        """
        served_at = self._served_at.get(url, -math.inf)
        preferred_served_at = self._served_at.get(self.order[0], -math.inf)
        return served_at < at < preferred_served_at

    def served(self, url: str) -> None:
        """Makes url the preferred endpoint, and ends any outage."""
        self._served_at[url] = now()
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
            self._warn(f"the cluster has been unavailable for {lasted:.0f} s at {urls}: {error}")
