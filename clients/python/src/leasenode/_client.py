import asyncio
import re
from collections.abc import Callable, Sequence
from ssl import SSLContext
from typing import Self

from ._call import Call
from ._errors import require
from ._identity import Identity
from ._records import Record
from ._retry import Endpoints
from ._runtime import DaemonExecutor, Runtime
from ._transport import Request, Transport
from ._watch import Watch


class Client:
    """A connection to a cluster, usable from any thread or event loop. Close it, or use `with`.

    endpoints are the URLs of the nodes' --web-addr. cluster_id pins a cluster; the default is the
    first that responds. timeout limits each call, including its retries. ssl and token require
    https. A token function is called before each attempt, on a thread of its own.
    """

    def __init__(
        self, endpoints: Sequence[str], *, cluster_id: str = "", timeout: float = 10.0,
        ssl: SSLContext | None = None, token: str | Callable[[], str] = "",
    ) -> None:
        urls = endpoints and all(re.fullmatch(r"https?://[^/?#\s][^?#\s]*", url) for url in endpoints)
        require(urls, "endpoints", 'a list of URLs, such as ["http://10.0.0.1:7401"]')
        if ssl or token:
            require(all(url.startswith("https:") for url in endpoints), "endpoints", "https URLs with ssl or token")
        require(re.fullmatch(r"[\w-]{0,64}", cluster_id, re.ASCII), "cluster_id", 'the ID in "leasenode status"')
        require(timeout > 0, "timeout", "positive")
        self._timeout = timeout
        self._runtime = runtime = Runtime()
        self._transport = Transport(runtime, Endpoints(endpoints, runtime.warn), Identity(cluster_id), ssl, token)

    @property
    def cluster_id(self) -> str:
        """The pinned cluster; empty until one responds. It changes only after a restore."""
        return self._transport.identity.pin.id

    def get(self, key: str) -> Record:
        """Reads a key, or raises LeaseError."""
        return self._runtime.call(lambda: self._get(key))

    async def get_async(self, key: str) -> Record:
        """See get."""
        return await self._runtime.call_async(lambda: self._get(key))

    def watch(self, *, key: str = "", prefix: str = "", renewals: bool = False) -> Watch:
        """Lists a key, or the keys with a prefix, and then follows their changes.

        It survives node failures, after which recent events can repeat. If events were missed, it
        lists again. Errors that retrying cannot fix, such as FORBIDDEN, are raised by the loop.
        """
        require(not (key and prefix), "prefix", "empty if key is set")
        query = {"key": key} if key else {"prefix": prefix}
        return Watch(self._transport, query | {"sync": "true", "renewals": str(renewals).lower()})

    def close(self) -> None:
        """Ends all calls and stops the threads. Leases are fenced, but not released."""
        self._runtime.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        if not self._runtime.forked:
            # The application's executor may be full of calls that only close can end.
            await asyncio.wrap_future(DaemonExecutor().submit(self.close))

    async def _get(self, key: str) -> Record:
        return (await Call(self._transport, Request("lease", query={"key": key}), self._timeout).run()).record
