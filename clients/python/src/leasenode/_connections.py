"""The connection pool; see "Silent connections" in docs/reference/write-a-client.md."""

import asyncio
import contextlib
import json
import math
from collections import Counter
from collections.abc import AsyncIterator

import aiohttp

from ._clock import now

CONNECT_TIMEOUT = 20.0
REPLACE_INTERVAL = 5.0
SLOW_RESPONSE = 0.1


class Connections:
    """Replaces all connections when a new one responds while the pooled ones are silent."""

    def __init__(self) -> None:
        self.replaced = -math.inf
        self._slow_response = -math.inf  # when the pool last proved to be slow rather than dead
        self._pool: aiohttp.ClientSession | None = None
        self._requests: Counter[aiohttp.ClientSession] = Counter()  # of each open session
        self._long_reads: dict[asyncio.Timeout, float] = {}  # with their start times

    @contextlib.asynccontextmanager
    async def session(self, *, fresh: bool) -> AsyncIterator[aiohttp.ClientSession]:
        """Provides the pool for one request, or an empty one if fresh is set."""
        if fresh:
            session = new_session()
        else:
            session = self._pool = self._pool or new_session()
        self._requests[session] += 1
        try:
            yield session
        finally:
            self._requests[session] -= 1
            while unused := next(
                (s for s, n in self._requests.items() if not n and s is not self._pool), None
            ):
                del self._requests[unused]
                await unused.close()

    @contextlib.asynccontextmanager
    async def long_read(self, seconds: float) -> AsyncIterator[asyncio.Timeout]:
        """Like asyncio.timeout, for a poll or a watch. Replacing the connections shortens it."""
        async with asyncio.timeout(seconds) as timeout:
            self._long_reads[timeout] = now()
            try:
                yield timeout
            finally:
                del self._long_reads[timeout]

    def served(self, began: float, *, fresh: bool, grace: float) -> None:
        """Notes a response. If it shows that older connections are dead, their long reads end after grace."""
        if not fresh and now() - began >= SLOW_RESPONSE:
            self._slow_response = now()
        if fresh and self._slow_response < began:
            if (due := self.replaced + REPLACE_INTERVAL - now()) <= 0:
                self._pool, self.replaced = None, now()
            end = asyncio.get_running_loop().time() + max(grace, due)  # there may be no later hedge
            for timeout, started in self._long_reads.items():
                if started < began and (timeout.when() or 0) > end:
                    timeout.reschedule(end)

    async def close(self) -> None:
        for session in list(self._requests):
            await session.close()


def new_session() -> aiohttp.ClientSession:
    # With a connection limit, renewals would queue behind polls and watches.
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(
            limit=0, use_dns_cache=False, resolver=aiohttp.ThreadedResolver()
        ),
        timeout=aiohttp.ClientTimeout(connect=CONNECT_TIMEOUT),
        cookie_jar=aiohttp.DummyCookieJar(),
        json_serialize=lambda body: json.dumps(body, ensure_ascii=False),
    )
