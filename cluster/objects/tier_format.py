"""The format of a version's copy on a tier (docs/formats/tier.md). Pure.

A copy is a sequence of frames. Each is a block of the version's stored bytes, which are ciphertext if the object is
encrypted, followed by an HMAC-SHA256 (RFC 2104) of the block's number and content. The key of the HMAC never leaves the
version's record, so a tier can neither alter, reorder nor substitute data unnoticed, and any range can be verified.
"""

import hmac
from collections.abc import Sequence

import msgspec
import xxhash

from cluster.base.errors import CorruptError
from cluster.base.ids import ClusterId
from cluster.register.records import (
    PARTS_IN_RECORD,
    BodyId,
    BodyRef,
    PartOutline,
    Tiered,
    Version,
)

TAG_BYTES = 32
MAC_KEY_BYTES = 16
_outlines_decoder = msgspec.msgpack.Decoder(tuple[PartOutline, ...])


class Frames(msgspec.Struct, frozen=True):
    """The frames of the copy of a version that has `size` stored bytes."""

    tiered: Tiered
    size: int

    @property
    def count(self) -> int:
        """The number of frames."""
        return -(-self.size // self.tiered.block)

    def covering(self, start: int, stop: int) -> range:
        """Returns the numbers of the frames that hold the bytes [start, stop) of the version."""
        return range(start // self.tiered.block, -(-stop // self.tiered.block))

    def data_offset(self, number: int) -> int:
        """Returns the offset in the version at which a frame's block starts, or the version's size after the last."""
        return min(number * self.tiered.block, self.size)

    def offset(self, number: int) -> int:
        """Returns the offset in the copy at which a frame starts, or the copy's size after the last."""
        return self.data_offset(number) + number * TAG_BYTES

    def length(self, number: int) -> int:
        """Returns the bytes of a frame, with its tag."""
        return self.offset(number + 1) - self.offset(number)

    def encode(self, number: int, block: bytes | bytearray) -> bytes:
        """Returns the frame of a block."""
        return b"".join((block, self._tag(number, memoryview(block))))

    def verify(self, number: int, frame: bytes | bytearray) -> memoryview:
        """Returns the block of a frame. Raises CorruptError."""
        block = memoryview(frame)[:-TAG_BYTES]
        tag = bytes(frame[-TAG_BYTES:])
        if not hmac.compare_digest(tag, self._tag(number, block)):
            tier = self.tiered.tier
            name = self.tiered.copy_id.hex()
            raise CorruptError(f"block {number} of the copy {name} in the tier {tier} is corrupt")
        return block

    def _tag(self, number: int, block: memoryview) -> bytes:
        mac = hmac.new(self.tiered.mac_key, number.to_bytes(8, "big"), "sha256")
        mac.update(block)
        return mac.digest()


def copy_name(cluster: ClusterId, copy_id: bytes) -> str:
    """Returns the name of a copy below the prefix of its tier. Several clusters may therefore share a prefix."""
    return f"{cluster.hex()}/{copy_id.hex()}"


def pack_outlines(
    version: Version, parts: Sequence[PartOutline], body_id: BodyId
) -> tuple[tuple[PartOutline, ...], BodyRef | None, dict[BodyId, bytes]]:
    """Returns what a cold version keeps of its parts: `Tiered.parts`, its `body`, and that body row if it needs one."""
    if version.upload_id is None:
        return (), None, {}
    outlines = tuple(
        PartOutline(part.number, part.size, part.etag, part.attributes) for part in parts
    )
    if len(outlines) <= PARTS_IN_RECORD:
        return outlines, None, {}
    data = msgspec.msgpack.encode(outlines)
    return (), BodyRef(body_id, len(data), xxhash.xxh3_128_digest(data)), {body_id: data}


def unpack_outlines(version: Version, body: bytes | None) -> tuple[PartOutline, ...]:
    """Returns the parts of a cold version, given its body row if it has one."""
    assert version.tiered is not None
    if body is not None:
        return _outlines_decoder.decode(body)
    return version.tiered.parts or (PartOutline(1, version.size, "", b""),)
