"""Finds an erasure code that suits the disks better than the present one. Pure."""

from collections.abc import Sequence
from typing import NamedTuple

import attrs

from cluster.erasure.profile import DEFAULT_CODES
from cluster.topology.planner.domains import Domains
from cluster.topology.planner.forecast import drives_needed
from cluster.topology.planner.model import Assignment, Disk
from cluster.topology.planner.water_filling import usable_bound

_CANDIDATES = (*DEFAULT_CODES.values(), (6, 2), (8, 3), (9, 3))
_ENOUGH_LOSSES = 3  # more parity than this is not advised
_WORTHWHILE = 1.1  # the least factor of usable space for which to rewrite everything
_ROUNDING = 0.99


class Safety(NamedTuple):
    """What a code survives. Tuples compare in the order of importance."""

    survives_a_machine: bool  # for reads and writes
    drives: int  # that reads and writes can do without
    parity: int


@attrs.frozen
class Rating:
    """A code on the present disks."""

    k: int
    m: int
    safety: Safety
    usable_bytes: float
    has_spare: bool  # whether a drive can be rebuilt on the others
    survives_a_zone: bool


def advise_code(disks: Sequence[Disk], k: int, m: int) -> tuple[Rating, Rating] | None:
    """Returns the ratings of the code k+m and of a better one, or None if there is none.

    A code is better if it is safer or gives a tenth more space, and is worse in no respect. It may cost space if the
    store does not survive the loss of a drive now, or of a machine although it could.
    """
    if len(disks) < k + m:
        return None
    domains = Domains(disks)
    now = _rate(domains, k, m)
    others = (_rate(domains, *code) for code in _CANDIDATES if sum(code) <= len(disks))
    better = [other for other in others if _is_better(other, now)]
    best = max(better, key=lambda other: (other.safety, other.usable_bytes), default=None)
    return None if best is None else (now, best)


def _rate(domains: Domains, k: int, m: int) -> Rating:
    """Returns what the code k+m would survive on these disks, and its usable space, if it were placed ideally."""
    n = k + m
    unplaced = Assignment(k, m, ((b"",) * n,))
    losses = n - max(drives_needed(unplaced))
    survives_a_machine = losses > 0 and domains.widest(losses, n) >= n
    safety = Safety(survives_a_machine, min(losses, _ENOUGH_LOSSES), min(m, _ENOUGH_LOSSES))
    has_spare = len(domains.disks) > n
    survives_a_zone = domains.widest(losses, losses) >= n
    return Rating(k, m, safety, usable_bound(domains, unplaced), has_spare, survives_a_zone)


def _is_better(other: Rating, now: Rating) -> bool:
    """Returns whether the code `other` should be advised instead of the present one, by the rule of `advise_code`."""
    if any(new < old for new, old in zip(other.safety, now.safety, strict=True)):
        return False
    if now.survives_a_zone and not other.survives_a_zone:
        return False
    is_safer = other.safety > now.safety
    if other.safety.survives_a_machine > now.safety.survives_a_machine or not now.safety.drives:
        return is_safer  # whatever space it costs
    if now.has_spare and not other.has_spare and now.safety.drives > 1:
        return False
    return other.usable_bytes >= now.usable_bytes * (_ROUNDING if is_safer else _WORTHWHILE)
