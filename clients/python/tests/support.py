"""Test fixtures. TestPython in clients/ starts the nodes and names them in the environment.

To inject faults, each test has a small HTTP proxy between its holder and a real node:

    self.holder -> self.client -> self.proxy -> node
    self.rival  -> self.direct ---------------> node

The proxy records each request in self.proxy.seen, and passes it to self.proxy.intercept. That
function forwards it by default. A test can replace it, for example to reject all requests:

    self.proxy.intercept = lambda exchange: rejection("FORBIDDEN")
"""

import asyncio
import contextlib
import faulthandler
import http.client
import http.server
import json
import logging
import os
import random
import selectors
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from unittest import mock

import leasenode
from leasenode._runtime import cancel_all

URL = os.environ["NODE_URL"]
WAIT_TIMEOUT = 60
TTL = 600  # so long that only Case.suspend makes a renewal due or a deadline pass


def eventually(condition):
    end = time.monotonic() + WAIT_TIMEOUT
    while not condition():
        assert time.monotonic() < end, "the condition was not met in time"
        time.sleep(0.01)


@dataclass
class Reply:
    status: int
    headers: dict
    body: dict


def rejection(reason, **metadata):
    return Reply(
        409, {}, {"error": {"reason": reason, "message": "injected", "metadata": metadata}}
    )


class Exchange(http.server.BaseHTTPRequestHandler):
    """One request to the proxy. The intercept function returns its Reply, or None to disconnect."""

    def upstream(self):
        """Sends the request to the node, and returns the unread response."""
        connection = http.client.HTTPConnection(
            self.server.target.removeprefix("http://"), timeout=WAIT_TIMEOUT
        )
        connection.request(
            self.command, self.path, self.raw, dict(self.headers) | {"Connection": "close"}
        )
        return connection.getresponse()

    def forward(self):
        """Sends the request to the node, and returns the node's Reply."""
        with self.upstream() as response:
            return Reply(response.status, dict(response.headers), json.load(response))

    def begin(self, status, headers):
        """Sends the status and the Leasenode headers to the client. The body can follow."""
        self.send_response(status)
        for name, value in headers.items():
            if name.startswith("Leasenode"):
                self.send_header(name, value)
        self.end_headers()

    def do_POST(self):
        self.raw = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.body = json.loads(self.raw or "{}")
        if self.path == "/v1/ping":  # sent at random times, and never to be intercepted
            self.begin(200, {})
            self.wfile.write(b"{}")
            return
        self.server.seen.append(self)
        with contextlib.suppress(ConnectionError):
            if reply := self.server.intercept(self):
                self.begin(reply.status, reply.headers)
                self.wfile.write(json.dumps(reply.body).encode())

    do_GET = do_POST

    def log_message(self, *_):
        pass


class VirtualTime(unittest.TestCase):
    """Runs an event loop that advances self.now instead of sleeping, with repeatable jitter."""

    now = 0

    def run_loop(self, main):
        def skip(timeout):
            self.now += timeout + 1e-6
            return []

        async def cancel_others():
            while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                await cancel_all(tasks)

        random.seed(1)
        self.enterContext(mock.patch("time.clock_gettime", lambda _: self.now))
        selector = selectors.SelectSelector()
        loop = asyncio.SelectorEventLoop(selector)
        selector.select = skip
        loop.time = lambda: self.now
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            try:
                runner.run(main)
            finally:
                runner.run(cancel_others())


class Case(unittest.TestCase):
    """Has a holder that reaches a real node through a proxy, and a rival that reaches it directly."""

    def setUp(self):
        faulthandler.dump_traceback_later(3 * WAIT_TIMEOUT, exit=True)
        self.key = f"{self.id()}/{time.time_ns()}"
        self._patch_lease_clock()
        self._capture_warnings()
        self.threads = self.enterContext(ThreadPoolExecutor())
        self._start_proxy()
        self.client = self.connect(self.proxy_url)
        self.direct = self.connect(URL)
        self.holder = leasenode.Holder(
            self.client, owner="me", ttl=TTL, attributes={"addr": "here"}
        )
        self.rival = leasenode.Holder(self.direct, owner="rival", ttl=TTL)
        self.gate = threading.Event()  # for threads to block on; it is set when the test ends
        self.addCleanup(self.gate.set)

    def _patch_lease_clock(self):
        """Adds self.suspended seconds to the clock on which the holder measures its leases."""
        self.suspended = 0
        real_gettime = time.clock_gettime
        lease_clock = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

        def gettime(clock):
            return real_gettime(clock) + (self.suspended if clock == lease_clock else 0)

        self.enterContext(mock.patch("time.clock_gettime", gettime))

    def _capture_warnings(self):
        """Collects the library's log messages in self.warnings."""
        self.warnings = []
        self.handler = logging.Handler()
        self.handler.emit = lambda record: self.warnings.append(record.getMessage())
        self.enterContext(
            mock.patch.object(logging.getLogger("leasenode"), "handlers", [self.handler])
        )

    def _start_proxy(self):
        self.proxy = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Exchange)
        self.proxy.intercept = Exchange.forward
        self.proxy.seen = []
        self.proxy.target = URL
        threading.Thread(target=self.proxy.serve_forever, args=(0.02,)).start()
        self.addCleanup(self.proxy.server_close)
        self.addCleanup(self.proxy.shutdown)
        self.proxy_url = f"http://127.0.0.1:{self.proxy.server_port}"

    def connect(self, *urls, timeout=10 * TTL, **options):
        return self.enterContext(
            leasenode.Client(urls, timeout=timeout, fixed_endpoints=True, **options)
        )

    def suspend(self, seconds):
        """Advances the lease clock, but neither timers nor the node's clock."""
        self.suspended += seconds

    def disconnect(self):
        """Makes the proxy close every further request without a response."""
        self.proxy.intercept = lambda _: None

    def taken(self):
        """Reports whether the node has a lease on self.key."""
        return self.direct.get(self.key).remaining > 0

    def await_free(self):
        eventually(lambda: not self.taken())

    def await_warning(self, text):
        eventually(lambda: any(text in warning for warning in self.warnings))

    @contextlib.contextmanager
    def fails(self, reason):
        with self.assertRaises(leasenode.LeaseError) as caught:
            yield caught
        self.assertEqual(caught.exception.reason, reason, caught.exception)
