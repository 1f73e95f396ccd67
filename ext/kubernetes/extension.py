"""The extension that the settings `kubernetes.*` turn on."""

from functools import partial

import attrs
import trio

from cluster.base.supervision import Emit
from cluster.node.join.admission import StartOptions
from cluster.node.running import Node
from cluster.state.config import Config
from ext.api import Extension
from ext.kubernetes.guard import EvictionGuard
from ext.kubernetes.zone import find_first_zone, follow_zone


def setup_kubernetes(config: Config, options: StartOptions) -> tuple[Extension, StartOptions]:
    """Returns the extension and the options for a node that has the name of its pod."""

    async def run(node: Node, emit: Emit) -> None:
        async with trio.open_nursery() as nursery:
            if config.stateful_set:
                guard = EvictionGuard(node, config.node_name, config.stateful_set, emit)
                nursery.start_soon(guard.run)
            if config.fixed_zone is None:
                nursery.start_soon(follow_zone, node.core, config.node_name, config.zone_label)

    if config.fixed_zone is None:
        find_zone = partial(find_first_zone, config.node_name, config.zone_label)
        options = attrs.evolve(options, find_zone=find_zone)
    return Extension(task=run), options
