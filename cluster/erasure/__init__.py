"""Reed-Solomon erasure coding of object data, and the format of the resulting shards. Nothing here performs I/O.

The data of an object or a part, its *body*, is stored as k data shards and m parity shards. Any k of them restore it.
The modules follow a body from its plaintext to its shard files:

- `profile` chooses and validates k and m for a store. A body keeps the code with which it was written.
- `geometry` cuts the body into stripes of k blocks, and says which stripes hold a range of bytes.
- `codec` computes the m parity blocks of one stripe, and reconstructs missing blocks from any k others.
- `rotation` says which of the k + m positions hold data, and which hold parity. It differs between bodies, so that
  every drive serves reads. `Codec` applies it, so callers identify a block only by its position.
- `shard_format` defines the file that holds one position's blocks of all stripes, and the checksums that protect it.

A writer takes each stripe of a `Geometry`, computes its `stripe_digest` and `Codec.parity`, and appends one block to
each shard. A reader verifies the CRC of each block, calls `Codec.decode` if a data block is missing, and can check the
result against the digest. The code itself cannot tell a wrong block from a right one, so only these checks detect
corruption. The reads and writes are in cluster.objects, and the files are kept by cluster.engine.
"""
