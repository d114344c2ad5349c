"""Reads PEM files by the same rules as a node. OpenSSL alone would skip some blocks silently."""

import base64
import contextlib
import functools
import os
import re
import ssl
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass

MAX_BYTES = 4 << 20
CORRUPT = "truncated or corrupt PEM block"


@dataclass
class Block:
    """The part of a file from a BEGIN line to its END line."""

    label: str
    line: int
    encrypted: bool
    body: str = ""  # base64

    def pem(self) -> str:
        lines = "".join(f"{self.body[i : i + 64]}\n" for i in range(0, len(self.body), 64))
        return f"-----BEGIN {self.label}-----\n{lines}-----END {self.label}-----\n"


def decode(content: bytes) -> str:
    """Returns a file's text without byte order marks, of which joined files can have several."""
    if b"\0" in content:
        raise ValueError("the file is UTF-16 or binary: it must be text, saved as UTF-8")
    return content.decode(errors="replace").replace("\ufeff", "")


def load_context(ca: str, cert: str, key: str) -> ssl.SSLContext:
    """Returns a context for the paths that are not empty. Raises an OSError that names the file."""
    read = functools.cache(PEMFile)  # one pipe can have both the certificate and the key
    if ca:
        with read(ca).for_openssl(key=False) as path:
            context = ssl.create_default_context(cafile=path)
        # Like Go, trust every certificate in the file, and not only the roots. Go and Node.js also
        # accept certificates without the extensions that Python demands from 3.13 on.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    else:
        context = ssl.create_default_context()
    if cert:
        with (
            read(cert).for_openssl(key=False) as cert_path,
            read(key).for_openssl(key=True) as key_path,
        ):
            try:
                context.load_cert_chain(cert_path, key_path, password="")  # never prompt
            except ssl.SSLError as error:
                problem = f"is corrupt, or does not match the first certificate in {cert}"
                raise OSError(f"the private key in {key} {problem}: {error}") from error
    return context


class PEMFile:
    """A file that is read once."""

    def __init__(self, path: str) -> None:
        self._path = path
        with open(path, "rb") as file:
            self._content = file.read(MAX_BYTES + 1)

    @contextlib.contextmanager
    def for_openssl(self, *, key: bool) -> Iterator[str]:
        """Provides a path with the key or the certificates, because ssl reads only from paths."""
        try:
            if len(self._content) > MAX_BYTES:
                raise ValueError("the file is too large: it must be at most 4 MiB")
            blocks = split_blocks(decode(self._content))
            wanted = [first_key(blocks)] if key else certificates(blocks)
        except ValueError as error:
            raise OSError(f"{self._path}: {error}") from error

        lines = b"\n" + self._content.replace(b"\r\n", b"\n") + b"\n"
        is_clean = all(f"\n{block.pem()}".encode() in lines for block in blocks)
        if is_clean and os.path.isfile(self._path):  # a pipe cannot be read again
            yield self._path
        else:
            with private_copy("".join(block.pem() for block in wanted).encode()) as path:
                yield path


@contextlib.contextmanager
def private_copy(content: bytes) -> Iterator[str]:
    """Provides a temporary path that only this user can read. On Linux, it is in memory."""
    if hasattr(os, "memfd_create"):
        with open(os.memfd_create("leasenode"), "wb") as file:
            file.write(content)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        with tempfile.TemporaryDirectory() as directory:
            path = os.path.join(directory, "copy.pem")
            with open(path, "wb") as file:
                file.write(content)
            yield path


def split_blocks(text: str) -> list[Block]:
    """Returns all blocks. Ignores white space around lines, and lines that begin with "#"."""
    blocks: list[Block] = []
    block: Block | None = None
    for number, line in enumerate(text.split("\n"), 1):
        line = line.strip()
        if line.startswith("#"):
            continue
        begin = re.fullmatch(r"-----BEGIN ([^-]+)-----", line)
        if not block and begin:
            block = Block(begin[1], number, encrypted=begin[1].startswith("ENCRYPTED"))
        elif block and line == f"-----END {block.label}-----":
            try:
                base64.b64decode(block.body, validate=True)
            except ValueError:
                raise ValueError(f"line {block.line}: {CORRUPT}") from None
            blocks.append(block)
            block = None
        elif "-----BEGIN" in line or "END CERTIFICATE" in line:
            rule = "BEGIN and END must come in pairs, each on a line of its own"
            raise ValueError(f"line {number}: {CORRUPT}: {rule}")
        elif block and ":" in line:  # a header
            block.encrypted |= "ENCRYPTED" in line
        elif block:
            block.body += "".join(line.split())
    if block:
        raise ValueError(f"line {block.line}: {CORRUPT}")
    return blocks


def certificates(blocks: list[Block]) -> list[Block]:
    found = []
    parser = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for block in blocks:
        if block.label == "PKCS7":
            advice = 'convert it with "openssl pkcs7 -print_certs"'
            raise ValueError(f"line {block.line}: PKCS #7 is not supported: {advice}")
        if block.label.endswith("CERTIFICATE"):
            try:
                parser.load_verify_locations(
                    cadata=Block("CERTIFICATE", 0, False, block.body).pem()
                )
            except ssl.SSLError as error:
                raise ValueError(f"line {block.line}: {CORRUPT}: {error}") from error
            found.append(block)
    if not found:
        raise ValueError("the file has no PEM certificate")
    return found


def first_key(blocks: list[Block]) -> Block:
    key = next((block for block in blocks if block.label.endswith("PRIVATE KEY")), None)
    if not key:
        raise ValueError("the file has no PEM private key")
    if key.encrypted:
        raise ValueError('the key is encrypted: remove its passphrase with "openssl pkey"')
    return key
