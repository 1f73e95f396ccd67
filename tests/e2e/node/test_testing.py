"""The examples of docs/testing.md run as written, and their temporary stores leave nothing behind."""

import os
import re
import signal
import subprocess
import sys
import time

import pytest

from cli import exits
from storectl.testing import StoreError, running_store
from tests.support.checkout import ROOT
from tests.support.e2e.client import Client
from tests.support.e2e.forking import run_forked
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
CLIENTS = ROOT / ".cache/clients"
STORECTL = [sys.executable, "-m", "cli.main"]


def example(heading):
    """Returns the last block of code in that section."""
    section = (
        (ROOT / "docs/testing.md").read_text().split(f"\n## {heading}", 1)[1].split("\n## ")[0]
    )
    return re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)


def run(command, directory):
    """Runs a command as a reader would who has installed boto3, aws-cli and storectl."""
    programs = directory / "programs"
    programs.mkdir()
    (programs / "storectl").write_text(f'#!/bin/sh\nexec {" ".join(STORECTL)} "$@"\n')
    (programs / "storectl").chmod(0o755)
    (boto3_packages,) = CLIENTS.glob("boto3/lib/python*/site-packages")
    environment = os.environ | {
        "PYTHONPATH": f"{boto3_packages}:{ROOT}",
        "PATH": f"{programs}:{CLIENTS / 'awscli/bin'}:{os.environ['PATH']}",
        "TMPDIR": str(directory),
    }
    reported = subprocess.run(
        command,
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert reported.returncode == 0, reported.stdout + reported.stderr
    return reported.stdout + reported.stderr


@pytest.mark.long
def test_the_example_for_pytest_works(tmp_path):
    conftest, test = example("pytest")
    (tmp_path / "conftest.py").write_text(conftest)
    (tmp_path / "test_reports.py").write_text(test)
    assert "1 passed" in run([sys.executable, "-m", "pytest", "-p", "no:cacheprovider"], tmp_path)


@pytest.mark.long
def test_the_example_for_unittest_works(tmp_path):
    (tmp_path / "test_reports.py").write_text(*example("unittest"))
    assert "Ran 1 test" in run([sys.executable, "-m", "unittest"], tmp_path)


@pytest.mark.long
def test_the_example_for_a_shell_works(tmp_path):
    (script,) = example("Shell")
    assert "fine\n" in run(["bash", "-euc", script], tmp_path)


def wait_until_empty(directory):
    block_until(lambda: not any(directory.iterdir()), describe=lambda: list(directory.iterdir()))


def test_a_temporary_store_keeps_objects_and_leaves_nothing_behind(tmp_path):
    with running_store(below=tmp_path) as store:
        client = Client(store.endpoint, store.access_key, store.secret_key)
        assert client.ask("PUT", "/bucket")[0] == 200
        assert client.ask("PUT", "/bucket/key", b"x" * 100_000)[0] == 200
        assert client.ask("GET", "/bucket/key")[2] == b"x" * 100_000
        client.close()
        assert len(list(tmp_path.iterdir())) == 1
        assert store.secret_key not in repr(store)
    assert list(tmp_path.iterdir()) == []
    assert store.process.returncode is not None


def test_a_store_ends_with_a_process_that_is_killed(tmp_path):
    script = f"""
import pathlib, signal
from storectl.testing import running_store
with running_store(below=pathlib.Path({str(tmp_path)!r})) as store:
    print(store.process.pid, flush=True)
    signal.pause()
"""
    with subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE) as tests:
        assert tests.stdout is not None
        assert int(tests.stdout.readline())
        tests.kill()
    wait_until_empty(tmp_path)


@pytest.mark.long
def test_a_store_that_cannot_start_says_why(tmp_path):
    with (
        pytest.raises(StoreError, match="nowhere"),
        running_store(below=tmp_path, listen="nowhere"),
    ):
        pass
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
def test_a_store_in_memory_runs_until_it_is_stopped(tmp_path, stop):
    small = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(
        [*STORECTL, "node", "start", "--memory"], stdout=subprocess.PIPE, env=small, text=True
    ) as node:
        assert node.stdout is not None
        keys = dict(node.stdout.readline().removeprefix("export ").split("=", 1) for _ in range(4))
        values = [value.strip() for value in keys.values()]
        client = Client(*values[:3])
        assert client.ask("PUT", "/bucket")[0] == 200
        node.send_signal(stop)
        try:
            node.wait(60)
        finally:
            node.kill()
        deadline = time.monotonic() + 120
        with pytest.raises(OSError):  # noqa: PT012 - the first that is refused
            while time.monotonic() < deadline:
                client.ask("GET", "/bucket")
        client.close()


def test_a_store_in_memory_takes_no_drives(tmp_path):
    command = ["node", "start", "--memory", "--drives", str(tmp_path)]
    reported = run_forked(command, os.environ)
    assert reported.returncode == exits.USAGE
    assert "--memory can only be combined with --listen" in reported.stderr
