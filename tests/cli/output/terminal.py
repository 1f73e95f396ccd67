"""Captures what a command prints on a terminal."""

import io
import re
import sys


class Terminal(io.StringIO):
    def isatty(self):
        return True


def on_terminal(monkeypatch, work):
    """Returns the lines that `work` prints on a terminal of 80 columns, without colours and trailing spaces."""
    with monkeypatch.context() as patch:
        for name, value in {"COLUMNS": "80", "TERM": "xterm", "TTY_COMPATIBLE": "1"}.items():
            patch.setenv(name, value)
        patch.setattr(sys, "stdout", terminal := Terminal())
        work()
    text = re.sub(r"\x1b\[[0-9;]*m", "", terminal.getvalue())
    return [line.rstrip() for line in text.splitlines()]
