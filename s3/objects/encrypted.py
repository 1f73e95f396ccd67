"""Encrypts objects as they are written to the store, and decrypts them as they are read.

The operations see only plaintext, and the store sees only ciphertext.
"""

import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial

import attrs
from msgspec.structs import replace

from cluster.base.errors import CorruptError, DisabledError, NotFoundError
from cluster.base.fair_budget import MAX_WAIT_SECONDS, holding
from cluster.objects.model import (
    BodySummary,
    Bucket,
    Digest,
    Object,
    PartOutline,
    PutRequest,
    Reader,
    Source,
    Version,
)
from cluster.objects.part_index import MANY_PARTS, PartIndex, add_up_offsets
from s3.encryption.customer_keys import CustomerKey, customer_key, has_customer_key
from s3.encryption.digests import NO_CIPHER, DigestCipher
from s3.encryption.segments import (
    AES256,
    CUSTOMER,
    SEGMENT,
    DamagedError,
    Encryption,
    Region,
    Segment,
    decrypt,
    encrypt,
    find_segments,
    hidden_etag,
    part_key,
    stored_size,
    unwrap,
    wrap,
)
from s3.errors import S3Error
from s3.objects.etags import ETagCodec, cluster_codec, codec_to_read
from s3.objects.metadata import ENCRYPTION, ObjectMeta, decode, decode_part, encode
from s3.protocol.messages import Headers
from s3.request import Context

_FIRST_BUFFER_BYTES = 8 << 10
_BUFFER_GROWTH = 8
_NOTHING = memoryview(b"")
_NEEDS_BACKUP = (
    "The object was not stored, because it would be lost with the only copy of the master key. "
    "Run `storectl cluster backup FILE` on the node, and keep that file elsewhere."
)

# Adapts the BodySummary of the plaintext, given its size in bytes, to the encrypted object.
Finish = Callable[[BodySummary, int], BodySummary]


async def with_key(
    context: Context, meta: ObjectMeta, headers: Headers
) -> tuple[ObjectMeta, bytes]:
    """Generates the key of a new object, and returns the metadata with the wrapped key and the key itself.

    The key is empty if the object is not to be encrypted. Raises S3Error or UnavailableError.
    """
    algorithm = meta.encryption.algorithm
    keys = context.key_encryption_keys
    if not algorithm:
        return meta, b""
    if keys is None:
        raise S3Error("NotImplemented", "This server has no keys for encryption.")
    sent = customer_key(headers)
    chosen = meta.encryption
    if sent is None:
        if context.is_master_key_safe is not None and not await context.is_master_key_safe():
            raise S3Error("InvalidRequest", _NEEDS_BACKUP)
        with _kms_errors():
            name, wrapping_key = await keys.current(chosen.master)
    else:
        name = sent.md5
        wrapping_key = sent.key
    key = keys.draw(32)
    wrapped = wrap(wrapping_key, key, keys.draw(12), chosen.bound)
    return replace(meta, encryption=replace(chosen, key_encryption_key=name, wrapped=wrapped)), key


@contextmanager
def _kms_errors() -> Iterator[None]:
    """Translates the errors of named keys to S3's KMS errors."""
    try:
        yield
    except NotFoundError as error:
        raise S3Error("KMS.NotFoundException", f"Key '{error.name}' does not exist") from error
    except DisabledError as error:
        raise S3Error("KMS.DisabledException", str(error)) from error


async def _key_of(context: Context, encryption: Encryption, sent: CustomerKey | None) -> bytes:
    """Unwraps the key of an object. Raises S3Error, CorruptError or UnavailableError."""
    assert context.key_encryption_keys is not None
    if sent is not None:
        if sent.md5 != encryption.key_encryption_key:
            raise S3Error("AccessDenied", reason="the object is encrypted with another SSE-C key")
        wrapping_key = sent.key
    else:
        with _kms_errors():
            wrapping_key = await context.key_encryption_keys.find(
                encryption.key_encryption_key, encryption.master
            )
    try:
        return unwrap(wrapping_key, encryption.wrapped, encryption.bound)
    except DamagedError as error:
        raise CorruptError(str(error)) from error


def _sent_key(
    encryption: Encryption, headers: Headers, *, of_source: bool = False
) -> CustomerKey | None:
    """Parses the SSE-C key, which must be present if and only if the object needs it. Raises S3Error."""
    sent = customer_key(headers, of_source=of_source)
    if sent is None and encryption.algorithm == CUSTOMER:
        raise S3Error(
            "InvalidRequest",
            "The object was stored using a form of Server Side Encryption. "
            "The correct parameters must be provided to retrieve the object.",
        )
    if sent is not None and encryption.algorithm != CUSTOMER:
        raise S3Error(
            "InvalidRequest", "The encryption parameters are not applicable to this object."
        )
    return sent


async def digest_cipher(
    context: Context, encryption: Encryption, headers: Headers, *, needs_key: bool = True
) -> DigestCipher:
    """Returns the cipher for the checksums of an object or an upload, and for the ETags of its parts.

    If `needs_key` is false, a request may omit the SSE-C key, and the cipher then decrypts nothing. Raises S3Error,
    CorruptError or UnavailableError.
    """
    if encryption.algorithm == CUSTOMER and not (needs_key or has_customer_key(headers)):
        return NO_CIPHER
    sent = _sent_key(encryption, headers)
    if not encryption.algorithm:
        return NO_CIPHER
    return DigestCipher([await _key_of(context, encryption, sent)])


def stored_part_etag(encryption: Encryption, cipher: DigestCipher, number: int, etag: str) -> str:
    """Returns the ETag of a part in the form in which it is stored."""
    return cipher.encrypt(etag, b"%d" % number) if encryption.algorithm == AES256 else etag


def part_etag(cipher: DigestCipher, part: PartOutline) -> str:
    """Returns the ETag of a part as clients see it."""
    return cipher.decrypt(part.etag, b"%d" % part.number)


async def codec_to_write(
    context: Context, bucket: Bucket, encryption: Encryption, imported_etag: str
) -> ETagCodec:
    """Returns the codec for the ETag of a new object, which may be imported. Raises UnavailableError."""
    if encryption.algorithm == AES256 or (encryption.algorithm and imported_etag):
        return await cluster_codec(context, bucket)
    return ETagCodec(bucket.name)


# -- writing


async def store_object(
    context: Context,
    bucket: Bucket,
    key: bytes,
    put: PutRequest,
    secret: bytes,
    encryption: Encryption,
    imported_etag: str = "",
    *,
    is_copy: bool = False,
) -> Version:
    """Stores an object, encrypted with the `secret` of `with_key` if there is one. Raises as Objects.put does.

    The returned version has the ETag that clients see. If `put` gives the version an imported ETag, `imported_etag`
    must be that ETag.
    """
    if not secret:
        return await context.objects.put(bucket, key, put)
    codec = await codec_to_write(context, bucket, encryption, imported_etag)

    def finish(summary: BodySummary, size: int) -> BodySummary:
        meta = decode(summary.attributes)
        checksum = DigestCipher([secret]).encrypt(meta.checksum_value)
        meta = replace(meta, encryption=replace(encryption, size=size), checksum_value=checksum)
        etag = codec.for_store(key, imported_etag or _etag(encryption, secret, summary.etag))
        return replace(summary, etag=etag, attributes=encode(meta))

    async with _encrypting(context, put, secret, finish, is_copy=is_copy) as encrypted:
        version = await context.objects.put(bucket, key, encrypted)
    return codec.shown(key, version)


@asynccontextmanager
async def encrypting_part(
    context: Context,
    encryption: Encryption,
    number: int,
    put: PutRequest,
    headers: Headers,
    *,
    is_copy: bool = False,
) -> AsyncIterator[tuple[PutRequest, DigestCipher]]:
    """Yields the request that stores a part, encrypted if its upload is, and the cipher for `part_etag`.

    Raises S3Error or OverloadedError.
    """
    sent = _sent_key(encryption, headers)
    if not encryption.algorithm:
        yield put, NO_CIPHER
        return
    if sent is not None and sent.md5 != encryption.key_encryption_key:
        raise S3Error(
            "InvalidRequest",
            "The provided encryption parameters did not match the ones used originally.",
        )
    assert context.key_encryption_keys is not None
    salt = context.key_encryption_keys.draw(16)
    upload_key = await _key_of(context, encryption, sent)
    key = part_key(upload_key, salt)
    cipher = DigestCipher([upload_key])

    def finish(summary: BodySummary, size: int) -> BodySummary:
        part = decode_part(summary.attributes)
        value = cipher.encrypt(part.value, salt)
        default = cipher.encrypt(part.default_value, salt)
        part = replace(part, value=value, default_value=default, salt=salt, size=size)
        etag = _etag(encryption, key, summary.etag)
        return BodySummary(
            etag=stored_part_etag(encryption, cipher, number, etag), attributes=encode(part)
        )

    async with _encrypting(context, put, key, finish, is_copy=is_copy) as encrypted:
        yield encrypted, cipher


def _etag(encryption: Encryption, key: bytes, md5: str) -> str:
    """Returns the ETag of an encrypted object or part. As in S3, it is the content's MD5 only with SSE-S3."""
    return md5 if encryption.algorithm == AES256 else hidden_etag(key, md5)


@asynccontextmanager
async def _encrypting(
    context: Context, put: PutRequest, key: bytes, finish: Finish, *, is_copy: bool
) -> AsyncIterator[PutRequest]:
    """Yields the request that stores the ciphertext, as soon as the process has memory for its batch.

    Like other small bodies, one of a single segment never waits behind large ones. Neither does a copy: the limits on
    copies bound its memory, and it would keep all other copies waiting. Raises OverloadedError.
    """
    batch_bytes = context.shares.batch_segments * SEGMENT
    source = _EncryptingSource(context, put.source, put.digests, key, batch_bytes)

    def summarize(_stored: int) -> BodySummary:
        summary = put.summarize(source.size)
        assert put.source.size_hint in {None, source.size}, "the whole plaintext was encrypted"
        return finish(summary, source.size)

    encrypted = replace(put, source=source, digests=(), summarize=summarize, is_shareable=False)
    size = put.source.size_hint
    if is_copy or (size is not None and size <= SEGMENT):
        yield encrypted
    else:
        async with holding(context.shares.encrypted_uploads, seconds=MAX_WAIT_SECONDS):
            yield encrypted


@attrs.define
class _EncryptingSource:
    """A Source that encrypts another. It also updates the digests, since they must cover the plaintext.

    It works in batches, and holds either the plaintext or the ciphertext of one batch while it waits.
    """

    _context: Context
    _plain: Source
    _digests: Sequence[Digest]
    _key: bytes
    _batch_bytes: int
    size: int = 0  # of the plaintext so far
    _buffer: bytearray = attrs.field(factory=bytearray)
    _filled: int = 0
    _ready: memoryview = _NOTHING
    _ended: bool = False

    @property
    def size_hint(self) -> int | None:
        hint = self._plain.size_hint
        return None if hint is None else stored_size(hint)

    async def readinto(self, buffer: memoryview) -> int:
        """See Source."""
        while not self._ready:
            # After a cancellation, the last batch may still wait for its encryption.
            if self._ended and not self._filled:
                return 0
            while self._filled < self._batch_bytes and not self._ended:
                if self._filled == len(self._buffer):
                    self._grow_buffer()
                count = await self._plain.readinto(memoryview(self._buffer)[self._filled :])
                self._filled += count
                self._ended = count == 0
            plaintext = memoryview(self._buffer)[: self._filled]
            if self._filled > SEGMENT:
                self._ready = await self._context.offload(
                    partial(self._hash_and_encrypt, plaintext)
                )
            elif self._filled:
                self._ready = self._hash_and_encrypt(plaintext)
            self.size += self._filled
            self._filled = 0
            self._buffer = bytearray()
        count = min(len(buffer), len(self._ready))
        buffer[:count] = self._ready[:count]
        # An empty slice would keep the whole batch alive.
        self._ready = self._ready[count:] or _NOTHING
        return count

    def _grow_buffer(self) -> None:
        """Replaces the full buffer, so that memory is held for bytes that have arrived (ADR 103)."""
        arrived = self.size + self._filled
        size = max(_FIRST_BUFFER_BYTES, _BUFFER_GROWTH * arrived)
        # A bytearray cannot grow in place while a memoryview of it exists.
        larger = bytearray(min(size, self._batch_bytes))
        larger[: self._filled] = self._buffer
        self._buffer = larger

    def _hash_and_encrypt(self, plaintext: memoryview) -> memoryview:
        for digest in self._digests:
            digest.update(plaintext)
        return memoryview(encrypt(self._key, self.size // SEGMENT, plaintext))


# -- reading


async def decrypted(
    context: Context,
    bucket: Bucket,
    key: bytes,
    stored: Object,
    headers: Headers,
    *,
    of_source: bool = False,
) -> Object:
    """Returns a view of an object that reads as plaintext. Its checksums stay encrypted (see `digest_cipher`).

    Raises S3Error if the request's SSE-C key is missing, wrong or not applicable.
    """
    if not of_source and ENCRYPTION in headers:
        raise S3Error(
            "InvalidArgument", f"{ENCRYPTION.decode()} is not supported for this operation."
        )
    encryption = decode(stored.version.attributes).encryption
    sent = _sent_key(encryption, headers, of_source=of_source)
    if not encryption.algorithm:
        return stored
    find_key = partial(_key_of, context, encryption, sent)
    if sent is not None:
        await find_key()  # rejects a wrong key before any data is read
    codec = await codec_to_read(context, bucket, [stored.version.etag])
    version = replace(codec.shown(key, stored.version), size=encryption.size)
    return _DecryptedObject(context, stored, version, find_key)


class _DecryptedObject:
    """An Object that presents the plaintext of an encrypted one."""

    def __init__(
        self,
        context: Context,
        stored: Object,
        version: Version,
        find_key: Callable[[], Awaitable[bytes]],
    ) -> None:
        self.version = version
        self._context = context
        self._stored = stored
        self._find_key = find_key

    async def parts(self) -> PartIndex[PartOutline]:
        """See Object."""
        return self._index_plaintext(await self._stored.parts())

    async def open(self, start: int, stop: int) -> Reader:
        """See Object."""
        key = await self._find_key()
        # Only the parts in the range are decoded. The offsets are those of the first of them.
        parts = None
        plain_offset = 0
        stored_offset = 0
        if self.version.upload_id is not None:
            ciphertext = await self._stored.parts()
            plaintext = self._index_plaintext(ciphertext)
            touched = plaintext.find_touched(start, stop)
            plain_offset = plaintext.offsets[touched.start]
            stored_offset = ciphertext.offsets[touched.start]
            parts = [ciphertext[index] for index in touched]
        regions = find_regions(key, self.version.size, parts)
        span, segments = find_segments(regions, start - plain_offset, stop - plain_offset)
        reader = await self._stored.open(stored_offset + span.start, stored_offset + span.stop)
        return _DecryptingReader(reader, segments)

    def _index_plaintext(self, stored: PartIndex[PartOutline]) -> PartIndex[PartOutline]:
        cache = self._context.encrypted_offsets
        name = self.version.upload_id, self.version.version_ballot
        offsets = cache.get(name)
        if offsets is None:
            offsets = add_up_offsets(map(part_size, stored))
            if len(stored) > MANY_PARTS:
                cache.put(name, offsets, sys.getsizeof(offsets))

        def part_at(index: int) -> PartOutline:
            part = stored[index]
            return replace(part, size=part_size(part))

        return PartIndex(offsets, part_at)


def find_regions(key: bytes, size: int, parts: Sequence[PartOutline] | None) -> list[Region]:
    """Splits an object into the regions that have their own key. `parts` is None unless it is a multipart object."""
    if parts is None:
        return [Region(key, size)]
    return [
        Region(part_key(key, decode_part(part.attributes).salt), part_size(part)) for part in parts
    ]


def part_size(part: PartOutline) -> int:
    """Returns the size in bytes of a part's plaintext."""
    meta = decode_part(part.attributes)
    return meta.size if meta.salt else part.size


class _DecryptingReader:
    """A Reader that decrypts one segment at a time, so that a slow client holds little memory."""

    def __init__(self, stored: Reader, segments: Iterator[Segment]) -> None:
        self._stored = stored
        self._segments = segments
        self._returned: list[memoryview] = []
        self._next: Segment | None = next(self._segments, None)
        self._pieces: list[bytes] = []  # of the next segment
        self._missing = self._next.stored if self._next is not None else 0

    async def next(self) -> Sequence[memoryview] | None:
        """See Reader. Raises CorruptError."""
        if self._returned:
            returned = self._returned
            self._returned = []
            return returned
        if self._next is None:
            return None
        while self._missing:
            buffers = await self._stored.next()
            if buffers is None:
                raise CorruptError("an encrypted object ends before its last segment")
            self._take(list(buffers))
        try:
            plaintext = decrypt(self._next, b"".join(self._pieces))
        except DamagedError as error:
            raise CorruptError(str(error)) from error
        self._pieces = []
        self._next = next(self._segments, None)
        self._missing = self._next.stored if self._next is not None else 0
        return [plaintext]

    def _take(self, buffers: list[memoryview]) -> None:
        """Copies the bytes that the next segment still needs, and gives the rest back to the underlying reader."""
        while buffers and self._missing:
            piece = buffers[0][: self._missing]
            self._pieces.append(bytes(piece))
            self._missing -= len(piece)
            if len(piece) < len(buffers[0]):
                buffers[0] = buffers[0][len(piece) :]
            else:
                del buffers[0]
        self._stored.give_back(buffers)

    def give_back(self, unsent: list[memoryview]) -> None:
        """See Reader."""
        self._returned = [piece for piece in unsent if piece]
        unsent.clear()

    async def aclose(self) -> None:
        """See Reader."""
        await self._stored.aclose()
