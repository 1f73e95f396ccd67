"""The sizes in bytes at which a PUT or a GET takes another path (ADR 98). Each limit is inclusive.

tests/e2e/s3/test_path_sizes.py stores and reads objects on both sides of every constant in this module.
"""

# -- Where the bytes are stored. These three belong to the formats.

# An object is stored inline, beside its record on all n drives of its partition.
INLINE_LIMIT = 4 << 10
# A shard is a row of the index, which saves the two syncs of a file. This limit holds even on a single node.
ROW_SHARD_BYTES = 16 << 10
# A shard of one block travels with the messages of its record. In a store of several nodes, this higher limit also
# decides which shards are rows, so it is the largest that a row can be (ADR 34).
SMALL_SHARD_BYTES = 64 << 10

# -- How a request handles them.

# A body costs less than the means of handling a large one. It is hashed and coded without a thread, is read without the
# buffer pool, leaves with the head of its response, and is kept for a second run of its PUT (ADR 33).
SMALL_WORK = 64 << 10
# A chunk is hashed and coded by one thread instead of two, and is decoded without any. A copy reads its source first.
MEDIUM_WORK = 1 << 20
# A PUT runs on a cached bucket record. A longer one would outlast the promises that validate the record (ADR 34).
MAX_CACHED_BUCKET_BYTES = 4 << 20

# -- How they travel between nodes.

# The rounds of a write without shards use the connection for small RPCs, which costs by the packet (ADR 76).
FEW_PACKETS = 3 * 1200
# The shards of an RPC use the multiplexed connection, where they share system calls, and no dedicated one (ADR 32).
MULTIPLEXED_SHARD_BYTES = (64 << 10) - 1
