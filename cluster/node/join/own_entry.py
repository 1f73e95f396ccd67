"""Keeps a node's entry in the layout equal to the version and the settings that the node was started with."""

from collections.abc import Awaitable, Callable
from operator import attrgetter

import trio
from msgspec.structs import replace

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError
from cluster.base.version import __version__
from cluster.drive_lifecycle.mount_depths import MountDepths
from cluster.layout.document import Layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import WITHOUT_SECRET
from cluster.node.core import Core
from cluster.topology.changes.members import change_node

_FIRST_RETRY_SECONDS = 0.2
_POLL_SECONDS = 5.0
_RECORD_SECONDS = 3.0
_ListRevoked = Callable[[Layout], tuple[bytes, ...]]
_KEEP_REVOKED: _ListRevoked = attrgetter("revoked_secrets")


async def keep_own_entry(
    core: Core,
    recorded: trio.Event,
    *,
    zone: str | None,
    list_depths: Callable[[], Awaitable[MountDepths]],
    has_secret: bool = False,
    list_revoked: _ListRevoked = _KEEP_REVOKED,
    **fields: object,
) -> None:
    """Changes the layout whenever this node's NodeEntry differs from these fields or its version, until cancelled.

    Sets `recorded` when the entry is first up to date. A `zone` of None leaves the zone as it is. `list_revoked`
    returns the value that Layout.revoked_secrets must have.
    """
    fields |= {"version": __version__, "supported_level": SUPPORTED_LEVEL}
    if zone is not None:
        fields["zone"] = zone
    pause = _FIRST_RETRY_SECONDS
    watch = ActivityWatch(core.activity)
    while True:
        mounts = dict(await list_depths())
        if mounts and not has_secret:
            mounts.update([WITHOUT_SECRET])
        if await _update(core, fields | _changing_fields(core, mounts), list_revoked):
            recorded.set()
            await watch.rest()
            pause = _POLL_SECONDS
        await trio.sleep(pause)
        pause = min(2 * pause, _POLL_SECONDS)


async def record_maintenance(core: Core) -> None:
    """Writes into the layout at once whether this node is in maintenance, because it may be stopped next."""
    with trio.move_on_after(_RECORD_SECONDS):
        await _update(core, {"in_maintenance": core.maintenance.is_on}, _KEEP_REVOKED)


def _changing_fields(core: Core, mounts: MountDepths) -> dict[str, object]:
    """Returns the fields of this node's entry that may change while it runs, or that undo its replacement."""
    layout = core.layout
    fields: dict[str, object] = {
        "in_maintenance": core.maintenance.is_on,
        "mounts": tuple(sorted(mounts.items())),
    }
    successor = layout.successors.get(core.me)
    # This node is running at another address than its successor, so both can stay.
    if successor is not None and core.addresses.address_of(successor) != core.addresses.own:
        fields["successor"] = None
    return fields


async def _update(core: Core, fields: dict[str, object], list_revoked: _ListRevoked) -> bool:
    """Proposes these fields and the revoked secrets if the layout differs. Returns False if that has failed."""

    def change(layout: Layout) -> Layout:
        changed = change_node(layout, core.me, **fields)
        return replace(changed, revoked_secrets=list_revoked(layout))

    layout = core.layout
    entry = next((entry for entry in layout.nodes if entry.node == core.me), None)
    if entry is None:
        return True
    if replace(entry, **fields) != entry or list_revoked(layout) != layout.revoked_secrets:
        try:
            await core.agreement.propose(core.registers, change)
        except ClusterError:  # without a quorum, the next poll tries again
            return False
    return True
