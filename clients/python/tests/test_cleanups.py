import asyncio
import gc
import unittest
import weakref
from unittest import mock

from leasenode._core import Core


class CleanupsTest(unittest.IsolatedAsyncioTestCase):
    async def test_dropped_core_lives_only_until_its_cleanup_ends(self):
        gc.disable()
        self.addCleanup(gc.enable)
        core = Core(mock.Mock(), {}, timeout=1)
        cleanup = core._cleanups.start(asyncio.sleep(0), [])
        dropped = weakref.ref(core)
        del core
        self.assertIsNotNone(dropped())
        await cleanup
        self.assertIsNone(dropped())
