"""Describes layout changes for operators, and records the most recent ones in the layout."""

from collections import Counter
from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from cluster.layout.document import Layout, LayoutChange, describe_partition
from cluster.layout.members import DriveEntry, NodeEntry
from cluster.layout.names import node_names
from cluster.layout.partitions import SYSTEM, Partition, Position
from cluster.layout.validation import MAX_HISTORY

_MAX_TEXT = 500
_NAMED = 6  # drives; more are only counted
_DRIVE_STATES = {"active": "returned to use", "retiring": "began to retire", "failed": "failed"}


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
        for describe in (
            _describe_recovery,
            _describe_nodes,
            _describe_store,
            _describe_drives,
            _describe_code,
            _describe_resizes,
            _describe_partitions,
            _describe_system_set,
        )
        for text in describe(old, new)
    )


def _describe_recovery(old: Layout, new: Layout) -> Iterator[str]:
    if new.recovery is not None and new.recovery.epoch > old.epoch:
        yield "forced recovery"
        names = node_names(new.nodes)
        yield from (
            f"node {names[node]} was excluded"
            for node in new.given_up_nodes
            if node not in old.excluded
        )
    elif old.is_gc_paused and not new.is_gc_paused:
        yield "garbage collection was resumed"


def _describe_nodes(old: Layout, new: Layout) -> Iterator[str]:
    before = {entry.node: entry for entry in old.nodes}
    after = {entry.node: entry for entry in new.nodes}
    old_names = node_names(old.nodes)
    names = node_names(new.nodes)
    for node, entry in after.items():
        if node not in before:
            yield f"node {names[node]} joined"
        elif entry != before[node]:
            yield f"node {old_names[node]} {' and '.join(_describe_node(before[node], entry))}"
    revoked = set(new.revoked) - set(old.revoked)
    yield from (f"node {names[node]} was revoked" for node in after if node in revoked)
    if new.revoked_secrets != old.revoked_secrets and not revoked:
        yield "a cluster secret was revoked"
    yield from (f"node {old_names[node]} was removed" for node in before if node not in after)


def _describe_store(old: Layout, new: Layout) -> Iterator[str]:
    if new.feature_level != old.feature_level:
        yield "an upgrade was finished"
    if new.import_stage != old.import_stage:
        yield f"left to import from MinIO: {new.import_stage or 'nothing'}"
    if kinds := [kind for kind in old.turned_off if kind not in new.turned_off]:
        yield f"outbound work was turned on: {', '.join(kinds)}"


def _describe_node(old: NodeEntry, new: NodeEntry) -> Iterator[str]:
    yield from _describe_identity(old, new)
    yield from _describe_failure_domains(old, new)
    yield from _describe_operation(old, new)


def _describe_identity(old: NodeEntry, new: NodeEntry) -> Iterator[str]:
    if new.name != old.name:
        yield f"was renamed to {new.name}"
    if new.address != old.address:
        yield f"has the address {new.address}" if new.address else "no longer has an address"
    if new.fingerprint != old.fingerprint:
        yield "has a new key"
    elif new.authority != old.authority:
        yield "has a new certificate authority"


def _describe_failure_domains(old: NodeEntry, new: NodeEntry) -> Iterator[str]:
    if new.machine != old.machine:
        yield f"is on machine {new.machine}" if new.machine else "is on a machine of its own"
    if new.zone != old.zone:
        yield f"is in zone {new.zone}" if new.zone else "is in no zone"


def _describe_operation(old: NodeEntry, new: NodeEntry) -> Iterator[str]:
    if (new.version, new.supported_level) != (old.version, old.supported_level):
        yield f"runs storectl {new.version}"
    if new.in_maintenance != old.in_maintenance:
        yield "is in maintenance" if new.in_maintenance else "is no longer in maintenance"
    if new.mounts != old.mounts:
        yield "has recorded the mounts of its drives"
    if new.successor != old.successor:
        yield "is no longer being replaced" if new.successor is None else "is being replaced"
    if new.state != old.state:
        yield "is being retired" if new.state == "draining" else "is no longer being retired"


def _describe_drives(old: Layout, new: Layout) -> Iterator[str]:
    changes: dict[str, list[str]] = {}
    for drive in old.entries.keys() | new.entries.keys():
        change = _describe_drive(old.entries.get(drive), new.entries.get(drive))
        if change:
            changes.setdefault(change, []).append(drive.hex()[:8])
    for change, drives in sorted(changes.items()):
        if len(drives) <= _NAMED:
            yield f"drive {', '.join(sorted(drives))} {change}"
        else:
            yield f"{len(drives)} drives {change}"


def _describe_drive(old: DriveEntry | None, new: DriveEntry | None) -> str:
    if new is None:
        return "left"
    if old is None:
        return "joined"
    if new.state != old.state:
        return _DRIVE_STATES[new.state]
    if new.index_disk != old.index_disk:
        return "got another disk for the index"
    return "changed in size" if new != old else ""


def _describe_code(old: Layout, new: Layout) -> Iterator[str]:
    before = old.code_change
    change = new.code_change
    if change is not None and (before is None or before.target != change.target):
        yield f"the code begins to change to {change.target}"
    if new.code_since != old.code_since:
        yield f"new objects get the code {new.k}+{new.m}"
    if change is None and before is not None:
        yield f"all objects have the code {new.k}+{new.m}"
    elif change is not None and before is not None and change.step != before.step:
        if change.step == "verifying":
            yield "the drives verify that all objects are recoded"
        elif before.step == "verifying":
            yield "all objects are recoded" if change.step == "narrowing" else "recoding goes on"


def _describe_resizes(old: Layout, new: Layout) -> Iterator[str]:
    resized = Counter(
        _describe_resize(partition)
        for partition in new.partitions
        if partition.id in old.by_id and partition.resize != old.by_id[partition.id].resize
    )
    yield from (f"{_count(count, 'partition')} {text}" for text, count in resized.items())


def _describe_resize(partition: Partition) -> str:
    if partition.resize is None:
        return f"is on {len(partition.positions)} drives"
    verb = "is read from" if partition.resize.switched_since else "begins to move to"
    return f"{verb} {partition.resize.new} drives"


def _count(count: int, noun: str) -> str:
    return f"one {noun}" if count == 1 else f"each of {count} {noun}s"


def _describe_partitions(old: Layout, new: Layout) -> Iterator[str]:
    if new.mask != old.mask:
        yield f"the data was split into {len(new.partitions)} partitions"
    names = node_names(new.nodes)
    changes = Counter[str]()
    for partition in new.partitions:
        former = old.partitions[partition.index % len(old.partitions)]
        for before, now in zip(former.positions, partition.positions, strict=False):
            if now != before:
                changes[_describe_position(before, now, names[now.node])] += 1
    for text, count in changes.items():
        yield f"{_count(count, 'partition replica')} {text}"


def _describe_position(old: Position, new: Position, node: str) -> str:
    if new.drive != old.drive:
        return f"went to drive {new.drive.hex()[:8]} of node {node}"
    if new.recovery == "lost" and old.recovery != "lost":
        return "has lost its drive"
    if new.handover != old.handover:
        endings = {"copying": "stays on its drive", "switched": "is served by its new drive"}
        return "began to move" if new.handover else endings[old.handover]
    if new.has_copied != old.has_copied:
        return "has copied the metadata" if new.has_copied else "is settled"
    if new.learner != old.learner:
        return "is about to move" if new.learner is not None else "is no longer moving"
    if new.voting != old.voting:
        return "has rebuilt its metadata" if new.voting else "is being rebuilt"
    return "has all its shards" if new.data_complete else "changed"


def _describe_system_set(old: Layout, new: Layout) -> Iterator[str]:
    name = describe_partition(new, SYSTEM)
    if new.system_next and not old.system_next:
        yield f"{name} begins to move to {len(new.system_next)} drives"
    elif (new.system_set, new.system) != (old.system_set, old.system):
        yield f"{name} is on {len(new.system_drives)} drives now"
    elif old.system_next and not new.system_next:
        yield f"{name} stays where it is"
    elif old.system_previous and not new.system_previous:
        yield "the former system drives have left"
