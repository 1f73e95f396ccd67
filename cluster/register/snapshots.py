"""The rule by which a register keeps what the snapshots of its bucket show (ADR 124, I44).

A bucket's life is divided into *generations*, which are its epochs (cluster.register.eras). A snapshot is the number of
the generation that it has ended. Each version notes the generation in which it was `born`, as a block of ZFS notes its
birth time. A write that removes a version which some snapshot shows moves it to the record's `kept` versions, with the
generation in which it has `ended`. So the snapshot s shows the versions with born <= s < ended.

A change of attributes keeps the former ones within the version. The data of a version is therefore named only once.
"""

from bisect import bisect_left
from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from cluster.register.records import FormerAttributes, KeyState, Version


class Keeping(msgspec.Struct, frozen=True):
    """What a writer knows of its bucket: the present generation, and the snapshots of earlier ones, in order."""

    generation: int = 0
    snapshots: tuple[int, ...] | None = ()  # None if they are unknown

    def needs(self, born: int, ended: int) -> bool:
        """Returns whether a snapshot may show something that has existed from the generation `born` until `ended`."""
        if born >= ended:
            return False
        if self.snapshots is None or ended > self.generation:
            return True  # a writer that is behind cannot know the later snapshots
        first = bisect_left(self.snapshots, born)
        return first < len(self.snapshots) and self.snapshots[first] < ended


NO_KEEPING = Keeping()


def keep_history(base: KeyState, changed: KeyState, keeping: Keeping) -> KeyState:
    """Returns the result `changed` of a client's write, with all that the snapshots show of `base` preserved.

    A write from an earlier generation than that of `base` counts as one of that later generation, so that the
    generations of a register never decrease.
    """
    generation = max(keeping.generation, base.generation)
    before = {version.version_ballot: version for version in base.versions}
    versions = []
    for version in changed.versions:
        old = before.pop(version.version_ballot, None)
        if old is None:
            versions.append(replace(version, born=generation))
        elif old is version:
            versions.append(version)
        else:
            versions.append(_keep_attributes(old, version, generation, keeping))
    ended = [
        replace(version, ended=generation)
        for version in before.values()
        if keeping.needs(version.born, generation)
    ]
    kept = (*ended, *changed.kept) if ended else changed.kept
    return replace(changed, versions=tuple(versions), kept=kept, generation=generation)


def _keep_attributes(old: Version, new: Version, generation: int, keeping: Keeping) -> Version:
    """Returns the new form of a version, with the attributes of the old one if a snapshot shows them."""
    since = old.former[-1].ended if old.former else old.born
    is_same = (old.attributes, old.mtime_ms) == (new.attributes, new.mtime_ms)
    if is_same or not keeping.needs(since, generation):
        return new
    former = FormerAttributes(generation, old.attributes, old.mtime_ms)
    return replace(new, former=(*old.former, former))


def list_shown(state: KeyState, snapshot: int) -> Iterator[Version]:
    """Yields the versions of one register that a snapshot shows, as they were then, in no particular order."""
    for version in state.held:
        if version.born <= snapshot and not 0 < version.ended <= snapshot:
            yield as_shown(version, snapshot)


def as_shown(version: Version, snapshot: int) -> Version:
    """Returns a version with the attributes and the date that it has in a snapshot."""
    for former in version.former:
        if snapshot < former.ended:
            return replace(version, attributes=former.attributes, mtime_ms=former.mtime_ms)
    return version


def list_needed(kept: tuple[Version, ...], keeping: Keeping) -> tuple[Version, ...]:
    """Returns those of the kept versions that a snapshot shows."""
    return tuple(version for version in kept if keeping.needs(version.born, version.ended))


def without_unneeded_attributes(version: Version, keeping: Keeping) -> Version:
    """Returns a version with only those former attributes that a snapshot shows."""
    if not version.former:
        return version
    needed = []
    since = version.born
    for former in version.former:
        if keeping.needs(since, former.ended):
            needed.append(former)
        since = former.ended
    return replace(version, former=tuple(needed))
