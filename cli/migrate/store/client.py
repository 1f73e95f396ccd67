"""Sends the admin operations of a backup to the S3 port of a store."""

import hmac
import secrets
from collections.abc import Mapping
from functools import partial
from typing import cast

import attrs
import msgspec

from cluster.admin.api.backup import (
    BucketOutline,
    GetBucketSettings,
    GetRunSettings,
    GetStoreDescription,
    ListBucketOutlines,
    StoreDescription,
)
from cluster.admin.api.base import AdminRequest
from cluster.admin.api.snapshots import ListSnapshots, SnapshotInfo
from cluster.base.errors import ConfigError
from ext.backup.protocol import (
    BACKUP_ROOT,
    KEEPS_RUNS_QUERY,
    NONCE_QUERY,
    PROOF_HEADER,
    prove_response,
)
from s3.buckets.settings import BucketSettings, decode_settings
from s3.remote import RemoteError, RemoteRequest, RemoteS3, with_retries

_OF_OTHER_SERVERS = frozenset(
    {"InvalidBucketName", "NoSuchBucket", "MethodNotAllowed", "NotImplemented"}
)
_UNSUPPORTED = (
    "a backup or a restore needs the S3 port of a store that runs this version of storectl"
)
_UNPROVEN = "the response is not from the holder of the root key, or was changed on its way"


@attrs.frozen
class StoreSide:
    """The source or the target, as it was when the run began. `buckets` is by name."""

    server: RemoteS3
    description: StoreDescription
    buckets: Mapping[str, BucketOutline]

    def act_as_owner(self, name: str, bucket: BucketOutline) -> None:
        """Lets the requests for the bucket or the snapshot `name` be those of the account that owns `bucket`."""
        self.server.owners[name] = f"{bucket.owner_id} {bucket.creator}".strip()

    async def read_outline(self, bucket: str) -> BucketOutline:
        """Returns the outline that a bucket has now. Raises RemoteError."""
        just_before = f"{bucket[:-1]}{chr(ord(bucket[-1]) - 1)}~"  # no name has a tilde
        page = await self.call(ListBucketOutlines(just_before))
        if not page or page[0].bucket != bucket:
            raise RemoteError(self.server.url, 404, "NoSuchBucket", bucket)
        return page[0]

    async def list_snapshots(self, bucket: str) -> list[SnapshotInfo]:
        """Returns the snapshots of a bucket, oldest first. Raises RemoteError."""
        if self.description.progress is None:
            return []
        (listed,) = (await self.call(ListSnapshots(bucket))).buckets
        return listed.snapshots

    async def call[R](self, request: AdminRequest[R]) -> R:
        """Executes an operation. Raises RemoteError."""
        return await _call(self.server, request)

    async def read_settings(self, bucket: str, run: SnapshotInfo | None = None) -> BucketSettings:
        """Returns the settings that a bucket had at a run, or has now. Raises RemoteError."""
        request = GetBucketSettings(bucket) if run is None else GetRunSettings(bucket, run.name)
        return decode_settings(await self.call(request))


async def read_sides(source: RemoteS3, target: RemoteS3) -> tuple[StoreSide, StoreSide]:
    """Reads the outlines of two stores. Raises ConfigError if they are one, or RemoteError."""
    # A run is recorded in its source first, so in this order the source never seems to lack one.
    of_target = await read_side(target)
    sides = await read_side(source), of_target
    if sides[0].description.recipient == sides[1].description.recipient:
        raise ConfigError(
            "the two URLs lead to stores with the same master key, so they are one store, or one is a copy of the "
            "other's files. Form a new store to copy into"
        )
    return sides


async def read_side(server: RemoteS3) -> StoreSide:
    """Reads the outline of a store. Raises RemoteError, and at once if the store cannot be reached."""
    try:
        description = await _call_once(server, GetStoreDescription())
    except RemoteError as error:
        if error.code not in _OF_OTHER_SERVERS:
            raise
        raise RemoteError(server.url, 400, error.code, _UNSUPPORTED) from error
    server.is_storectl = True
    buckets: dict[str, BucketOutline] = {}
    while page := await _call(server, ListBucketOutlines(next(reversed(buckets), ""))):
        buckets |= {outline.bucket: outline for outline in page}
    return StoreSide(server, description, buckets)


async def _call[R](server: RemoteS3, request: AdminRequest[R]) -> R:
    return await with_retries(partial(_call_once, server, request))


async def _call_once[R](server: RemoteS3, request: AdminRequest[R]) -> R:
    nonce = secrets.token_hex(16)  # noqa: TID251 - a command has no Runtime
    sent = RemoteRequest(
        "POST",
        BACKUP_ROOT,
        type(request).__name__,
        {NONCE_QUERY: nonce, KEEPS_RUNS_QUERY: "true"},
        body=msgspec.json.encode(request),
        is_admin_call=True,
    )
    headers, body = await server.call(sent)
    proof = prove_response(server.secret_key, nonce, body)
    if not hmac.compare_digest(proof.encode(), headers.get(PROOF_HEADER, "").encode()):
        raise RemoteError(server.url, 400, "UnprovenResponse", _UNPROVEN)
    return cast("R", msgspec.json.decode(body, type=request.response_type()))
