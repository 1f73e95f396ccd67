"""Clients with the default retries and time limits of AWS's SDK, which remember what was acknowledged."""

import contextlib
import random
import secrets
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import botocore.session

_NAME = "photos"
_SIZES = (100, 100, 70_000, 70_000, 300_000, 1_500_000)  # in the record, in the index, and in files
_WRITERS = 2


class Bucket:
    """A bucket in which the content of each object follows from its key."""

    def __init__(
        self, url: str, access_key: str, secret_key: str, authority: str | None = None
    ) -> None:
        self._s3 = botocore.session.get_session().create_client(
            "s3", "us-east-1", endpoint_url=url, verify=authority,
            aws_access_key_id=access_key, aws_secret_access_key=secret_key,
        )  # fmt: skip
        self.keys: list[str] = []

    def fill(self) -> Bucket:
        """Creates the bucket, and stores 40 objects."""
        with contextlib.suppress(self._s3.exceptions.BucketAlreadyOwnedByYou):
            self._s3.create_bucket(Bucket=_NAME)
        for _ in range(40):
            self._write()
        return self

    def verify(self, writer: Bucket | None = None) -> None:
        """Reads every object that was acknowledged to this client, or to `writer`."""
        for key in (writer or self).keys:
            self._read(key)

    @contextlib.contextmanager
    def in_use(self) -> Iterator[None]:
        """Writes and reads throughout the block. Fails if any request does, or if an object is lost in the end."""
        is_over = threading.Event()

        def work() -> None:
            while not is_over.wait(0.5):
                self._write()
                self._read(secrets.choice(self.keys))

        with ThreadPoolExecutor(_WRITERS) as pool:
            writers = [pool.submit(work) for _ in range(_WRITERS)]
            try:
                yield
            finally:
                is_over.set()
            for writer in writers:
                writer.result()
        self.verify()
        print(f"No request has failed, and all {len(self.keys)} objects are intact.")

    def _write(self) -> None:
        key = secrets.token_hex(8)
        self._s3.put_object(Bucket=_NAME, Key=key, Body=_make_content(key))
        self.keys.append(key)

    def _read(self, key: str) -> None:
        assert self._s3.get_object(Bucket=_NAME, Key=key)["Body"].read() == _make_content(key), key


def _make_content(key: str) -> bytes:
    generator = random.Random(key)
    return generator.randbytes(generator.choice(_SIZES))
