"""Loads the files of clients/testdata/files.json, which explains its fields."""

import asyncio
import base64
import contextlib
import json
import os
import re
import ssl
import tempfile
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

from leasenode import LeaseError, _pem
from leasenode._credentials import TLS, Token, token_file

TABLE = json.loads((Path(__file__).parents[2] / "testdata/files.json").read_bytes())


def content(file: str, case: dict[str, Any]) -> bytes:
    text = case.get("text", "{clean}").replace("{clean}", TABLE["clean"][file])
    text = text.format(**TABLE["parts"])
    if "replace" in case:
        text = re.sub(case["replace"][0], lambda _: case["replace"][1], text)
    encoding = case.get("encoding", "utf-8")
    data = base64.b64decode(text) if encoding == "base64" else text.encode(encoding)
    return data.ljust(case.get("size", 0))


class FilesTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.clean = {file: self.write(file, content(file, {})) for file in ("ca", "cert", "key")}

    def write(self, name: str, data: bytes) -> str:
        (self.directory / name).write_bytes(data)
        return str(self.directory / name)

    def handshake(self, context: ssl.SSLContext) -> None:
        """Raises unless the client trusts the root, and presents its whole chain."""
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(self.clean["cert"], self.clean["key"])
        server.load_verify_locations(self.clean["ca"])
        server.verify_mode = ssl.CERT_REQUIRED
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(down, up, server_hostname="localhost")
        accepted = server.wrap_bio(up, down, server_side=True)
        for side in client, accepted, client:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
        accepted.do_handshake()

    def load(self, file: str, path: str) -> None:
        if file == "token":
            self.assertEqual(token_file(path)(), "secret")
        else:
            self.handshake(TLS(None, **{**self.clean, file: path}).context(self.fail))

    def test_files_as_users_save_them(self) -> None:
        for case in TABLE["cases"]:
            for file in case["files"]:
                with self.subTest(case["name"], file=file):
                    path = self.write("saved", content(file, case))
                    if "error" not in case:
                        self.load(file, path)
                        continue
                    with self.assertRaisesRegex(LeaseError, "^INVALID") as caught:
                        self.load(file, path)
                    self.assertIn(path, str(caught.exception))
                    self.assertIn(case["error"], str(caught.exception))

    def test_any_certificate_of_the_chain_can_be_the_ca(self) -> None:
        for case in TABLE["trust"]:
            with self.subTest(case["text"]):
                path = self.write("saved", content("ca", case))
                if case["trusted"]:
                    self.load("ca", path)
                else:
                    self.assertRaises(ssl.SSLCertVerificationError, self.load, "ca", path)

    def test_endless_file_is_rejected(self) -> None:
        for file, limit in ("ca", "4 MiB"), ("key", "4 MiB"), ("token", "16 KiB"):
            with self.subTest(file), self.assertRaisesRegex(LeaseError, f"/dev/zero.*{limit}"):
                self.load(file, "/dev/zero")

    def test_one_pipe_can_have_the_certificate_and_the_key(self) -> None:
        both = self.pipe(content("cert", {"text": "{clean}{key}"}))
        self.handshake(TLS(None, ca=self.clean["ca"], cert=both, key=both).context(self.fail))

    def test_failed_reload_keeps_the_previous_files(self) -> None:
        path = self.write("saved", content("ca", {}))
        tls = TLS(None, **{**self.clean, "ca": path})
        self.write("saved", content("ca", {"text": "{other}x{root}"}))
        warnings: list[str] = []
        self.handshake(tls.context(warnings.append))
        self.assertIn(path, warnings[0])

    def test_invalid_token_file_keeps_the_previous_token(self) -> None:
        path = self.write("token", b"a")
        warnings: list[str] = []
        token = Token(token_file(path), warnings.append)
        for data, want in (b"b\0", "a"), (b"b\0", "a"), (b"c", "c"):
            self.write("token", data)
            self.assertEqual(asyncio.run(token.header()), {"Authorization": f"Bearer {want}"})
        self.assertEqual(len(warnings), 1)
        self.assertIn(path, warnings[0])

    def pipe(self, data: bytes) -> str:
        """Returns the path of a pipe that is empty after the first read."""
        reader, writer = os.pipe()
        self.addCleanup(os.close, reader)
        os.write(writer, data)
        os.close(writer)
        return f"/dev/fd/{reader}"

    def test_pipes_are_read_once(self) -> None:
        token = Token(token_file(self.pipe(b"a")), self.fail)
        tls = TLS(None, **{**self.clean, "key": self.pipe(content("key", {}))})
        self.write("ca", content("ca", {}) + b"\n")
        for _ in range(2):
            self.assertEqual(asyncio.run(token.header()), {"Authorization": "Bearer a"})
            self.handshake(tls.context(self.fail))

    def test_copy_without_memfd_is_removed(self) -> None:
        with mock.patch.object(_pem, "os", mock.Mock(spec=["path"], path=os.path)):
            self.load("key", self.write("saved", content("key", {"text": " {key}"})))
            with _pem.private_copy(b"") as path:
                self.assertTrue(os.path.exists(path))
        self.assertFalse(os.path.exists(path))
