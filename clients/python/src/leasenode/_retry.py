"""When and where to send attempts; see docs/reference/write-a-client.md."""

import math
import random
from collections.abc import Callable, Sequence

from ._clock import now
from ._errors import LeaseError


def backoff(failures: int, error: LeaseError) -> float:
    delay = min(0.5, 0.005 * 1.2 ** min(failures, 30)) * random.uniform(0.5, 1)
    return max(delay, error.retry_after * random.uniform(1, 1.5))


class Hedges:
    """The hedge delay (RFC 6298) and budget."""

    def __init__(self) -> None:
        self._latency: float | None = None
        self._deviation = 0.0
        self._tokens = 10.0
        self._refilled = now()

    @property
    def delay(self) -> float:
        return (
            0.25 if self._latency is None else min(5, max(0.1, self._latency + 4 * self._deviation))
        )

    def observe(self, latency: float) -> None:
        if self._latency is None:
            self._latency, self._deviation = latency, latency / 2
        self._deviation += (abs(latency - self._latency) - self._deviation) / 4
        self._latency += (latency - self._latency) / 8
        self._tokens += 0.1

    def spend(self, tokens: int) -> bool:
        self._tokens, self._refilled = min(10, self._tokens + now() - self._refilled), now()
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
        self._warn, self._interval, self._next = warn, interval, -math.inf

    def __call__(self, message: str) -> None:
        if now() >= self._next:
            self._next = now() + self._interval
            self._warn(message)


class Endpoints:
    """Prefers an endpoint for as long as it serves, and warns when none does."""

    def __init__(self, urls: Sequence[str], warn: Callable[[str], None]) -> None:
        self.order = list(dict.fromkeys(url.rstrip("/") for url in urls))
        self.members: dict[str, str] = {}  # discovered URLs by node ID
        self._given = self.order.copy()
        self.silent: set[str] = set()  # overtaken by a later attempt elsewhere
        self._failing_since: dict[str, float] = {}
        self._served_at: dict[str, float] = {}
        self._warn = warn
        self._warn_of = {reason: Throttle(warn, 600) for reason in ("WRONG_CLUSTER", "ROLLED_BACK")}
        self._outage_began = self._last_failure = self._next_warning = -math.inf

    @property
    def redial(self) -> float:
        return 0.5 * len(self.order)

    def learn(self, members: dict[str, str]) -> None:
        """Replaces the discovered endpoints. A member without a URL is down, and keeps its last one."""
        self.members = {node: url or self.members.get(node, "") for node, url in members.items()}
        known = [*self._given, *filter(None, self.members.values())]
        self.order = list(dict.fromkeys([url for url in self.order if url in known] + known))

    def is_stale(self, url: str) -> bool:
        """Reports whether to bypass pooled connections: a new one may reach another node."""
        return now() - self._failing_since.get(url, math.inf) >= self.redial

    def is_silent_since(self, url: str, at: float) -> bool:
        """Reports whether url has served nothing since that time, while the preferred endpoint has."""
        return (
            self._served_at.get(url, -math.inf) < at < self._served_at.get(self.order[0], -math.inf)
        )

    def served(self, url: str) -> None:
        self._served_at[url] = now()
        self.order.sort(key=lambda other: other != url)
        self.silent.discard(url)
        self._failing_since.pop(url, None)
        self._last_failure = -math.inf

    def failed(self, url: str, error: LeaseError) -> None:
        at = now()
        self.order.sort(key=lambda other: other == url)
        self._failing_since.setdefault(url, at)
        if error.reason in self._warn_of:
            self._warn_of[error.reason](f"cannot use the cluster at {url}: {error}")
        if at - self._last_failure > 60:
            self._outage_began, self._next_warning = at, at + 5
        self._last_failure = at
        if at >= self._next_warning:
            lasted = at - self._outage_began
            self._next_warning = at + min(lasted, 600)
            self._warn(
                f"the cluster has been unavailable for {lasted:.0f} s at {', '.join(self.order)}: {error}"
            )
