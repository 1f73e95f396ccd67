"""Fills the drives of a node with objects that can be verified."""

import hashlib
import time

from cluster.engine.index.sqlite import INDEX_FILE


def body_of(key: str, size: int) -> bytes:
    """Returns bytes that identify their writer, so that a mixture of two objects is detected."""
    seed = hashlib.sha256(f"{key}:{size}".encode()).digest()
    return (seed * (size // len(seed) + 1))[:size]


def fill_small_drives(node, client, size, count=0):
    """Puts /full/N from N = `count` until drives of 24 MiB refuse, also once their logs have given space back."""
    logs = list(node.root.rglob(f"{INDEX_FILE}-wal"))
    deadline = time.monotonic() + 120
    while True:
        before = count
        while (answer := client.ask("PUT", f"/full/{count}", body_of(str(count), size)))[0] == 200:
            count += 1
        assert answer[0] in {503, 507}, answer
        if count == before:
            return range(count)
        time.sleep(3)  # for the last flags to be committed, and the space to be measured
        while any(log.stat().st_size > (6 * 192 << 10) // len(logs) for log in logs):
            assert time.monotonic() < deadline, "a log keeps its space"
            time.sleep(0.5)
