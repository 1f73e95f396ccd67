"""Runs the background work of a simulated store."""

import contextlib

import trio

from cluster.drives.drive import DriveError


async def run_cleanup(world):
    while True:
        await trio.sleep(1)
        for drive in [drive for drives in world.bare for drive in drives]:
            with contextlib.suppress(DriveError), trio.move_on_after(1):
                await drive.collect()
