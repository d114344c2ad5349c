"""Implements Client.watch.

A Reader on the client's loop receives the messages, and Watch passes them to the application.

The client's loop is an event loop on a background thread. The queue between the two holds one
message, so a slow application slows the reading instead of using more memory.
"""

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator, Callable, Generator

from ._errors import UNSERVED, ClosedError, LeaseError, parse_error
from ._records import JSON, Event, Record, WatchMessage, parse_record
from ._request import Request
from ._retry import requested_delay
from ._transport import MAX_RESPONSE_BYTES, Stream, Transport

OVERDUE_AFTER = 5.0  # nodes send a message at least this often
MAX_SILENCE = 12.0  # after this time without a message, the watch leaves the node


class Watch:
    """Yields WatchMessage with `for` or `async for`. Leaving the loop ends the watch."""

    def __init__(self, connect: Callable[[], Transport], query: dict[str, str]) -> None:
        self._connect = connect
        self._query = query

    def __iter__(self) -> Generator[WatchMessage, None, None]:
        reader = Reader(self._connect(), self._query)
        runtime = self._connect().runtime
        running = runtime.submit(reader.run)
        try:
            while True:
                yield runtime.call(reader.next)
        finally:
            runtime.cancel(running)

    async def __aiter__(self) -> AsyncGenerator[WatchMessage, None]:
        reader = Reader(self._connect(), self._query)
        runtime = self._connect().runtime
        running = runtime.submit(reader.run)
        try:
            while True:
                yield await runtime.call_async(reader.next)
        finally:
            runtime.cancel(running)


class Reader:
    """Reads server-sent events, and resumes at another node after a failure."""

    def __init__(self, transport: Transport, query: dict[str, str]) -> None:
        self._transport = transport
        self._request = Request("watch", query=query)
        self._messages: asyncio.Queue[WatchMessage | LeaseError] = asyncio.Queue(1)
        self._resuming = False  # it has paid for a connection that has had no message yet
        self._listing: dict[str, JSON] = {}  # the latest record of each key, until it is complete

    async def next(self) -> WatchMessage:
        message = await self._messages.get()
        if isinstance(message, LeaseError):
            raise message
        return message

    async def run(self) -> None:
        try:
            await self._follow()
        finally:
            if self._messages.empty():  # wakes a leftover next(), which would wait forever
                self._messages.put_nowait(ClosedError("the watch has ended"))

    async def _follow(self) -> None:
        """Reads from one endpoint after another, until an error that a retry cannot fix."""
        while True:
            url = self._transport.endpoints.order[0]
            try:
                await self._read(url)
                error = self._request.unanswered(url, "the stream ended")
            except TimeoutError:
                error = self._request.unanswered(url, "the stream is silent")
            except LeaseError as failure:
                error = failure

            self._transport.endpoints.failed(url, error)
            if error.reason not in UNSERVED | {"EXHAUSTED", "WATCH_TOO_SLOW"}:
                await self._messages.put(error)
                return
            await asyncio.sleep(requested_delay(error))
            await self._transport.budget.ticket()
            self._resuming = True

    async def _read(self, url: str) -> None:
        """Delivers the messages of one connection."""
        transport = self._transport
        fresh = self._resuming and transport.endpoints.take_redial(url)
        async with (
            transport.connections.long_read(MAX_SILENCE) as idle_timeout,
            transport.open(url, self._request, fresh=fresh) as stream,
        ):
            partial_line = b""
            while chunk := await self._next_chunk(url, stream):
                idle_timeout.reschedule(None)  # a slow consumer is not a silent node
                *lines, partial_line = (partial_line + chunk).split(b"\n")
                if len(partial_line) > MAX_RESPONSE_BYTES:
                    raise ValueError(f"a message exceeds {MAX_RESPONSE_BYTES} bytes")
                for line in lines:
                    if line.startswith(b"data:"):
                        stream.verify()  # raises unless it is from the expected cluster
                        await self._deliver(url, json.loads(line.removeprefix(b"data:")))
                idle_timeout.reschedule(asyncio.get_running_loop().time() + MAX_SILENCE)

    async def _deliver(self, url: str, data: JSON) -> None:
        message = self._accept(data)
        if self._resuming:
            self._resuming = False
            self._transport.budget.earn(None, paid=True)
            self._transport.endpoints.served(url)
        self._transport.upkeep.served(url)
        self._transport.upkeep.stay_connected = True
        await self._messages.put(message)

    async def _next_chunk(self, url: str, stream: Stream) -> bytes:
        """Reads more bytes. If they are overdue, it also tests whether the connection is dead.

        The probe is a request on a new connection. If that gets a response, the transport shortens
        the idle timeout in _read, so the watch reconnects sooner.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(OVERDUE_AFTER):
                return await stream.content.readany()
        probe = asyncio.create_task(self._transport.probe(url))
        try:
            return await stream.content.readany()
        finally:
            probe.cancel()

    def _accept(self, data: JSON) -> WatchMessage:
        """Parses a message. Saves its position for the next connection; a "reset" discards it."""
        if "error" in data:
            raise parse_error(data["error"])
        if data["reset"]:
            self._request.headers.clear()
            self._listing.clear()
        self._listing.update((record["key"], record) for record in data["records"])
        records = self._take_listing(data["now_ms"]) if data["synced"] else []
        events = [
            Event(e["event"], parse_record(e["record"], data["now_ms"]), int(e["index"]))
            for e in data["events"]
        ]
        if data["position"]:
            self._request.headers["Last-Event-ID"] = data["position"]
        return WatchMessage(data["reset"], records, data["synced"], events)

    def _take_listing(self, now_ms: int) -> list[Record]:
        """Returns the listed keys that are still held.

        A node omits free keys, but a lease can end between two pages. No event follows for it.
        """
        listing, self._listing = self._listing, {}
        records = (parse_record(record, now_ms) for record in listing.values())
        return [record for record in records if record.session or record.remaining]
