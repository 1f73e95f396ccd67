"""What MinIO's two ways of storing objects have in common."""

import abc
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

import attrs

from cli.migrate.report import Finding
from cli.minio.volume_reader.files import FileKind, KeyRange, TreeEntry, scan_drives, walk_drives
from cli.minio.volume_reader.gaps import GAP_SPECIAL, GapError
from cli.minio.volume_reader.versions import UnreadableVersion
from cluster.base.errors import ConfigError
from ext.remotes.listing import ListedVersion

_BUCKET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{1,61}[A-Za-z0-9]")


@attrs.define
class VolumeKey:
    """A key with the versions that can be read, oldest first, and findings about the others.

    `unreadable_ns` is the time of the newest of those others, if it is known. `history` has both kinds.
    """

    bucket: str
    key: str
    versions: list[ListedVersion] = attrs.field(factory=list)
    findings: list[Finding] = attrs.field(factory=list)
    unreadable_ns: int = 0
    history: list[ListedVersion] = attrs.field(factory=list)

    def add(self, version: ListedVersion) -> None:
        """Adds the next version, or a finding for it."""
        if isinstance(version, UnreadableVersion):
            self.report(version.reason, version.version_id)
            if version.reason == GAP_SPECIAL:  # it would be found for any key below a link
                return
        else:
            self.versions.append(version)
        self.history.append(version)

    def report(self, reason: str, version_id: str = "", *, is_loss: bool = True) -> VolumeKey:
        """Adds a finding, and returns the key."""
        shown = "" if version_id == "null" else version_id
        self.findings.append(
            Finding(
                is_loss=is_loss, reason=reason, bucket=self.bucket, key=self.key, version_id=shown
            )
        )
        return self


@attrs.frozen
class ErasureSet:
    """The drives that were found of a set of `size`, with their positions. MinIO was still filling `healing`."""

    size: int
    drives: Mapping[Path, int]
    healing: Collection[Path] = ()

    def may_have(self, holders: Collection[Path]) -> bool:
        """Returns whether a majority may have something, given the drives that have it or have failed to answer.

        MinIO acknowledges a write or a deletion only if a majority has it. Anything else is a leftover.
        """
        lacking = [
            drive for drive in self.drives if drive not in holders and drive not in self.healing
        ]
        return 2 * len(lacking) < self.size

    def is_half_among(self, drives: Collection[Path]) -> bool:
        """Returns whether at least half of the set's drives are among these."""
        return 2 * len(self.drives.keys() & drives) >= self.size


@attrs.frozen
class Volume(abc.ABC):
    """The drives of one MinIO deployment. All methods block, and no file stays open between them."""

    sets: Sequence[ErasureSet]

    @property
    def drives(self) -> list[Path]:
        """The drives that were found."""
        return [drive for erasure_set in self.sets for drive in erasure_set.drives]

    def bucket_names(self) -> list[str]:
        """Returns the names of the buckets, including those that are links. Raises ConfigError."""
        names = set()
        for entry in scan_drives(self.drives, ""):
            if not entry.path:
                raise ConfigError(f"{entry.drives[0]}: {entry.gap}")
            # Half of a set is enough to read objects from.
            is_held = self._may_have(entry.drives) or any(
                erasure_set.is_half_among(entry.drives) for erasure_set in self.sets
            )
            if is_held and entry.kind is not FileKind.FILE and _BUCKET.fullmatch(entry.path):
                names.add(entry.path)
        return sorted(names)

    def walk(self, bucket: str, keys: KeyRange | None = None) -> Iterator[VolumeKey]:
        """Yields the keys in order. `bucket` can also be a directory of MinIO's own objects."""
        keys = keys or KeyRange()
        if keys.prefix.endswith("/") and keys.start <= keys.prefix:
            volume_key = self.find(bucket, keys.prefix)
            if volume_key.history:
                yield volume_key
        for entry in walk_drives(self.drives, bucket, keys):
            if entry.kind is not FileKind.UNREADABLE:
                volume_key = self._interpret(bucket, entry)
                if volume_key.versions or volume_key.findings:
                    yield volume_key
            elif self._may_have(entry.drives):
                yield VolumeKey(bucket, entry.path).report(entry.gap)

    @abc.abstractmethod
    def find(self, bucket: str, key: str) -> VolumeKey:
        """Returns one key, which has neither versions nor findings if it does not exist."""

    @abc.abstractmethod
    def read_own(self, path: str) -> bytes | None:
        """Returns one of MinIO's own objects, or None if it does not exist. Raises GapError."""

    @abc.abstractmethod
    def _interpret(self, bucket: str, entry: TreeEntry) -> VolumeKey:
        """Returns the key for which a file or a directory stands."""

    def _may_have(self, holders: Collection[Path]) -> bool:
        return any(erasure_set.may_have(holders) for erasure_set in self.sets)


def require_no_loss(volume_key: VolumeKey) -> None:
    """Raises GapError if a version of the key cannot be read."""
    for finding in volume_key.findings:
        if finding.is_loss:
            raise GapError(finding.reason)
