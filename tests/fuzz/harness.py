"""Defines a fuzz target, and fails an input whose cost is out of proportion to its size."""

import time
import tracemalloc
from collections.abc import Callable, Iterable
from random import Random

import attrs

# An input may cost a fixed amount, and so much for each of its bytes. The factors allow for one Python object and a few
# calls for every other byte, and for the cost of tracing memory. Work that is quadratic exceeds them within 16 KiB.
BASE_SECONDS, SECONDS_PER_BYTE = 0.1, 15e-6
BASE_BYTES, BYTES_PER_BYTE = 2 << 20, 150


@attrs.frozen
class FuzzTarget:
    """Code that reads untrusted bytes. `run` raises for a finding; `seeds` makes valid inputs."""

    run: Callable[[bytes], object]
    seeds: Callable[[], Iterable[bytes]]
    max_bytes: int = 16 << 10


def run_within_budget(target: FuzzTarget, data: bytes, slowdown: float = 1) -> None:
    """Runs one input. `slowdown` is the factor by which instrumentation makes the code slower.

    An input that is too costly runs again before it fails: the first run may have paid for an import or a collection.
    """
    most_seconds = slowdown * (BASE_SECONDS + SECONDS_PER_BYTE * len(data))
    most_bytes = BASE_BYTES + BYTES_PER_BYTE * len(data)
    for _ in range(3):
        tracemalloc.start()
        began = time.process_time()
        try:
            target.run(data)
            seconds, peak = time.process_time() - began, tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        if seconds <= most_seconds and peak <= most_bytes:
            return
    raise AssertionError(f"{len(data)} bytes took {seconds:.2f} s of CPU and {peak >> 10} KiB")


def repeat_slices(data: bytes, max_bytes: int, rng: Random) -> bytes:
    """Repeats one or two short slices of the input many times.

    That is the shape of inputs with superlinear cost. Coverage does not lead a fuzzer to them, as they run no new code.
    """
    count = rng.choice((1, 2))
    spare = max(0, max_bytes - len(data)) // rng.choice((1, 2, 8))
    for _ in range(count):
        start = rng.randrange(len(data) + 1)
        piece = data[start : start + rng.choice((1, 1, 2, 3, 4, rng.randint(5, 100)))] or b" "
        data = data[:start] + piece * (spare // count // len(piece)) + data[start:]
    return data
