"""Shows that the drives of one node were copied at different moments, while it ran (ADR 110).

Each of their indexes looks as after a crash, and the watermarks are stored only every few seconds. So every commit also
carries the last durable commits of the node's other drives. A crash leaves no drive behind what another one has seen.
"""

from collections.abc import Callable
from random import Random

import msgspec

from cluster.base.ids import DriveId
from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.index.rows import Batch

SIBLINGS = (
    "siblings"  # control value: a random id of the process, and the last commits of its drives
)
_ID_BYTES = 8
_DECODER = msgspec.msgpack.Decoder(dict[bytes, int])


class SiblingCommits:
    """The commits of the drives of one process. Their writer threads call `stamp` and `note`."""

    def __init__(self, rng: Random | None = None) -> None:
        """`rng` draws the id of the process. A drive that is opened alone needs none."""
        self._process = rng.randbytes(_ID_BYTES) if rng else bytes(_ID_BYTES)
        self._durable: dict[bytes, int] = {}
        self._seen: dict[DriveId, tuple[bytes, dict[bytes, int]]] = {}  # by each opened drive
        self._copies: dict[DriveId, tuple[bytes, Callable[[int], None]]] = {}

    def stamp(self, batch: Batch) -> None:
        """Adds the last durable commits to a batch."""
        if COMMIT_SEQ in batch.ctl and len(self._durable) > 1:
            batch.ctl[SIBLINGS] = self._process + msgspec.msgpack.encode(self._durable)

    def note(self, drive: DriveId, commit: int) -> None:
        """Records that a commit is durable."""
        self._durable[drive[:_ID_BYTES]] = commit

    def compare(self, drive: DriveId, stored: bytes, check: Callable[[int], None] | None) -> None:
        """Takes the value SIBLINGS of a drive that has opened.

        `check` is given for a drive whose files are copies. It is called with its last commit that a sibling has seen,
        now and whenever another opens. Only a sibling that the same process has written last counts, because a forced
        recovery may have given up what any other has seen.
        """
        process = stored[:_ID_BYTES]
        self._copies.pop(drive, None)
        if not stored or process == self._process:
            return
        self._seen[drive] = process, _DECODER.decode(stored[_ID_BYTES:])
        if check is not None:
            self._copies[drive] = process, check
        for copy, (writer, check_copy) in self._copies.items():
            commits = (
                seen.get(copy[:_ID_BYTES], 0) for by, seen in self._seen.values() if by == writer
            )
            check_copy(max(commits))
