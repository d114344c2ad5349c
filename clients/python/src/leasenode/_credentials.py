"""TLS files and tokens, which can change while a client runs."""

import asyncio
import math
import os
import ssl
from collections.abc import Callable

from ._clock import now
from ._errors import LeaseError, require
from ._pem import decode, load_context

Path = str | os.PathLike[str]

MAX_TOKEN_BYTES = 16 * 1024
TOKEN_RULE = "one line of ASCII text, of at most 16 KiB"
TOKEN_WAIT = 1.0  # seconds to wait for the token function, before considering another call


class TLS:
    """Provides the application's SSLContext, or one that is rebuilt when the PEM files change."""

    def __init__(self, context: ssl.SSLContext | None, *, ca: Path, cert: Path, key: Path) -> None:
        has_files = ca or cert or key
        require(not (context and has_files), "ssl", "unset if TLS files are given")
        require(bool(cert) == bool(key), "key_file", "given together with cert_file")
        self._context = context
        self._paths = [os.path.abspath(path) if path else "" for path in (ca, cert, key)]
        self._versions: list[tuple[int, ...]] = []
        # Another read of a pipe could hang.
        self._reloadable = all(os.path.isfile(path) for path in self._paths if path)
        try:
            self._reload()
        except OSError as error:
            require(False, "ca_file, cert_file and key_file", f"readable PEM files: {error}")
        # Whether the application has given a context or files. Otherwise the defaults apply.
        self.configured = self._context is not None

    def context(self, warn: Callable[[str], None]) -> ssl.SSLContext:
        """Returns the current context, after reloading any files that have changed."""
        try:
            if self._reloadable:
                self._reload()
        except OSError as error:
            warn(f"cannot reload the TLS files; the previous ones stay in use: {error}")

        context = self._context or ssl.create_default_context()
        if not isinstance(context, ssl.SSLContext):
            context = adapt_unpatched(context)
        self._context = context
        return context

    def _reload(self) -> None:
        versions = [file_version(path) for path in self._paths if path]
        if versions == self._versions:
            return

        self._context = load_context(*self._paths)
        self._versions = versions


def file_version(path: str) -> tuple[int, ...]:
    """Returns a value that changes when the file is written or replaced."""
    stat = os.stat(path)
    return stat.st_ino, stat.st_size, stat.st_ctime_ns


def adapt_unpatched(context: ssl.SSLContext) -> ssl.SSLContext:
    """Wraps a context that was created before gevent or eventlet replaced ssl.SSLContext.

    Such a context is not an instance of the new class. aiohttp would not recognize it, and would
    take it to mean "do not verify". The wrapper is an instance of the new class, and delegates
    wrap_bio, which sets up each connection, to the original context.
    """
    wrapper_class = type("Context", (ssl.SSLContext,), {"wrap_bio": context.wrap_bio})
    wrapper: ssl.SSLContext = wrapper_class(ssl.PROTOCOL_TLS_CLIENT)
    return wrapper


def parse_token(text: str, field: str) -> str:
    """Returns a token without a byte order mark or white space around it, or raises INVALID."""
    token = text.removeprefix("\ufeff").strip()
    valid = len(text) <= MAX_TOKEN_BYTES and token.isascii() and token.isprintable()
    require(valid, field, TOKEN_RULE)
    return token


class TokenFile:
    """Reads a token file at each call. While its content is invalid, the previous token stays."""

    def __init__(self, path: str) -> None:
        self._path = os.path.abspath(path)
        self._previous: str | None = None
        self.problem = ""  # why the previous token is in use

    def __call__(self) -> str:
        try:
            self._previous = self._read()
            self.problem = ""
        except LeaseError as error:
            if self._previous is None:
                raise
            self.problem = str(error)
        return self._previous

    def _read(self) -> str:
        field = f"the token in {self._path}"
        with open(self._path, "rb") as file:
            content = file.read(MAX_TOKEN_BYTES + 1)
        require(len(content) <= MAX_TOKEN_BYTES, field, TOKEN_RULE)
        require(b"\0" not in content, field, "saved as UTF-8, not as UTF-16 or binary")
        token = parse_token(decode(content), field)
        require(token, field, "present, but the file is empty")
        return token


def token_file(path: str) -> Callable[[], str]:
    """Returns the source for a token file, or raises INVALID if it has no valid token."""
    source = TokenFile(path)
    reloadable = os.path.isfile(path)  # another read of a pipe could hang
    try:
        token = source()
    except OSError as error:
        require(False, f"the token in {path}", f"readable: {error.strerror}")
    if reloadable:
        return source
    return lambda: token


class Token:
    """Provides the bearer token, from a string or from the application's function.

    Each request needs a token. The function may hang, so it runs on a separate thread. Concurrent
    requests share one call. If that call takes long, another starts, and the first result wins.
    """

    def __init__(
        self, source: str | Callable[[], str], warn: Callable[[str], None] = lambda _: None
    ) -> None:
        self._source = source
        self._warn = warn
        self._reported = ""  # the latest problem of a token file
        self._calls: list[asyncio.Future[str]] = []
        self._began = -math.inf  # when the latest call began

    async def header(self) -> dict[str, str]:
        try:
            if isinstance(self._source, str):
                token = self._source
            else:
                token = await self._call(self._source)
            token = parse_token(token, "token")
        except Exception as error:
            raise LeaseError("UNAVAILABLE", f"cannot get a token: {error}") from error
        if isinstance(self._source, TokenFile) and self._source.problem != self._reported:
            self._reported = self._source.problem
            if self._reported:
                self._warn(f"the previous token stays in use: {self._reported}")
        return {"Authorization": f"Bearer {token}"} if token else {}

    async def _call(self, function: Callable[[], str]) -> str:
        """Returns the first result of any open call."""
        while True:
            latest_returned = not self._calls or self._calls[-1].done()
            self._calls = [call for call in self._calls if not call.done()]
            if latest_returned or now() - self._began >= self._call_interval():
                self._began = now()
                started = asyncio.get_running_loop().run_in_executor(None, function)
                self._calls.append(started)

            done, _ = await asyncio.wait(
                self._calls, timeout=TOKEN_WAIT, return_when=asyncio.FIRST_COMPLETED
            )
            if done:
                return done.pop().result()

    def _call_interval(self) -> float:
        """Returns how long the latest call may run before another starts.

        Each hung call occupies a thread, so the interval doubles with every four open calls. It is
        1 s with 4 open calls, 2 s with 8, and 4 s with 12.
        """
        interval: float = TOKEN_WAIT * 2 ** (len(self._calls) / 4 - 1)
        return interval
