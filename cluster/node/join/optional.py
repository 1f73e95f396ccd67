"""Loads what a node needs for its peers only if it has some, and always while it starts.

Certificates and transports take a sixth of the time of a start, and 4 MiB.
"""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.base.errors import ConfigError
from cluster.base.runtime import Runtime
from cluster.node.core import Core
from cluster.node.join.admission import Admission, StartOptions, read_admission
from cluster.state.config import Config
from cluster.state.directory import StateFolder

if TYPE_CHECKING:
    from cluster.node.join.member import ClusterMember


async def enter_if_wanted(
    config: Config,
    options: StartOptions,
    paths: Sequence[Path],
    state: StateFolder,
    runtime: Runtime,
) -> Admission | None:
    """Forms or joins a cluster, or goes on with that. None: the node does neither. Raises ConfigError."""
    known = await runtime.offload(partial(read_admission, state))
    was_joining = state.is_joining and not options.bootstrap
    if known is not None or not (options.wants_peers or was_joining):
        return known
    from cluster.node.join.entering import enter_cluster  # noqa: PLC0415

    return await enter_cluster(config, options, paths, state, runtime)


def open_member_if_reachable(
    config: Config, options: StartOptions, state: StateFolder, core: Core, runtime: Runtime
) -> AbstractAsyncContextManager["ClusterMember | None"]:
    """See open_member. None: the node is alone. Raises ConfigError."""
    if config.peer_listen:
        from cluster.node.join.member import open_member  # noqa: PLC0415

        if options.invitation is not None:
            core.membership.addresses.seeds = options.invitation.seeds
        return open_member(config, state, core, runtime)
    if len(core.layout.nodes) > 1:
        raise ConfigError(
            "this node has peers: name the address where it listens for them by --peer-listen HOST:PORT"
        )
    return nullcontext()
