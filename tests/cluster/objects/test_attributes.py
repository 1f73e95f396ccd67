"""Changes to the attributes of versions and buckets are serialized, and affect nothing else."""

from pathlib import Path

import pytest
import trio

from cluster.base.errors import NotFoundError
from cluster.objects.model import Versioning
from tests.support.objects.local_store import noise, open_store, put_request, read_all


async def test_no_concurrent_change_is_lost(tmp_path: Path) -> None:
    async with open_store(tmp_path) as local:
        store = local.store
        bucket = await store.create_bucket("bucket", "me", b"")
        body = noise(100_000)
        before = await store.put(bucket, b"key", put_request(body))

        async def add(letter: bytes) -> None:
            await store.change_attributes(bucket, b"key", None, lambda old: old + letter)
            await store.change_bucket(bucket, lambda old: old + letter)

        async with trio.open_nursery() as nursery:
            for letter in (b"a", b"b", b"c", b"d"):
                nursery.start_soon(add, letter)
        after = (await store.get(bucket, b"key")).version
        grown = after.attributes.removeprefix(before.attributes)
        assert sorted(grown) == sorted(b"abcd")
        assert (after.version_ballot, after.mtime_ms, after.parts) == (
            before.version_ballot,
            before.mtime_ms,
            before.parts,
        )
        assert await read_all(store, bucket, b"key") == body
        assert sorted((await store.get_bucket("bucket")).attributes) == sorted(b"abcd")


async def test_an_older_version_is_changed_by_its_id(tmp_path: Path) -> None:
    async with open_store(tmp_path) as local:
        store = local.store
        bucket = await store.create_bucket("bucket", "me", b"")
        bucket = await store.set_versioning(bucket, Versioning.ENABLED)
        old = await store.put(bucket, b"key", put_request(b"old"))
        new = await store.put(bucket, b"key", put_request(b"new"))
        await store.change_attributes(bucket, b"key", old.version_id, lambda _: b"changed")
        assert (await store.get(bucket, b"key", old.version_id)).version.attributes == b"changed"
        assert (await store.get(bucket, b"key")).version == new
        with pytest.raises(NotFoundError):
            await store.change_attributes(bucket, b"other", None, lambda _: b"")
