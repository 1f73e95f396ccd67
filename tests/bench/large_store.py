"""Fills a stopped node with many parts, versions, delete markers, uploads and users.

Usage: python -m tests.bench.large_store DRIVES STATE COUNT

One of each kind is made through the S3 layer. The others are copies of its record, so all parts of an object have the
same shards. The bucket `crowd` has versioning, and these keys:

    deleted/N           COUNT keys that have only a delete marker
    encrypted, plain    objects of COUNT parts
    live/N              20 objects
    markers, versions   keys with COUNT delete markers or versions
    open                an upload with COUNT parts
    uploads/N           COUNT keys that have only an upload

Each user `user-N` has the access key `key-N`.
"""

import sys

import trio
from msgspec.structs import replace

from cli.serve.runtime import SystemRuntime
from cluster.base.supervision import run_for_each
from cluster.node.startup import open_node
from cluster.objects.spill.registers import finish_move
from cluster.register.keys import part_row
from cluster.register.mutations import PutVersion
from cluster.register.records import make_part_list
from cluster.state.config import Config
from s3.objects.metadata import ObjectMeta, decode, encode
from tests.support.s3.client import Client
from tests.support.s3.keys import AES
from tests.support.s3.multipart import listing
from tests.support.s3.versioning import configuration

USER_SECRET = "the-secret-of-all-users"
_AT_ONCE = 64


class _Filler:
    def __init__(self, node, client, bucket, count):
        self._node, self._client, self._bucket, self._count = node, client, bucket, count

    async def fill(self):
        store, bucket = self._node.store, self._bucket
        for key in "versions", *(f"live/{number:05}" for number in range(20)):
            await self._client("PUT", f"/crowd/{key}")
        await self._client("DELETE", "/crowd/markers")
        await self._repeat_version("versions")
        await self._repeat_version("markers")
        await self._add_object("plain", {})
        await self._add_object("encrypted", AES)
        await self._add_upload("open")
        await self._repeat(lambda number: store.delete(bucket, b"deleted/%05d" % number))
        meta = encode(ObjectMeta())
        await self._repeat(
            lambda number: store.create_upload(bucket, b"uploads/%05d" % number, meta)
        )
        await self._repeat(self._add_user)

    async def _repeat(self, add):
        await run_for_each(range(1, self._count + 1), add, _AT_ONCE)

    def _ref(self, key):
        return self._node.store.context.key_ref(self._bucket, key.encode())

    async def _read_version(self, ref):
        return (await self._node.registers.read(ref)).state.head

    async def _repeat_version(self, key):
        registers, ref = self._node.registers, self._ref(key)
        mutation = PutVersion(version=await self._read_version(ref), named=True)
        for _ in range(self._count - 1):
            spilled = (await registers.commit(ref, mutation)).state.spilled
            if spilled is not None and spilled.move:
                await finish_move(registers, ref)

    async def _upload_part(self, key, headers):
        path = f"/crowd/{key}"
        upload = (await self._client("POST", path, "uploads", headers=headers)).text("UploadId")
        stored = await self._client(
            "PUT", path, f"partNumber=1&uploadId={upload}", body=bytes(4096)
        )
        return upload, stored.headers["etag"]

    async def _add_object(self, key, headers):
        upload, etag = await self._upload_part(key, headers)
        await self._client("POST", f"/crowd/{key}", f"uploadId={upload}", body=listing((1, etag)))
        version, count = await self._read_version(self._ref(key)), self._count
        parts = tuple(replace(version.parts[0], number=index + 1) for index in range(count))
        (body, bodies), meta = make_part_list(parts), decode(version.attributes)
        meta = replace(meta, encryption=replace(meta.encryption, size=meta.encryption.size * count))
        version = replace(
            version, size=version.size * count, attributes=encode(meta), body=body, parts=()
        )
        await self._node.registers.commit(
            self._ref(key), PutVersion(version=version), bodies=bodies
        )

    async def _add_upload(self, key):
        upload, _ = await self._upload_part(key, {})

        def ref_of(number):
            row = part_row(self._bucket.bucket_id, bytes.fromhex(upload), number, key.encode())
            return replace(self._ref(key), row=row)

        async def add_part(number):
            version = replace(first, parts=(replace(first.parts[0], number=number),))
            await self._node.registers.commit(ref_of(number), PutVersion(version=version))

        first = await self._read_version(ref_of(1))
        await self._repeat(add_part)

    async def _add_user(self, number):
        directory, name = self._node.directory, f"user-{number}"
        await directory.add_user(name, ["readwrite"])
        await directory.access_keys.create(name, access_key=f"key-{number}", secret=USER_SECRET)


async def _main(drives, state, count):
    config = Config(drives=(drives,), state=state, min_free_mib=0, min_free_ratio=0.0)
    async with open_node(config, SystemRuntime(lambda _: None), {}) as node:
        client = Client(node.store, key_encryption_keys=node.core.key_encryption_keys)
        await client("PUT", "/crowd")
        await client("PUT", "/crowd", "versioning", body=configuration("Enabled"))
        await _Filler(node, client, await node.store.get_bucket("crowd"), int(count)).fill()


if __name__ == "__main__":
    trio.run(_main, *sys.argv[1:])
