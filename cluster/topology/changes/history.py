"""Describes layout changes for operators, and records the most recent ones in the layout."""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from cluster.layout.document import MAX_HISTORY, Layout, LayoutChange, NodeEntry, Position
from cluster.layout.names import name_of, node_names
from cluster.topology.changes.positions import PositionRef

_MAX_TEXT = 500


class LayoutAdopted(msgspec.Struct, frozen=True):
    """The event that this node has adopted a new layout."""

    epoch: int
    change: str


def add_to_history(old: Layout, new: Layout, at_ms: int) -> Layout:
    """Returns `new`, with a history entry that describes how it differs from `old`."""
    text = describe_change(old, new)
    if len(text) > _MAX_TEXT:
        text = f"{text[:_MAX_TEXT]}…"
    change = LayoutChange(new.epoch, at_ms, text)
    return replace(new, history=(*old.history, change)[-MAX_HISTORY:])


def describe_change(old: Layout, new: Layout) -> str:
    """Describes all differences between two layouts of one cluster, whose epochs need not be consecutive."""
    return "; ".join(
        text
        for describe in (_describe_recovery, _describe_nodes, _describe_sets, _describe_system_set)
        for text in describe(old, new)
    )


def _describe_recovery(old: Layout, new: Layout) -> Iterator[str]:
    if new.recovery is not None and new.recovery.epoch > old.epoch:
        yield "forced recovery"
        names = node_names(new.nodes)
        yield from (f"node {names[n]} was excluded" for n in new.excluded if n not in old.excluded)
    elif old.is_gc_paused and not new.is_gc_paused:
        yield "garbage collection was resumed"


def _describe_nodes(old: Layout, new: Layout) -> Iterator[str]:
    before = {entry.node: entry for entry in old.nodes}
    after = {entry.node: entry for entry in new.nodes}
    old_names, names = node_names(old.nodes), node_names(new.nodes)
    for node, entry in after.items():
        if node not in before:
            yield f"node {names[node]} joined"
        elif entry != before[node]:
            yield f"node {old_names[node]} {' and '.join(_describe_node(before[node], entry))}"
    yield from (f"node {old_names[node]} was removed" for node in before if node not in after)
    if new.feature_level != old.feature_level:
        yield f"the feature level was raised to {new.feature_level}"
    if kinds := [kind for kind in old.turned_off if kind not in new.turned_off]:
        yield f"outbound work was turned on: {', '.join(kinds)}"


def _describe_node(old: NodeEntry, new: NodeEntry) -> Iterator[str]:
    if new.name != old.name:
        yield f"was renamed to {new.name}"
    if new.address != old.address:
        yield f"has the address {new.address}" if new.address else "no longer has an address"
    if new.fingerprint != old.fingerprint:
        yield "has a new key"
    elif new.authority != old.authority:
        yield "has a new certificate authority"
    if new.machine != old.machine:
        yield f"is on machine {new.machine}" if new.machine else "is on a machine of its own"
    if (new.version, new.supported_level) != (old.version, old.supported_level):
        yield f"runs storectl {new.version}"
    if new.state != old.state:
        yield "is being retired" if new.state == "draining" else "is no longer being retired"


def _describe_sets(old: Layout, new: Layout) -> Iterator[str]:
    for pool in new.all_pools:
        fresh = [str(set_id) for set_id in pool.sets if old.find_set(set_id) is None]
        if fresh:
            yield f"{pool.name} was formed: set {', '.join(fresh)}"
    if new.auto_grow != old.auto_grow:
        yield f"automatic growth is {'on' if new.auto_grow else 'off'}"
    for former in old.sets:
        erasure_set = new.find_set(former.set_id)
        if erasure_set is None:
            yield f"set {former.set_id} was removed"
            continue
        if erasure_set.is_used and not former.is_used:
            yield f"set {former.set_id} is in use"
        pairs = zip(erasure_set.positions, former.positions, strict=True)
        for number, (now, before) in enumerate(pairs):
            if now != before:
                change = _describe_position(before, now, name_of(new, now.node))
                yield f"{PositionRef(erasure_set.set_id, number)} {change}"


def _describe_position(old: Position, new: Position, node: str) -> str:
    if new.drive != old.drive:
        return f"went to drive {new.drive.hex()[:8]} of node {node}"
    if new.recovery == "lost" and old.recovery != "lost":
        return "has lost its drive"
    if new.learner != old.learner:
        return "is about to move" if new.learner is not None else "is no longer moving"
    if new.voting != old.voting:
        return "votes" if new.voting else "rebuilds"
    return "has all its data" if new.data_complete else "changed"


def _describe_system_set(old: Layout, new: Layout) -> Iterator[str]:
    if new.system_next and not old.system_next:
        yield f"the system set begins to move to {len(new.system_next)} drives"
    elif (new.system_set, new.system) != (old.system_set, old.system):
        yield f"the system set is on {len(new.system_drives)} drives now"
    elif old.system_next and not new.system_next:
        yield "the system set stays where it is"
    elif old.system_previous and not new.system_previous:
        yield "the former system drives have left"
