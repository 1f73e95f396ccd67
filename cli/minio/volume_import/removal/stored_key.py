"""Compares and copies the versions of one key."""

import hashlib
from collections.abc import Sequence
from contextlib import aclosing, suppress
from functools import partial

import attrs
import trio
import xxhash
from msgspec.structs import replace

from cli.minio.volume_import.removal.matching import VersionPair, pair_versions
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_import.running_etag import RunningETag
from cli.minio.volume_reader.base import VolumeKey
from cli.minio.volume_reader.versions import VolumeVersion
from cluster.base.clock import Ballot
from cluster.base.errors import (
    CorruptError,
    NotFoundError,
    NotImportedError,
    SupersededError,
    UnavailableError,
)
from cluster.base.ids import data_id_hlc
from cluster.base.path_sizes import INLINE_LIMIT
from cluster.healing.settings import healing_ref
from cluster.metadata.register_client import RegisterRef
from cluster.objects.listing import list_key_versions
from cluster.objects.model import NULL_VERSION, BodySummary, Bucket, Object, PutRequest, Reader
from cluster.objects.read.source import ObjectSource, body_source
from cluster.objects.spill.registers import change_version, locate_version
from cluster.objects.write.moved_shards import require_in_place
from cluster.objects.write.refused import CommitWatch, give_up_body
from cluster.objects.write.sharded_put import note_commit, store_shards
from cluster.register.age_rule import MAX_PUT_MS
from cluster.register.eras import ANY_EPOCH
from cluster.register.external import AdoptData
from cluster.register.keys import MAX_OBJECT_KEY
from cluster.register.mutations import find_version
from cluster.register.records import PARTS_IN_RECORD, BodyId, BodyRef, Part, Version, make_part_list
from cluster.register.spill import MOST_VERSIONS
from cluster.register.tiering import LocalData
from ext.remotes.listing import ListedVersion
from s3.ops.objects import read_body

_PAGE_VERSIONS = 10_000


@attrs.frozen
class StoredKey:
    """A key of the volume, and its versions in the store. The methods raise ClusterError."""

    _run: ImportRun
    _bucket: Bucket | None
    _key: bytes
    pairs: Sequence[VersionPair]
    is_stranded: bool  # an external version has no original that can be read now

    @classmethod
    async def read(cls, run: ImportRun, volume_key: VolumeKey) -> StoredKey:
        """Looks the key up in the store."""
        bucket = await run.find_bucket(volume_key.bucket)
        key = volume_key.key.encode()
        stored: list[Version] = []
        while bucket is not None and len(key) <= MAX_OBJECT_KEY:
            behind = stored[-1].order if stored else None
            # Through the store, this would count as a waiting client, and the move would yield to itself.
            context = run.node.store.context
            unfenced = replace(bucket, epoch=ANY_EPOCH)
            page = await list_key_versions(context, unfenced, key, behind, _PAGE_VERSIONS)
            stored += page
            if len(page) < _PAGE_VERSIONS:
                break
        pairs = pair_versions(volume_key.history, stored[::-1])
        external = sum(version.external is not None and not version.is_gap for version in stored)
        paired = sum(version is not None and version.external is not None for _, version in pairs)
        return cls(run, bucket, key, pairs, external > paired)

    async def has_all_versions(self) -> bool:
        """Returns whether each version on the volume is external, or has a verified copy. Raises as `verify` does."""
        has_all = bool(self.pairs)
        for original, stored in self.pairs:
            if stored is None:
                has_all = False
            elif stored.external is None:
                has_all &= await self.verify(original, stored)
        return has_all

    async def verify(self, original: ListedVersion, copy: Version) -> bool:
        """Reads a version that the drives have, and returns whether it is known to have the data of its original.

        If the original cannot be read, the data must yield the ETag that MinIO has recorded. The result is also False
        if a client has just deleted the copy. Raises CorruptError if it is damaged, or differs from its original.
        """
        if copy.delete_marker:
            return True
        with suppress(NotFoundError, SupersededError):
            if isinstance(original, VolumeVersion):
                with suppress(NotImportedError):
                    wanted = await _digest(self._run.data.read(original))
                    stored = await self._find(copy)
                    actual = await _digest(await stored.open(0, copy.size))
                    if actual != wanted:
                        raise CorruptError("it has other data than its original")
                    return True
            return copy.size == original.size and await self._yields_etag(copy, original.etag)
        return False

    async def _find(self, copy: Version) -> Object:
        """Raises NotFoundError or SupersededError if the store no longer has the version."""
        assert self._bucket is not None
        stored = await self._run.node.store.get(
            self._bucket, self._key, copy.version_id or NULL_VERSION
        )
        if stored.version.version_ballot != copy.version_ballot:
            raise SupersededError
        return stored

    async def _yields_etag(self, copy: Version, etag: str) -> bool:
        stored = await self._find(copy)
        sizes = [part.size for part in await stored.parts()] if copy.upload_id else [copy.size]
        running = RunningETag(sizes)
        async with aclosing(await stored.open(0, copy.size)) as reader:
            while buffers := await reader.next():
                for buffer in buffers:
                    await trio.to_thread.run_sync(running.update, buffer)
        return running.confirms(etag)

    async def copy(self, original: ListedVersion, version: Version) -> None:
        """Returns once an external version has its data durably on the drives, or no longer exists.

        Raises NotImportedError if the original is damaged.
        """
        assert isinstance(original, VolumeVersion)
        data = self._run.data
        with suppress(NotImportedError):
            return await self._copy_from(data.read(original), version)
        return await self._copy_from(await data.read_carefully(original), version)

    async def _copy_from(self, reader: Reader, version: Version) -> None:
        assert self._bucket is not None
        assert version.external is not None
        context = self._run.node.store.context
        watch = CommitWatch()
        own = context.key_ref(self._bucket, self._key)
        begun = context.layout()
        ref = healing_ref(own.row)
        first_id = context.draw_data_id()
        members = context.registers.members_for(ref)
        parts = list[Part]()
        members.require_free_space()
        # The bodies of a register must fit into one message, and it may have thousands of versions.
        is_inline = version.size <= INLINE_LIMIT and len(self.pairs) <= MOST_VERSIONS
        try:
            async with aclosing(reader):
                if is_inline and members.takes_inline and version.upload_id is None:
                    data = await read_body(reader, version.size)
                    body = BodyRef(BodyId(first_id), len(data), xxhash.xxh3_128_digest(data))
                    local = LocalData(body)
                    bodies = {body.id: data}
                else:
                    for size in version.external.part_sizes or [version.size]:
                        source = _PartSource(ObjectSource(None, reader), size)
                        await self._add_part(ref, source, parts)
                    context.clock.advance_past(version.version_ballot)
                    local, bodies = _describe_parts(parts, context.clock.tick())
            until_ms = data_id_hlc(first_id) + MAX_PUT_MS
            mutation = AdoptData(
                version_ballot=version.version_ballot, local=local, until_ms=until_ms
            )
            commit = partial(
                change_version,
                context.registers,
                ref,
                version.version_id,
                mutation,
                (),
                bodies=bodies,
                revise=partial(require_in_place, context, ref.row, begun, parts),
            )
            with watch:
                done = watch.note(await commit())
        finally:
            for part in parts:
                if watch.may_have_written:
                    note_commit(context, ref, part)
                else:
                    give_up_body(context, ref, part)
        if not done.wrote:
            _, state = await locate_version(context.registers, ref, version.version_id)
            current = find_version(state, version.version_id)
            if current and current.external:
                raise UnavailableError("the copy took too long to be committed")

    async def _add_part(self, ref: RegisterRef, source: _PartSource, parts: list[Part]) -> None:
        """Stores the next part durably, and reads it back."""
        context = self._run.node.store.context
        md5 = hashlib.md5(usedforsecurity=False)
        written = xxhash.xxh3_128()
        request = PutRequest(
            source=source,
            digests=[md5, written],
            summarize=lambda _: BodySummary(etag=md5.hexdigest(), attributes=b""),
        )
        part, _ = await store_shards(context, ref, request, bytearray(), len(parts) + 1)
        parts.append(part)
        stored = await body_source(context, ref, part)
        digest = await _digest(stored.reader)
        if (part.size, digest) != (source.size_hint, written.digest()):
            raise CorruptError("a drive has returned other data than was written")


@attrs.define
class _PartSource:
    """A Source over the next `size_hint` bytes of another."""

    _whole: ObjectSource
    size_hint: int
    _taken: int = 0

    async def readinto(self, buffer: memoryview) -> int:
        left = self.size_hint - self._taken
        count = await self._whole.readinto(buffer[:left]) if left else 0
        self._taken += count
        return count


def _describe_parts(parts: Sequence[Part], intro: Ballot) -> tuple[LocalData, dict[BodyId, bytes]]:
    listed = tuple(replace(part, intro=intro) for part in parts)
    if len(listed) <= PARTS_IN_RECORD:
        return LocalData(parts=listed), {}
    body, bodies = make_part_list(listed)
    return LocalData(body), bodies


async def _digest(reader: Reader) -> bytes:
    digest = xxhash.xxh3_128()
    async with aclosing(reader):
        while buffers := await reader.next():
            for buffer in buffers:
                digest.update(buffer)
    return digest.digest()
