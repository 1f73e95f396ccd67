"""Shows the other processes of this machine what one process has read of its own keys.

So any of them serves a small object that was read before, without a message to the process that has its drives.
"""

from collections.abc import Mapping
from struct import Struct

import crc32c
import msgspec

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.drives.rows.write_counts import Stamp, WriteCounts
from cluster.metadata.table import Reading, RegisterRef
from cluster.register.records import INLINE_LIMIT, BodyId, decode_state, encode_state

SLOT_BYTES = INLINE_LIMIT + 2048  # for a reading; larger ones are not shown
_HEAD = Struct("<II")  # length and CRC32C of what follows


class _Shown(msgspec.Struct, array_like=True, frozen=True):
    """A reading as it is shown, with the counts of writes from before it."""

    row: RowKey
    stamp: Stamp
    ballot: bytes
    state: bytes
    bodies: Mapping[BodyId, bytes]


_encoder, _decoder = msgspec.msgpack.Encoder(), msgspec.msgpack.Decoder(_Shown)


class ShownReads:
    """The readings in the memory that the processes share. Each process writes into its own part.

    A slot has one reading, and the next one takes its place. Whoever reads a slot while it is written finds a wrong
    checksum.
    """

    def __init__(self, writes: WriteCounts) -> None:
        self._writes = writes
        self._slots = len(writes.boards[0]) // SLOT_BYTES
        self._here: dict[int, tuple[RowKey, Stamp]] = {}  # what this process shows, by slot

    def show(self, ref: RegisterRef, stamp: Stamp, reading: Reading) -> None:
        """Shows a reading of a small object, if this process has the drives of its key."""
        if not self._slots or self._writes.host_of(ref.set_id) != self._writes.own:
            return
        slot = self._slot_of(ref.row)
        if self._here.get(slot) == (ref.row, stamp):
            return
        self._here[slot] = ref.row, stamp
        shown = _Shown(
            ref.row, stamp, reading.ballot.pack(), encode_state(reading.state), reading.bodies
        )
        data = _encoder.encode(shown)
        if _HEAD.size + len(data) <= SLOT_BYTES:
            at = slot * SLOT_BYTES
            head = _HEAD.pack(len(data), crc32c.crc32c(data))
            self._writes.boards[self._writes.own][at : at + _HEAD.size + len(data)] = head + data

    def clear(self) -> None:
        """Shows nothing any more, and frees the memory for that."""
        self._here.clear()
        self._writes.clear_board()

    def find(self, ref: RegisterRef, stamp: Stamp) -> Reading | None:
        """Finds a reading that is shown and still true."""
        host = self._writes.host_of(ref.set_id)
        if host is None or not self._slots:
            return None
        at = self._slot_of(ref.row) * SLOT_BYTES
        slot = self._writes.boards[host][at : at + SLOT_BYTES]
        length, crc = _HEAD.unpack_from(slot)
        data = slot[_HEAD.size : _HEAD.size + length]
        if not data or crc32c.crc32c(data) != crc:
            return None
        shown = _decoder.decode(data)
        if (shown.row, shown.stamp) != (ref.row, stamp):
            return None
        return Reading(Ballot.unpack(shown.ballot), decode_state(shown.state), shown.bodies)

    def _slot_of(self, row: RowKey) -> int:
        return crc32c.crc32c(row) % self._slots
