"""Sample shards, and a function that reads one back."""

import random

from tests.support.drives.benches import BLOCK

SMALL = [random.Random(1).randbytes(5000)]  # an index row in a LocalDrive
LARGE = [random.Random(2).randbytes(BLOCK), random.Random(3).randbytes(BLOCK), b"the rest"]


async def read(drive, shard, blocks, first=0):
    lengths = [len(block) for block in blocks[first:]]
    return [bytes(view) for view in await drive.read_blocks(shard, first, lengths)]
