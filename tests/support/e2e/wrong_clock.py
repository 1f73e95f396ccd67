"""Starts nodes with a wall clock that the test sets."""

import sys

# Runs the rest of its line with a wall clock that is ahead by the milliseconds in a file.
WRONG_CLOCK = """
import pathlib, sys, time
file, now = pathlib.Path(sys.argv[1]), time.time_ns
time.time_ns = lambda: now() + int(file.read_text()) * 10**6
time.time = lambda: time.time_ns() / 10**9
from cli.main import main
main(sys.argv[5:])  # what follows `python -m cli.main`
"""


class Clock:
    """The wall clock of the nodes that are started with `wrapper`."""

    def __init__(self, file, error_ms):
        self._file, self.wrapper = file, (sys.executable, "-c", WRONG_CLOCK, str(file))
        self.set(error_ms)

    def set(self, error_ms):
        self._file.with_suffix(".new").write_text(str(error_ms))
        self._file.with_suffix(".new").replace(self._file)
