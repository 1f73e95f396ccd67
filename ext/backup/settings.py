"""Says which settings of a bucket belong to its data, and which to the store that it is in. There is no I/O here."""

from msgspec.structs import replace

from s3.buckets.settings import BucketSettings
from s3.objects.lock import LockDefaults

# The names of ExtensionSettings. All others connect a bucket to another system, or are unknown here.
_PORTABLE = frozenset({"website", "provenance", "history"})
_OF_THE_STORE = frozenset({"leading-slashes"})


def portable_part(settings: BucketSettings) -> BucketSettings:
    """Returns what `with_portable_part` would take from these settings."""
    extensions = {name: value for name, value in settings.extensions.items() if name in _PORTABLE}
    lock = settings.lock if settings.lock.enabled else LockDefaults()
    return replace(settings, owner_id="", location="", lock=lock, extensions=extensions)


def with_portable_part(own: BucketSettings, wanted: BucketSettings) -> BucketSettings:
    """Returns the settings of a bucket with those from another store."""
    kept = {name: value for name, value in own.extensions.items() if name not in _PORTABLE}
    return replace(
        wanted,
        owner_id=own.owner_id,
        location=own.location,
        lock=wanted.lock if own.lock.enabled and wanted.lock.enabled else own.lock,
        extensions=kept | portable_part(wanted).extensions,
    )


def list_connections(settings: BucketSettings) -> list[str]:
    """Names the settings that make a bucket act on other systems or buckets."""
    names = sorted(settings.extensions.keys() - _PORTABLE - _OF_THE_STORE)
    tiers = {tier for rule in settings.lifecycle for tier in rule.storage_classes}
    return [*names, *(f"transitions to {tier}" for tier in sorted(tiers))]
