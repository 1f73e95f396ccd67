"""Forms erasure sets from drives, spreading each set over machines so that it survives the loss of one."""

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import zip_longest

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId, NodeId
from cluster.erasure.profile import MAX_SHARDS, Profile, default_profile, parse_profile, whole_sets
from cluster.layout.document import DriveRef, Machines, Partition, Position

CHOICES_NAMED = 3  # number of alternative codes that an error message suggests


class TooManyPositionsError(ConfigError):
    """A machine would hold more than m drives of a set. The message suggests alternatives."""


def assign_positions(code: str | None, drives: int) -> tuple[str, list[tuple[int, int]]]:
    """Returns the code of a new single-node store, and the (set, position) of each of its drives in order.

    Drive i goes to set i modulo the number of sets. Raises ConfigError if the drives do not form whole sets.
    """
    profile = parse_profile(code) if code is not None else default_profile(drives)
    sets = whole_sets(drives, profile)
    return str(profile), [(index % sets, index // sets) for index in range(drives)]


def form_sets(
    assignments: Sequence[tuple[DriveId, NodeId, int, int]], profile: Profile
) -> tuple[Partition, ...]:
    """Builds the sets from (drive, node, set, position) tuples. Each position must occur exactly once."""
    by_set: dict[int, dict[int, Position]] = {}
    for drive, node, set_id, position in assignments:
        assert position not in by_set.setdefault(set_id, {})
        by_set[set_id][position] = Position(drive=drive, node=node)
    assert all(sorted(taken) == list(range(profile.n)) for taken in by_set.values())
    return tuple(
        Partition(set_id=set_id, positions=tuple(by_set[set_id][p] for p in range(profile.n)))
        for set_id in sorted(by_set)
    )


def interleave(
    drives_of: Mapping[NodeId, Sequence[DriveId]], machines: Machines | None = None
) -> list[DriveRef]:
    """Orders drives round-robin across machines, and across the nodes of each machine: N1D0, N2D0, N1D1, N2D1."""
    rounds = zip_longest(
        *([DriveRef(drive, node) for drive in drives] for node, drives in drives_of.items())
    )
    refs = [ref for around in rounds for ref in around if ref is not None]
    return _alternate_machines(refs, machines if machines is not None else Machines())


def _alternate_machines(refs: Sequence[DriveRef], machines: Machines) -> list[DriveRef]:
    """Returns the first drive of every machine, then the second drive of every machine, and so on."""
    by_machine = _by_machine(refs, machines).values()
    return [ref for around in zip_longest(*by_machine) for ref in around if ref is not None]


def _by_machine(refs: Sequence[DriveRef], machines: Machines) -> dict[str, list[DriveRef]]:
    found: dict[str, list[DriveRef]] = {}
    for ref in refs:
        found.setdefault(machines[ref.node], []).append(ref)
    return found


def form_pool(
    drives_of: Mapping[NodeId, Sequence[DriveId]],
    profile: Profile,
    *,
    machines: Machines | None = None,
    first_set: int = 0,
    since: int = 1,
    force: bool = False,
) -> tuple[Partition, ...]:
    """Forms sets with ids from `first_set` upwards, spreading each machine's drives evenly over them.

    Raises:
        ConfigError: Drives would be left over.
        TooManyPositionsError: A set would have more than m drives on one machine, and `force` is false.
    """
    machines = machines if machines is not None else Machines()
    order = interleave(drives_of, machines)
    sets = whole_sets(len(order), profile)
    if not force:
        _require_spread(order, sets, profile, machines)
    return tuple(
        Partition(
            set_id=first_set + index,
            positions=tuple(
                Position(drive=s.drive, node=s.node, since=since, vote_since=since)
                for s in _alternate_machines(refs, machines)
            ),
        )
        for index, refs in enumerate(_distribute_to_sets(order, sets, machines))
    )


def _distribute_to_sets(
    order: Sequence[DriveRef], sets: int, machines: Machines
) -> list[list[DriveRef]]:
    """Assigns the drives to the sets round-robin, so that every set gets an equal share of each machine and node."""
    rank = {node: index for index, node in enumerate(dict.fromkeys(ref.node for ref in order))}
    grouped = [
        ref
        for refs in _by_machine(order, machines).values()
        for ref in sorted(refs, key=lambda one: rank[one.node])
    ]
    return [grouped[index::sets] for index in range(sets)]


def fullest_machine(refs: Sequence[DriveRef], machines: Machines) -> tuple[str, int]:
    """Returns the machine that has the most of these drives, and how many it has."""
    return Counter(machines[ref.node] for ref in refs).most_common(1)[0]


def _require_spread(
    order: Sequence[DriveRef], sets: int, profile: Profile, machines: Machines
) -> None:
    machine, drives = fullest_machine(order, machines)
    count = -(-drives // sets)
    if count > profile.m:
        raise TooManyPositionsError(
            f"a set would have {count} of its {profile.n} drives on {machine}, and {profile} survives the loss of "
            f"{profile.m}: {_choices(order, profile, machines)}, or force it"
        )


def _choices(order: Sequence[DriveRef], profile: Profile, machines: Machines) -> str:
    codes = workable_codes(order, profile, machines)
    ways = []
    if profile.m:
        enough = -(-profile.n // profile.m)
        if enough > len(_by_machine(order, machines)):
            ways.append(f"spread the drives evenly over {enough} machines")
        else:
            ways.append("give every machine the same number of drives")
    if codes:
        ways.append(f"take {' or '.join(map(str, codes))}")
    return ", or ".join(ways) if ways else "no erasure code fits these machines; add nodes"


def workable_codes(order: Sequence[DriveRef], wanted: Profile, machines: Machines) -> list[Profile]:
    """Returns the codes closest to `wanted` that form whole sets of these drives, with at most m per machine."""
    most = fullest_machine(order, machines)[1]
    found = []
    for n in range(2, min(MAX_SHARDS, len(order)) + 1):
        if len(order) % n == 0:
            worst = -(-most * n // len(order))
            found += [Profile(n - m, m) for m in range(worst, n // 2 + 1)]
    found.sort(key=lambda code: (abs(code.n - wanted.n), abs(code.m - wanted.m), code.n, code.m))
    return found[:CHOICES_NAMED]
