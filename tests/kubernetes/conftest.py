"""All tests share one cluster, and each has a namespace in it."""

import shutil

import pytest

from tests.kubernetes.release import Release
from tests.support.kubernetes.cluster import open_kubernetes
from tests.support.kubernetes.images import CACHE


@pytest.fixture(scope="session")
def kubernetes():
    """Its logs stay in .cache/rig/run until the next run."""
    directory = CACHE / "run"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    with open_kubernetes(directory) as cluster:
        yield cluster


@pytest.fixture
def release(kubernetes):
    """A release that is not installed yet. pytest shows the logs of its pods if the test fails."""
    release = Release(kubernetes.api)
    yield release
    print(release.describe())
    release.destroy()
