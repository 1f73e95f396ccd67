"""Moves the data from MinIO's files to the drives, version by version: copy, sync, read back, commit, unlink.

The files that are left are all the progress there is, so the move needs no position, and can be repeated at any point.
"""

from collections import Counter
from contextlib import suppress
from functools import partial

import attrs
import trio

from cli.migrate.report import Finding, MigrationReport
from cli.minio.volume_import.changes import count_external
from cli.minio.volume_import.originals import position_behind
from cli.minio.volume_import.reading import MINIO_BLOCK_BYTES, STRANDED
from cli.minio.volume_import.removal import unlinking
from cli.minio.volume_import.removal.matching import directory_of
from cli.minio.volume_import.removal.space import KEYS_AT_ONCE
from cli.minio.volume_import.removal.stored_key import StoredKey
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_reader.base import VolumeKey
from cli.minio.volume_reader.file_mode import FileVolume
from cluster.base.errors import ClusterError, NotImportedError, StorageFullError, UnavailableError
from cluster.base.supervision import run_for_each
from cluster.objects.import_state import ImportPhase
from cluster.objects.model import Version
from ext.remotes.listing import ListedVersion

_MEASURED_SECONDS = 3.0  # after which the drives know of the space that was freed
_NO_SPACE = (
    "There is no space for a second copy of this version. Free some, or download the version, delete it, and upload "
    "it when the move has ended."
)
_UNSURVEYED = (
    "The store lacks a version of this key, whose file has changed since the removal was confirmed. Run `storectl node "
    "remove-minio-files` again."
)


async def copy_data(run: ImportRun) -> None:
    """Copies all data but removes nothing, and enters the phase RESTING. Raises ClusterError."""
    mover = _Mover(run)
    _, free_at_start = await run.measure_space()
    async for batch in run.walk(run.state.position):
        _, free = await run.measure_space()
        # Small versions take more than their size, and clients need space, too.
        if free < free_at_start // 4:
            break
        try:
            await run_for_each(batch, mover.copy_key, KEYS_AT_ONCE)
        except StorageFullError:
            break
        await run.advance(position=position_behind(batch, run.state.position))
    external = await count_external(run, MigrationReport())
    await run.save(phase=ImportPhase.RESTING, is_copied=external == 0)


async def move_data(run: ImportRun) -> MigrationReport:
    """Enters the phase CLEARING, or else reports what is left. Raises ClusterError, and OSError if a file stays."""
    # The keys that need no copy go first, because the survey has counted on their space from the start.
    mover = _Mover(run)
    async for batch in run.walk():
        await run_for_each(batch, mover.clear_key, KEYS_AT_ONCE)
    mover = _Mover(run, has_moved=mover.has_moved)
    while True:
        async for batch in run.walk():
            await run_for_each(batch, mover.move_key, KEYS_AT_ONCE)
        await mover.move_stranded()
        if mover.left.is_complete:
            break
        if not mover.has_moved:
            return mover.left
        await trio.sleep(_MEASURED_SECONDS)
        mover = _Mover(run)
    # Only the end waits for a disk, because the move may free the space that returns its drive to service.
    if absence := await run.describe_absent_disk():
        raise UnavailableError(absence)
    # No record may be left behind, whatever the walk has missed.
    if not run.state.is_copied:
        external = await count_external(run, mover.left)
        if external > run.state.accepted_stranded:
            return mover.left
    await run.originals.run(partial(unlinking.remove_empty_buckets, run.originals.volume))
    await run.save(phase=ImportPhase.CLEARING, is_copied=True)
    return MigrationReport()


@attrs.define
class _Mover:
    """One pass over the volume. `left` has the keys whose files must stay."""

    _run: ImportRun
    left: MigrationReport = attrs.field(factory=MigrationReport)
    has_moved: bool = False
    _large: trio.Lock = attrs.field(factory=trio.Lock)  # only one spare copy needs space
    _stranded: list[VolumeKey] = attrs.field(factory=list)  # at most as many as were accepted

    async def copy_key(self, volume_key: VolumeKey) -> None:
        key = await StoredKey.read(self._run, volume_key)
        for original, stored in key.pairs:
            if stored is not None and stored.external is not None:
                with suppress(NotImportedError):  # it stays external, and the removal reports it
                    await self._copy(key, original, stored)

    async def clear_key(self, volume_key: VolumeKey) -> None:
        """Removes the files of a key if none of its versions has to be copied."""
        with suppress(ClusterError):  # the next pass reports it
            key = await StoredKey.read(self._run, volume_key)
            if not any(pair.is_external for pair in key.pairs):
                await self.move_key(volume_key)

    async def move_stranded(self) -> None:
        """Moves the keys that `move_key` has put off, unless more versions are stranded than the operator accepted."""
        run = self._run
        report = MigrationReport()
        if not self._stranded:
            return
        count = await count_external(run, report, only_stranded=True)
        for volume_key in self._stranded:
            if count <= run.state.accepted_stranded:
                await self.move_key(volume_key, may_be_stranded=True)
            else:
                self._leave(volume_key, STRANDED)

    async def move_key(self, volume_key: VolumeKey, *, may_be_stranded: bool = False) -> None:
        run = self._run
        if not volume_key.history and isinstance(run.originals.volume, FileVolume):
            return  # it is a link, or has no valid name
        try:
            reason = await self._move_versions(volume_key, may_be_stranded=may_be_stranded)
        except StorageFullError:
            reason = _NO_SPACE
        except NotImportedError as error:
            reason = f"{error} To do without it, delete it."
        except ClusterError as error:
            reason = f"This key could not be moved: {error}."
        if reason == STRANDED and len(self._stranded) < run.state.accepted_stranded:
            self._stranded.append(volume_key)
        elif reason:
            self._leave(volume_key, reason)
        elif await run.originals.read(
            partial(unlinking.unlink_key, run.originals.volume, volume_key)
        ):
            self.has_moved = True
            await run.advance(moved_keys=run.state.moved_keys + 1)

    def _leave(self, volume_key: VolumeKey, reason: str) -> None:
        self.left.add(
            Finding(is_loss=True, reason=reason, bucket=volume_key.bucket, key=volume_key.key)
        )

    async def _move_versions(self, volume_key: VolumeKey, *, may_be_stranded: bool) -> str:
        """Returns why the key's files must stay, or an empty string."""
        originals = self._run.originals
        key = await StoredKey.read(self._run, volume_key)
        if key.is_stranded and not may_be_stranded:
            return STRANDED  # a drive may be missing, which would complete what is left
        if not await key.has_all_versions():
            changed_ms = await originals.read(
                partial(unlinking.find_change_ms, originals.volume, volume_key)
            )
            if changed_ms > self._run.state.surveyed_ms:
                return _UNSURVEYED
        # A version that was copied onto itself shares its directory. What needs no copy goes first, to make space.
        users = Counter(directory_of(original) for original, _ in key.pairs)
        for original, stored in sorted(key.pairs, key=lambda pair: pair.is_external):
            if stored is not None and stored.external is not None:
                await self._copy(key, original, stored)
            directory = directory_of(original)
            users[directory] -= 1
            if len(key.pairs) > 1 and directory and not users[directory]:
                await originals.read(
                    partial(unlinking.unlink_data, originals.volume, volume_key, directory)
                )
        return ""

    async def _copy(self, key: StoredKey, original: ListedVersion, stored: Version) -> None:
        if stored.size <= MINIO_BLOCK_BYTES:
            await key.copy(original, stored)
        else:
            async with self._large:
                await self._run.node.core.background.switch.wait_running()
                # A copy that fails in its last part would have taken the space of the clients.
                _, free = await self._run.measure_space()
                if stored.size > free:
                    raise StorageFullError(_NO_SPACE)
                await key.copy(original, stored)
        self.has_moved = True
