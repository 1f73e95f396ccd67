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
_LEAST_RUNNING_SECONDS = 0.005  # a shorter time would be spent on waking the threads


@contextlib.contextmanager
def throttled(group: int, factor: int) -> Iterator[None]:
    """Lets the group run for only one part in `factor` of the time."""
    # A thread could not keep to a millisecond, because it would wait for the GIL.
    command = [sys.executable, "-IS", __file__, str(group), str(factor)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True):
        yield


def _throttle_until_input_ends(group: int, factor: int) -> None:
    running_seconds = max(_PERIOD_SECONDS / factor, _LEAST_RUNNING_SECONDS)
    with contextlib.suppress(
        PermissionError
    ):  # as in a container; the group then runs a little longer
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    with contextlib.suppress(ProcessLookupError):
        while not select.select([sys.stdin], [], [], running_seconds)[0]:
            os.killpg(group, signal.SIGSTOP)
            time.sleep(running_seconds * (factor - 1))
            os.killpg(group, signal.SIGCONT)


if __name__ == "__main__":
    _throttle_until_input_ends(*map(int, sys.argv[1:]))
