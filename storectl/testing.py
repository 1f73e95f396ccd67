"""Runs a temporary S3 store for tests, in memory and on a free port. Its contents are deleted at the end.

The store is a real single-drive node in a separate process. See docs/testing.md for examples.
"""

import json
import os
import shutil
import subprocess
import tempfile
import time
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from storectl.__main__ import STORECTL_COMMAND

_MEMORY = Path("/dev/shm")  # noqa: S108 - the store makes a private directory there
_NEEDED_BYTES = 256 << 20  # in containers, /dev/shm often has only 64 MiB
_START_SECONDS = 60.0  # the machine may be busy
_STOP_SECONDS = 10.0
_REGION = "us-east-1"
_FIXED_SETTINGS = ("drives", "listen", "state", "workers")  # of the table [node]


class StoreError(Exception):
    """The store did not start. The message contains its log."""


@dataclass(frozen=True)
class TemporaryStore:
    """A running store, and what clients need to use it.

    Attributes:
        state: The state directory, for the option `--state` of commands.
        log: The file with the node's log.
        admin_url: The URL of the admin listener, if the configuration sets `admin.listen`.
    """

    endpoint: str
    access_key: str
    secret_key: str = field(repr=False)
    process: subprocess.Popen[bytes] = field(repr=False)
    state: Path
    log: Path
    admin_url: str | None

    @property
    def boto3(self) -> dict[str, str]:
        """The arguments for boto3: `boto3.client("s3", **store.boto3)`."""
        return {
            "endpoint_url": self.endpoint,
            "aws_access_key_id": self.access_key,
            "aws_secret_access_key": self.secret_key,
            "region_name": _REGION,
        }

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables for the AWS CLI and SDKs."""
        return {
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_ACCESS_KEY_ID": self.access_key,
            "AWS_SECRET_ACCESS_KEY": self.secret_key,
            "AWS_DEFAULT_REGION": _REGION,
        }


@contextmanager
def running_store(
    *, below: Path | None = None, listen: str = "127.0.0.1:0", config: str = ""
) -> Iterator[TemporaryStore]:
    """Runs an empty store for the duration of the block. The store also exits if this process dies.

    Args:
        below: The directory in which the store creates its own. The default is /dev/shm if that has 256 MiB free, and
            otherwise the system's temporary directory.
        listen: The S3 address, as host:port. Port 0 picks a free port.
        config: The text of a configuration file, for example to enable an extension.

    Raises:
        StoreError: The store did not start.
        ValueError: `config` is not TOML, or sets the drives, the S3 address, the state directory or the workers.
    """
    for name in tomllib.loads(config).get("node", ()):
        if name in _FIXED_SETTINGS:
            raise ValueError(f"a temporary store sets node.{name} itself: remove it from `config`")
    directory = Path(tempfile.mkdtemp(prefix="storectl-", dir=below or _find_memory()))
    (directory / "node.toml").write_text(config)
    log = directory / "log"
    with log.open("wb") as output:
        process = subprocess.Popen(  # noqa: S603
            [*STORECTL_COMMAND, "node", "temporary", str(directory), listen],
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            env=_environment(),
            start_new_session=True,
        )
    try:
        yield _wait_until_it_serves(process, directory)
    finally:
        assert process.stdin is not None
        process.stdin.close()  # the node removes the directory and exits
        try:
            process.wait(_STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        shutil.rmtree(directory, ignore_errors=True)


def _find_memory() -> Path | None:
    """Returns a directory in memory with enough free space, or None if there is none."""
    try:
        return _MEMORY if shutil.disk_usage(_MEMORY).free >= _NEEDED_BYTES else None
    except OSError:
        return None


def _environment() -> dict[str, str]:
    """Returns the node's environment, without any inherited storectl settings."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("STORECTL_")}
    return kept | {"STORECTL_DRIVE_MIN_FREE_MIB": "0", "STORECTL_DRIVE_MIN_FREE_RATIO": "0"}


def _wait_until_it_serves(process: subprocess.Popen[bytes], directory: Path) -> TemporaryStore:
    state = directory / "storectl-state"
    log = directory / "log"
    deadline = time.monotonic() + _START_SECONDS
    while not (state / "endpoint.json").exists():  # noqa: FS001 - it has a deadline
        if process.poll() is not None or time.monotonic() > deadline:
            raise StoreError(f"the store did not start:\n{log.read_text()}")
        time.sleep(0.005)
    keys = json.loads((state / "root-credentials.json").read_text())
    urls = json.loads((state / "endpoint.json").read_text())
    return TemporaryStore(
        urls["s3"], keys["access_key"], keys["secret_key"], process, state, log, urls["admin_url"]
    )
