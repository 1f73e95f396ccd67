"""The targets of the audit log: a file that all processes of a node share, and a webhook. All calls block."""

import errno
import fcntl
import os
import stat
from collections import deque
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Protocol
from urllib.parse import urlsplit

lazy import httpx2

from cluster.base.errors import ConfigError
from cluster.base.line_writer import end_of_piece
from cluster.base.presence import is_symlink
from cluster.base.tls_client import describe_failure, trust_authorities
from cluster.state.config import Config
from cluster.state.durable_files import is_disk_error
from cluster.state.input_files import (
    read_secret_file,
)

_WEBHOOK_SECONDS = 10.0
_REFUSED_FOR_GOOD = frozenset({400, 413, 422})  # the same batch would be refused again


class BatchRefusedError(Exception):
    """The target will never accept this batch."""


class AuditTarget(Protocol):
    """Where records go. It is opened by the first write."""

    name: str

    def write(self, lines: bytes) -> None:
        """Delivers whole lines. Raises BatchRefusedError, or OSError, after which some may have been delivered."""
        ...

    def close(self) -> None:
        """Releases the file or the connection. It never raises."""
        ...


def configured_targets(config: Config) -> list[AuditTarget]:
    """Returns the targets that the settings name, without opening them."""
    targets: list[AuditTarget] = []
    if config.audit_file:
        size = int(config.audit_file_mib * (1 << 20))
        targets.append(AuditFile(Path(config.audit_file), size, config.audit_files_kept))
    if config.audit_webhook:
        targets.append(AuditWebhook(config.audit_webhook, config.audit_webhook_token_file))
    return targets


def check_audit_settings(config: Config) -> None:
    """Raises ConfigError if the audit file cannot be opened, or the webhook's token cannot be read."""
    try:
        if config.audit_file:
            os.close(_open_for_appending(Path(config.audit_file)))
    except OSError as error:
        # The audit log reports a full or failing disk, and retries. A read-only one is usually a mistake.
        if not is_disk_error(error) or error.errno == errno.EROFS:
            raise ConfigError(f"audit.file: {error}") from error
    try:
        if config.audit_webhook_token_file:
            _read_authorization(config.audit_webhook_token_file)
    except OSError as error:
        raise ConfigError(f"audit.webhook_token_file: {error}") from error


class AuditFile:
    """A file to which several processes append, and which any of them may rotate.

    The kernel makes each append to a local file atomic. Before each batch, a writer checks that the path still names
    its open file. It therefore follows a rotation by another process or by logrotate, with or without a signal.
    """

    name = "file"

    def __init__(self, path: Path, rotate_bytes: int, kept: int) -> None:
        """When the file has `rotate_bytes`, unless that is 0, it becomes PATH.1. `kept` such files are kept."""
        self._path = path
        self._rotate_bytes = rotate_bytes
        self._kept = kept
        self._fd: int | None = None
        self._is_torn = False  # a write has failed, so the file may end within a line

    def write(self, lines: bytes) -> None:
        """See AuditTarget."""
        fd = self._open()
        status = os.fstat(fd)
        if 0 < self._rotate_bytes <= status.st_size:
            self._rotate(fd)
            fd = self._open()
        data = b"\n" + lines if self._is_torn else lines
        sent = 0
        while sent < len(data):
            end = len(data) if stat.S_ISREG(status.st_mode) else end_of_piece(data, sent)
            sent += os.write(fd, memoryview(data)[sent:end])
            self._is_torn = data[sent - 1 : sent] != b"\n"

    def close(self) -> None:
        """See AuditTarget."""
        fd = self._fd
        self._fd = None
        if fd is not None:
            with suppress(OSError):
                os.close(fd)

    def _open(self) -> int:
        if self._fd is None or not self._is_current(self._fd):
            self.close()
            self._fd = _open_for_appending(self._path)
        return self._fd

    def _is_current(self, fd: int) -> bool:
        try:
            return os.path.samestat(self._path.stat(), os.fstat(fd))
        except FileNotFoundError:
            return False

    def _rotate(self, fd: int) -> None:
        """Renames the file and its predecessors, unless another process is doing so or has done so."""
        if is_symlink(self._path):  # such as /dev/stdout
            return
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return
        try:
            if self._is_current(fd):
                for number in range(self._kept - 1, 0, -1):
                    with suppress(FileNotFoundError):
                        Path(f"{self._path}.{number}").replace(f"{self._path}.{number + 1}")
                self._path.replace(f"{self._path}.1")
        finally:
            fcntl.flock(fd, fcntl.LOCK_UN)


class AuditWebhook:
    """An HTTP endpoint that gets each batch as a POST of newline-delimited JSON. Redirects are not followed."""

    name = "webhook"

    def __init__(self, url: str, token_file: str) -> None:
        self._url = url
        self._token_file = token_file
        self._client: httpx2.Client | None = None

    def write(self, lines: bytes) -> None:
        """See AuditTarget. No error contains the URL's path or query, which may hold a secret."""
        host = urlsplit(self._url).netloc
        headers = {"content-type": "application/x-ndjson"}
        if self._token_file:
            headers["authorization"] = _read_authorization(self._token_file)
        try:
            if self._client is None:
                self._client = httpx2.Client(timeout=_WEBHOOK_SECONDS, verify=trust_authorities())
        except (ValueError, ImportError, httpx2.InvalidURL) as error:
            # The error may quote the proxy's URL, with its password.
            raise OSError(f"{host}: the proxy that the environment names cannot be used") from error
        try:
            with self._client.stream("POST", self._url, content=lines, headers=headers) as response:
                # Reading to the end keeps the connection for the next batch, but that must not take for ever.
                deque(islice(response.iter_raw(), 4), maxlen=0)
        except (httpx2.HTTPError, httpx2.InvalidURL) as error:
            raise OSError(f"{host}: {type(error).__name__}: {describe_failure(error)}") from error
        if not response.is_success:
            kind = BatchRefusedError if response.status_code in _REFUSED_FOR_GOOD else OSError
            raise kind(f"{host} has answered with status {response.status_code}")

    def close(self) -> None:
        """See AuditTarget."""
        client = self._client
        self._client = None
        if client is not None:
            client.close()


def _open_for_appending(path: Path) -> int:
    # Opening a FIFO without a reader then fails instead of blocking.
    fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o600)
    os.set_blocking(fd, True)
    return fd


def _read_authorization(token_file: str) -> str:
    """Returns the header for a token. One that contains a space names its own scheme. Raises OSError."""
    try:
        token = read_secret_file(Path(token_file))
    except ConfigError as error:
        raise OSError(str(error)) from error
    if not token.isascii():
        raise OSError(f"{token_file} must hold one line of ASCII text")
    return token if " " in token else f"Bearer {token}"
