"""The admin operation that names the settings of all buckets, so that `export` need not ask for the absent ones."""

import msgspec

from cluster.admin.api.buckets import ListBucketSettings
from cluster.admin.service import AdminContext, AdminOperation
from cluster.objects.model import Bucket, Versioning
from s3.buckets.settings import BucketSettings, settings_of

_DEFAULTS = msgspec.structs.asdict(BucketSettings())


async def _list_settings(context: AdminContext, _: ListBucketSettings) -> dict[str, list[str]]:
    buckets = context.node.store.iterate_buckets()
    return {bucket.name: _name_settings(bucket) async for bucket in buckets}


def _name_settings(bucket: Bucket) -> list[str]:
    """Returns the fields of BucketSettings that differ from their defaults, and the names of ExtensionSettings."""
    settings = settings_of(bucket)
    names = {name for name, default in _DEFAULTS.items() if getattr(settings, name) != default}
    if bucket.versioning is not Versioning.UNVERSIONED:
        names.add("versioning")
    return sorted(names - {"extensions"} | settings.extensions.keys())


LIST_BUCKET_SETTINGS = AdminOperation(ListBucketSettings, _list_settings)
