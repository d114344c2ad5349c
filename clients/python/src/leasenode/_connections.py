"""The connection pool. A connection carries one request at a time.

Requests normally use the shared pool of connections. It has a separate part for renewals, so that
other requests cannot take their connection. A "fresh" request gets an empty pool of its own, and so
a new connection, typically because an earlier request is getting no response.

A "long read" is a request on which silence is normal: a watch, or an acquire that waits for a key.
"""

import asyncio
import contextlib
import json
import math
import weakref
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable
from typing import Any

import aiohttp
from yarl import URL

from ._clock import now
from ._retry import Throttle

CONNECT_TIMEOUT = 20.0
IDLE_TIMEOUT = 50.0  # less than a node's 2 min, and the 60 s of common proxies
REPLACE_INTERVAL = 5.0  # the minimum time between replacements of the pool
SLOW_RESPONSE = 0.1  # a pooled response that takes this long shows a slow but live connection
SPARE_CONNECTIONS = 16  # the unneeded connections that a pool keeps to each node
TRIM_INTERVAL = 10.0  # as long as the longest poll, so that waits keep the connections they reuse
MANY_LONG_READS = 500  # half of the usual limit on a process's file descriptors


class IdleConnections:
    """Closes a pool's connections to one node that it has not needed for a TRIM_INTERVAL.

    An idle timeout is not enough: newer versions of aiohttp use the connections in rotation, so a
    little traffic keeps all of them open.
    """

    def __init__(self) -> None:
        self._idle: dict[Any, None] = {}  # aiohttp's protocols, as an ordered set
        self._fewest = 0  # the lowest number of them in this interval
        self._timer: asyncio.TimerHandle | None = None

    def take(self, protocol: Any) -> None:
        self._idle.pop(protocol, None)
        self._fewest = min(self._fewest, len(self._idle))

    def put(self, protocol: Any) -> None:
        self._idle[protocol] = None
        if not self._timer:
            self._start_interval()

    def _start_interval(self) -> None:
        self._idle = {protocol: None for protocol in self._idle if protocol.is_connected()}
        self._fewest = len(self._idle)
        if self._fewest > SPARE_CONNECTIONS:
            self._timer = asyncio.get_running_loop().call_later(TRIM_INTERVAL, self._trim)

    def _trim(self) -> None:
        connected = [protocol for protocol in self._idle if protocol.is_connected()]
        unneeded = self._fewest - (len(self._idle) - len(connected))
        for protocol in connected[: max(0, unneeded - SPARE_CONNECTIONS)]:
            protocol.close()
        self._timer = None
        self._start_interval()


class Connector(aiohttp.TCPConnector):
    """A connector that remembers its connections, so that they can be counted and trimmed."""

    def __init__(self) -> None:
        super().__init__(
            limit=0,  # with a limit, calls would queue behind polls and watches
            keepalive_timeout=IDLE_TIMEOUT,
            use_dns_cache=False,
            resolver=aiohttp.ThreadedResolver(),
        )
        self.protocols: defaultdict[object, weakref.WeakSet[Any]] = defaultdict(weakref.WeakSet)
        self._idle_by_node: defaultdict[object, IdleConnections] = defaultdict(IdleConnections)

    async def connect(self, req: aiohttp.ClientRequest, *args: Any, **options: Any) -> Any:
        connection = await super().connect(req, *args, **options)
        node, protocol = (req.url.host, req.url.port), connection.protocol
        self.protocols[node].add(protocol)
        idle = self._idle_by_node[node]
        idle.take(protocol)
        connection.add_callback(lambda: idle.put(protocol))  # runs when the request lets go of it
        return connection


class Connections:
    """The client's HTTP connections. A request borrows a pool(), and reports to served().

    A firewall can drop established connections silently. So if a new connection responds while the
    shared ones do not, the shared pool is replaced. Long reads are then ended early, because they
    would take long to notice a dead connection.

    The shared connections may also be merely slow. The order of the responses decides:

        0.0 s   Request A is sent on the shared pool, and gets no response yet.
        1.0 s   Request B is sent on a new connection.
        1.5 s   B gets its response. If A got one since 1.0 s, the pool is only slow, and is kept.
                If no slow request did, the pool counts as dead, and is replaced.
    """

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn_of_long_reads = Throttle(warn, interval=600)
        self.replaced_at = -math.inf  # when the shared pool was last replaced
        self._slow_response_at = -math.inf  # when the pool last proved to be slow rather than dead
        self._shared: dict[bool, aiohttp.ClientSession] = {}  # by whether it is for renewals
        self._requests: Counter[aiohttp.ClientSession] = Counter()  # open requests, by pool
        self._long_reads: dict[asyncio.Timeout, float] = {}  # with their start times

    def wanted(self, *, renewal: bool) -> int:
        """Returns how many connections to keep to each node: enough for two polls and a watch."""
        return 1 if renewal else min(3, 1 + len(self._long_reads))

    def count(self, url: str, *, renewal: bool) -> int:
        """Returns how many shared connections to url are open, whether idle or in use."""
        pool = self._shared.get(renewal)
        if not pool or not isinstance(pool.connector, Connector):
            return 0
        address = URL(url)
        protocols = pool.connector.protocols[address.host, address.port]
        return sum(protocol.is_connected() for protocol in protocols)

    @contextlib.asynccontextmanager
    async def pool(self, *, fresh: bool, renewal: bool) -> AsyncIterator[aiohttp.ClientSession]:
        """Provides the shared pool for one request, or an empty one if fresh is set."""
        if fresh:
            pool = new_pool()
        else:
            if renewal not in self._shared:
                self._shared[renewal] = new_pool()
            pool = self._shared[renewal]

        self._requests[pool] += 1
        try:
            yield pool
        finally:
            self._requests[pool] -= 1
            await self._close_unused_pools()

    async def _close_unused_pools(self) -> None:
        """Closes the fresh pools and the replaced shared pools whose requests have all ended."""
        while unused := self._find_unused():
            del self._requests[unused]
            await unused.close()

    def _find_unused(self) -> aiohttp.ClientSession | None:
        """Returns a pool that has no open request and will get none."""
        for pool, requests in self._requests.items():
            if requests == 0 and pool not in self._shared.values():
                return pool
        return None

    @contextlib.asynccontextmanager
    async def long_read(self, seconds: float) -> AsyncIterator[asyncio.Timeout]:
        """Like asyncio.timeout, for a long read. Replacing the shared pool shortens it."""
        async with asyncio.timeout(seconds) as timeout:
            self._long_reads[timeout] = now()
            if len(self._long_reads) >= MANY_LONG_READS:
                self._warn_of_long_reads(
                    f"awaited keys and watches use {len(self._long_reads)} connections; renewals "
                    "can fail if they reach ulimit -n or a node's --client-connections"
                )
            try:
                yield timeout
            finally:
                del self._long_reads[timeout]

    def served(self, began: float, *, fresh: bool, grace: float) -> None:
        """Notes the response to a request that was sent at began, on a new connection if fresh.

        If the response shows that the older connections are dead, their long reads time out early,
        but get at least another grace seconds.
        """
        if not fresh:
            self._note_shared_response(began)
            return
        shared_pool_is_only_slow = self._slow_response_at >= began
        if not shared_pool_is_only_slow:
            self._give_up_old_connections(began, grace)

    def _note_shared_response(self, began: float) -> None:
        """Records when a shared connection last responded after a silence."""
        # Ignore fast responses: one connection of the pool can work while the others are dead.
        if now() - began >= SLOW_RESPONSE:
            self._slow_response_at = now()

    def _give_up_old_connections(self, began: float, grace: float) -> None:
        """Replaces the shared pool, and shortens the long reads that started before `began`.

        The pool is replaced at most once per REPLACE_INTERVAL. For example, with a grace of 1 s:

            called at 10 s   The pool is replaced. Long reads end at 11 s, after the grace.
            called at 12 s   The pool is kept. Long reads end at 15 s, when the interval is over.
        """
        until_replacement = self.replaced_at + REPLACE_INTERVAL - now()
        if until_replacement <= 0:
            self._shared = {}
            self.replaced_at = now()

        # Shorten the long reads even if the pool is kept, because no later call may come.
        self._shorten_long_reads(started_before=began, seconds=max(grace, until_replacement))

    def _shorten_long_reads(self, *, started_before: float, seconds: float) -> None:
        """Makes the older long reads time out within that many seconds."""
        end = asyncio.get_running_loop().time() + seconds
        for timeout, started in self._long_reads.items():
            expires = timeout.when()
            if started < started_before and expires is not None and expires > end:
                timeout.reschedule(end)

    async def close(self) -> None:
        for pool in list(self._requests):
            await pool.close()


def new_pool() -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=Connector(),
        timeout=aiohttp.ClientTimeout(connect=CONNECT_TIMEOUT),
        cookie_jar=aiohttp.DummyCookieJar(),
        json_serialize=lambda body: json.dumps(body, ensure_ascii=False),
    )
