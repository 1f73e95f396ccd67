"""Runs the steps of the replacement of drives that a node takes without a command."""

from collections.abc import Callable

import trio

from cluster.admin.index_renewal import IndexRenewal
from cluster.admin.new_volumes import NewVolumes
from cluster.admin.replaced_drives import check_replaced_drives
from cluster.base.activity import ActivityWatch
from cluster.node.running import Node

_CHECK_SECONDS = 5.0


async def run_replacements(node: Node, emit: Callable[[object], None]) -> None:
    """Runs until cancelled. While background work is paused, it begins no replacement."""
    switch = node.core.background.switch
    volumes = NewVolumes(node)
    renewal = IndexRenewal(node, emit)
    watch = ActivityWatch(node.core.activity)
    while True:
        if not switch.is_paused:
            await volumes.step()
        await trio.sleep(_CHECK_SECONDS)
        await check_replaced_drives(node)
        if not switch.is_paused:
            await renewal.step()
        if not node.slots.find_damaged():
            await watch.rest()
