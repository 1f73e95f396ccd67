"""The two kinds of destination: a storectl cluster, and any other S3 server.

A cluster takes versions with their ids, in any order and any number of times (docs/formats/imports.md). Another server
adds a new current version for each request. Versions therefore go there from the oldest to the newest, and carry their
original id as user metadata, by which a repeated attempt recognizes what has arrived.
"""

from collections.abc import Collection, Sequence
from typing import ClassVar, Protocol

import attrs

from cluster.objects.model import version_text
from ext.remotes.attributes import VersionAttributes, attribute_updates, read_attributes
from ext.remotes.listing import KeyListing, ListedVersion, list_key
from ext.replication.matching import match_versions
from ext.replication.source import SourceVersion
from ext.replication.transfer import RemoteBucket, Transfer
from s3.objects.imports import (
    CALLER_ACCOUNT,
    REPLICA_ATTRIBUTES,
    TAKES_IMPORTS,
    identity_headers,
    replica_headers,
    takes_ids,
)
from s3.objects.metadata import MAX_USER_METADATA_BYTES
from s3.protocol.checksums import ALGORITHMS
from s3.remote import RemoteError, RemoteRequest

ORIGINAL_ID = "x-amz-meta-storectl-version"


class Destination(Protocol):
    """A destination bucket. Its coroutines raise RemoteError, and the errors of SourceVersion.

    Attributes:
        inserts: Whether it can take a version that is older than one which it has.
    """

    inserts: ClassVar[bool]

    @property
    def target(self) -> RemoteBucket:
        """The bucket."""
        ...

    async def find_unrecorded(
        self, unsent: Sequence[SourceVersion], known_ids: Collection[str | None]
    ) -> dict[bytes, str]:
        """Finds a version that an interrupted attempt has sent, and returns its id there by its order key.

        `known_ids` are the recorded ids of the key's other replicas.
        """
        ...

    async def locate(
        self, sources: Sequence[SourceVersion]
    ) -> tuple[list[ListedVersion], dict[bytes, ListedVersion]]:
        """Returns all its versions of a key, oldest first, and the replicas of `sources` by their order keys."""
        ...

    async def send(self, source: SourceVersion, *, revives: bool) -> str:
        """Sends a version, and returns its id there. With `revives`, also if it was deleted there before."""
        ...

    async def update(self, source: SourceVersion) -> None:
        """Sends the tags, the retention and the legal hold of a version, unless its replica has been deleted."""
        ...


async def open_destination(target: RemoteBucket) -> Destination:
    """Finds out the kind of a destination.

    A bucket without an expected owner must belong to the account of the remote's key, if the server says which that is.

    Raises:
        RemoteError: It is unreachable, does not have versioning enabled, or has another owner.
    """
    # This request comes first, because its errors have a body with the reason and the right region.
    request = RemoteRequest("GET", target.name, query={"versioning": ""})
    versioning = await target.server.document(request, "VersioningConfiguration")
    if versioning.get("Status") != "Enabled":
        message = f"the bucket {target.name} does not have versioning enabled"
        raise RemoteError(target.server.url, 400, "InvalidBucketState", message)
    headers, _ = await target.server.call(RemoteRequest("HEAD", target.name))
    if not target.owner:
        target = attrs.evolve(target, owner=headers.get(CALLER_ACCOUNT, ""))
    if target.owner:
        await _check_owner(target)
    if TAKES_IMPORTS not in headers:
        return OtherDestination(target)
    return ClusterDestination(target, takes_ids(headers))


async def _check_owner(target: RemoteBucket) -> None:
    try:
        await target.server.call(RemoteRequest("HEAD", target.name, headers=target.owner_headers))
    except RemoteError as error:
        if error.status != 403:
            raise
        message = (
            f"the bucket {target.name} does not belong to the account {target.owner}. If its "
            "owner should get the replicas, name it as the Account of the rules' Destination"
        )
        raise RemoteError(target.server.url, 403, "AccessDenied", message) from error


@attrs.frozen
class ClusterDestination:
    """A bucket of a storectl cluster. See Destination."""

    inserts: ClassVar[bool] = True
    target: RemoteBucket
    takes_foreign_ids: bool

    async def find_unrecorded(
        self, unsent: Sequence[SourceVersion], known_ids: Collection[str | None]
    ) -> dict[bytes, str]:
        """Finds nothing, because a version can be sent again."""
        return {}

    async def locate(
        self, sources: Sequence[SourceVersion]
    ) -> tuple[list[ListedVersion], dict[bytes, ListedVersion]]:
        """See Destination."""
        listed = await list_key(self.target.server, self.target.name, sources[0].key.decode())
        by_id = {candidate.version_id: candidate for candidate in listed}
        replicas = {}
        for source in sources:
            version = source.version
            # A replica has the id of its original if the destination could keep that, and otherwise the order key.
            replica = by_id.get(version_text(version.version_id))
            if replica is None or replica.second != version.mtime_ms // 1000:
                replica = by_id.get(version.order.hex())
            if replica is not None:
                replicas[version.order] = replica
        return listed, replicas

    async def send(self, source: SourceVersion, *, revives: bool) -> str:
        """See Destination."""
        version = source.version
        meta = source.meta
        transfer = Transfer(source, self.target)
        etag = "" if version.delete_marker else await source.etag()
        headers = replica_headers(
            version, etag, meta.changed, revives=revives, with_id=self.takes_foreign_ids
        )
        if not version.delete_marker:
            headers |= source.object_headers() | source.attribute_headers()
        if meta.checksum and version.upload_id is not None:
            headers["x-amz-checksum-algorithm"] = meta.checksum
            headers["x-amz-checksum-type"] = meta.checksum_type
        elif meta.checksum:
            checksum = await source.checksum()
            if checksum:
                headers[ALGORITHMS[meta.checksum].header.decode()] = checksum
        # An upload that was begun without `revives` cannot be completed, so a second one follows it.
        tries = 2 if revives else 1
        for _ in range(tries):
            try:
                await transfer.run(headers)
                break
            except RemoteError as error:
                if error.code != "ReplicaDeleted":
                    raise
                await transfer.abort()
        return ""

    async def update(self, source: SourceVersion) -> None:
        """See Destination."""
        headers = identity_headers(source.version, source.meta.changed) | source.attribute_headers()
        request = self.target.at(source.key).request("PUT", {REPLICA_ATTRIBUTES: ""}, headers)
        try:
            await self.target.server.call(request)
        except RemoteError as error:
            if error.code != "NoSuchVersion":
                raise


@attrs.frozen
class OtherDestination:
    """A bucket of any S3 server with versioning. See Destination."""

    inserts: ClassVar[bool] = False
    target: RemoteBucket

    async def find_unrecorded(
        self, unsent: Sequence[SourceVersion], known_ids: Collection[str | None]
    ) -> dict[bytes, str]:
        """See Destination. Each version is recorded before the next is sent, so it can only be the current one."""
        first = unsent[0]
        key = first.key.decode()
        if not first.version.delete_marker:
            return await self._identify(unsent, ListedVersion(version_id="", mtime_ms=0))
        newest = await KeyListing(self.target.server, self.target.name, key, page_size=1).newest()
        if newest is None or newest.version_id in known_ids:
            return {}
        if newest.is_marker:
            return {first.version.order: newest.version_id}
        return await self._identify(unsent, newest)

    async def _identify(
        self, sources: Sequence[SourceVersion], candidate: ListedVersion
    ) -> dict[bytes, str]:
        """Returns the order key and the id of an object in the destination, if it is the replica of a source."""
        request = self.target.at(sources[0].key).request("HEAD", candidate.query)
        try:
            headers, _ = await self.target.server.call(request)
        except RemoteError as error:
            if error.status not in {400, 404, 405}:  # 400 for an object with SSE-C
                raise
            return {}
        return {
            source.version.order: headers.get("x-amz-version-id", candidate.version_id)
            for source in sources
            if source.version.order.hex() == headers.get(ORIGINAL_ID)
        }

    async def locate(
        self, sources: Sequence[SourceVersion]
    ) -> tuple[list[ListedVersion], dict[bytes, ListedVersion]]:
        """See Destination."""
        listed = await list_key(self.target.server, self.target.name, sources[0].key.decode())
        ids = {source.version.order: source.state.version_id for source in sources}
        recorded_ids = set(ids.values())
        listed_ids = {candidate.version_id for candidate in listed}
        if not recorded_ids <= listed_ids:
            # Some replicas are missing or have other ids, so the unknown objects are asked for their original ids.
            for candidate in listed:
                if not candidate.is_marker and candidate.version_id not in recorded_ids:
                    ids |= await self._identify(sources, candidate)
        wanted = [(source.version.delete_marker, ids[source.version.order]) for source in sources]
        replicas = {
            source.version.order: replica
            for source, replica in zip(sources, match_versions(wanted, listed), strict=True)
            if replica is not None
        }
        return listed, replicas

    async def send(self, source: SourceVersion, *, revives: bool) -> str:
        """See Destination."""
        headers = {}
        meta = source.meta
        if not source.version.delete_marker:
            is_retained = meta.lock.is_retained(source.context.earliest_now())
            headers = source.object_headers() | source.attribute_headers(with_retention=is_retained)
            headers[ORIGINAL_ID] = source.version.order.hex()
            used = sum(len(name) + len(value) for name, value in meta.user.items())
            if used + len(ORIGINAL_ID) + len(headers[ORIGINAL_ID]) > MAX_USER_METADATA_BYTES:
                del headers[ORIGINAL_ID]
        version_id = await Transfer(source, self.target).run(headers)
        if not version_id and source.version.upload_id is not None:  # a slow completion has none
            unrecorded = await self.find_unrecorded([source], ())
            return unrecorded.get(source.version.order, "")
        return version_id

    async def update(self, source: SourceVersion) -> None:
        """See Destination. A retention is never shortened or removed there."""
        server = self.target.server
        bucket = self.target.name
        key = source.key.decode()
        if not source.state.version_id:
            return
        replica = ListedVersion(version_id=source.state.version_id, mtime_ms=0)
        wanted = VersionAttributes({}, source.meta.tags, source.meta.lock)
        try:
            actual = await read_attributes(server, bucket, key, replica)
        except RemoteError as error:
            if error.status != 404:
                raise
            return
        now = source.context.earliest_now()
        for request in attribute_updates(bucket, key, replica, wanted, actual, now):
            await server.call(request)
