"""Plans the growth of a cluster: new sets from free drives, and a system set that spans more machines."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

import msgspec

from cluster.base.ids import DriveId, NodeId
from cluster.erasure.profile import Profile
from cluster.layout.document import DriveRef, Layout
from cluster.layout.quorum import Quorum
from cluster.topology.changes.members import add_pool
from cluster.topology.changes.positions import next_epoch
from cluster.topology.changes.refusals import NotInLayoutError
from cluster.topology.changes.system_set import choose_system_drives
from cluster.topology.formation import interleave
from cluster.topology.tolerance import Threshold, machines_to_lose

# Sizes to which the system set grows automatically. More drives would slow down all of its writes.
_SYSTEM_SIZES = (3, 5)
_NAMED = 3  # number of machines that a message lists

FreeDrives = Mapping[NodeId, Sequence[DriveId]]


class Growth(msgspec.Struct, frozen=True, kw_only=True):
    """The sets that free drives can form."""

    sets: int
    profile: Profile  # the code of the new sets
    drives_of: FreeDrives  # the drives of the new sets, by node
    spare: int  # free drives that are left over
    shortage: int  # additional free drives needed for one more set
    lacking: str  # the shortage, described for operators


def plan_growth(layout: Layout, free: FreeDrives, profile: Profile | None = None) -> Growth:
    """Plans as many sets as the free drives allow, each with at most m drives on one machine.

    `profile` defaults to the code of the first pool.
    """
    profile = profile or Profile(layout.k, layout.m)
    machines, most = layout.machines, _most_on_a_machine(layout, profile)
    order = interleave(free, machines)
    on_machine = Counter(machines[ref.node] for ref in order)

    def shortage(sets: int) -> int:
        """Returns how many more drives this number of sets would need."""
        return sets * profile.n - sum(min(count, sets * most) for count in on_machine.values())

    sets = 0
    while shortage(sets + 1) <= 0:
        sets += 1
    chosen = _choose(layout, profile, order, sets)
    full = [machine for machine, count in on_machine.items() if count >= (sets + 1) * most]
    return Growth(
        sets=sets, profile=profile, drives_of=chosen, spare=len(order) - sets * profile.n,
        shortage=shortage(sets + 1), lacking=_describe(profile, shortage(sets + 1), full, most),
    )  # fmt: skip


def grow(layout: Layout, growth: Growth) -> Layout:
    """Adds the planned sets to the layout as a new pool. Raises the errors of add_pool."""
    names = {pool.name for pool in layout.all_pools}
    number = len(names) + 1
    while f"pool-{number}" in names:
        number += 1
    is_free = _most_on_a_machine(layout, growth.profile) == growth.profile.n
    return add_pool(
        layout, f"pool-{number}", growth.drives_of, profile=growth.profile, force=is_free
    )


def turn_off_auto_grow(layout: Layout) -> Layout:
    """Keeps nodes of version 1.0 from forming sets automatically. Later versions never do."""
    return next_epoch(layout, auto_grow=False)


def find_system_size(layout: Layout, down: Collection[DriveId] = ()) -> int | None:
    """Returns a size at which the system set would survive more machine failures than now, or None.

    Drives in `down` are not eligible. After a forced recovery, any regular system set is preferred to the forced one,
    and three drives are preferred to one, even on a single machine.
    """

    def rate(system: Sequence[DriveRef]) -> tuple[int, bool]:
        return _machines_to_lose(layout, system), layout.recovery is None or len(system) > 1

    best, found = (-1, False) if layout.system_forced else rate(layout.system_drives), None
    for size in (1, *_SYSTEM_SIZES):
        with suppress(NotInLayoutError):
            survives = rate(choose_system_drives(layout, size, down))
            if survives > best:
                best, found = survives, size
    return found


def _machines_to_lose(layout: Layout, system: Sequence[DriveRef]) -> int:
    return machines_to_lose(Threshold(system, Quorum(len(system)).accept), layout.machines)


def _most_on_a_machine(layout: Layout, profile: Profile) -> int:
    """Returns how many of a set's drives one machine may have: m, or all with one machine or without parity."""
    machines = layout.machines
    is_alone = len({machines[entry.node] for entry in layout.nodes}) == 1
    return profile.n if is_alone or profile.m == 0 else profile.m


def _choose(layout: Layout, profile: Profile, order: Sequence[DriveRef], sets: int) -> FreeDrives:
    """Chooses the drives for this number of sets, from as many machines as possible."""
    machines, most = layout.machines, sets * _most_on_a_machine(layout, profile)
    taken: Counter[str] = Counter()
    chosen: dict[NodeId, list[DriveId]] = {}
    for ref in order:
        machine = machines[ref.node]
        if taken.total() < sets * profile.n and taken[machine] < most:
            taken[machine] += 1
            chosen.setdefault(ref.node, []).append(ref.drive)
    return chosen


def _describe(profile: Profile, lacking: int, full: Sequence[str], most: int) -> str:
    drives = f"{lacking} more free drive{'' if lacking == 1 else 's'}"
    if most == profile.n:
        return f"the next set needs {drives}"
    listed = ", ".join(full[:_NAMED]) + (" and others" if len(full) > _NAMED else "")
    where = f" on machines other than {listed}" if full else ""
    return (
        f"the next set needs {drives}{where}: of its {profile.n} drives at most {most} may be on one machine, so that "
        "its loss costs no data"
    )
