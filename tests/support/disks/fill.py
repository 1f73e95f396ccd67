"""Fills the drives of a stopped node with small objects, by writing to their indexes directly.

`python -m tests.support.disks.fill DRIVES STATE BUCKET COUNT [--sharded]` makes the rows that COUNT PUTs would have
made, with the product's own mutations, encoders and index, whose triggers keep the usage. The objects are inline. With
`--sharded`, every twentieth is just too large for that, and has a shard on each drive.
"""

import contextlib
import hashlib
import itertools
import random
import sys

import trio
import xxhash
from msgspec.structs import replace

from cli.serve.runtime import SystemRuntime
from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import OpId, new_data_id
from cluster.base.path_sizes import INLINE_LIMIT
from cluster.engine.index.rows import Batch, HeadRow, ShardRow, pack_bodies
from cluster.engine.index.sqlite import Index
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from cluster.erasure.codec import codec_for
from cluster.erasure.geometry import block_bytes
from cluster.erasure.shard_format import digest_root, stripe_digest
from cluster.node.startup import open_node
from cluster.register.counts import count_register
from cluster.register.keys import object_row
from cluster.register.messages import CHOSEN, LIVE
from cluster.register.mutations import PutVersion, apply_mutation
from cluster.register.records import EMPTY, Applied, BodyId, BodyRef, Part, Version, encode_state
from cluster.state.config import Config
from s3.objects.metadata import ObjectMeta, encode

BATCH = 1000  # objects in one commit
BODY_BYTES = 16
SHARDED_EVERY = 20
_LOG_BYTES = 64 << 20


def key_of(number):
    """The key of object `number`; in order, as a backup program writes them."""
    return b"filled/%08d" % number


def body_of(number, *, sharded=False):
    """Returns the data of object `number`."""
    is_large = sharded and number % SHARDED_EVERY == 0
    return number.to_bytes(BODY_BYTES, "big") * (INLINE_LIMIT // BODY_BYTES + 1 if is_large else 1)


class Loader:
    """Makes the rows of new objects in a bucket of a store with one erasure set.

    No consensus is needed, because the node is stopped and all drives get the same rows.
    """

    def __init__(self, node, bucket):
        (partition,) = node.layout.partitions
        roots = {drive.drive_id: drive.root for drive in node.drives}
        self._roots = [roots[position.drive] for position in partition.positions]
        self._layout = node.layout
        self._clock, self._node_id = node.registers.clock, node.plan.node
        self._bucket_id, self._attributes = bucket.bucket_id, encode(ObjectMeta())
        self._rng, self._rowid = random.Random(1), 0

    def fill(self, objects):
        """Writes the pairs of a key and a body from an iterator. The drives must be closed."""
        for root in self._roots:
            (root / JOURNAL_FILE).unlink(missing_ok=True)  # it would undo these rows
        with contextlib.ExitStack() as stack:
            indexes = [
                stack.enter_context(contextlib.closing(Index(root, writable=True)))
                for root in self._roots
            ]
            self._rowid = max(index.last_body() for index in indexes)
            for index in indexes:
                index.limit_log(_LOG_BYTES)
            while pairs := list(itertools.islice(objects, BATCH)):
                batches = [Batch() for _ in indexes]
                for key, body in pairs:
                    self._add(batches, key, body)
                for index, batch in zip(indexes, batches, strict=True):
                    ceiling_ms = max(index.control().ceiling_ms, self._clock.tick().hlc + 1)
                    batch.ctl["ceiling_ms"] = b"%d" % ceiling_ms
                    index.apply(batch)
            for index in indexes:
                index.checkpoint(truncate=True)  # or the next start would read the long log

    def _add(self, batches, key, body):
        """Adds an object to the batch of each position."""
        row, ballot = object_row(self._bucket_id, key), self._clock.tick()
        data_id, etag = (
            new_data_id(ballot.hlc, self._node_id, self._rng),
            hashlib.md5(body).hexdigest(),
        )
        self._rowid += 1
        ref, parts, rowids = None, (), b""
        if len(body) <= INLINE_LIMIT:
            ref = BodyRef(id=BodyId(data_id), size=len(body), digest=xxhash.xxh3_128_digest(body))
            rowids = pack_bodies([(ref.id, self._rowid)])
            for batch in batches:
                batch.bodies[self._rowid] = body
        else:
            parts = (self._add_shards(batches, row, data_id, body, etag),)
        version = Version(
            version_id=None, delete_marker=False, version_ballot=BALLOT_ZERO, op_hlc=ballot.hlc, size=len(body),
            etag=etag, attributes=self._attributes, mtime_ms=ballot.hlc, body=ref, parts=parts,
        )  # fmt: skip
        applied = Applied(op_id=OpId(self._rng.randbytes(16)), ballot=ballot, removed=())
        state = replace(apply_mutation(PutVersion(version=version), EMPTY, ballot), ring=(applied,))
        head = HeadRow(
            row, ballot, CHOSEN | LIVE, encode_state(state), rowids, count_register(row, state)
        )
        for batch in batches:
            batch.heads[row] = head

    def _add_shards(self, batches, row, data_id, body, etag):
        """Adds the shards of a body of one stripe, and returns its part."""
        layout = self._layout
        code = layout.code
        length, digests = block_bytes(len(body), code.k), stripe_digest(body)
        plain = body.ljust(length * code.k, b"\0")
        blocks = [plain[at : at + length] for at in range(0, len(plain), length)]
        blocks += map(bytes, codec_for(code.k, code.m, layout.codec).parity(plain))
        for position, (batch, block) in enumerate(zip(batches, blocks, strict=True)):
            batch.bodies[self._rowid] = block
            batch.shards.append(
                ShardRow(
                    data_id=data_id,
                    position=position,
                    owner=row,
                    payload_bytes=length,
                    digests=digests,
                    body=self._rowid,
                )
            )
        return Part(
            number=1, size=len(body), etag=etag, attributes=self._attributes, data_id=data_id, intro=BALLOT_ZERO,
            codec=layout.codec, reserved=0, k=code.k, m=code.m, block=layout.block,
            staged=(1 << code.n) - 1, digest_root=digest_root(digests),
        )  # fmt: skip


async def _make_loader(drives, state, bucket):
    runtime = SystemRuntime(lambda event: print(event, file=sys.stderr))
    config = Config(drives=tuple(drives), state=state, min_free_mib=0, min_free_ratio=0.0)
    async with open_node(config, runtime, {}) as node:
        return Loader(node, await node.store.get_bucket(bucket))


def fill_bucket(drives, state, bucket, objects):
    """Opens the node to learn its layout and the bucket, closes it, and fills its drives."""
    trio.run(_make_loader, drives, state, bucket).fill(iter(objects))


def main(drives, state, bucket, count, *options):
    sharded = "--sharded" in options
    objects = ((key_of(number), body_of(number, sharded=sharded)) for number in range(int(count)))
    fill_bucket([drives], state, bucket, objects)


if __name__ == "__main__":
    main(*sys.argv[1:])
