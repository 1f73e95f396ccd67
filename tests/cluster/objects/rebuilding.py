"""Removes shards and rebuilds them."""

from cluster.drives.throttle import BackgroundSettings, BackgroundSwitch
from cluster.healing.repair.reconstruction import Rebuilder


async def lose_and_rebuild(cached, ref, part, files, lost):
    before = [files[position].read_bytes() for position in lost]
    for position in lost:
        files[position].unlink()
    rebuilder = Rebuilder(cached.local.store.context, BackgroundSwitch(BackgroundSettings()))
    assert await rebuilder.rebuild(ref.row, part, lost) == set(lost)
    assert [files[position].read_bytes() for position in lost] == before
