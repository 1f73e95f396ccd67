"""Makes the first layout of a store, whose partitions are spread over all drives and machines. Pure."""

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import zip_longest
from math import ceil

from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, DriveId, NodeId, PartitionId
from cluster.erasure.codec import CODEC
from cluster.erasure.profile import MAX_SHARDS, Profile, default_profile, require_drives
from cluster.layout.document import Layout
from cluster.layout.levels import OLDEST_LEVEL
from cluster.layout.members import DriveEntry, NodeEntry
from cluster.layout.names import Machines, machines_of
from cluster.layout.partitions import DriveRef, Partition, Position
from cluster.topology.planning import as_planned, plan_assignment

_CHOICES_NAMED = 3  # the number of other codes that a refusal suggests


def first_layout(
    cluster: ClusterId,
    nodes: Mapping[NodeEntry, Sequence[DriveId]],
    profile: Profile | None = None,
) -> Layout:
    """Returns the layout of a new store with these nodes and their drives. A thousand drives take seconds.

    All drives count as equally large, until the rebalancer has measured them. The default for `profile` is the usual
    code for this many drives, or the nearest one that survives the loss of a machine.

    Raises:
        ConfigError: There are too few drives, or there are several machines and the code survives the loss of none.
    """
    level = min(entry.supported_level for entry in nodes)
    assert level >= OLDEST_LEVEL, "older nodes are refused when they ask to join"
    entries = tuple(nodes)
    machines = machines_of(entries)
    refs = interleave({entry.node: drives for entry, drives in nodes.items()}, machines)
    sizes = Counter(machines[ref.node] for ref in refs)
    if profile is None:
        usual = default_profile(len(refs))
        profile = next(iter(_find_codes(sizes, usual)), usual)
    require_drives(len(refs), profile)
    if len(sizes) > 1 and not _survives_a_machine(sizes, profile):
        raise ConfigError(_explain_uneven_spread(sizes, profile))
    positions = tuple(Position(ref.drive, ref.node) for ref in refs[: profile.n])
    layout = Layout(
        epoch=1,
        cluster=cluster,
        nodes=entries,
        partitions=(Partition(0, positions),),
        system_set=PartitionId(0),
        k=profile.k,
        m=profile.m,
        codec=CODEC,
        feature_level=level,
        formed_level=level,
    )
    if len(refs) == profile.n:
        return layout
    listed = replace(layout, drives=tuple(DriveEntry(ref.drive, ref.node, 1 << 40) for ref in refs))
    planned = as_planned(listed, plan_assignment(listed))
    # The capacities are made up, so the drives are listed only when their nodes have reported the real ones.
    return replace(planned, drives=())


def interleave(
    drives_of: Mapping[NodeId, Sequence[DriveId]], machines: Machines | None = None
) -> list[DriveRef]:
    """Orders drives round-robin across machines, and across the nodes of each machine: N1D0, N2D0, N1D1, N2D1."""
    machines = machines if machines is not None else Machines()
    by_node = [[DriveRef(drive, node) for drive in drives] for node, drives in drives_of.items()]
    by_machine: dict[str, list[DriveRef]] = {}
    for ref in _alternate(by_node):
        by_machine.setdefault(machines[ref.node], []).append(ref)
    return _alternate(list(by_machine.values()))


def _alternate(groups: Sequence[Sequence[DriveRef]]) -> list[DriveRef]:
    """Returns the first drive of each group, then the second of each, and so on."""
    return [ref for turn in zip_longest(*groups) for ref in turn if ref is not None]


def _survives_a_machine(sizes: Counter[str], profile: Profile) -> bool:
    """Returns whether machines with these numbers of drives can hold n shards, with at most m on each."""
    return sum(min(size, profile.m) for size in sizes.values()) >= profile.n


def _find_codes(sizes: Counter[str], wanted: Profile) -> list[Profile]:
    """Returns the codes that survive the loss of a machine, those nearest to `wanted` first."""
    codes = (Profile(n - m, m) for n in range(2, MAX_SHARDS + 1) for m in range(1, n // 2 + 1))
    return sorted(
        (code for code in codes if _survives_a_machine(sizes, code)),
        key=lambda code: (abs(code.n - wanted.n), abs(code.m - wanted.m), code.n, code.m),
    )


def _explain_uneven_spread(sizes: Counter[str], profile: Profile) -> str:
    """Returns the message that refuses a code for machines with these numbers of drives, with the ways out."""
    ways = []
    if profile.m:
        machines_needed = ceil(profile.n / profile.m)
        is_uneven = machines_needed <= len(sizes)
        ways.append(
            "give every machine the same number of drives"
            if is_uneven
            else f"spread the drives evenly over {machines_needed} machines"
        )
    codes = _find_codes(sizes, profile)[:_CHOICES_NAMED]
    ways.append(f"take {' or '.join(map(str, codes))}")
    return (
        f"the code {profile} would not survive the loss of {sizes.most_common(1)[0][0]}, because a machine may hold "
        f"only {profile.m} of an object's {profile.n} shards: {', or '.join(ways)}"
    )
