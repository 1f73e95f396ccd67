"""Makes a bucket of each directory that appears in the first volume while `storectl server` runs, as MinIO does."""

from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from cli.declared.current import read_buckets
from cli.s3_client import S3Refusal, send_s3
from cli.serve.declaration import DeclarationApplied, DeclarationRefused
from cluster.admin.api.base import AdminError
from cluster.base.supervision import Emit
from cluster.base.wakeups import seconds_to_beat
from cluster.node.running import Node
from ext.minio.launch.volumes import inspect_bucket_directories

# The volume is polled, because inotify misses what the host does to one that it shares with a virtual machine.
_POLL_SECONDS = 1.0
# That interval holds for this long after the start or a new bucket. Later polls wait for the beat.
_ALERT_SECONDS = 60.0


class NewDirectories:
    """Follows the entries of a volume. Each is handled once, so that a bucket that a client deletes stays deleted."""

    def __init__(self, volume: Path, known: frozenset[str]) -> None:
        """`known` has the names of the entries that the start of the node has handled."""
        self._volume = volume
        self._known = set(known)

    async def follow(self, node: Node, emit: Emit) -> None:
        """Runs until cancelled."""
        poll = partial(self._poll, node.keyring.directory.path)
        alert_until = trio.current_time() + _ALERT_SECONDS
        while True:
            is_alert = trio.current_time() < alert_until
            await trio.sleep(_POLL_SECONDS if is_alert else seconds_to_beat())
            for event in await trio.to_thread.run_sync(poll, abandon_on_cancel=True):
                emit(event)
                alert_until = trio.current_time() + _ALERT_SECONDS

    def _poll(self, state: Path) -> list[object]:
        """Makes buckets of the entries that have appeared, and returns the events for the log. Blocking."""
        events: list[object] = []
        # If the volume or the node does not answer, the next poll tries again.
        with suppress(OSError):
            present = {entry.name for entry in self._volume.iterdir()}
            self._known &= present
            for name in sorted(present - self._known):
                events += _create_bucket(state, self._volume / name)
                self._known.add(name)
        return events


def _create_bucket(state: Path, entry: Path) -> list[object]:
    """Makes a bucket of a directory, if that is possible and necessary, and returns the events for the log.

    Raises OSError if a later attempt may succeed.
    """
    names, not_served = inspect_bucket_directories([entry])
    if not names:
        return []
    try:
        if entry.name in read_buckets(state):
            return [*not_served]
        send_s3(state, "PUT", entry.name, account="")
    except (AdminError, S3Refusal) as error:
        if error.status >= 500:
            raise OSError(str(error)) from error
        return [DeclarationRefused(str(entry), str(error))]
    return [DeclarationApplied(str(entry), 1), *not_served]
