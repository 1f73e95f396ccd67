"""The background services that a node runs beside those of its core. See docs/internals/mechanisms.md."""

from collections.abc import Awaitable, Callable
from functools import partial

from cluster.node.join.own_entry import keep_own_entry
from cluster.node.key_deletion import delete_due_keys
from cluster.node.mounts import DriveMounts
from cluster.node.running import Node
from cluster.state.config import Config


def list_services(node: Node, config: Config) -> dict[str, Callable[[], Awaitable[object]]]:
    """Returns the services by the names under which their failures are logged."""
    core = node.core
    member = node.member
    recorded = node.entry_recorded
    mounts = DriveMounts(core, node.slots)

    def is_serving() -> bool:
        return not node.describe_absence()

    services: dict[str, Callable[[], Awaitable[object]]] = {
        "root credentials": node.keyring.follow,
        "key shares": node.keep_key_shares,
        "whereabouts of drives": node.suspicion.follow_drives,
        "rotation": partial(node.rotation.run, is_serving),
        "deletion of encryption keys": partial(
            delete_due_keys, core, lambda: is_serving() and node.is_assigned(0)
        ),
        "mounts of drives": mounts.watch,
        "retired drives": node.node_drives.follow_layout,
        "disk of the state directory": partial(node.state_disk.follow, node.node_drives),
        "scrub of the state directory": partial(node.state_disk.scrub.run, core.background.switch),
        "outages of drives": node.recent_writes.watch,
    }
    if member is not None:
        services |= {
            "key shares": partial(member.with_each_identity, node.keep_key_shares),
            "own entry": partial(
                member.with_each_identity, partial(member.keep_entry, recorded, mounts)
            ),
            "certificate": partial(member.with_each_identity, member.renew),
        }
    else:
        services["own entry"] = partial(
            keep_own_entry,
            core,
            recorded,
            name=config.node_name,
            zone=config.fixed_zone,
            list_depths=mounts.list_depths,
        )
    return services
