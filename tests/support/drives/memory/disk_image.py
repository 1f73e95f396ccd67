"""The durable content of a simulated drive, and the ways to damage it."""

from random import Random

import attrs

from cluster.base.ids import DataId
from cluster.engine.index.rows import ShardRow
from tests.support.drives.memory.index import MemoryIndex


@attrs.define
class StoredShard:
    """A shard's file: blocks with their CRCs, and the stripe digests."""

    blocks: list[tuple[bytes, bytes]]
    digests: bytes
    row: ShardRow  # the metadata stored in the file


@attrs.define
class DiskImage:
    """The index and the shard files. As on a real drive, a file may lack its row until it is reconciled."""

    index: MemoryIndex = attrs.field(factory=MemoryIndex)
    shards: dict[tuple[DataId, int], StoredShard] = attrs.field(factory=dict)
    unsynced: set[tuple[DataId, int]] = attrs.field(factory=set)  # fsync reported success wrongly

    def holds(self, data_id: DataId, position: int) -> bool:
        """Whether the drive holds a durable shard, intact or not."""
        return (data_id, position) in self.shards

    def _readable(self) -> list[StoredShard]:
        return [
            shard
            for _, shard in sorted(self.shards.items(), key=lambda item: item[0])
            if shard.blocks
        ]

    def tear(self, rng: Random) -> None:
        """Simulates a power cut, after which unsynced shards keep only some of their blocks."""
        for key in sorted(self.unsynced):
            shard = self.shards.get(key)
            if shard is not None:
                del shard.blocks[rng.randrange(len(shard.blocks) + 1) :]
        self.unsynced.clear()

    def rot(self, rng: Random) -> bool:
        """Flips one bit in a random shard. Returns False if there is no shard."""
        shards = [shard for shard in self._readable() if shard.blocks[0][0]]
        if not shards:
            return False
        shard = rng.choice(shards)
        number = rng.randrange(len(shard.blocks))
        payload, crc = shard.blocks[number]
        damaged = bytearray(payload)
        damaged[rng.randrange(len(damaged))] ^= 1
        shard.blocks[number] = (bytes(damaged), crc)
        return True

    def misdirect(self, rng: Random) -> bool:
        """Overwrites a block with one of another shard. Returns False if there are too few."""
        shards = self._readable()
        if len(shards) < 2:
            return False
        here, there = rng.sample(shards, 2)
        here.blocks[0] = there.blocks[0]
        return True

    def corrupt_row(self, rng: Random) -> bool:
        """Makes a random row fail its checksum. Returns False if there is no row."""
        rows = sorted(self.index.rows)
        if rows:
            self.index.corrupt.add(rng.choice(rows))
        return bool(rows)
