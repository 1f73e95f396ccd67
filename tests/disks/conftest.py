"""Prepares a process for model disks."""

import pytest

from tests.support.disks.namespace import enter_mount_namespace
from tests.support.e2e.forking import forks


@pytest.fixture(scope="session", autouse=True)
def _mount_namespace():
    enter_mount_namespace()
    forks.cache_clear()  # a process that earlier tests have started would not see the disks
