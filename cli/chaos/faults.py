"""Injects and clears faults on one drive or one node."""

import json
import os
import random
import shutil
import signal
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import chain
from pathlib import Path

from cli.client import send_request
from cli.serve.demand import MANY_REQUESTS
from cli.serve.supervisor import GATEWAY_NAME, find_children
from cluster.admin.api.faults import (
    DriveFaultKind,
    InjectClockError,
    InjectDriveFault,
    InjectPartition,
)
from cluster.base.presence import exists, list_matching
from cluster.state.directory import ENDPOINT_FILE

MARK = "made-by-storectl-chaos"  # marks a directory tree whose stores are disposable
_AWAY = ".killed"  # suffix of the directory of a killed drive
_DAMAGED_BYTES = 8
_READ_SECONDS = 0.05  # for a node to read what it was sent


def kill_drive(directory: Path) -> None:
    """Moves a drive's directory away, as if its disk were unplugged."""
    directory.rename(directory.with_name(directory.name + _AWAY))


def return_drive(directory: Path) -> None:
    """Puts a killed drive back."""
    away = directory.with_name(directory.name + _AWAY)
    if exists(away):
        away.rename(directory)


def wipe_drive(directory: Path) -> None:
    """Replaces a drive's directory with an empty one."""
    scrap = directory.with_name(directory.name + ".wiped")
    directory.rename(scrap)
    directory.mkdir(mode=0o700)
    shutil.rmtree(scrap, ignore_errors=True)


def corrupt_drive(directory: Path, rng: random.Random) -> int:
    """Overwrites a few bytes of each shard file, keeping its size and timestamps. Returns the number of files."""
    damaged = 0
    for path in chain.from_iterable(map(list_matching, list_matching(directory / "shards"))):
        try:
            with path.open("r+b") as file:
                stat = os.fstat(file.fileno())
                file.seek(rng.randrange(max(1, stat.st_size - _DAMAGED_BYTES)))
                file.write(rng.randbytes(_DAMAGED_BYTES))
            os.utime(path, ns=(stat.st_atime_ns, stat.st_mtime_ns))
            damaged += 1
        except OSError:
            continue  # garbage collection has removed it
    return damaged


def signal_node(state: Path, number: signal.Signals) -> None:
    """Sends a signal to all processes of a running node. Raises OSError or ValueError."""
    node = _find_process(state)
    for pid in (node, *find_children(node).values()):
        with suppress(ProcessLookupError):  # it has ended with its parent
            os.kill(pid, number)


def demand_gateways(connect: Callable[[], socket.socket]) -> None:
    """Makes a node start its gateways, by beginning many requests at once. Raises OSError.

    `connect` returns a new connection to the S3 port. The gateways then run for some minutes.
    """
    with ExitStack() as stack:
        connections = [stack.enter_context(connect()) for _ in range(MANY_REQUESTS)]
        for connection in connections:
            connection.sendall(b"GET /-/live HTTP/1.1\r\nHost: localhost\r\n")
        time.sleep(_READ_SECONDS)
        connections[-1].sendall(b"\r\n")
        connections[-1].recv(1)


def kill_gateway(state: Path, rng: random.Random) -> bool:
    """Kills one gateway of a running node. Returns False if it has none. Raises OSError or ValueError."""
    children = find_children(_find_process(state))
    gateways = [pid for name, pid in sorted(children.items()) if name.startswith(GATEWAY_NAME)]
    if gateways:
        os.kill(rng.choice(gateways), signal.SIGKILL)
    return bool(gateways)


def _find_process(state: Path) -> int:
    return int(json.loads((state / ENDPOINT_FILE).read_text())["pid"])


def cut_off(state: Path, *, is_cut_off: bool) -> None:
    """Starts or ends a simulated network partition between a running node and all its peers."""
    send_request(state, InjectPartition(is_cut_off))


def shift_clock(state: Path, error_ms: int) -> None:
    """Makes a running node add `error_ms` to its wall clock. An error of 0 clears the fault."""
    send_request(state, InjectClockError(error_ms))


def pretend(state: Path, drive: str, fault: DriveFaultKind) -> None:
    """Makes a running node simulate a disk fault: "hang", "slow", "full" or "errors". "none" clears it."""
    send_request(state, InjectDriveFault(drive, fault))
