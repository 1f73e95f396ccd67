"""Compares the versions of a key with their replicas, without trusting or changing what they have recorded."""

from collections.abc import Sequence

from ext.remotes.attributes import read_attributes
from ext.remotes.listing import ListedVersion
from ext.replication.destinations import Destination
from ext.replication.keys import KeyRequest, ReplicationRoute
from ext.replication.source import SourceVersion
from s3.encryption.segments import CUSTOMER
from s3.objects.metadata import ENCRYPTION, size_of


async def verify_key(
    route: ReplicationRoute, destination: Destination, key: bytes, *, with_replicas: bool
) -> list[tuple[SourceVersion, str]]:
    """Returns each version that belongs in the destination, with what is wrong with its replica, or with "".

    Raises RemoteError or ClusterError.
    """
    request = KeyRequest(is_whole=True, with_replicas=with_replicas)
    history = await route.read_history(key, request)
    selected = (route.select(key, version, request) for version in history)
    sources = [source for source in selected if source is not None]
    if not sources:
        return []
    listed, replicas = await destination.locate(sources)
    positions = {version.version_id: position for position, version in enumerate(listed)}
    verdicts = []
    last_position = -1
    for source in sources:
        replica = replicas.get(source.version.order)
        if replica is None:
            is_customers = source.meta.encryption.algorithm == CUSTOMER
            problem = "cannot be replicated, because of SSE-C" if is_customers else "is missing"
        elif positions.get(replica.version_id, last_position) < last_position:
            problem = "is out of order"
        else:
            last_position = positions.get(replica.version_id, last_position)
            problem = await _compare(source, replica, destination)
            if not problem and source.version.order == history[-1].order:
                problem = await _check_current(route, source, replica, listed)
        verdicts.append((source, problem))
    return verdicts


async def _check_current(
    route: ReplicationRoute,
    source: SourceVersion,
    replica: ListedVersion,
    listed: Sequence[ListedVersion],
) -> str:
    """Returns what hides the replica of the current version, and how to repair that, or "" if readers see the same.

    Permanent deletions are not replicated, so the destination keeps a newer version or marker that was removed here.
    """
    if not listed:
        return ""
    newest = listed[-1]
    if newest.version_id == replica.version_id or (newest.is_marker and replica.is_marker):
        return ""
    present = await route.store.versions_of(route.bucket, source.key, None, 1)
    if [version.order for version in present] != [
        source.version.order
    ]:  # a write has come in between
        return ""
    kind = "delete marker" if newest.is_marker else "version"
    repeat = "delete the key again" if replica.is_marker else "copy the object onto itself"
    return (
        f"is current here, but the {kind} {newest.version_id} is current there: "
        f"{repeat} here, or remove that {kind} there"
    )


async def _compare(source: SourceVersion, replica: ListedVersion, destination: Destination) -> str:
    version = source.version
    meta = source.meta
    target = destination.target
    if version.delete_marker or replica.is_marker:
        return "" if version.delete_marker == replica.is_marker else "is of another kind"
    if replica.size != size_of(version):
        return "has another size"
    actual = await read_attributes(target.server, target.name, source.key.decode(), replica)
    is_encrypted = ENCRYPTION.decode() in actual.headers
    # Another server computes its own ETag, which need not be an MD5 if it encrypts.
    has_own_etag = not destination.inserts and (is_encrypted or version.is_imported)
    if meta.encryption.algorithm and not is_encrypted:
        return "is not encrypted"
    if not has_own_etag and replica.etag != await source.etag():
        return "has another ETag"
    if actual.tags != meta.tags:
        return "has other tags"
    # The default retention of the destination may protect it for longer. Some servers drop the milliseconds.
    is_shorter = actual.lock.until_ms // 1000 < meta.lock.until_ms // 1000
    is_retained = meta.lock.is_retained(source.context.earliest_now())
    if is_retained and (is_shorter or actual.lock.mode != meta.lock.mode):
        return "has another retention"
    return "" if actual.lock.hold == meta.lock.hold else "has another legal hold"
