"""Sends one HTTP request to one endpoint. Its callers decide when and where to make such attempts.

A node "serves" an attempt if it returns a result or a rejection, such as LEASE_HELD or EXHAUSTED.
UNSERVED lists the errors that say to try another node, such as UNAVAILABLE.

Besides sending, Transport.open does two things for every request:

- It checks that the response comes from the right cluster, and that the cluster has not lost state
  ("rolled back"). Either mistake could repeat an epoch. _identity.py has the rules.
- It reports the response to _connections.py, which detects pooled connections that have died.
"""

import asyncio
import contextlib
import json
import re
import weakref
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from functools import partial
from typing import NoReturn

import aiohttp

from ._budget import Budget
from ._clock import now
from ._connections import Connections
from ._credentials import TLS, Token
from ._errors import UNSERVED, LeaseError, is_conclusive, parse_error
from ._identity import CLUSTER_ID, Identity
from ._key_queue import KeyQueue
from ._records import JSON
from ._request import Request, Response
from ._retry import Endpoints, Hedges, Throttle
from ._runtime import Runtime
from ._slots import Slots
from ._upkeep import Upkeep

MAX_RESPONSE_BYTES = 16 << 20
DISCOVERY_TIMEOUT = 5.0
PING_TIMEOUT = 10.0  # the time that a node allows for a handshake
MAX_MEMBERS = 64
# Matches a node's rejection of the client's certificate. With TLS 1.3, that arrives after the
# request was sent, but still proves that the request was not applied.
CERTIFICATE_ALERT = re.compile("_ALERT_.*(CERTIFICATE|UNKNOWN_CA)")


@dataclass
class Stream:
    """A response whose body has not been read yet."""

    content: aiohttp.StreamReader
    sent: float
    # Raises if the response must be discarded. Call it after each read, because a restore may have
    # replaced the cluster meanwhile.
    verify: Callable[[], None]


async def read_json(content: aiohttp.StreamReader) -> JSON:
    body = bytearray()
    while chunk := await content.readany():
        body += chunk
        if len(body) > MAX_RESPONSE_BYTES:
            raise ValueError(f"the response exceeds {MAX_RESPONSE_BYTES} bytes")
    return dict(json.loads(body))


@dataclass
class Transport:
    """The state that calls, waits and watches share. Callers set the deadlines."""

    runtime: Runtime
    endpoints: Endpoints
    identity: Identity
    tls: TLS
    token: Token
    fixed_endpoints: bool

    def __post_init__(self) -> None:
        self.budget = Budget()
        self.slots = Slots()
        self.hedges = Hedges()  # decides when a slow attempt gets a second one in parallel
        self.lingering_hedges = Hedges()  # the same, for requests that the leader may delay
        self._queues: weakref.WeakValueDictionary[str, KeyQueue] = weakref.WeakValueDictionary()
        self.connections = Connections(self.runtime.warn)
        self.runtime.resources.push_async_callback(self.connections.close)
        self.warn_of_self_wait = Throttle(self.runtime.warn, interval=600)
        self._warn_tls = Throttle(self.runtime.warn, interval=60)
        self._probing: set[str] = set()  # the URLs with an open probe
        self.upkeep = Upkeep(self)

    def queue(self, key: str) -> KeyQueue:
        """Returns the queue in which this client's callers take turns to request the key."""
        return self._queues.setdefault(key, KeyQueue())

    async def learn_members(self, url: str) -> bool:
        """Reads the member list from url into the endpoints. Reports whether that has worked."""
        with contextlib.suppress(LeaseError, TimeoutError):
            await self._learn_members(url)
            return True
        return False

    async def _learn_members(self, url: str) -> None:
        async with asyncio.timeout(DISCOVERY_TIMEOUT), self.open(url, Request("status")) as stream:
            status = await read_json(stream.content)
            members = status["members"][:MAX_MEMBERS]
            stream.verify()
            if not members:
                raise ValueError("the node is not a member")

            scheme = url.partition(":")[0]
            urls = {}
            for member in members:
                address = member["api_addr"]  # empty if the member is down
                urls[member["id"]] = f"{scheme}://{address}" if address else ""
            self.endpoints.learn(urls)

    async def ping(self, url: str, *, renewal: bool = False, fresh: bool = False) -> bool:
        """Has a node authenticate a connection. Reports whether it has responded."""
        request = Request("ping", {"ping": True}, renewal=renewal)
        try:
            async with asyncio.timeout(PING_TIMEOUT), self.open(url, request, fresh=fresh) as reply:
                await read_json(reply.content)  # an unread body would close the connection
                return True
        except LeaseError as error:
            return error.reason not in UNSERVED
        except TimeoutError:
            return False

    async def probe(self, url: str) -> None:
        """Sends a ping on a new connection, to learn whether the older ones are dead.

        A watch or a waiting acquire is normally silent, so it cannot tell that its connection has
        died. If the new connection gets a response while the older ones get none, open() has them
        replaced. The content of the response does not matter.
        """
        if url in self._probing:
            return
        self._probing.add(url)
        try:
            await self.budget.ticket()
            await self.ping(url, fresh=True)
        finally:
            self._probing.remove(url)

    async def send(
        self, url: str, request: Request, *, fresh: bool = False
    ) -> Response | LeaseError:
        """Makes one attempt, and records whether url served it. Errors are returned, not raised."""
        try:
            async with self.open(url, request, fresh=fresh) as stream:
                data = await read_json(stream.content)
                stream.verify()
                response = Response(request.parse(data), stream.sent, self.identity.pin)
        except LeaseError as error:
            self._note_error(url, error)
            return error
        self.endpoints.served(url)
        self.upkeep.served(url)
        if request.renewal:
            self.endpoints.renewed()
        return response

    def _note_error(self, url: str, error: LeaseError) -> None:
        if error.reason in UNSERVED or error.reason == "ROLLED_BACK":
            self.endpoints.failed(url, error)
            return
        self.endpoints.served(url)
        if is_conclusive(error):  # as final as a result, such as LEASE_HELD
            self.upkeep.served(url)

    @contextlib.asynccontextmanager
    async def open(
        self, url: str, request: Request, *, fresh: bool = False
    ) -> AsyncIterator[Stream]:
        """Sends a request, on a new connection if fresh, and yields the successful response.

        Every failure becomes a LeaseError, including one in the caller's block.
        """
        headers = await self._headers(request)
        request.maybe_sent = True

        pin = self.identity.pin  # the cluster to which the client is bound
        index_before_send = pin.index  # a response with a lower log index proves a rollback
        if pin.rollback:
            request = restore_check()
        if pin.id:
            headers[CLUSTER_ID] = pin.id  # any other cluster rejects the request
        sent = now()

        try:
            options = self._tls_options(url)
            async with (
                self.connections.pool(fresh=fresh, renewal=request.renewal) as pool,
                pool.request(
                    "POST" if request.body else "GET",
                    f"{url}/v1/{request.path}",
                    params=request.query,
                    json=request.body,
                    headers=headers,
                    allow_redirects=False,
                    **options,
                ) as response,
            ):
                self._note_response(response.status, sent, fresh=fresh)
                verify = partial(self.identity.verify, response.headers, pin, index_before_send)
                stream = Stream(response.content, sent, verify)
                if response.status != 200:
                    await self._raise_rejection(url, stream, response.status)
                stream.verify()
                yield stream
        except LeaseError:
            raise
        except Exception as error:
            raise translate_error(error, request, url) from error

    def _note_response(self, status: int, sent: float, *, fresh: bool) -> None:
        """Tells the connection pool that a request, which was sent at that time, has a response.

        If a new connection responds while the pooled ones are silent, the pool is replaced. Watches
        and waiting acquires on the old connections then get a grace period, and are ended.
        """
        if not may_be_overload(status):
            self.connections.served(sent, fresh=fresh, grace=max(1, self.hedges.delay))

    async def _headers(self, request: Request) -> dict[str, str]:
        headers = request.headers | await self.token.header()
        # To keep web pages out, a node can reject unknown host names. A page cannot send a Sec-
        # header, so this one exempts the request from that check.
        headers["sec-leasenode-client"] = "python"
        return headers

    def _tls_options(self, url: str) -> JSON:
        if url.startswith("https:"):
            return {"ssl": self.tls.context(self._warn_tls)}
        return {}

    async def _raise_rejection(self, url: str, stream: Stream, status: int) -> NoReturn:
        """Raises the error in a response whose status is not 200."""
        try:
            body = await read_json(stream.content)
            error = parse_error(body["error"])
        except (ValueError, KeyError, TypeError):
            raise proxy_error(url, status) from None

        if error.reason != "WRONG_CLUSTER":
            stream.verify()
            raise error
        # A cluster that was restored from a backup has a new ID, and says so in its rejection.
        moved_to_restored_cluster = self.identity.follow(error.metadata)
        if moved_to_restored_cluster:
            raise LeaseError("UNAVAILABLE", "a restore has replaced the cluster")
        raise error


def restore_check() -> Request:
    """Returns the request to send instead of the caller's, once the cluster has rolled back.

    It is harmless, and shows whether an operator has restored the cluster. The attempt fails either
    way: with ROLLED_BACK, or with UNAVAILABLE after a restore, so that it is retried.
    """
    return Request("status")


def may_be_overload(status: int) -> bool:
    """Reports whether an HTTP status may come from an overloaded node.

    Such a node rejects a request on a new connection quickly, while it still works on older ones.
    So the quick response does not show that the older connections are dead.
    """
    return status >= 500 or status == 429


def proxy_error(url: str, status: int) -> Exception:
    """Returns the error for a response that does not come from a node."""
    problem = f"HTTP status {status} is from a proxy, or this is not a node's --api-addr"
    if status == 400 and url.startswith("http:"):  # how a TLS port responds to plaintext
        problem += ", or the node may require TLS"
    # A proxy's 4xx status means that it did not forward the request. The exceptions are 405 (from a
    # static error page), 408 and 499, which leave the outcome unknown.
    if 400 <= status <= 431 and status not in (405, 408):
        return LeaseError("UNAVAILABLE", f"{url}: {problem}")
    return ValueError(problem)


def translate_error(error: Exception, request: Request, url: str) -> LeaseError:
    """Returns a LeaseError that says whether the failed attempt may have been applied."""
    never_connected = isinstance(error, aiohttp.ClientConnectorError)
    certificate_rejected = isinstance(error, OSError) and CERTIFICATE_ALERT.search(str(error))
    # These messages avoid repr(error), which can include the token.
    if never_connected or certificate_rejected:
        return LeaseError("UNAVAILABLE", f"{request.path} at {url}: {error}")
    return request.unanswered(url, f"{type(error).__name__}: {error}")
