"""Lets sequences of events happen to stores on real file systems; see events.py.

`pytest tests/e2e/restores -k mirror-old_files` runs one cell.
"""

import contextlib
import os

import pytest

from tests.e2e.restores.events import SCRIPTS
from tests.e2e.restores.trials import Trial
from tests.support.disks.namespace import enter_mount_namespace
from tests.support.e2e.forking import forks

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0, reason="loop devices need root"),
]


@pytest.fixture(scope="module", autouse=True)
def _mount_namespace():
    enter_mount_namespace()
    forks.cache_clear()  # a process that earlier tests have started would not see the disks


@pytest.mark.parametrize(("shape", "script"), SCRIPTS.values(), ids=SCRIPTS)
def test_events(tmp_path, shape, script):
    with contextlib.closing(Trial(shape, tmp_path)) as trial:
        trial.play(script)
