"""Defines a fuzz target, and fails an input whose cost is out of proportion to its size."""

import re
import time
import tracemalloc
from collections.abc import Callable, Iterable
from random import Random

import attrs

# An input may cost a fixed amount, and so much for each of its bytes. The factors allow for one Python object and a few
# calls for every other byte, and for the cost of tracing memory.
BASE_SECONDS, SECONDS_PER_BYTE = 0.1, 15e-6
BASE_BYTES, BYTES_PER_BYTE = 2 << 20, 150
MAX_GROWTH = 10  # of the time, for four times the size: linear is 4, quadratic is 16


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


def run_with_repetitions(target: FuzzTarget, data: bytes, seed: int, slowdown: float = 1) -> None:
    """Runs the input with slices of it repeated, and fails if it exceeds the budget or its time grows superlinearly.

    That is the shape of costly inputs. Coverage does not lead a fuzzer to them, as they run no new code. Growth shows
    quadratic work in C, as of a regular expression, which may stay within the budget.
    """
    spare = max(0, target.max_bytes - len(data) - 8) // Random(seed).choice((1, 1, 2))
    short, long = (repeat_slices(data, size, Random(seed)) for size in (spare // 4, spare))
    run_within_budget(target, long, slowdown)
    for _ in range(3):
        seconds = _cpu_seconds(target, long)
        if seconds <= BASE_SECONDS or seconds <= MAX_GROWTH * _cpu_seconds(target, short):
            return
    raise AssertionError(
        f"{len(long)} bytes took {seconds:.2f} s, over {MAX_GROWTH} times as long as a quarter"
    )


def _cpu_seconds(target: FuzzTarget, data: bytes) -> float:
    began = time.process_time()
    target.run(data)
    return time.process_time() - began


def repeat_slices(data: bytes, spare: int, rng: Random) -> bytes:
    """Adds about `spare` bytes at one or two positions. A byte that ends the match makes parsers backtrack."""
    delimiters = [found.start() for found in re.finditer(rb"\W", data)]
    positions = rng.choice((delimiters, [])) or range(len(data) + 1)
    starts = sorted(rng.choices(positions, k=rng.choice((1, 1, 2))), reverse=True)
    result = data
    for start in starts:
        piece = data[start : start + rng.choice((1, 1, 1, 2, 3, 4, rng.randint(5, 100)))] or b" "
        count = spare // len(starts) // len(piece)
        # All sizes get the same parity, or quotes could make one of them valid, and end another at once.
        count -= (count + rng.randrange(2)) % 2
        run = piece * count + rng.choice((b"", b"", b"\0", b'"'))
        result = result[:start] + run + result[start:]
    return result
