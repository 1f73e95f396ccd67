"""A pytest fixture that provides an S3 store. To use it, put `from storectl.pytest import s3_store` in conftest.py."""

from collections.abc import Iterator

import pytest

from storectl.testing import TemporaryStore, running_store


@pytest.fixture(scope="session")
def s3_store() -> Iterator[TemporaryStore]:
    """Provides one store for the whole test session. Use it as `boto3.client("s3", **s3_store.boto3)`."""
    with running_store() as store:
        yield store
