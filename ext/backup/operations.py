"""Handles the admin operations of a backup."""

from itertools import groupby

import msgspec
from msgspec.structs import replace

from cluster.access.records import REGISTRIES, TOKENS, RegistryEntries
from cluster.access.registers import list_names, list_records
from cluster.access.registries import LEDGER_KIND
from cluster.admin.api import backup as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT, principal_id
from cluster.objects.model import Quota, VersionPosition, version_of_text, version_text
from ext.backup.identities import export_page, import_page, recipient_of
from ext.backup.runs import RUN_OPERATIONS, read_progress
from ext.backup.settings import portable_part, with_portable_part
from s3.buckets.ownership import bucket_owner_id
from s3.buckets.provenance import PROVENANCE_SETTING
from s3.buckets.settings import BucketSettings, change_settings, decode_settings
from s3.objects.causes import CauseName, caused_by
from s3.objects.metadata import decode, encode

_PAGE_BUCKETS = 100
_PAGE_VERSIONS = 1000


async def _describe_store(
    context: AdminContext, _: api.GetStoreDescription
) -> api.StoreDescription:
    directory = context.node.directory
    registers = directory.editor.registers
    quotas = []
    owner_ids = {DEFAULT_ACCOUNT: DEFAULT_ACCOUNT}
    for record in await directory.accounts():
        owner_ids[record.name] = principal_id(record.name, record.account_id)
    for account in owner_ids:
        ledger = await context.node.store.context.quotas.read(account)
        for user, quota in [("", ledger.quota), *ledger.users.items()]:
            if quota:
                quotas.append(api.QuotaSetting(account, user, quota.bytes, quota.objects))
    registries = await list_records(registers, REGISTRIES, RegistryEntries)
    return api.StoreDescription(
        recipient=recipient_of(directory.editor.vault),
        owner_ids=list(owner_ids.values()),
        quotas=quotas,
        connections=[
            f"{registry.kind} {entry.name}"
            for registry in registries
            if registry.kind != LEDGER_KIND
            for entry in registry.entries
        ],
        tokens=len(await list_names(registers, TOKENS)),
        progress=await read_progress(context.node),
    )


async def _export_identities(
    context: AdminContext, request: api.ExportIdentities
) -> api.IdentityPage:
    editor = context.node.directory.editor
    return await export_page(editor, request.kind, request.after.encode(), request.recipient)


async def _import_identities(
    context: AdminContext, request: api.ImportIdentities
) -> api.IdentityChanges:
    directory = context.node.directory
    return await import_page(directory, request.encrypted, is_dry_run=request.is_dry_run)


async def _list_outlines(
    context: AdminContext, request: api.ListBucketOutlines
) -> list[api.BucketOutline]:
    store = context.node.store
    listed = await store.list_buckets(after=request.after, limit=_PAGE_BUCKETS)
    outlines = []
    for summary, counts in zip(listed, await store.usage(listed), strict=True):
        bucket = await store.get_bucket(summary.name)
        provenance = PROVENANCE_SETTING.of(bucket)
        quota = bucket.quota or Quota()
        outlines.append(
            api.BucketOutline(
                bucket=bucket.name,
                owner_id=bucket_owner_id(bucket),
                creator=bucket.creator,
                created_ms=bucket.created_ms,
                is_empty=not (counts.versions or counts.delete_markers),
                provenance="" if provenance is None else provenance.text,
                quota_bytes=quota.bytes,
                quota_objects=quota.objects,
                dedup=bucket.deduplicates,
            )
        )
    return outlines


async def _export_settings(context: AdminContext, request: api.GetBucketSettings) -> bytes:
    return (await context.node.store.get_bucket(request.bucket)).attributes


async def _import_settings(context: AdminContext, request: api.ImportBucketSettings) -> None:
    store = context.node.store
    try:
        wanted = decode_settings(request.settings)
        replaced = portable_part(decode_settings(request.replaces))
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ConfigError(f"the settings cannot be read: {error}") from error

    def change(own: BucketSettings) -> BucketSettings:
        changed = with_portable_part(own, wanted)
        if changed != own and portable_part(own) != replaced:
            raise ConfigError(
                f"somebody has just changed the settings of {request.bucket}: repeat the command"
            )
        return changed

    await store.change_bucket(await store.get_bucket(request.bucket), change_settings(change))


async def _list_access(
    context: AdminContext, request: api.ListVersionAccess
) -> api.VersionAccessPage:
    """The page ends with a whole key, so that two stores can be compared key by key."""
    store = context.node.store
    bucket = await store.get_bucket(request.bucket)
    position: VersionPosition | None = VersionPosition(request.after.encode() + b"\0")
    if not request.after:
        position = VersionPosition(b"")
    keys: dict[str, dict[str, api.VersionAccess]] = {}
    last_key = None  # with which the first listing has ended
    while position is not None:
        listing = await store.list_versions(
            bucket, prefix=b"", delimiter=b"", start=position, limit=_PAGE_VERSIONS
        )
        for key, entries in groupby(listing.entries, key=lambda entry: entry.key):
            if last_key is not None and key != last_key:
                return api.VersionAccessPage(keys, last_key.decode())
            for version in (entry.version for entry in entries if entry.version is not None):
                meta = decode(version.attributes)
                if meta.owner_id or meta.acl is not None:
                    access = api.VersionAccess(meta.owner_id, meta.acl)
                    keys.setdefault(key.decode(), {})[version_text(version.version_id)] = access
        if listing.entries:
            last_key = listing.entries[-1].key
        position = listing.resume
    return api.VersionAccessPage(keys, None)


async def _import_access(context: AdminContext, request: api.ImportVersionAccess) -> None:
    store = context.node.store
    access = request.access
    try:
        version_id = version_of_text(request.version_id)
    except ValueError as error:
        raise ConfigError(f"{request.version_id} is not a version id") from error

    def change(attributes: bytes) -> bytes:
        return encode(replace(decode(attributes), owner_id=access.owner_id, acl=access.acl))

    bucket = await store.get_bucket(request.bucket)
    await store.change_attributes(
        bucket, request.key.encode(), version_id, change, cause=caused_by(CauseName.ACL)
    )


BACKUP_OPERATIONS = (
    *RUN_OPERATIONS,
    AdminOperation(api.GetStoreDescription, _describe_store),
    AdminOperation(api.ExportIdentities, _export_identities),
    AdminOperation(api.ImportIdentities, _import_identities),
    AdminOperation(api.ListBucketOutlines, _list_outlines),
    AdminOperation(api.GetBucketSettings, _export_settings),
    AdminOperation(api.ImportBucketSettings, _import_settings),
    AdminOperation(api.ListVersionAccess, _list_access),
    AdminOperation(api.ImportVersionAccess, _import_access),
)
