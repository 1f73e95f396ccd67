"""Provides six formatted directories."""

import pytest

from tests.support.drives.directories import form


@pytest.fixture
def ids():
    numbers = iter(range(1, 1000))
    return lambda: next(numbers).to_bytes(16, "big")


@pytest.fixture
def formed(tmp_path, ids):
    paths = [tmp_path / f"d{n}" for n in range(6)]
    form(paths, ids)
    return paths
