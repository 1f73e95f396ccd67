"""Runs the commands of the tutorial on growth as they are written, but on other ports, while clients read and write."""

import itertools
import json
import os
import re
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.docs.tutorials import SECONDS, move, settings
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import free_port
from tests.support.e2e.retries import body
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.long]
KEYS = "tutorial", "only-for-this-tutorial"
SIZES = (100, 30_000, 300_000, 5_000_000)


class Terminal:
    """A shell that keeps its variables and its background jobs from one command to the next."""

    def __init__(self, directory: Path, environment):
        self._output = directory / "terminal"
        with self._output.open("wb") as output:
            self._shell = subprocess.Popen(
                ["bash"], cwd=directory, env=environment, text=True, start_new_session=True,
                stdin=subprocess.PIPE, stdout=output, stderr=output,
            )  # fmt: skip

    def run(self, command: str, *, may_fail: bool = False) -> str:
        start = self._output.stat().st_size
        print(f'{command}\necho "exit status $?."', file=self._shell.stdin, flush=True)

        def find_end():
            printed = self._output.read_bytes()[start:].decode()
            return re.fullmatch(r"(.*)exit status (\d+)\.\n", printed, re.DOTALL)

        block_until(find_end, SECONDS)
        printed, status = find_end().groups()
        assert may_fail or status == "0", f"{command}\n{printed}"
        return printed

    def status(self):
        return json.loads(self.run("storectl cluster status --json", may_fail=True))

    def close(self):
        os.killpg(self._shell.pid, signal.SIGKILL)
        self._shell.communicate()


class Load:
    """A client that writes objects and reads earlier ones, and never repeats a request."""

    def __init__(self, endpoint: str):
        self.endpoint, self.written = endpoint, {}
        self.running = threading.Lock()  # is held to keep the client away from a node that stops
        self.is_over = False

    def ask(self, *request):
        with closing(Client(self.endpoint, *KEYS)) as client:
            status, _, received = client.ask(*request)
        assert status == 200, (request[:2], received)
        return received

    def run(self):
        for number in itertools.takewhile(lambda _: not self.is_over, itertools.count()):
            with self.running:
                path, size = f"/growth/{number % 120}", SIZES[number % len(SIZES)] + number
                self.ask("PUT", path, body(size))
                self.written[path] = size
                self.read(f"/growth/{number // 2 % 120}")
            time.sleep(0.1)

    def read(self, path):
        assert self.ask("GET", path) == body(self.written[path])


@contextmanager
def drives_taken_out(terminal, count):
    """Moves away the directories of the drives that are listed first, which include the oldest."""
    status = terminal.status()
    paths = [Path(one["path"]) for one in status["drives"] if one["set"] is not None][:count]
    for path in paths:
        path.rename(path.with_suffix(".away"))
    yield
    for path in paths:
        path.with_suffix(".away").rename(path)


def check_promise(terminal, load, promised):
    """Waits until moves end, removes as many drives as the status allows, and reads everything."""

    def is_whole():
        status = terminal.status()
        is_resting = status["moves"] is None and status["missing_shards"] == 0
        return is_resting and status["tolerates"]["drives"] == promised

    def has_caught_up():
        status = terminal.status()
        return status["catching_up"] == status["missing_shards"] == 0

    block_until(is_whole, SECONDS)
    with load.running:
        if promised > 1:  # a write that is catching up may survive the loss of only one drive
            block_until(has_caught_up)
        with drives_taken_out(terminal, promised):
            block_until(lambda: terminal.status()["tolerates"]["read_drives"] == 0)
            for path in load.written:
                load.read(path)
    block_until(is_whole, SECONDS)


def test_the_growth_tutorial_works(clone):
    s3 = free_port(6)
    page = move(move((ROOT / "docs/tutorial-growth.md").read_text(), "900", s3), "400", s3 + 3)
    sections = [re.findall(r"^    \$ (.*)$", one, re.MULTILINE) for one in page.split("\n## ")]
    setup, first, *steps, cleanup = sections
    load, printed = Load(f"http://127.0.0.1:{s3}"), ""
    with (
        closing(Terminal(clone, settings(STORECTL_NODE_WORKERS="1"))) as terminal,
        ThreadPoolExecutor() as pool,
    ):
        assert "no parity" in "".join(map(terminal.run, [*setup, *first]))
        client = pool.submit(load.run)
        try:
            block_until(lambda: len(load.written) >= 20 or client.done())
            for commands, promised in zip(steps, (1, 2, 2, 1), strict=True):
                if commands[0] == "stop a":  # the only node restarts
                    with load.running:
                        printed += terminal.run(commands.pop(0)) + terminal.run(commands.pop(0))
                elif "STORECTL_STATE" in commands[0]:
                    load.endpoint = f"http://127.0.0.1:{s3 + 1}"
                printed += "".join(map(terminal.run, commands))
                assert not client.done(), client.result()
                check_promise(terminal, load, promised)
        finally:
            load.is_over = True
        client.result()
        assert "`storectl layout code 2+1`" in " ".join(printed.split())
        assert "the object is intact" in printed
        for command in cleanup:
            terminal.run(command)
