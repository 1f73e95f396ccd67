"""The limits of a layout, and the rules that every consistent layout obeys."""

from collections import Counter

from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.layout.levels import FIRST_LEVEL
from cluster.layout.partitions import SYSTEM, Partition, Position, Resize

# The first read of a PUT, which decides whether the object is stored inline, must fit into one stripe.
MIN_BLOCK_BYTES = 8 * 1024
MAX_NODES = 1024
MAX_PARTITIONS = 16_384
MAX_SYSTEM_DRIVES = 11  # with the drives of a partition, they fit into 32 bits
_MAX_TEXT = 255  # maximum length of an address, a name or a codec
MAX_NODE_ID = (1 << 32) - 1
MAX_EPOCH = (1 << 48) - 1
MAX_HISTORY = 100  # changes kept in the layout; older ones are only in the log
DRIVE_ID_BYTES = 16
FINGERPRINT_BYTES = 32
SYSTEM_SIZES = range(1, MAX_SYSTEM_DRIVES + 1)  # the most survive five failures


class LayoutError(ClusterError):
    """A layout, or its encoded form, is invalid."""


def check_layout(layout: Layout) -> None:
    """Raises LayoutError if the layout is inconsistent."""
    _check(1 <= layout.epoch <= MAX_EPOCH, f"epoch {layout.epoch}")
    _check(layout.feature_level >= FIRST_LEVEL, f"feature level {layout.feature_level}")
    _check(len(layout.cluster) == 16, "the cluster's id is not 16 bytes long")
    _check(bool(layout.ancestors) or not layout.turned_off, "only a fork has work turned off")
    _check(layout.k >= 1 and 0 <= layout.m <= layout.k, f"no code {layout.k}+{layout.m}")
    _check(0 < len(layout.codec) <= _MAX_TEXT, "the codec's name")
    _check(layout.block >= MIN_BLOCK_BYTES, f"blocks of {layout.block} bytes")
    _check(layout.chunk > 0, f"chunks of {layout.chunk} bytes")
    _check(len(layout.history) <= MAX_HISTORY, f"{len(layout.history)} changes")
    _check_nodes(layout)
    _check_partitions(layout)
    _check(len(layout.entries) == len(layout.drives), "a drive is listed twice")
    _check_positions(layout)
    _check_system(layout)


def _check(holds: bool, what: str) -> None:
    if not holds:
        raise LayoutError(f"the layout is inconsistent: {what}")


def _check_nodes(layout: Layout) -> None:
    _check(len(layout.nodes) <= MAX_NODES, f"{len(layout.nodes)} nodes")
    ids = {node.node for node in layout.nodes}
    _check(len(ids) == len(layout.nodes), "a node is named twice")
    for node in layout.nodes:
        _check(0 <= node.node <= MAX_NODE_ID, f"node id {node.node}")
        _check(len(node.address) <= _MAX_TEXT, f"the address of node {node.node}")
        _check(len(node.machine) <= _MAX_TEXT, f"the machine of node {node.node}")
        _check(len(node.zone) <= _MAX_TEXT, f"the zone of node {node.node}")
        _check(len(node.name) <= _MAX_TEXT, f"the name of node {node.node}")
        _check(len(node.version) <= _MAX_TEXT, f"the version of node {node.node}")
        _check(len(node.fingerprint) in {0, FINGERPRINT_BYTES}, f"fingerprint of node {node.node}")
        _check(len(node.authority) in {0, FINGERPRINT_BYTES}, f"authority of node {node.node}")
    if ids:
        for ref in (*layout.all_drives(), *(entry.ref for entry in layout.drives)):
            _check(ref.node in ids, f"drive {ref.drive.hex()} is on an unknown node {ref.node}")


def _check_partitions(layout: Layout) -> None:
    count = len(layout.partitions)
    _check(1 <= count <= MAX_PARTITIONS, f"{count} partitions")
    bits = count.bit_length() - 1
    _check(count == 1 << bits, f"{count} partitions are no power of two")
    for index, partition in enumerate(layout.partitions):
        name = f"partition {partition.id}"
        _check(partition.index == index, f"{name} is out of order")
        _check(partition.bits == bits, f"{name} is one of {count} with {partition.bits} bits")
        _check(partition.set_id == 0 and partition.code is None, f"{name} uses a reserved field")
        width = len(partition.positions)
        fits = width == layout.n if layout.code_change is None else partition.width >= layout.n
        _check(fits, f"{name} has {width} positions, not {layout.n}")


def _check_positions(layout: Layout) -> None:
    """Checks the positions. A drive appears only once in a partition."""
    taken: Counter[tuple[int, DriveId]] = Counter()
    for partition in layout.partitions:
        for number, position in enumerate(partition.positions):
            if fault := _find_fault(position, layout.epoch):
                _check(False, f"partition {partition.id} position {number}: {fault}")
            # A drive may be designated to take a position back while it is still a source of shards.
            learner = position.learner if position.handover == "copying" else None
            refs = (position, learner, position.previous)
            taken.update((partition.id, ref.drive) for ref in refs if ref is not None)
        if partition.is_handing_over:
            others = [position for position in partition.positions if not position.is_settled]
            _check(len(others) == 1, "a handover overlaps with another change of its partition")
            _check(partition.id != layout.system_set, "a handover moves the system registers")
        if partition.resize is not None:
            _check_resize(layout, partition, partition.resize)
    ids = (ref.drive for ref in layout.all_drives())
    _check(all(len(drive) == DRIVE_ID_BYTES for drive in ids), "a drive id is not 16 bytes long")
    twice = [drive.hex() for (_, drive), count in taken.items() if count > 1]
    _check(not twice, f"drives that appear twice: {', '.join(twice)}")


def _check_resize(layout: Layout, partition: Partition, resize: Resize) -> None:
    fewer, more = sorted((resize.old, resize.new))
    _check(1 <= fewer < more == len(partition.positions), "a resize does not fit its positions")
    _check(layout.code_change is not None, "a resize without a change of the code")
    is_alone = all(position.is_settled for position in partition.positions)
    _check(is_alone, "a resize overlaps with another change of its partition")
    _check(partition.id != layout.system_set, "a resize changes the voters of the system registers")


def _find_fault(position: Position, epoch: int) -> str:
    """Describes what is inconsistent about a position in a layout of this epoch, or returns "" if nothing is."""
    if not 1 <= position.since <= epoch:
        return f"since epoch {position.since}"
    if not 1 <= position.vote_since <= epoch:
        return f"vote since epoch {position.vote_since}"
    if position.recovery and position.voting:
        return "both voting and recovering"
    if position.handover and not (position.voting and position.partner):
        return "a handover without two drives"
    return ""


def _check_system(layout: Layout) -> None:
    if layout.system_set == SYSTEM:
        size = len(layout.system)
        _check(size in SYSTEM_SIZES or (layout.system_forced and size > 0), f"{size} system drives")
    else:
        _check(
            layout.find_partition(layout.system_set) is not None,
            f"system partition {layout.system_set}",
        )
        _check(not layout.system, "it has both a system partition and system drives")
    for refs in (layout.system, layout.system_next, layout.system_previous):
        drives = {ref.drive for ref in refs}
        _check(len(drives) == len(refs), "a drive appears twice among the system drives")
        _check(all(len(drive) == DRIVE_ID_BYTES for drive in drives), "the id of a system drive")
    following = layout.system_next
    leaving = layout.system_previous
    changing = bool(following or leaving)
    _check(not (following and leaving), "two changes of the system drives at once")
    _check(not following or len(following) in SYSTEM_SIZES, "the number of next system drives")
    _check(not leaving or layout.system_set == SYSTEM, "the previous system drives")
    _check(changing == (layout.system_since > 0), "the beginning of the system drives' change")
    _check(layout.system_since <= layout.epoch, f"system drives since epoch {layout.system_since}")
