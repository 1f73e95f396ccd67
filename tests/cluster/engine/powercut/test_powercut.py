"""A power cut between any two I/Os loses no acknowledged write, and each mutant's missing sync is caught."""

import re
import subprocess
import sys

import pytest

from tests.cluster.engine.powercut import failed_sync
from tests.cluster.engine.powercut.engine import MUTANTS

pytestmark = pytest.mark.slow


def cut(tmp_path, *mutant, module="engine"):
    command = [
        sys.executable,
        "-m",
        f"tests.cluster.engine.powercut.{module}",
        str(tmp_path),
        *mutant,
    ]
    return subprocess.run(command, capture_output=True, text=True, timeout=400, check=False)


def test_every_state_after_a_power_cut_keeps_what_was_acknowledged(tmp_path):
    done = cut(tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert " 0 broken" in done.stdout


@pytest.mark.parametrize(
    "mutant", [MUTANTS[0], *(pytest.param(one, marks=pytest.mark.long) for one in MUTANTS[1:])]
)
def test_an_engine_without_a_sync_is_caught(tmp_path, mutant):
    done = cut(tmp_path, mutant)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "cut " in done.stdout, done.stderr


@pytest.mark.long
def test_a_power_cut_while_free_pages_become_holes_damages_nothing(tmp_path):
    done = cut(tmp_path, module="holes")
    assert done.returncode == 0, done.stdout + done.stderr
    assert " 0 broken" in done.stdout


@pytest.mark.long
def test_a_drive_that_returns_after_a_failed_sync_keeps_what_it_acknowledges(tmp_path):
    done = cut(tmp_path, module="failed_sync")
    assert done.returncode == 0, done.stdout + done.stderr
    assert " 0 broken" in done.stdout


@pytest.mark.long
@pytest.mark.parametrize("mutant", failed_sync.MUTANTS)
def test_a_drive_that_returns_unverified_is_caught(tmp_path, mutant):
    done = cut(tmp_path, mutant, module="failed_sync")
    assert done.returncode == 1, done.stdout + done.stderr
    assert re.search(r"AssertionError\(.(row|shard|promise) |its log fails", done.stdout), (
        done.stdout + done.stderr
    )
