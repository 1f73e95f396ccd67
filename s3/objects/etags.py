"""Translates between the ETags that clients see and those that the store holds (ADR 30).

They differ only for SSE-S3, and for encrypted objects with an imported ETag. Such an ETag is the MD5 of the content,
which must not be readable on a drive, so it is stored encrypted with the cluster's default key. Listings and
conditional writes need only that key, and not the keys of individual objects.
"""

from collections.abc import Callable, Iterable

import attrs
from msgspec.structs import replace

from cluster.base.errors import NotFoundError
from cluster.objects.model import (
    Bucket,
    ETagIn,
    ETagNotIn,
    Precondition,
    SizeIs,
    VersionOutline,
)
from s3.encryption.digests import NO_CIPHER, DigestCipher, is_encrypted
from s3.objects.imports import ETAG_FORMAT
from s3.objects.metadata import size_of
from s3.request import Context


@attrs.frozen
class ETagCodec:
    """Encrypts and decrypts the ETags of the objects in one bucket."""

    _bucket: str
    _cipher: DigestCipher = NO_CIPHER

    def for_client(self, key: bytes, etag: str) -> str:
        """Returns the ETag of a stored version, without quotes.

        If the cluster's key is lost, the ciphertext serves as an opaque ETag, so that the object can still be listed.
        """
        if not is_encrypted(etag):
            return etag
        return self._cipher.decrypt(etag, self._bucket.encode(), key) or etag

    def shown[Version: VersionOutline](self, key: bytes, version: Version) -> Version:
        """Returns a version with the ETag that clients see."""
        return replace(version, etag=self.for_client(key, version.etag))

    def for_store(self, key: bytes, etag: str) -> str:
        """Returns the text to store for an ETag."""
        return self._cipher.encrypt(etag, self._bucket.encode(), key)

    def stored_forms(self, key: bytes, etags: Iterable[str]) -> tuple[str, ...]:
        """Returns every text that the store may hold for one of these ETags."""
        forms = list(etags)
        well_formed = [etag for etag in forms if ETAG_FORMAT.fullmatch(etag)]
        for etag in well_formed:
            forms += self._cipher.ciphertexts(etag, self._bucket.encode(), key)
        return tuple(forms)


async def cluster_codec(context: Context, bucket: Bucket) -> ETagCodec:
    """Returns the codec with the cluster's key, which is created on first use. Raises UnavailableError."""
    if context.key_encryption_keys is None:
        return ETagCodec(bucket.own_name)
    return ETagCodec(
        bucket.own_name, DigestCipher(await context.key_encryption_keys.default_secrets())
    )


async def codec_to_read(context: Context, bucket: Bucket, etags: Iterable[str]) -> ETagCodec:
    """Returns a codec that decrypts these stored ETags. It fetches the key only if one of them is encrypted."""
    if any(map(is_encrypted, etags)):
        return await cluster_codec(context, bucket)
    return ETagCodec(bucket.own_name)


async def stored_conditions(
    context: Context, bucket: Bucket, key: bytes, expect: tuple[Precondition, ...]
) -> tuple[Precondition, ...]:
    """Rewrites a client's conditions on the ETag and the size, so that they also hold for an encrypted object.

    Raises UnavailableError.
    """
    stored: list[Precondition] = []
    for condition in expect:
        if isinstance(condition, ETagIn | ETagNotIn):
            codec = await cluster_codec(context, bucket)
            stored.append(type(condition)(etags=codec.stored_forms(key, condition.etags)))
        elif isinstance(condition, SizeIs):
            stored.append(await _stored_size_condition(context, bucket, key, condition))
        else:
            stored.append(condition)
    return tuple(stored)


async def conceal_conditions(
    context: Context, bucket: Bucket, key: bytes, expect: tuple[Precondition, ...]
) -> tuple[Precondition, ...]:
    """Encrypts the ETags in conditions that an open upload keeps, as they may be those of an encrypted object.

    Raises UnavailableError.
    """
    return await _convert_etags(context, bucket, key, expect, ETagCodec.for_store)


async def reveal_conditions(
    context: Context, bucket: Bucket, key: bytes, expect: tuple[Precondition, ...]
) -> tuple[Precondition, ...]:
    """The inverse of `conceal_conditions`. Raises UnavailableError."""
    return await _convert_etags(context, bucket, key, expect, ETagCodec.for_client)


async def _convert_etags(
    context: Context,
    bucket: Bucket,
    key: bytes,
    expect: tuple[Precondition, ...],
    convert: Callable[[ETagCodec, bytes, str], str],
) -> tuple[Precondition, ...]:
    converted = list(expect)
    for index, condition in enumerate(expect):
        if isinstance(condition, ETagIn | ETagNotIn):
            codec = await cluster_codec(context, bucket)
            etags = tuple(convert(codec, key, etag) for etag in condition.etags)
            converted[index] = type(condition)(etags=etags)
    return tuple(converted)


async def _stored_size_condition(
    context: Context, bucket: Bucket, key: bytes, condition: SizeIs
) -> Precondition:
    """Evaluates a size condition on an encrypted object, for which the store knows only the ciphertext's size."""
    try:
        version = (await context.objects.get(bucket, key)).version
    except NotFoundError:
        return condition
    if size_of(version) == version.size:
        return condition
    matches = size_of(version) == condition.size
    return ETagIn(etags=(version.etag,) if matches else ())
