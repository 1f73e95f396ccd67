"""A bucket is looked up by a quorum after each write to a system register, and not again until the next one."""

import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import NotFoundError
from cluster.base.ids import NodeId
from cluster.objects.model import Versioning
from cluster.objects.write_counts import WriteCounts
from cluster.register.keys import object_row, system_row
from tests.support.objects.counting import Counting
from tests.support.objects.local_store import make_layout, open_store


def test_a_bucket_stays_known_while_it_is_changed_and_observers_see_each_record(tmp_path):
    """Otherwise the requests that end meanwhile would be missing from its access log."""

    async def main():
        async with open_store(tmp_path) as local, trio.open_nursery() as nursery:
            store, seen = local.store, []
            await store.create_bucket("b", "me", b"old")
            bucket = await store.get_bucket("b")
            store.context.buckets.observe(lambda one: seen.append(one.attributes))
            assert seen == [b"old"]
            nursery.start_soon(store.change_bucket, bucket, lambda _: b"new")
            while nursery.child_tasks:
                assert store.known_bucket("b") is not None
                await trio.lowlevel.checkpoint()
            await store.get_bucket("b")
            assert seen[-1] == b"new"

    trio.run(main)


def test_a_known_bucket_is_found_without_asking_drives(tmp_path):
    async def main():
        counting = Counting()
        asked = counting.asked
        async with open_store(tmp_path, wrap=counting.wrap) as local:
            await local.store.create_bucket("b", "me", b"")
            await counting.wait_for_writes()
            for _ in range(2):
                found = await local.store.get_bucket("b")
            asked.clear()
            assert await local.store.get_bucket("b") == found
            assert not asked
            await local.store.create_bucket("other", "me", b"")
            asked.clear()
            assert await local.store.get_bucket("b") == found
            assert asked

    trio.run(main)


def test_a_bucket_change_by_another_process_is_seen_at_once(tmp_path):
    async def main():
        async with open_store(tmp_path) as local:
            here, there = local.store, local.open_another()
            await here.create_bucket("b", "me", b"")
            for _ in range(2):
                first = await there.get_bucket("b")
            await here.set_versioning(first, Versioning.ENABLED)
            assert (await there.get_bucket("b")).versioning is Versioning.ENABLED
            await here.delete_bucket(await here.get_bucket("b"))
            with pytest.raises(NotFoundError):
                await there.get_bucket("b")
            again = await here.create_bucket("b", "me", b"")
            assert (await there.get_bucket("b")).bucket_id == again.bucket_id != first.bucket_id

    trio.run(main)


def test_write_counters_are_ignored_if_other_nodes_have_the_drives(tmp_path):
    async def main():
        async with open_store(tmp_path) as local:
            layout = make_layout(bytes(16), local.drives)
            here, *rest = layout.partitions[0].positions
            elsewhere = replace(here, node=NodeId(2))
            spread = replace(
                layout, partitions=(replace(layout.partitions[0], positions=(elsewhere, *rest)),)
            )
            system, row = system_row(b"bucket/b"), object_row(bytes(range(16)), b"key")
            writes = WriteCounts(NodeId(1))
            before = writes.read(layout, system)
            writes.add(system)
            assert writes.read(layout, system) not in {None, before}
            before = writes.read(layout, row)
            writes.add(row)
            assert writes.read(layout, row) not in {None, before}
            assert writes.read(spread, system) is writes.read(spread, row) is None

    trio.run(main)
