"""Counts the work of one request in all processes of a store, and fails if that exceeds its budget.

These counts depend far less on the machine than times do, but on an overloaded one, timers add to them. One client
sends one request at a time. Each GET is the first of its object. `calls` are those of Python functions, including
each resumption of a coroutine. `hand-offs` go to threads, and `commits` are those of indexes. System calls are counted
only for root.

The store `large` has two columns, of which the second may be at most twice the first. See tests.bench.growth.
"""

import argparse
import contextlib
import os
import sys
import tempfile
import tomllib
from pathlib import Path

from tests.bench import counted_node
from tests.bench.core import KIB, MIB, Bench
from tests.bench.growth import FEW, GROWTH_KINDS, MANY, count_growth, find_growth
from tests.bench.paired import check_out
from tests.bench.system_calls import counting_system_calls
from tests.support.e2e.client import Client

RECORDED = Path(__file__).with_name("work.toml")
KINDS = ("calls", *counted_node.COUNTED, "system calls")
STORES = {
    "one-drive": lambda bench: bench.fresh_node(drives=1),
    "six-drives": lambda bench: bench.fresh_node(),
    # With three workers, the storage process serves no clients.
    "one-drive-gateway": lambda bench: bench.fresh_node(drives=1, NODE_WORKERS=3),
    "six-drives-gateway": lambda bench: bench.fresh_node(NODE_WORKERS=3),
    "three-nodes": lambda bench: bench.fresh_cluster(),
}
LARGE = "large"
_NAMES = (*STORES, LARGE)
_SIZES = {"4k": 4 * KIB, "16k": 16 * KIB, "64k": 64 * KIB, "256k": 256 * KIB, "1m": MIB, "16m": 16 * MIB}  # fmt: skip
# The factor by which each kind may exceed its recorded count. The wake-ups of an event loop vary most.
_MARGINS = (1.15, 1.2, 1.2, 1.2, 1.2, 1.5)
_STREAMED_MARGIN = 3  # in addition, because the pieces of a long body depend on timing


class _Counters:
    """The totals of all processes that `wrapper` has started, in the order of KINDS."""

    def __init__(self, directory, system_calls):
        self._directory, self._system_calls = directory, system_calls
        self.wrapper = counted_node.wrapper_for(directory)

    def read(self):
        return [*counted_node.read_counts(self._directory), self._system_calls()]


def count_work(store, scratch, source=None):
    """Returns the counts of each kind of request on a new store. `source` is a checkout other than this one."""
    found = {}
    with contextlib.ExitStack() as stack:
        try:
            system_calls = stack.enter_context(counting_system_calls())
        except OSError as error:
            print(f"System calls are not counted, and appear as 0: {error}", file=sys.stderr)
            system_calls = int
        counters = _Counters(Path(tempfile.mkdtemp(dir=scratch)), system_calls)
        bench = Bench(scratch, {}, quick=True, seconds=0, source=source, wrapper=counters.wrapper)
        node = stack.enter_context(STORES[store](bench)).node
        client = Client(node.endpoint, node.access_key, node.secret_key)
        stack.callback(client.close)
        for name, size in _SIZES.items():
            paths = [f"/bench/{name}/{number}" for number in range(3 if size > MIB else 24)]
            found[f"put-{name}"] = _count(counters, client, "PUT", paths, os.urandom(size))
            found[f"get-{name}"] = _count(counters, client, "GET", paths, b"")
    return found


def _count(counters, client, method, paths, body):
    """Returns the lower quartile of each count, because timers and background work add to some requests."""
    samples, before = [], counters.read()
    for path in paths:
        status, _, answer = client.ask(method, path, body)
        assert status == 200, answer
        after = counters.read()
        samples.append([a - b for a, b in zip(after, before, strict=True)])
        before = after
    return [sorted(column)[len(paths) // 4] for column in zip(*samples, strict=True)]


def count_again_if_over(store, scratch, recorded):
    """Like `count_work`, with the least counts of up to three runs if the first exceeds the budget."""
    found = count_work(store, scratch)
    for _ in range(2):
        if any(find_excesses(found, recorded)):
            again = count_work(store, scratch)
            found = {
                request: list(map(min, found[request], again[request], strict=False))
                for request in found
            }
    return found


def find_excesses(found, recorded):
    """Describes each count of a store that exceeds its budget."""
    for request, counts in found.items():
        more = _STREAMED_MARGIN if request.endswith("16m") else 1
        for kind, count, usual, margin in zip(
            KINDS, counts, recorded[request], _MARGINS, strict=True
        ):
            lone_learn = kind == "RPCs" and request.startswith("put") and usual > 0
            if count > usual * margin * more + lone_learn:
                yield f"{request}: {count} {kind} instead of {usual}"


def main(arguments):
    """Prints the counts in the format of RECORDED, and returns the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.bench.work", description=__doc__)
    parser.add_argument("--commit", help="count the work of that commit")
    parser.add_argument("--record", action="store_true", help="make these counts the budget")
    parser.add_argument("stores", nargs="*", metavar="store", help=" ".join(_NAMES))
    options = parser.parse_args(arguments)
    if unknown := set(options.stores) - set(_NAMES):
        parser.error(f"unknown: {' '.join(unknown)}. There are {' '.join(_NAMES)}")
    if options.commit and LARGE in options.stores:
        parser.error(f"{LARGE} cannot be measured for another commit")
    recorded, found = tomllib.loads(RECORDED.read_text()), {}
    # In memory, because a slow disk changes how files are synced.
    with tempfile.TemporaryDirectory(dir="/dev/shm") as scratch:
        source = Path(scratch, "source") if options.commit else None
        if source:
            check_out(options.commit, source)
        for store in options.stores or (STORES if source else _NAMES):
            if store == LARGE:
                found[store] = count_growth(Path(scratch))
            elif source or options.record:
                found[store] = count_work(store, Path(scratch), source)
            else:
                found[store] = count_again_if_over(store, Path(scratch), recorded[store])
    print(_format(found))
    if options.record:
        if not all(found[store]["put-4k"][-1] for store in STORES if store in found):
            parser.error("--record needs the counts of system calls")
        RECORDED.write_text(_format(recorded | found))
        return 0
    excesses = [
        f"{s}, {text}" for s in STORES for text in find_excesses(found.get(s, {}), recorded[s])
    ]
    excesses += [f"{LARGE}, {text}" for text in find_growth(found.get(LARGE, {}))]
    print("\n".join(excesses) or "All counts are within their budgets.")
    return 1 if excesses else 0


def _format(stores):
    lines = [f"# From `python -m tests.bench.work`: {', '.join(KINDS)}."]
    for store, found in stores.items():
        lines += ["", f"[{store}]"]
        if store == LARGE:
            lines += [f"# With {FEW} and with {MANY:,} of everything: {', '.join(GROWTH_KINDS)}."]
        lines += [f"{request} = {counts}" for request, counts in found.items()]
    return "\n".join([*lines, ""])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
