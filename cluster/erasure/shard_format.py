"""Encodes and verifies the sections of a shard file (docs/formats/shard-file.md), and computes stripe digests.

    header   128 bytes   magic, version, geometry, data id, cluster, hash of the owner, CRC
    blocks   per block   payload (64 KiB, the last one shorter) ‖ CRC32C(4, little-endian), seeded with identity
    owner    to footer   row key of the register that owns the data, for a file missing from the index
    footer   digests     16 bytes per stripe ‖ trailer (40 bytes): magic, payload bytes, stripes, CRC

A block's CRC covers the data id, the position and the block number as well as the payload, so it also detects
misdirected reads and writes. A digest is the XXH3-128 of a stripe's plaintext. Digests detect what per-shard CRCs
cannot: blocks of different bodies mixed in one stripe, and decoder errors.
"""

import struct
from collections.abc import Sequence
from hashlib import blake2b

import crc32c
import msgspec
import xxhash

from cluster.base.ids import ClusterId, DataId, RowKey
from cluster.erasure.rotation import shard_positions

_MAGIC = b"STCTLSHD"
FOOTER_MAGIC = b"STCTLEND"
_VERSION = 1
SHARD_HEADER_BYTES = 128
CRC_BYTES = 4
DIGEST_BYTES = 16
# Fields: magic, version, k, m, position, length of the codec name, block size, codec, data id, cluster id, owner hash.
_HEADER = struct.Struct("<8sHBBHHI24s16s16s16s")
_TRAILER = struct.Struct("<8sQI16s")
TRAILER_BYTES = _TRAILER.size + CRC_BYTES
_CRC = struct.Struct("<I")
_RESERVED = struct.Struct("<I")  # the start of an owner entry


class ShardFormatError(Exception):
    """The bytes are corrupt, or belong to another shard."""


class LostBlock(bytes):
    """Zeros in the place of a block that is unreadable. In a shard file, they get a checksum that fails."""


class ShardHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The identity and the geometry of one shard. Drives take it as the name of the shard in every read and write."""

    data_id: DataId
    # The object register that owns the data (see cluster.register.keys.owner_row). A multipart part also names the
    # object's register, so that completing the upload neither rewrites shards nor invalidates repair queue entries.
    owner: RowKey
    position: int  # from 0 to k + m - 1
    k: int
    m: int
    block: int  # the bytes of every block but the last
    codec: str  # with the rotation; see cluster.erasure.rotation

    @property
    def is_parity(self) -> bool:
        """Whether this is not one of the k data shards."""
        return self.position not in shard_positions(self.codec, self.k + self.m)[: self.k]


def pack_header(header: ShardHeader, cluster: ClusterId) -> bytes:
    """Returns the 128-byte header of a shard file. In a fork, `cluster` is the id of the original (Layout.origin)."""
    codec = header.codec.encode()
    owner = blake2b(header.owner, digest_size=16).digest()
    packed = _HEADER.pack(
        _MAGIC,
        _VERSION,
        header.k,
        header.m,
        header.position,
        len(codec),
        header.block,
        codec,
        header.data_id,
        cluster,
        owner,
    )
    padded = packed.ljust(SHARD_HEADER_BYTES - CRC_BYTES, b"\0")
    return padded + _CRC.pack(crc32c.crc32c(padded))


def check_header(data: bytes, header: ShardHeader, cluster: ClusterId) -> None:
    """Raises ShardFormatError unless `data` is the header of this shard."""
    if data != pack_header(header, cluster):
        raise ShardFormatError("the shard's header is damaged or belongs to another shard")


def unpack_header(data: bytes) -> ShardHeader:
    """Parses a header. Raises ShardFormatError if it is corrupt.

    The result has an empty owner, because the header only stores its hash. Use `check_header` to verify an owner that
    was obtained elsewhere.
    """
    expected_crc = _CRC.pack(crc32c.crc32c(data[:-CRC_BYTES]))
    if len(data) != SHARD_HEADER_BYTES or data[-CRC_BYTES:] != expected_crc:
        raise ShardFormatError("the shard's header is damaged")
    _, _, k, m, position, codec_length, block, codec, data_id, _, _ = _HEADER.unpack_from(data)
    return ShardHeader(
        data_id=DataId(data_id),
        owner=RowKey(b""),
        position=position,
        k=k,
        m=m,
        block=block,
        codec=codec[:codec_length].decode(errors="replace"),
    )


def seed(data_id: bytes, position: int, block_number: int) -> int:
    """Returns the CRC32C of a block's identity, which is the initial value for the CRC of its payload."""
    return crc32c.crc32c(
        data_id + position.to_bytes(2, "little") + block_number.to_bytes(4, "little")
    )


def block_crc(
    data_id: bytes, position: int, block_number: int, payload: bytes | bytearray | memoryview
) -> bytes:
    """Returns the 4-byte checksum that follows a block: its CRC32C (RFC 3720, appendix B.4), starting from `seed`.

    Blocks are numbered from 0 within their shard. A LostBlock gets a checksum that cannot match.
    """
    # Keep the GIL: a block takes 4 microseconds, and reacquiring the GIL can take a hundred times as long.
    crc = crc32c.crc32c(payload, seed(data_id, position, block_number), gil_release_mode=0)
    if type(payload) is LostBlock:
        crc ^= 0xFFFFFFFF
    return _CRC.pack(crc)


def block_crcs(
    header: ShardHeader, first: int, blocks: Sequence[bytes | bytearray | memoryview]
) -> bytes:
    """Returns the concatenated checksums of consecutive blocks, starting at block number `first`.

    Each is that of `block_crc`, except that a LostBlock counts as the zeros that it holds.
    """
    crc = crc32c.crc32c
    shard_seed = crc32c.crc32c(header.data_id + header.position.to_bytes(2, "little"))
    # This computes `seed` in two steps, and the first only once. The 0 keeps the GIL, as in `block_crc`.
    crcs = [
        crc(block, crc(_CRC.pack(number), shard_seed), 0)
        for number, block in enumerate(blocks, first)
    ]
    return struct.pack(f"<{len(crcs)}I", *crcs)


def block_offset(block_number: int, block: int) -> int:
    """Returns the file offset of a block, given that all blocks but the last have `block` bytes."""
    return SHARD_HEADER_BYTES + block_number * (block + CRC_BYTES)


def shard_file_bytes(payload_bytes: int, block: int, owner: RowKey) -> int:
    """Returns the bytes of a shard's file, with all headers and checksums.

    `payload_bytes` is the sum of the lengths of its blocks, each of which has up to `block` bytes.
    """
    blocks = -(-payload_bytes // block)
    checksums = blocks * (CRC_BYTES + DIGEST_BYTES)
    owner_entry = _RESERVED.size + len(owner) + CRC_BYTES
    return SHARD_HEADER_BYTES + payload_bytes + checksums + owner_entry + TRAILER_BYTES


def pack_owner(header: ShardHeader) -> bytes:
    """Returns the owner entry, which is stored between the blocks and the footer."""
    packed = _RESERVED.pack(0xFFFF_FFFF) + header.owner
    return packed + _CRC.pack(crc32c.crc32c(packed, crc32c.crc32c(header.data_id)))


def unpack_owner(data: bytes, data_id: bytes) -> RowKey:
    """Returns the owner's row key from an owner entry. Raises ShardFormatError if it is corrupt."""
    packed = data[:-CRC_BYTES]
    crc = data[-CRC_BYTES:]
    expected_crc = _CRC.pack(crc32c.crc32c(packed, crc32c.crc32c(data_id)))
    if len(packed) < _RESERVED.size or crc != expected_crc:
        raise ShardFormatError("the shard's owner entry is damaged")
    return RowKey(packed[_RESERVED.size :])


def pack_footer(header: ShardHeader, payload_bytes: int, digests: bytes) -> bytes:
    """Returns the footer, which consists of the stripe digests and the trailer."""
    assert len(digests) % DIGEST_BYTES == 0
    trailer = _TRAILER.pack(
        FOOTER_MAGIC, payload_bytes, len(digests) // DIGEST_BYTES, header.data_id
    )
    crc = crc32c.crc32c(trailer, crc32c.crc32c(digests))
    return digests + trailer + _CRC.pack(crc)


def footer_bytes(trailer: bytes) -> int:
    """Returns the length of the footer, given its last TRAILER_BYTES. The trailer is not verified."""
    stripes: int = _TRAILER.unpack_from(trailer)[2]
    return TRAILER_BYTES + stripes * DIGEST_BYTES


class Footer(msgspec.Struct, frozen=True):
    """The content of a footer."""

    payload_bytes: int  # of all blocks, without their checksums
    digests: bytes  # DIGEST_BYTES for each stripe


def unpack_footer(data: bytes, data_id: bytes) -> Footer:
    """Parses and verifies the footer at the end of `data`. Raises ShardFormatError if it is missing or corrupt."""
    if len(data) < TRAILER_BYTES:
        raise ShardFormatError("the shard has no footer")
    trailer = data[-TRAILER_BYTES:-CRC_BYTES]
    magic, payload_bytes, stripes, footer_id = _TRAILER.unpack(trailer)
    digests = data[-TRAILER_BYTES - stripes * DIGEST_BYTES : -TRAILER_BYTES] if stripes else b""
    if magic != FOOTER_MAGIC or len(digests) != stripes * DIGEST_BYTES or footer_id != data_id:
        raise ShardFormatError("the shard's footer is damaged or belongs to another shard")
    (stored_crc,) = _CRC.unpack(data[-CRC_BYTES:])
    if crc32c.crc32c(trailer, crc32c.crc32c(digests)) != stored_crc:
        raise ShardFormatError("the shard's footer fails its checksum")
    return Footer(payload_bytes, digests)


def stripe_digest(plaintext: bytes | bytearray | memoryview) -> bytes:
    """Returns the 16-byte XXH3-128 of a stripe's plaintext, without padding. It detects faults, but not tampering."""
    return xxhash.xxh3_128_digest(plaintext)


def digest_root(digests: bytes | Sequence[bytes]) -> bytes:
    """Returns the 16-byte XXH3-128 of a body's stripe digests, in their order. The body's record stores it."""
    joined = digests if isinstance(digests, bytes) else b"".join(digests)
    return xxhash.xxh3_128_digest(joined)
