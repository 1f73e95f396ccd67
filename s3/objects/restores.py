"""Reports whether a tiered version is restored, in the header x-amz-restore and in the RestoreStatus of listings."""

from collections.abc import Mapping, Sequence
from contextlib import suppress

from cluster.base.errors import NotFoundError
from cluster.base.supervision import run_for_each
from cluster.objects.model import NULL_VERSION, Bucket, Entry, Tiered
from s3.objects.metadata import decode
from s3.protocol.messages import Headers, http_date
from s3.protocol.xml import element, timestamp
from s3.request import Context

_LOOKUPS_AT_ONCE = 16


def restore_headers(tiered: Tiered) -> list[tuple[bytes, bytes]]:
    """Returns the x-amz-restore header if a version is restored, or is being restored."""
    if tiered.restore_days:
        return [(b"x-amz-restore", b'ongoing-request="true"')]
    if not tiered.restored_until_ms:
        return []
    until = http_date(tiered.restored_until_ms // 1000)
    return [(b"x-amz-restore", b'ongoing-request="false", expiry-date="%s"' % until)]


def wants_restore_status(headers: Headers) -> bool:
    """Returns whether a listing asks for the RestoreStatus of its entries."""
    return "RestoreStatus" in (headers.get(b"x-amz-optional-object-attributes") or "")


def restore_status_xml(tiered: Tiered | None) -> str:
    """Formats the RestoreStatus of a version, if it is restored or is being restored."""
    if tiered is None or not (tiered.restore_days or tiered.restored_until_ms):
        return ""
    until = None if tiered.restore_days else timestamp(tiered.restored_until_ms)
    status = element("IsRestoreInProgress", until is None) + element("RestoreExpiryDate", until)
    return f"<RestoreStatus>{status}</RestoreStatus>"


async def read_restore_statuses(
    context: Context, bucket: Bucket, entries: Sequence[Entry]
) -> Mapping[bytes, str]:
    """Returns `restore_status_xml` by key. It reads each version with a storage class, as entries lack the status."""
    statuses: dict[bytes, str] = {}

    async def read(entry: Entry) -> None:
        version_id = entry.versions[0].version_id or NULL_VERSION
        with suppress(NotFoundError):  # it was deleted meanwhile
            stored = await context.objects.get(bucket, entry.key, version_id)
            statuses[entry.key] = restore_status_xml(stored.version.tiered)

    with_storage_class = [
        entry
        for entry in entries
        if entry.versions and decode(entry.versions[0].attributes).storage_class
    ]
    await run_for_each(with_storage_class, read, _LOOKUPS_AT_ONCE)
    return statuses
