"""TLS files and tokens, which can change while a client runs."""

import asyncio
import math
import os
import ssl
from collections.abc import Callable
from typing import Any

from ._clock import now
from ._errors import LeaseError, require

Path = str | os.PathLike[str]

TOKEN_SHARING = 1.0  # about how long attempts share a call of the token function


class TLS:
    """Provides the given context, or one that follows the files."""

    def __init__(self, context: ssl.SSLContext | None, *, ca: Path, cert: Path, key: Path) -> None:
        require(not (context and (ca or cert or key)), "ssl", "unset if TLS files are given")
        require(bool(cert) == bool(key), "key_file", "given together with cert_file")
        self._context = context
        self._paths = [os.path.abspath(path) if path else "" for path in (ca, cert, key)]
        self._versions: list[tuple[int, ...]] = []
        try:
            self._reload()
        except OSError as error:
            require(False, "ca_file, cert_file and key_file", f"readable PEM files: {error}")
        self.configured = self._context is not None

    def context(self, warn: Callable[[str], None]) -> ssl.SSLContext:
        try:
            self._reload()
        except OSError as error:
            warn(f"cannot reload the TLS files; the previous ones stay in use: {error}")
        context: Any = self._context or ssl.create_default_context()
        if not isinstance(context, ssl.SSLContext):
            # Monkey patching has replaced the class. aiohttp would take this context to mean "do not verify".
            context = type("Context", (ssl.SSLContext,), {"wrap_bio": context.wrap_bio})(
                ssl.PROTOCOL_TLS_CLIENT
            )
        current: ssl.SSLContext = context
        self._context = current
        return current

    def _reload(self) -> None:
        versions: list[tuple[int, ...]] = [
            (s.st_ino, s.st_size, s.st_ctime_ns) for s in map(os.stat, filter(None, self._paths))
        ]
        if versions != self._versions:
            ca, cert, key = self._paths
            context = ssl.create_default_context(cafile=ca or None)
            if cert:
                context.load_cert_chain(cert, key, password="")  # never prompt
            self._context, self._versions = context, versions


class Token:
    """Calls a token function on other threads, so that a hung call delays only the attempts that share it."""

    def __init__(self, source: str | Callable[[], str]) -> None:
        self._source = source
        self._calls: list[asyncio.Future[str]] = []
        self._began = -math.inf

    async def header(self) -> dict[str, str]:
        try:
            token = (
                self._source if isinstance(self._source, str) else await self._call(self._source)
            ).strip()
        except Exception as error:
            raise LeaseError("UNAVAILABLE", f"cannot get a token: {error}") from error
        return {"Authorization": f"Bearer {token}"} if token else {}

    async def _call(self, function: Callable[[], str]) -> str:
        """Returns the first result of any open call."""
        while True:
            answered = not self._calls or self._calls[-1].done()
            self._calls = [call for call in self._calls if not call.done()]
            # The interval grows with the number of hung calls, each of which keeps a thread.
            if answered or now() - self._began >= TOKEN_SHARING * 2 ** (len(self._calls) / 4 - 1):
                self._began = now()
                self._calls.append(asyncio.get_running_loop().run_in_executor(None, function))
            done, _ = await asyncio.wait(
                self._calls, timeout=TOKEN_SHARING, return_when=asyncio.FIRST_COMPLETED
            )
            if done:
                return done.pop().result()
