"""Runs a node whose processes count their work, each in a file of its own.

Usage: python -P counted_node.py DIRECTORY python -m cli.main ARGUMENT...

The node is that of the current directory, which may be a checkout of another commit.
"""

import mmap
import os
import runpy
import sys
import threading
from pathlib import Path

import trio

# After the number of all calls, a file has the number of calls of each of these groups of functions.
COUNTED = {
    "tasks": {"Runner.spawn_impl"},
    "hand-offs": {"ThreadCache.start_thread_soon", "ReaderThread.begin", "WriterThread.begin"},
    "RPCs": {"RemoteNode.encode", "GatewayChannel.ask"},
    "commits": {"commit_changes"},
}
_SLOTS = {name: slot for slot, names in enumerate(COUNTED.values(), 1) for name in names}


def wrapper_for(directory):
    """Returns the command that runs a node with its counts in this directory."""
    return sys.executable, "-P", __file__, str(directory)


def read_counts(directory):
    """Returns the totals of all processes: their calls, and then those of each group in COUNTED."""
    files = [memoryview(path.read_bytes()).cast("Q") for path in directory.glob("*.counts")]
    return [*map(sum, zip(*files, strict=True))]


def _count_calls(path):
    path.write_bytes(bytes(8 * (1 + len(COUNTED))))
    with path.open("r+b") as file:
        counts = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")

    def on_call(frame, _event, _argument):
        counts[0] += 1
        code = frame.f_code
        # A coroutine that is resumed is past its first line.
        if code.co_qualname in _SLOTS and frame.f_lineno == code.co_firstlineno:
            counts[_SLOTS[code.co_qualname]] += 1

    threading.settrace(on_call)
    sys.settrace(on_call)


def _main():
    _, directory, _, _, module, *arguments = sys.argv
    run = trio.run

    def run_counted(*arguments):
        _count_calls(Path(directory, f"{os.getpid()}.counts"))
        return run(*arguments)

    trio.run, sys.argv[1:] = run_counted, arguments
    sys.path.insert(0, "")
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _main()
