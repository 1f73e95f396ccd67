"""Slows a process group by stopping it for a part of each period, as cpulimit does. It needs no cgroup."""

import contextlib
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

_PERIOD_SECONDS = 0.1  # the default of a cgroup's cpu.max


@contextlib.contextmanager
def throttled(group: int, factor: int) -> Iterator[None]:
    """Lets the group run for only one part in `factor` of the time."""
    # A thread could not keep to a millisecond, because it would wait for the GIL.
    command = [sys.executable, "-IS", __file__, str(group), str(factor)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True):
        yield


def _throttle_until_input_ends(group: int, factor: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        while True:
            began = time.monotonic()
            os.killpg(group, signal.SIGCONT)
            if select.select([sys.stdin], [], [], _PERIOD_SECONDS / factor)[0]:
                return
            os.killpg(group, signal.SIGSTOP)
            # If this process was woken late, the group has run for longer, and must pause for longer.
            time.sleep((time.monotonic() - began) * (factor - 1))


if __name__ == "__main__":
    _throttle_until_input_ends(*map(int, sys.argv[1:]))
