"""A local version that is to be replicated: its plaintext, its headers, and the record of its replicas."""

import base64
import hashlib
import re
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import attrs
import trio
from msgspec.structs import replace

from cluster.objects.model import NULL_VERSION, Bucket, Cause, Object, Reader, Version
from cluster.objects.store import ObjectStore
from cluster.register.changes import NO_CAUSE
from ext.replication.bandwidth import Bandwidth
from s3.buckets.replication import ReplicationRule, replica_state
from s3.delegation import copy_next
from s3.encryption.kms import CONTEXT, DEFAULT_KEY, KEY_ID
from s3.encryption.segments import KMS
from s3.objects.encrypted import decrypted, digest_cipher, part_etag
from s3.objects.etags import codec_to_read
from s3.objects.lock import lock_headers
from s3.objects.metadata import (
    ENCRYPTION,
    ObjectMeta,
    ReplicaState,
    decode,
    decrypt_checksum,
    encode,
    response_headers,
)
from s3.objects.tags import tagging_header
from s3.protocol.messages import Headers
from s3.request import Context

NO_HEADERS = Headers(())
_MD5 = re.compile(r"[0-9a-f]{32}")
_CLOSE_SECONDS = 5.0


@attrs.frozen
class ObjectRange:
    """A range of an object that travels in one request. `md5` is hexadecimal, or empty if it is not known."""

    number: int
    start: int
    stop: int
    md5: str


@attrs.define
class SourceVersion:
    """A version with the rule that sends it to one destination bucket.

    Its coroutines raise ClusterError or S3Error if the version cannot be read, and NotFoundError if it is gone.
    """

    context: Context
    _store: ObjectStore
    bucket: Bucket
    key: bytes
    version: Version
    meta: ObjectMeta
    rule: ReplicationRule
    destination_id: bytes
    state: ReplicaState = attrs.field(init=False)  # as recorded, or as learned since
    _plain: Object | None = attrs.field(default=None, init=False)

    @state.default
    def _recorded_state(self) -> ReplicaState:
        return replica_state(self.meta, self.destination_id) or ReplicaState(self.destination_id)

    async def record(self, state: ReplicaState, cause: Cause = NO_CAUSE) -> None:
        """Stores the state of its replica durably."""

        def with_state(meta: ObjectMeta) -> ObjectMeta:
            others = (
                replica for replica in meta.replicas if replica.destination != self.destination_id
            )
            return replace(meta, replicas=(*others, state))

        self.state = state
        if state != replica_state(self.meta, self.destination_id):
            await self._store.annotate(
                self.bucket,
                self.key,
                self.version.order,
                lambda attributes: encode(with_state(decode(attributes))),
                cause,
            )
            self.meta = with_state(self.meta)

    async def etag(self) -> str:
        """Returns the ETag that clients see."""
        codec = await codec_to_read(self.context, self.bucket, [self.version.etag])
        return codec.for_client(self.key, self.version.etag)

    async def checksum(self) -> str:
        """Returns the value of its additional checksum, or "" if it has none."""
        cipher = await digest_cipher(self.context, self.meta.encryption, NO_HEADERS)
        meta = decrypt_checksum(self.meta, cipher) if self.meta.encryption.algorithm else self.meta
        return meta.checksum_value

    def object_headers(self) -> dict[str, str]:
        """Returns the headers that give a new object its metadata, its storage class and its encryption."""
        encryption = self.meta.encryption
        pairs = response_headers(self.meta, {})
        # The name of a tier means nothing to another server.
        own_class = self.meta.storage_class if self.version.tiered is None else ""
        if storage_class := self.rule.storage_class or own_class:
            pairs.append((b"x-amz-storage-class", storage_class.encode()))
        if encryption.algorithm:
            pairs.append((ENCRYPTION, encryption.algorithm.encode()))
        key_id = self.rule.kms_key or encryption.master
        if encryption.algorithm == KMS and key_id != DEFAULT_KEY:
            pairs.append((KEY_ID, key_id.encode()))
        if encryption.context:
            pairs.append((CONTEXT, base64.b64encode(encryption.context)))
        return {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in pairs}

    def attribute_headers(self, *, with_retention: bool = True) -> dict[str, str]:
        """Returns the headers with its tags, its retention and its legal hold."""
        lock = self.meta.lock if with_retention else replace(self.meta.lock, mode="")
        headers = {name.decode(): value.decode() for name, value in lock_headers(lock)}
        if self.meta.tags:
            headers["x-amz-tagging"] = tagging_header(self.meta.tags)
        return headers

    async def pieces(self) -> list[ObjectRange]:
        """Returns its parts, or one piece if it was not uploaded in parts."""
        plain = await self._open()
        hides_md5 = self.meta.encryption.algorithm == KMS
        if self.version.upload_id is None:
            etag = plain.version.etag  # if it was imported, it can be anything
            is_md5 = not (hides_md5 or self.version.is_imported) and _MD5.fullmatch(etag)
            return [ObjectRange(1, 0, plain.version.size, etag if is_md5 else "")]
        cipher = await digest_cipher(self.context, self.meta.encryption, NO_HEADERS)
        parts = await plain.parts()
        return [
            ObjectRange(
                part.number, stop - part.size, stop, "" if hides_md5 else part_etag(cipher, part)
            )
            for part, stop in zip(parts, parts.offsets[1:], strict=True)
        ]

    async def md5_of(self, piece: ObjectRange) -> str:
        """Returns the MD5 of a piece, for which it may have to read it."""
        if piece.md5:
            return piece.md5
        digest = hashlib.md5(usedforsecurity=False)
        async with self.read(piece, Bandwidth()) as body:
            async for data in body:
                await self.context.offload(partial(digest.update, data))
        return digest.hexdigest()

    @asynccontextmanager
    async def read(
        self, piece: ObjectRange, limit: Bandwidth
    ) -> AsyncIterator[AsyncIterable[bytes]]:
        """Provides the plaintext of a piece, no faster than the limit allows."""
        plain = await self._open()
        reader = await plain.open(piece.start, piece.stop)
        try:
            yield _Plaintext(reader, limit)
        finally:
            with trio.move_on_after(_CLOSE_SECONDS, shield=True):
                await reader.aclose()

    async def _open(self) -> Object:
        if self._plain is None:
            version_id = self.version.version_id or NULL_VERSION
            stored = await self.context.objects.get(self.bucket, self.key, version_id)
            self._plain = await decrypted(self.context, self.bucket, self.key, stored, NO_HEADERS)
        return self._plain


@attrs.frozen
class _Plaintext:
    """An asynchronous iterator over the bytes of a reader, which holds none of the store's buffers while it waits."""

    _reader: Reader
    _limit: Bandwidth

    def __aiter__(self) -> _Plaintext:
        return self

    async def __anext__(self) -> bytes:
        data = await copy_next(self._reader, self._limit.portion)
        if not data:
            raise StopAsyncIteration
        await self._limit.spend(len(data))
        return data
