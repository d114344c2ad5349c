"""Sends one HTTP request to one endpoint, and discovers the cluster's members.

Such a request is an "attempt". _call, _wait and _watch decide when and where to send attempts.

A node "serves" an attempt if it returns a result or a definite error. UNSERVED lists the other
errors. A "hedge" is an extra attempt that is sent while a slow one is open.

The "pin" is the ID of the cluster that the client uses, with the highest log index seen from it. A
lower index in a later response reveals a rollback to older data. The client then stops using the
cluster until a restore from a backup has replaced it.
"""

import asyncio
import contextlib
import json
import re
import weakref
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

import aiohttp

from ._clock import MAX_SLEEP, now
from ._connections import Connections
from ._credentials import TLS, Token
from ._errors import UNSERVED, LeaseError, is_conclusive, parse_error
from ._identity import CLUSTER_ID, Identity, Pin
from ._key_queue import KeyQueue
from ._records import JSON, Record, SessionResult, parse_record
from ._retry import Endpoints, Hedges, Throttle
from ._runtime import Runtime

MAX_RESPONSE_BYTES = 16 << 20
DISCOVERY_INTERVAL = 30.0
DISCOVERY_TIMEOUT = 5.0
MAX_MEMBERS = 64
RENEWALS_PER_WEIGHT = 125
# Matches a node's rejection of the client's certificate. With TLS 1.3, that arrives after the
# request was sent, but still proves that the request was not applied.
CERTIFICATE_ALERT = re.compile("_ALERT_.*(CERTIFICATE|UNKNOWN_CA)")

Results = list[Record | LeaseError]


def parse_single(data: JSON) -> Results:
    return [parse_record(data)]


@dataclass
class Request:
    """An API request, and what its attempts have done so far."""

    path: str
    body: JSON | None = None  # only mutations have one
    query: dict[str, str] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    parse: Callable[[JSON], Results | SessionResult] = parse_single
    lingers: bool = False  # the leader may delay it to share a log entry
    sent: bool = False  # an attempt has obtained its bearer token, so it may have been sent
    maybe_applied: bool = False  # an attempt may have been applied

    @property
    def weight(self) -> int:
        """How expensive the request is to repeat: from 0 for most, to 8 for 1,000 renewals.

        Call retries and hedges a heavier request less often.
        """
        if not self.body:
            return 0
        return len(self.body.get("renewals", ())) // RENEWALS_PER_WEIGHT

    def unanswered(self, url: str, problem: str) -> LeaseError:
        """Returns the error for an attempt without a response. A mutation may have been applied."""
        reason = "OUTCOME_UNKNOWN" if self.body else "UNAVAILABLE"
        return LeaseError(reason, f"{self.path} at {url}: {problem}")

    def outcome(self, error: LeaseError) -> LeaseError:
        """Returns the error for the caller, given that of the last attempt."""
        may_be_applied = self.body and self.maybe_applied
        if not may_be_applied or error.reason == "OUTCOME_UNKNOWN" or is_conclusive(error):
            return error
        message = f"an earlier attempt may have been applied; then {error}"
        return LeaseError("OUTCOME_UNKNOWN", message, error.metadata)


@dataclass
class Response:
    """The result of a successful attempt."""

    parsed: Results | SessionResult
    sent: float  # when the attempt was sent; a lease counts from then
    pin: Pin  # the cluster that responded

    @property
    def session(self) -> SessionResult:
        assert isinstance(self.parsed, SessionResult)
        return self.parsed

    @property
    def results(self) -> Results:
        assert isinstance(self.parsed, list)
        return self.parsed

    @property
    def record(self) -> Record:
        result = self.results[0]
        assert isinstance(result, Record)  # only batches have errors among their results
        return result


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
        self.hedges = Hedges()
        self.queues: weakref.WeakValueDictionary[str, KeyQueue] = weakref.WeakValueDictionary()
        self.connections = Connections()
        self.runtime.resources.push_async_callback(self.connections.close)
        self.warn_of_self_wait = Throttle(self.runtime.warn, interval=600)
        self._warn_tls = Throttle(self.runtime.warn, interval=60)
        self._probing: set[str] = set()  # the URLs with an open probe

        self._discovery: asyncio.Task[None] | None = None
        self._last_serving_url = ""  # the URL that served most recently
        self._failed_over = asyncio.Event()  # set when that URL changes

    def discover(self, url: str) -> None:
        """Notes that url has served. If another served before it, the member list is refreshed.

        The first call also starts the periodic refresh.
        """
        if url == self._last_serving_url or self.fixed_endpoints:
            return
        self._last_serving_url = url
        self._failed_over.set()
        if not self._discovery:
            self._discovery = asyncio.create_task(self._discover_loop())

    async def _discover_loop(self) -> None:
        """Reads the member list periodically, and soon after the serving endpoint changes."""
        delay = MAX_SLEEP / 2  # doubles until all members are found: the cluster may be starting
        while True:
            self._failed_over.clear()
            for url in self.endpoints.order.copy():
                with contextlib.suppress(LeaseError, TimeoutError):
                    await self._learn_members(url)
                    break

            found = self.endpoints.members and all(self.endpoints.members.values())
            delay = DISCOVERY_INTERVAL if found else min(2 * delay, DISCOVERY_INTERVAL)
            await asyncio.sleep(MAX_SLEEP)  # limits the rate
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay - MAX_SLEEP):
                    await self._failed_over.wait()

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

    async def probe(self, url: str) -> None:
        """Tests a new connection. If it responds, polls and watches that stay silent end early."""
        if url in self._probing:
            return
        self._probing.add(url)
        try:
            with contextlib.suppress(LeaseError):
                async with self.open(url, Request("status"), fresh=True):
                    pass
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
            if error.reason in UNSERVED or error.reason == "ROLLED_BACK":
                self.endpoints.failed(url, error)
            else:
                self.endpoints.served(url)
                if is_conclusive(error):
                    self.discover(url)
            return error
        self.endpoints.served(url)
        self.discover(url)
        return response

    @contextlib.asynccontextmanager
    async def open(
        self, url: str, request: Request, *, fresh: bool = False
    ) -> AsyncIterator[Stream]:
        """Sends a request, on a new connection if fresh, and yields the successful response.

        Every failure becomes a LeaseError, including one in the caller's block.
        """
        headers = request.headers | await self.token.header()
        # To keep web pages out, a node can reject unknown host names. A page cannot send a Sec-
        # header, so this one exempts the request from that check.
        headers["sec-leasenode-client"] = "python"
        request.sent = True

        pin = self.identity.pin
        index_before_send = pin.index
        if pin.rollback:
            # Send a harmless status request instead, only to learn whether a restored cluster has
            # replaced the rolled-back one. The attempt fails below in either case.
            request = Request("status")
        if pin.id:
            headers[CLUSTER_ID] = pin.id
        fresh = fresh or self.endpoints.is_stale(url)
        sent = now()

        try:
            options: JSON = {}
            if url.startswith("https:"):
                options["ssl"] = self.tls.context(self._warn_tls)
            async with (
                self.connections.session(fresh=fresh) as session,
                session.request(
                    "POST" if request.body else "GET",
                    f"{url}/v1/{request.path}",
                    params=request.query,
                    json=request.body,
                    headers=headers,
                    allow_redirects=False,
                    **options,
                ) as response,
            ):
                # If a new connection responds while the pooled ones do not, the pool is presumed
                # dead. 429 and 5xx do not count: an overloaded node rejects quickly, even while it
                # is still working on the pooled requests.
                if response.status < 500 and response.status != 429:
                    self.connections.served(sent, fresh=fresh, grace=max(1, self.hedges.delay))
                stream = Stream(
                    response.content,
                    sent,
                    lambda: self.identity.verify(response.headers, pin, index_before_send),
                )
                if response.status != 200:
                    raise await self._read_rejection(url, stream, response.status)
                stream.verify()
                yield stream
        except aiohttp.ClientConnectorError as error:
            raise LeaseError("UNAVAILABLE", f"{request.path} at {url}: {error}") from error
        except LeaseError:
            raise
        except Exception as error:
            # These messages avoid repr(error), which can include the token.
            if isinstance(error, OSError) and CERTIFICATE_ALERT.search(str(error)):
                raise LeaseError("UNAVAILABLE", f"{request.path} at {url}: {error}") from error
            raise request.unanswered(url, f"{type(error).__name__}: {error}") from error

    async def _read_rejection(self, url: str, stream: Stream, status: int) -> LeaseError:
        """Returns the error in a response whose status is not 200."""
        try:
            body = await read_json(stream.content)
            error = parse_error(body["error"])
        except (ValueError, KeyError, TypeError):
            problem = f"HTTP status {status} is from a proxy, or this is not a node's --api-addr"
            # A proxy's 4xx status means that it did not forward the request. The exceptions are 405
            # (from a static error page), 408 and 499, which leave the outcome unknown.
            if 400 <= status <= 431 and status not in (405, 408):
                return LeaseError("UNAVAILABLE", f"{url}: {problem}")
            raise ValueError(problem) from None

        if error.reason != "WRONG_CLUSTER":
            stream.verify()
            return error
        followed = self.identity.follow(error.metadata)
        if followed:
            return LeaseError("UNAVAILABLE", "a restore has replaced the cluster")
        return error
