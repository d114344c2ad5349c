"""Clocks in seconds that cannot be set. now() counts suspend, and timer_now() need not.

Neither uses time.monotonic, which freezegun replaces in an application's tests.
"""

import sys
import time

# Timers stop during suspend, so no wait for a deadline is longer than this.
MAX_SLEEP = 1.0

if sys.platform == "win32":
    import ctypes

    _ticks = ctypes.WINFUNCTYPE(ctypes.c_uint64)(("GetTickCount64", ctypes.windll.kernel32))

    def now() -> float:
        return float(_ticks()) / 1000

    timer_now = now

else:

    def now() -> float:
        # macOS has no CLOCK_BOOTTIME, but its CLOCK_MONOTONIC counts suspend.
        return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))

    def timer_now() -> float:
        return time.clock_gettime(time.CLOCK_MONOTONIC)
