"""The connection pool; see "Silent connections" in docs/internals/client-retries.md.

Transport.open takes a session from here for each request, and reports the response to served. A
"fresh" request bypasses the pool, typically because an earlier request is getting no response. A
"poll" is an acquire that the leader keeps open while the key is held.
"""

import asyncio
import contextlib
import json
import math
from collections import Counter
from collections.abc import AsyncIterator

import aiohttp

from ._clock import now

CONNECT_TIMEOUT = 20.0
REPLACE_INTERVAL = 5.0  # the minimum time between replacements of the pool
SLOW_RESPONSE = 0.1  # a pooled response that takes this long shows a slow but live connection


class Connections:
    """The client's HTTP connections. Here, a session is aiohttp's pool of connections.

    A firewall can drop established connections silently. So if a new connection responds while the
    pooled ones do not, the pool is replaced. Polls and watches, the "long reads", are then ended
    early, because they would take long to notice a dead connection.
    """

    def __init__(self) -> None:
        self.replaced_at = -math.inf  # when the pool was last replaced
        self._slow_response_at = -math.inf  # when the pool last proved to be slow rather than dead
        self._pool: aiohttp.ClientSession | None = None
        self._requests: Counter[aiohttp.ClientSession] = Counter()  # open requests, by session
        self._long_reads: dict[asyncio.Timeout, float] = {}  # with their start times

    @contextlib.asynccontextmanager
    async def session(self, *, fresh: bool) -> AsyncIterator[aiohttp.ClientSession]:
        """Provides the pool for one request, or an empty one if fresh is set."""
        if fresh:
            session = new_session()
        else:
            if not self._pool:
                self._pool = new_session()
            session = self._pool

        self._requests[session] += 1
        try:
            yield session
        finally:
            self._requests[session] -= 1
            while unused := self._find_unused():
                del self._requests[unused]
                await unused.close()

    def _find_unused(self) -> aiohttp.ClientSession | None:
        """Returns a session that has no open request and will get none."""
        for session, requests in self._requests.items():
            if requests == 0 and session is not self._pool:
                return session
        return None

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
        """Notes the response to a request that was sent at began, on a new connection if fresh.

        If that shows that older connections are dead, their long reads end after grace seconds.
        """
        if not fresh:
            if now() - began >= SLOW_RESPONSE:
                self._slow_response_at = now()
            return
        if self._slow_response_at >= began:
            return  # the pool has responded meanwhile, so it is only slow

        # A new connection has responded and the pool has not, so assume that the pool is dead.
        until_replacement = self.replaced_at + REPLACE_INTERVAL - now()
        if until_replacement <= 0:
            self._pool = None
            self.replaced_at = now()

        # Long reads that began before this request may be on dead connections. Shorten them even if
        # it was too early to replace the pool, because no further fresh request may come to do so.
        end = asyncio.get_running_loop().time() + max(grace, until_replacement)
        for timeout, started in self._long_reads.items():
            expires = timeout.when()
            if started < began and expires is not None and expires > end:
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
