"""What a migration must know if its target has imported the source in place (ADR 117).

Both stores then have a history of their own, and whatever the target lacks may have been deleted there. Such a
migration, a *catch-up*, therefore only fills gaps, and adds each version that MinIO has stored since the import once.

The end of the command may hide the outcome of a write. So each is noted twice: durably before it can take effect, and
after it has succeeded. If only the first note exists and the target lacks the version, the operator has to decide.
Each volume has a copy of these lists, because the loss of an entry would bring back what a client has deleted.
"""

import hashlib
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Literal

import attrs
import msgspec
import trio

from cluster.objects.model import NULL
from ext.remotes.listing import ListedVersion
from s3.remote import RemoteError

IMPORT_QUERY = "storectl-import"  # the sub-resource of the service that returns an ImportedVolume
ADDED_FILE = "added-from-minio"
_BEGUN_FILE = "begun-from-minio"  # a second entry for the same write withdraws the first
_DIGEST_BYTES = 16
_SKEW_MS = 5000  # between MinIO and this command

BeforeCommit = Callable[[], Awaitable[None]]  # is awaited just before a write can take effect


class ImportedVolume(msgspec.Struct, frozen=True, kw_only=True):
    """The import that a node has made in place. A caller who is no administrator learns only the ids.

    Attributes:
        deployment_id: That of MinIO, or "" if it is unknown.
        later_deployment_id: That of a MinIO which has formatted the volumes anew after the move, or "".
        imported_ms: The wall time of the import.
        buckets: The names of the buckets that were imported, also of those that have been deleted since.
        accepted_gaps: How many identities and settings the import has left out.
        homes: The directory of the store in each volume, as the node sees it.
    """

    deployment_id: str
    later_deployment_id: str = ""
    imported_ms: int = 0
    buckets: frozenset[str] = frozenset()
    accepted_gaps: int = 0
    homes: tuple[str, ...] = ()


@attrs.define
class CatchUp:
    """The import, and what earlier catch-ups have added, which is not added again if a client has deleted it.

    It takes about 100 bytes of memory for each such version. Unless it `may_add`, it has found no place for that list,
    and only fills gaps.
    """

    volume: ImportedVolume
    may_add: bool
    _added: set[bytes] = attrs.field(factory=set)
    _files: Sequence[BinaryIO] = ()
    # The writes of earlier runs with unknown outcomes.
    _doubtful: set[bytes] = attrs.field(factory=set)
    _begun: set[bytes] = attrs.field(factory=set)  # those of this run
    _begun_files: Sequence[BinaryIO] = ()
    _begun_paths: Sequence[Path] = ()

    def period_ms(self, now: float) -> range:
        """Returns the times of the versions that MinIO has stored since the import. `now` is in seconds since 1970.

        A time in the future is from a wrong clock, and does not show that the version is new.
        """
        return range(self.volume.imported_ms + 1, int(now * 1000) + _SKEW_MS)

    def was_added(self, bucket: str, key: str = "", version: ListedVersion | None = None) -> bool:
        """Returns whether a catch-up has added a version or, if no key is given, the bucket itself."""
        return _digest(bucket, key, version) in self._added

    def note_added(self, bucket: str, key: str = "", version: ListedVersion | None = None) -> None:
        """Records that the target has a version or, if no key is given, the bucket itself. Raises OSError."""
        digest = _digest(bucket, key, version)
        self._note(digest)
        self._begun.discard(digest)

    def explain_doubt(
        self, bucket: str, key: str = "", version: ListedVersion | None = None
    ) -> str:
        """Returns the finding for an absent version or bucket that an earlier run may have added, or ""."""
        if _digest(bucket, key, version) not in self._doubtful:
            return ""
        paths = " ".join(map(str, self._begun_paths))
        return (
            "An interrupted run may have added this, and a client may have deleted it since, so it is left out. To add "
            f"all that is listed here, remove {paths}, and run the command again."
        )

    @contextmanager
    def adding(
        self, bucket: str, key: str = "", version: ListedVersion | None = None
    ) -> Iterator[BeforeCommit]:
        """Encloses the write of a version or a bucket, and notes it unless it is known to fail. Raises OSError."""
        digest = _digest(bucket, key, version)

        async def note_begun() -> None:
            if not self._begun_files or digest in self._begun or digest in self._doubtful:
                return
            self._toggle_begun(digest)
            try:
                for file in self._begun_files:
                    await trio.to_thread.run_sync(os.fsync, file.fileno())
                await trio.lowlevel.checkpoint_if_cancelled()
            except BaseException:
                self._toggle_begun(digest)
                raise

        try:
            yield note_begun
        except RemoteError as error:
            if digest in self._begun and not error.is_transient:
                self._toggle_begun(digest)
            raise
        self.note_added(bucket, key, version)

    def was_held(self, bucket: str, key: str, version: ListedVersion) -> bool:
        """Returns whether the target had the key after MinIO stored this version, so that only a deletion removes it.

        The result is False once the operator has been advised to delete the key in order to get this version.
        """
        is_held = _digest_event("held", bucket, key, version) in self._added
        return is_held and _digest_event("offered", bucket, key, version) not in self._added

    def note_offered(self, bucket: str, key: str, version: ListedVersion) -> None:
        """Records that a deletion of the key asks for this version. Raises OSError."""
        self._note(_digest_event("offered", bucket, key, version))

    def _note(self, digest: bytes) -> None:
        if self._files and digest not in self._added:
            for file in self._files:
                file.write(digest)
            self._added.add(digest)

    def _toggle_begun(self, digest: bytes) -> None:
        for file in self._begun_files:
            file.write(digest)
        self._begun ^= {digest}


@contextmanager
def open_catch_up(
    volume: ImportedVolume, homes: Sequence[Path], *, is_dry_run: bool
) -> Iterator[CatchUp]:
    """Reads the union of the lists of additions in `homes`, and syncs them in the end. It blocks. Raises OSError."""
    added_paths = [home / ADDED_FILE for home in homes]
    begun_paths = [home / _BEGUN_FILE for home in homes]
    added: set[bytes] = set()
    for path in added_paths:
        added.update(_read_list(path))
    begun: set[bytes] = set()
    for path in begun_paths:
        begun.update(_read_begun(path))
    catch_up = CatchUp(
        volume, may_add=bool(homes), added=added, doubtful=begun - added, begun_paths=begun_paths
    )
    if is_dry_run:
        yield catch_up
        return
    with ExitStack() as stack:
        files = [stack.enter_context(_open_list(path)) for path in added_paths]
        begun_files = [stack.enter_context(_open_list(path)) for path in begun_paths]
        yield attrs.evolve(catch_up, files=files, begun_files=begun_files)


def note_held(homes: Sequence[str], versions: Sequence[tuple[str, str, ListedVersion]]) -> None:
    """Records for `CatchUp.was_held` that the target has these buckets and keys. It blocks.

    Raises OSError only if all volumes fail, so that one bad disk does not prevent the start of the node.
    """
    errors = []
    for home in homes:
        try:
            with _open_list(Path(home, ADDED_FILE)) as file:
                for bucket, key, version in versions:
                    file.write(_digest_event("held", bucket, key, version))
        except OSError as error:
            errors.append(error)
    if len(errors) == len(homes):
        raise errors[0]


def _read_begun(path: Path) -> set[bytes]:
    """Returns the entries of a list of begun writes that were not withdrawn."""
    begun: set[bytes] = set()
    for digest in _read_list(path):
        begun ^= {digest}
    return begun


def _read_list(path: Path) -> Iterator[bytes]:
    """Yields the entries of a list, which need not exist."""
    content = b""
    with suppress(FileNotFoundError):
        content = path.read_bytes()
    length = len(content) - len(content) % _DIGEST_BYTES  # a full disk may have cut the last entry
    for offset in range(0, length, _DIGEST_BYTES):
        yield content[offset : offset + _DIGEST_BYTES]


@contextmanager
def _open_list(path: Path) -> Iterator[BinaryIO]:
    """Opens a list for appending behind its last whole entry, and syncs it in the end."""
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW
    with os.fdopen(os.open(path, flags, 0o644), "ab", buffering=0) as file:
        size = os.fstat(file.fileno()).st_size
        file.truncate(size - size % _DIGEST_BYTES)
        if not size:
            owner = path.parent.stat()
            with suppress(PermissionError):  # the node must be able to append to a list of root
                os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
        try:
            yield file
        finally:
            os.fsync(file.fileno())


def _digest(bucket: str, key: str, version: ListedVersion | None) -> bytes:
    """Returns the entry that stands for an added version or bucket in the list of additions."""
    fields: list[object] = [bucket, key]
    if version is not None:
        fields += [version.version_id or NULL, version.second, version.size, version.etag]
    return _hash(fields)


def _digest_event(
    event: Literal["held", "offered"], bucket: str, key: str, version: ListedVersion
) -> bytes:
    """Returns the entry that stands for an event of a version in the list of additions.

    It leaves out the size and the ETag, which the node cannot read from all of MinIO's files.
    """
    return _hash([bucket, key, event, version.second])


def _hash(fields: Sequence[object]) -> bytes:
    return hashlib.blake2b(msgspec.json.encode(fields), digest_size=_DIGEST_BYTES).digest()
