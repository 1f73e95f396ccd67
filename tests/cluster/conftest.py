"""Speeds up the removal of the thousands of drives that these tests format."""

import os
from contextlib import suppress
from pathlib import Path

import pytest


@pytest.fixture
def tmp_path(tmp_path):
    """Removes the empty shard directories after a test, which takes pytest several times as long."""
    yield tmp_path
    for parent, directories, _ in os.walk(tmp_path):
        if Path(parent).name == "shards":
            while directories:
                with suppress(OSError):
                    os.rmdir(f"{parent}/{directories.pop()}")  # noqa: PTH106 - a Path costs more than the call
