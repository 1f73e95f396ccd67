"""A process can exit even if its threads hang."""

import subprocess
import sys
import time

import pytest

from cli.serve.runtime import deadline


def test_a_hung_shutdown_is_terminated():
    program = (
        "import threading, sys; from cli.serve.runtime import deadline\n"
        "with deadline(0.2, lambda: sys.stderr.write('giving up\\n')):\n"
        "    threading.Event().wait()"
    )
    began = time.monotonic()
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=30, check=False
    )
    assert (done.returncode, done.stderr) == (1, "giving up\n")
    assert time.monotonic() - began < 20


@pytest.mark.slow
def test_a_timely_shutdown_is_not_terminated():
    with deadline(0.2, lambda: None):
        pass
    time.sleep(0.4)  # the timer would have ended this process


def test_no_file_takes_the_number_of_a_standard_stream_that_was_closed(tmp_path):
    """Otherwise the output of a library would get into the file."""
    program = (
        "import os; from cli.serve.standard_streams import reserve_standard_streams\n"
        "reserve_standard_streams()\n"
        f"os._exit(os.open({str(tmp_path / 'index')!r}, os.O_RDWR | os.O_CREAT))"
    )
    done = subprocess.run(
        ["sh", "-c", '"$0" -c "$1" 0<&- 2>&-', sys.executable, program], timeout=30, check=False
    )
    assert done.returncode > 2
