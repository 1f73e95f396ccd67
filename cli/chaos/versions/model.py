"""The sequential specification of one key in a versioned bucket, as the S3 API Reference describes it. Pure.

The state of a key is the list of its versions, newest first. An operation records a request and its response. Its
`apply` method yields the states that can result if it takes effect atomically in a given state.
"""

import enum
import math
from abc import ABC, abstractmethod
from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import Any, Literal, NamedTuple

import attrs

from cluster.objects.model import NULL, Versioning

MARKER = "marker"  # the content of a delete marker
Attribute = Literal["tags", "acl", "retention", "hold"]


class ModelVersion(NamedTuple):
    """One version. `content` identifies its bytes. `retention` is a GOVERNANCE-mode date that never passes."""

    version_id: str
    content: Hashable
    tags: str = ""
    acl: str = "private"
    retention: int = 0  # seconds since 1970; 0: none
    hold: bool = False


type State = tuple[ModelVersion, ...]
type Sighting = tuple[str, Mapping[str, Hashable]]  # a version id, and some of its fields


class Outcome(enum.StrEnum):
    """The outcome of an operation, as far as the client knows."""

    OK = "ok"  # it took effect once, between the request and the response
    REFUSED = "refused"  # a precondition or a lock refused it, at some moment in that interval
    UNKNOWN = "unknown"  # it may take effect at any time after the request, or never
    FAILED = "failed"  # it has no effect, and says nothing about the key


@attrs.define(kw_only=True, eq=False)
class KeyOperation(ABC):
    """An operation in a history. `start` and `end` may be in any unit; `end` matters only if it is definite."""

    start: float
    end: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN

    @property
    def is_definite(self) -> bool:
        """Whether every linearization of the history must include this operation."""
        return self.outcome in {Outcome.OK, Outcome.REFUSED}

    @abstractmethod
    def apply(self, state: State) -> Iterator[State]:
        """Yields the possible next states, or nothing if the recorded outcome is impossible in this state."""

    @abstractmethod
    def sightings(self) -> Iterator[Sighting]:
        """Yields the versions that this definite operation observed or created."""


@attrs.define(kw_only=True, eq=False)
class Put(KeyOperation):
    """PutObject, CopyObject, CompleteMultipartUpload; or, with MARKER as content, DeleteObject without a version id."""

    content: Hashable
    # The id of the new version. If that is unknown, the checker fills in the candidates.
    version_ids: Sequence[str] = ()
    if_absent: bool = False  # If-None-Match: *
    # The versioning states that the bucket may have been in.
    modes: frozenset[Versioning] = frozenset({Versioning.ENABLED})

    def apply(self, state: State) -> Iterator[State]:
        """See KeyOperation."""
        is_refused = self.if_absent and bool(state) and state[0].content != MARKER
        if is_refused != (self.outcome is Outcome.REFUSED):
            return
        if is_refused:
            yield state
            return
        for version_id in self.version_ids:
            new = ModelVersion(version_id, self.content)
            if version_id != NULL:
                if Versioning.ENABLED in self.modes and _find(state, version_id) is None:
                    yield (new, *state)
                continue
            rest = _without(state, NULL)
            if Versioning.SUSPENDED in self.modes:
                yield (new, *rest)
            if Versioning.UNVERSIONED in self.modes:
                yield rest if self.content == MARKER else (new, *rest)

    def sightings(self) -> Iterator[Sighting]:
        """See KeyOperation."""
        if len(self.version_ids) == 1:
            yield self.version_ids[0], {"content": self.content}


@attrs.define(kw_only=True, eq=False)
class Remove(KeyOperation):
    """DeleteObject with a version id, or one entry of DeleteObjects. It succeeds for a missing version, too."""

    version_id: str
    bypass: bool = False  # x-amz-bypass-governance-retention
    has_found: bool = False  # the response shows that the version existed

    def apply(self, state: State) -> Iterator[State]:
        """See KeyOperation."""
        version = _find(state, self.version_id)
        is_locked = version is not None and (
            version.hold or (version.retention > 0 and not self.bypass)
        )
        if self.outcome is Outcome.REFUSED:
            if is_locked:
                yield state
        elif not is_locked and (version is not None or not self.has_found):
            yield _without(state, self.version_id)

    def sightings(self) -> Iterator[Sighting]:
        """See KeyOperation."""
        if self.has_found or self.outcome is Outcome.REFUSED:
            yield self.version_id, {}


@attrs.define(kw_only=True, eq=False)
class Update(KeyOperation):
    """A change of a version's tags, ACL, retention or legal hold. If it finds no version, it is recorded as a Read."""

    attribute: Attribute
    value: Any
    # The id of the changed version. If that is unknown, the checker fills in the candidates.
    version_ids: Sequence[str]
    is_current: bool = False  # the request had no version id
    bypass: bool = False  # it may shorten a retention

    def apply(self, state: State) -> Iterator[State]:
        """See KeyOperation."""
        for index, version in enumerate(state[:1] if self.is_current else state):
            if version.version_id not in self.version_ids or version.content == MARKER:
                continue
            is_shorter = self.attribute == "retention" and self.value < version.retention
            is_refused = is_shorter and not self.bypass
            if is_refused == (self.outcome is Outcome.REFUSED):
                changed = (
                    version if is_refused else version._replace(**{self.attribute: self.value})
                )
                yield (*state[:index], changed, *state[index + 1 :])

    def sightings(self) -> Iterator[Sighting]:
        """See KeyOperation."""
        return ((version_id, {}) for version_id in self.version_ids)


@attrs.define(kw_only=True, eq=False)
class Read(KeyOperation):
    """Any request that shows one version, or that it is missing: GET, HEAD, the source of a copy, tags, ACL, lock."""

    version_id: str | None  # None: the current version
    found: Sighting | None = None

    def apply(self, state: State) -> Iterator[State]:
        """See KeyOperation."""
        current = state[0] if state else None
        version = current if self.version_id is None else _find(state, self.version_id)
        if self.found is None:
            if version is None:
                yield state
        elif _matches(version, self.found):
            yield state

    def sightings(self) -> Iterator[Sighting]:
        """See KeyOperation."""
        if self.found is not None:
            yield self.found


@attrs.define(kw_only=True, eq=False)
class ListedVersions(KeyOperation):
    """One page of ListObjectVersions. It must show the versions of the key as they were at one moment."""

    entries: Sequence[tuple[str, Hashable]] = ()  # version id and content, newest first
    after: str | None = None  # version-id-marker
    is_truncated: bool = False

    def apply(self, state: State) -> Iterator[State]:
        """See KeyOperation."""
        versions = [(version.version_id, version.content) for version in state]
        ids = [version.version_id for version in state]
        if self.after is None:
            first = 0
        elif self.after in ids:
            first = ids.index(self.after) + 1
        elif self.entries and self.entries[0] in versions:
            # Ids are opaque, so a marker that has been deleted has no position.
            first = versions.index(self.entries[0])
        else:
            first = len(versions)
        stop = first + len(self.entries) if self.is_truncated else None
        if versions[first:stop] == list(self.entries):
            yield state

    def sightings(self) -> Iterator[Sighting]:
        """See KeyOperation."""
        return ((version_id, {"content": content}) for version_id, content in self.entries)


def _find(state: State, version_id: str) -> ModelVersion | None:
    return next((version for version in state if version.version_id == version_id), None)


def _without(state: State, version_id: str) -> State:
    return tuple(version for version in state if version.version_id != version_id)


def _matches(version: ModelVersion | None, sighting: Sighting) -> bool:
    version_id, fields = sighting
    if version is None or version.version_id != version_id:
        return False
    return all(getattr(version, name) == value for name, value in fields.items())
