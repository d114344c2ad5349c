"""The public Client: its configuration, reads and watches.

A Client holds only settings. Each process that uses it gets its own Transport, which has the
connections, and its own Runtime, a background thread whose event loop sends the requests.
"""

import re
import weakref
from collections.abc import Callable, Sequence
from ssl import SSLContext
from typing import Self

from ._addresses import parse_endpoints
from ._call import Call
from ._credentials import TLS, Path, Token, token_file
from ._errors import MAX_KEY_BYTES, is_utf8, require, require_text
from ._fork import PerProcess
from ._identity import Identity
from ._records import Record
from ._request import Request
from ._retry import Endpoints
from ._runtime import Runtime
from ._settings import setting, timeout_setting
from ._transport import Transport
from ._watch import Watch

DEFAULT_TIMEOUT = 10.0


class Client:
    """A connection to a cluster, usable from any thread, greenlet, event loop or forked child.

    It connects on first use in each process. endpoints are the nodes' --api-addr, as URLs or
    host:port. Without them, the client reads LEASENODE_ENDPOINTS, and takes omitted arguments from
    LEASENODE_TIMEOUT, _TLS_CA, _TLS_CERT, _TLS_KEY and _TOKEN_FILE. It also uses the addresses that
    members advertise, unless fixed_endpoints is set.

    cluster_id pins a cluster. The default is LEASENODE_CLUSTER_ID, even if endpoints are given, or
    else the first cluster that responds. timeout limits each call, including its retries, by
    default to 10 s. The PEM files are reloaded when they change; ssl replaces them. A token
    function is called before each attempt, on a thread of its own.

    It raises INVALID if a variable that it reads is empty, or has a trace of its file, such as
    quotes or a comment. LEASENODE_LITERAL=true allows such traces.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        cluster_id: str = "",
        timeout: float | None = None,
        ca_file: Path = "",
        cert_file: Path = "",
        key_file: Path = "",
        ssl: SSLContext | None = None,
        token: str | Callable[[], str] = "",
        fixed_endpoints: bool = False,
    ) -> None:
        if endpoints is None:
            endpoints = setting("ENDPOINTS")
            if timeout is None:
                timeout = timeout_setting()
            if not ssl:
                ca_file = ca_file or setting("TLS_CA")
                cert_file = cert_file or setting("TLS_CERT")
                key_file = key_file or setting("TLS_KEY")
            if not token and setting("TOKEN_FILE"):
                token = token_file(setting("TOKEN_FILE"))

        id_field = "cluster_id" if cluster_id else "LEASENODE_CLUSTER_ID"
        cluster_id = cluster_id or setting("CLUSTER_ID")
        valid_id = re.fullmatch(r"[\w-]{0,64}", cluster_id, re.ASCII)
        require(valid_id, id_field, 'the ID in "leasenode status"')
        if timeout is None:
            timeout = DEFAULT_TIMEOUT
        require(timeout > 0, "timeout", "positive")

        self._tls = TLS(ssl, ca=ca_file, cert=cert_file, key=key_file)
        self._token = token
        scheme = "https" if self._tls.configured or token else "http"
        self._urls = parse_endpoints(endpoints, scheme)
        self._cluster_id = cluster_id
        self._timeout = timeout
        self._fixed_endpoints = fixed_endpoints
        self._transports: PerProcess[Transport] = PerProcess()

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

        A listing has only the keys that are held. The events are those of all keys.

        It survives node failures, after which recent events can repeat. If events were missed, it
        lists again. Errors that retrying cannot fix, such as FORBIDDEN, are raised by the loop.
        """
        require(not (key and prefix), "prefix", "empty if key is set")
        if key:
            require_text(key, "key", MAX_KEY_BYTES)
        else:
            valid = is_utf8(prefix) and len(prefix.encode()) <= MAX_KEY_BYTES
            require(valid, "prefix", f"a string of at most {MAX_KEY_BYTES} bytes of UTF-8")
        query = {"key": key} if key else {"prefix": prefix}
        query["sync"] = "true"
        query["held_only"] = "true"  # no event would remove the last owner of a free key
        query["renewals"] = str(renewals).lower()
        return Watch(lambda: self._transport, query)

    def close(self) -> None:
        """Ends all calls and stops the threads. Leases are fenced, but not released.

        It waits up to 3 s for releases that have begun, and for the cleanup of abandoned acquires.
        """
        self._runtime.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._runtime.close_async()

    @property
    def _transport(self) -> Transport:
        return self._transports.get(self._new_transport)

    @property
    def _runtime(self) -> Runtime:
        return self._transport.runtime

    def _new_transport(self) -> Transport:
        """Creates this process's transport. A forked child starts with what its parent knew."""
        runtime = Runtime()
        endpoints = Endpoints(self._urls, runtime.warn)
        identity = Identity(self._cluster_id)
        if parent := self._transports.latest():
            runtime.closed = parent.runtime.closed
            endpoints.learn(parent.endpoints.members)
            identity.inherit(parent.identity)

        # Stop the threads if the application drops the client without closing it.
        finalizer = weakref.finalize(self, runtime.close_when_idle)
        finalizer.atexit = False
        token = Token(self._token, runtime.warn)
        return Transport(runtime, endpoints, identity, self._tls, token, self._fixed_endpoints)

    async def _get(self, key: str) -> Record:
        require_text(key, "key", MAX_KEY_BYTES)
        request = Request("lease", query={"key": key})
        response = await Call(self._transport, request, self._timeout).run()
        return response.record
