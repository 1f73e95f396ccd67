"""Runs the reference checks of garbage collection."""

import trio

from cluster.drives.throttle import BackgroundSwitch
from cluster.healing.gc.reference_checks import ReferenceCheckWorker

DAY = 25 * 3600


def make_worker(w):
    return ReferenceCheckWorker(
        registers=w.registers, own=lambda: {d.drive_id: d for d in w.drives},
        runtime=w.runtime, settings=w.copier.settings,
        throttle=BackgroundSwitch().throttle(),
    )  # fmt: skip


async def run(w, rounds=1):
    """The drives search their bodies, the node asks the registers, and the drives remove what is garbage."""
    worker = make_worker(w)
    for _ in range(rounds):
        await w.collect()
        await worker.check()
        await trio.sleep(2)
        await w.collect()


def shard_positions(w, part):
    return [position for position in range(4) if w.has_shard(position, part.data_id)]
