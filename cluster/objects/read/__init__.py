"""The read path: finds a version, reads its shards, and verifies every byte.

A GET takes these steps:

1. `get.find_object` reads the key's register from a quorum or a validated cache, and chooses the version. An old one
   may be in a spill register. Inline data and the shards of a small body can come with the record, which saves a round
   trip.
2. `get.StoredObject.open` cuts the requested range into pieces, one for each part that it touches. A single small piece
   is read at once. Otherwise a `get.PartsReader` reads runs of stripes ahead of the client, and `client_window` fits
   their size to the client's speed.
3. For each run, a `chunk_read.ChunkRead` asks k drives for their blocks, and further drives if one fails or is late.
   `chunk_buffer` places data blocks so that they form the plaintext without a copy. Decoding is needed only if a parity
   shard stands in for a data shard.
4. Each block is checked against its CRC, and each stripe against its digest, whose root is in the record. Only then are
   the bytes returned. If a digest differs, `shard_search` finds the wrong shard. A shard that is missing or wrong is
   reported to its drive, so that it gets repaired.

If the shards disappear during a long download, because the body was recoded or moved to a tier, `fallback` continues at
the same byte in the new place. `tiered` reads a version whose data is on a tier, and `external` one whose data is still
in the files of MinIO. `source` turns a read into the source of a PUT, for copies and for recoding.
"""
