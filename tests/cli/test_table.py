"""Tables fit a terminal of 80 columns, and are whole in a pipe."""

import fcntl
import os
import pty
import struct
import sys
import termios

from cli.output.escaping import escaped

ID = "0123456789abcdef" * 2
PATH = "/srv/" + "a-long-name/" * 8 + "drive1"
PROGRAM = f"""
from cli.output.table import paragraph, short_id, table
table(("drive", "state", "path"), [(short_id({ID!r}), "active", {PATH!r}), (short_id({ID!r}), "x", "/b")])
table(("name", "meaning"), [("one", "word " * 30)])
paragraph("word " * 30, mark="warning: ", colour="yellow")
"""


def on_terminal(columns):
    """What the program writes on a terminal that is so wide."""
    pid, fd = pty.fork()
    if not pid:
        os.environ.pop("COLUMNS", None)
        fcntl.ioctl(0, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
        os.execv(sys.executable, [sys.executable, "-c", PROGRAM])
    shown = b""
    try:
        while data := os.read(fd, 1 << 16):
            shown += data
    except OSError:  # the other side is closed
        pass
    os.close(fd)
    assert os.waitpid(pid, 0)[1] == 0
    import re

    return re.sub(r"\x1b\[[0-9;]*m", "", shown.decode()).splitlines()


def test_a_terminal_of_80_columns_is_enough():
    lines = on_terminal(80)
    assert max(map(len, lines)) <= 80
    assert lines[1].startswith("01234567  active  …")
    assert lines[1].endswith("a-long-name/drive1")
    assert lines[2] == "01234567  x       /b"
    assert {word for line in lines[4:] for word in line.split()} == {"one", "word", "warning:"}


def test_in_a_pipe_nothing_is_cut(capsys):
    exec(PROGRAM, {})
    lines = capsys.readouterr().out.splitlines()
    assert lines[1] == f"{ID}  active  {PATH}"
    assert len(lines) == 6


def test_control_characters_do_not_reach_the_terminal():
    assert escaped("a\x1b[2Jb\n\u202ec") == r"a\x1b[2Jb\n\u202ec"
    assert escaped("größer 東京") == "größer 東京"
