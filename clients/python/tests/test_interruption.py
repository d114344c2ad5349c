"""A block that may have left a step running keeps its key for one margin, and no other does.

The margin is 120 s, so nothing here expires. The test's process always has other threads. The
programs at the top run in a new interpreter, which has only those that they start.
"""

import asyncio
import contextlib
import importlib.util
import itertools
import pathlib
import queue
import re
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, as_completed
from unittest import mock

import leasenode
from support import TTL, URL, WAIT_TIMEOUT, Case, eventually

MARGIN = TTL / 5

PRELUDE = f"""
import asyncio, contextlib, queue, signal, sys, threading, time, leasenode
from concurrent.futures import ThreadPoolExecutor
leasenode._core.RELEASE_TIMEOUT = {WAIT_TIMEOUT}
key = sys.argv[2]
holder = leasenode.Holder(leasenode.Client(sys.argv[1], timeout={WAIT_TIMEOUT}), ttl={TTL})
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
def start_step():
    threading.Thread(target=threading.Event().wait, daemon=True).start()
def work(lease):
    lease.check()
    if sys.argv[3] == "thread":
        start_step()
    print("ready", flush=True)
def sleep(lease):
    work(lease)
    while True:
        time.sleep(0.01)
async def sleep_async(lease):
    work(lease)
    while True:
        await asyncio.sleep(0.01)
async def block():
    async with holder.lock(key) as lease:
        await sleep_async(lease)
"""
PROGRAMS = (
    "with holder.lock(key) as lease: sleep(lease)",
    "with holder: holder.run(key, sleep, reacquire=True)",
    "asyncio.run(block())",
    "asyncio.run(holder.run_async(key, sleep_async))",
)

PATCHES = {
    "gevent": "import gevent as green, gevent.monkey; gevent.monkey.patch_all()",
    "eventlet": "import eventlet as green; green.monkey_patch()",
}
GREENLETS = """
entered = []
def wait(key, limit=None, error=None):
    with holder.lock(key):
        entered.append(key)
        with green.Timeout(limit, error):
            time.sleep(600)
def until_timeout(*args):
    with contextlib.suppress(green.Timeout, TimeoutError):
        wait(*args)
victim = green.spawn(wait, key + "/killed")
while not entered:
    time.sleep(0.01)
victim.kill()
with contextlib.suppress(BaseException):
    victim.wait()
until_timeout(key + "/timeout", 0.01)
until_timeout(key + "/error", 0.01, TimeoutError)
holder.run(key + "/normal", id)
"""

# A signal often comes twice, as from a terminal and a wrapper. Round number "target" raises the
# second KeyboardInterrupt after that many calls, until a round ends before its target.
TWO_INTERRUPTIONS = """
import itertools
def interrupt(frame, event, function):
    if event in ("call", "c_return") and next(calls) == target:
        raise KeyboardInterrupt
start_step()
for target in itertools.count():
    calls = itertools.count()
    try:
        with holder.lock(f"{key}/{target}") as lease:
            print(lease.key)
            sys.setprofile(interrupt)
            raise KeyboardInterrupt
    except KeyboardInterrupt:
        sys.setprofile(None)
    if next(calls) < target:
        break
"""

# The work for the README's programs. Each step goes on after it has been told to stop.
LEAD = """
def lead(lease):
    lease.check()
    print("ready", flush=True)
    lease.wait()
    time.sleep(0.05)
    print("finished", flush=True)
async def lead_async(lease):
    await asyncio.to_thread(lead, lease)
"""


class StopError(Exception):
    pass


class InterruptionTest(Case):
    def setUp(self):
        super().setUp()
        self.stepping = threading.Semaphore(0)
        self.keys = (f"{self.key}/{number}" for number in itertools.count())

    def assert_kept(self, key):
        def is_released():  # the record has the TTL until then
            return self.direct.get(key).remaining < 1.1 * MARGIN

        eventually(is_released)
        self.assertGreater(self.direct.get(key).remaining, MARGIN / 2)

    def assert_free(self, key):
        eventually(lambda: self.direct.get(key).remaining < 1.1 * MARGIN)
        self.assertEqual(self.direct.get(key).remaining, 0)

    def step(self):
        self.stepping.release()
        self.gate.wait()

    def checked_step(self, lease):
        lease.check()
        self.step()

    def start(self, step, *args):
        """Returns the future of a step that has begun in another thread."""
        pool = ThreadPoolExecutor(1)
        self.addCleanup(pool.shutdown, wait=False)
        running = pool.submit(step, *args)
        self.stepping.acquire()
        return running

    def blocking_ways(self, holder):
        def block(key, work):
            with holder.lock(key) as lease:
                work(lease)

        def acquired(key, work):
            with holder.acquire(key) as lease:
                work(lease)

        def scheduled(key, work):
            holder.scheduled(key, at_least=0)(lambda: work(leasenode.current_lease()))()

        return block, acquired, scheduled, holder.run

    def async_ways(self, holder):
        async def block(key, work):
            async with holder.lock(key) as lease:
                await work(lease)

        async def acquired(key, work):
            async with await holder.acquire_async(key) as lease:
                await work(lease)

        async def scheduled(key, work):
            @holder.scheduled(key, at_least=0)
            async def job():
                await work(leasenode.current_lease())

            await job()

        return block, acquired, scheduled, holder.run_async

    def check_blocking(self, verify, *works):
        for way, work in itertools.product(self.blocking_ways(self.holder), works):
            with self.subTest(way=way.__name__, work=work.__name__):
                key = next(self.keys)
                with contextlib.suppress(KeyboardInterrupt, SystemExit, StopError, TimeoutError):
                    way(key, work)
                verify(key)

    def check_async(self, verify, *works):
        async def main(way, key, work):
            with contextlib.suppress(
                asyncio.CancelledError, StopError, TimeoutError, ExceptionGroup
            ):
                await way(key, work)

        for way, work in itertools.product(self.async_ways(self.holder), works):
            with self.subTest(way=way.__name__, work=work.__name__):
                key = next(self.keys)
                asyncio.run(main(way, key, work))
                verify(key)

    def test_interrupted_wait_keeps_the_key(self):
        def ctrl_c(_):
            raise KeyboardInterrupt

        def exits(_):
            sys.exit()

        def times_out(_):
            self.start(self.step).result(timeout=0)

        def converts(lease):
            try:
                times_out(lease)
            except TimeoutError:
                raise StopError from None

        def handler_raises(_):
            def handler(*_):
                raise StopError

            self.start(self.step)
            self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handler))
            # A signal at a random moment could break the Condition, and raise another error.
            with (finished := threading.Condition()):
                finished.wait_for(lambda: signal.raise_signal(signal.SIGUSR1))

        def has_timed_out(_):
            raise TimeoutError

        def awaits_several(_):
            next(as_completed([self.start(self.step)], timeout=0))

        timeouts = times_out, has_timed_out, awaits_several
        self.check_blocking(self.assert_kept, ctrl_c, exits, *timeouts, converts, handler_raises)

    def test_cancelled_wait_keeps_the_key(self):
        def step():
            return asyncio.wrap_future(self.start(self.step))

        async def cancelled(_):
            asyncio.current_task().cancel()
            await step()

        async def catches(lease):
            with contextlib.suppress(asyncio.CancelledError):
                await cancelled(lease)

        async def times_out(_):
            await asyncio.wait_for(step(), 0.001)

        async def converts(_):
            try:
                async with asyncio.timeout(0):
                    await step()
            except TimeoutError:
                raise StopError from None

        async def sibling_fails(_):
            async def fail():
                raise StopError

            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(asyncio.wait_for(step(), None))
                tasks.create_task(fail())

        self.check_async(self.assert_kept, cancelled, catches, times_out, converts, sibling_fails)

    def test_exception_group_keeps_the_key(self):
        """A TaskGroup in another task or event loop leaves no trace of its cancellations."""
        with self.assertRaises(ExceptionGroup), self.holder.lock(self.key):
            raise ExceptionGroup("a task has failed", [StopError()])
        self.assert_kept(self.key)

    def test_thread_that_has_checked_keeps_the_key(self):
        def has_argument(lease):
            with contextlib.suppress(TimeoutError):
                self.start(self.checked_step, lease).result(timeout=0)

        def has_closure(lease):
            self.start(lambda: lease.held and self.step())

        def is_in_the_job(lease):
            leases = [lease]
            self.start(lambda: leases[0].check() or self.step())

        def is_in_its_own_thread(lease):
            threading.Thread(target=self.checked_step, args=(lease,), daemon=True).start()
            self.stepping.acquire()

        def fails_beside_it(lease):
            leases = [lease]
            threading.Thread(target=lambda: leases[0].check() or self.step(), daemon=True).start()
            self.stepping.acquire()
            raise StopError

        def releases_finally(lease):
            try:
                self.start(self.checked_step, lease).result(timeout=0)
            finally:
                lease.release()

        returning = has_argument, has_closure, is_in_the_job, is_in_its_own_thread
        self.check_blocking(self.assert_kept, *returning, fails_beside_it, releases_finally)

    def test_error_of_one_job_keeps_the_key_for_the_others(self):
        def fail():
            raise StopError

        def reads_futures(_):
            self.start(self.step)
            self.threads.submit(fail).result()

        async def gathers(_):
            async def fail_async():
                fail()

            await asyncio.gather(asyncio.wrap_future(self.start(self.step)), fail_async())

        self.check_blocking(self.assert_kept, reads_futures)
        self.check_async(self.assert_kept, gathers)

    def test_release_after_an_interruption_keeps_the_key(self):
        async def main(key, error):
            lease = await self.holder.acquire_async(key)
            try:
                lease.check()
                threading.Thread(target=self.step, daemon=True).start()
                raise error
            finally:
                await lease.release_async()

        for error, verify in [
            (asyncio.CancelledError, self.assert_kept),
            (TimeoutError, self.assert_kept),
            (StopError, self.assert_free),
        ]:
            with self.subTest(error=error), self.assertRaises(error):
                asyncio.run(main(key := next(self.keys), error))
            verify(key)

    def test_earlier_interruption_frees_the_key(self):
        def fails(_):
            raise StopError

        try:
            raise KeyboardInterrupt
        except KeyboardInterrupt:
            self.check_blocking(self.assert_free, fails)

    def test_block_that_changes_threads_frees_the_key(self):
        """A framework can resume a generator on any thread of its pool."""

        def dependency():
            with self.holder.lock(self.key) as lease:
                yield lease

        def finish(lease):
            lease.check()
            next(block, None)

        block = dependency()
        finish(self.threads.submit(next, block).result())
        self.assert_free(self.key)

    def test_block_that_ends_by_itself_frees_the_key(self):
        jobs = queue.SimpleQueue()

        def worker():
            while lease := jobs.get():
                lease.check()
                self.stepping.release()

        def uses_a_pool(lease):
            self.threads.submit(lease.check).result()

        def uses_a_worker(lease):
            jobs.put(lease)
            self.stepping.acquire()

        def has_a_watchdog(lease):
            self.threads.submit(lease.wait)
            eventually(lambda: lease._grant.stop._listeners)

        def fails(lease):
            lease.check()
            raise StopError

        def socket_times_out(_):
            ours, theirs = socket.socketpair()
            with ours, theirs:
                ours.settimeout(0.001)
                ours.recv(1)

        def shares_a_pool(lease):
            pool = ThreadPoolExecutor(1)
            self.addCleanup(pool.shutdown, wait=False)
            checked = pool.submit(lease.check)
            pool.submit(self.step)  # of another block
            self.stepping.acquire()
            self.addCleanup(checked.result)  # so that the finished job still exists

        async def awaits_a_thread(lease):
            await asyncio.to_thread(lease.check)

        async def cleans_up(way, key):
            asyncio.current_task().cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(0)
            await way(key, awaits_a_thread)

        threading.Thread(target=worker, daemon=True).start()
        self.addCleanup(jobs.put, None)
        returning = uses_a_pool, shares_a_pool, uses_a_worker, has_a_watchdog
        self.check_blocking(self.assert_free, *returning, fails, socket_times_out)
        self.check_async(self.assert_free, awaits_a_thread)
        asyncio.run(cleans_up(self.holder.run_async, self.key))
        self.assert_free(self.key)

    def test_shutdown_keeps_the_keys_of_cancelled_blocks_in_a_session(self):
        self.enterContext(mock.patch("leasenode._timing.Timing.interval", 0.2))
        keys = [next(self.keys) for _ in self.async_ways(self.holder)]
        started = []

        def all_run_in_a_session():
            return len(started) == len(keys) and all(self.direct.get(key).session for key in keys)

        async def work(lease):
            started.append(lease)
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wrap_future(self.start(self.step))

        async def main():
            ways = self.async_ways(self.holder)
            blocks = asyncio.gather(*(way(key, work) for way, key in zip(ways, keys)))
            await asyncio.to_thread(eventually, all_run_in_a_session)
            self.assertEqual(await self.holder.shutdown_async(WAIT_TIMEOUT), [])
            await blocks

        asyncio.run(main())
        for key in keys:
            self.assert_kept(key)

    def test_closed_generator_keeps_the_key_from_its_own_holder_too(self):
        def rows():
            with self.holder.lock(self.key):
                yield self.start(self.step)

        suspended = rows()
        next(suspended)
        suspended.close()
        self.assert_kept(self.key)
        with self.fails("LEASE_HELD"):
            self.holder.acquire(self.key)

    def test_second_interruption_anywhere_keeps_the_key(self):
        command = [sys.executable, "-c", PRELUDE + TWO_INTERRUPTIONS, URL, self.key]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        keys = done.stdout.split()
        self.assertGreater(len(keys), 10)
        for key in keys:  # the exit may have come before a release, which leaves more than a margin
            self.assertGreater(self.direct.get(key).remaining, MARGIN / 2, key)

    def test_interruption_does_not_shorten_at_least(self):
        with self.assertRaises(SystemExit), self.holder.lock(self.key, at_least=10 * TTL):
            sys.exit()
        self.assertGreater(self.direct.get(self.key).remaining, 9 * TTL)

    def test_reacquire_does_not_run_beside_the_previous_step(self):
        leases = []
        cancelled = asyncio.Event()

        async def work(lease):
            leases.append(lease)
            if len(leases) == 1:
                running = self.start(self.checked_step, lease)
                self.suspend(TTL)
                try:
                    await asyncio.wrap_future(running)
                finally:
                    cancelled.set()
            self.assertFalse(leases[0].held)
            lease.check()

        def has_resumed():
            return len(leases) > 1 or not leases[0]._grant.fence()

        async def main():
            running = asyncio.create_task(self.holder.run_async(self.key, work, reacquire=True))
            await cancelled.wait()
            await asyncio.to_thread(eventually, has_resumed)
            await asyncio.wait([running], timeout=0.2)  # time for a call that comes too early
            self.assertEqual(len(leases), 1)
            self.suspend(1.1 * MARGIN)
            await running

        asyncio.run(main())
        self.assertEqual([lease.epoch for lease in leases], [1, 1])
        self.assert_free(self.key)

    def test_signal_keeps_the_key_only_in_a_program_with_threads(self):
        numbers = itertools.cycle([signal.SIGINT, signal.SIGTERM, signal.SIGTERM])
        verdicts = {"thread": self.assert_kept, "none": self.assert_free}
        for program, threads in itertools.product(PROGRAMS, verdicts):
            key, number = next(self.keys), next(numbers)
            command = [sys.executable, "-c", PRELUDE + program, URL, key, threads]
            with (
                self.subTest(program=program, threads=threads, signal=number.name),
                subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child,
            ):
                self.assertEqual(child.stdout.readline(), b"ready\n")
                child.send_signal(number)
                child.communicate()
                verdicts[threads](key)

    def readme_elections(self):
        readme = pathlib.Path(__file__).parents[1].joinpath("README.md").read_text("utf-8")
        section = readme.partition("\n## Shut down\n")[2].partition("\n## ")[0]
        _, threads, tasks = re.findall(r"```python\n(.*?)```", section, re.DOTALL)
        return threads, tasks

    def test_readme_exits_if_an_election_fails(self):
        for program in self.readme_elections():
            program = program.replace('"dispatcher", "reporter"', repr((next(self.keys), "")))
            command = [sys.executable, "-c", PRELUDE + LEAD + program, URL, self.key]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, 1, done.stderr)
            self.assertIn("INVALID", done.stderr)

    def test_readme_ends_a_standby_beside_a_leader(self):
        threads, tasks = self.readme_elections()
        for program, verify in (threads, self.assert_free), (tasks, self.assert_kept):
            key = next(self.keys)
            standby = self.rival.acquire(key + "/standby").key
            program = program.replace('"dispatcher", "reporter"', repr((standby, key)))
            command = [sys.executable, "-c", PRELUDE + LEAD + program, self.proxy_url, key]
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child:
                self.assertEqual(child.stdout.readline(), b"ready\n")
                eventually(
                    lambda key=standby: any(x.body.get("key") == key for x in self.proxy.seen)
                )
                child.terminate()
                output, errors = child.communicate()
            self.assertEqual((child.returncode, output), (0, b"finished\n"), errors)
            self.assertNotIn(b"Traceback", errors)
            verify(key)

    def test_greenlet_that_is_killed_or_times_out_keeps_the_key(self):
        for library, patch in PATCHES.items():
            with self.subTest(library):
                if not importlib.util.find_spec(library):
                    self.skipTest(f"{library} is not installed")
                key = next(self.keys)
                command = [sys.executable, "-c", patch + PRELUDE + GREENLETS, URL, key]
                done = subprocess.run(command, capture_output=True, text=True, check=False)
                self.assertEqual(done.returncode, 0, done.stderr)
                for end in "killed", "timeout", "error":
                    self.assert_kept(f"{key}/{end}")
                self.assert_free(f"{key}/normal")
