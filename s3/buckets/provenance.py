"""The setting in which a bucket records what it is the copy of (docs/formats/imports.md)."""

from urllib.parse import parse_qsl, urlencode

import msgspec

from cluster.objects.model import Bucket
from s3.buckets.extension_settings import ExtensionSetting
from s3.buckets.settings import BucketSettings

# The field that marks a backup. In hexadecimal, bit n says that lifecycle rule n is paused.
BACKUP = "backup"
CLOSED = "closed"  # the field with which a bucket admits only the root key
USED = "used"  # the field with the time at which a client has first changed an object of the copy


class StoredProvenance(msgspec.Struct, frozen=True, array_like=True):
    """A query string, which `storectl migrate` and `storectl restore` write."""

    text: str

    def has_field(self, name: str) -> bool:
        """Returns whether the text gives a value for a field."""
        return f"&{name}=" in f"&{self.text}"

    def replacing(self, old: StoredProvenance | None) -> StoredProvenance:
        """Returns what to store in place of `old`, whose field USED stays unless this one sets it to 0."""
        fields = dict(parse_qsl(self.text))
        if fields.get(USED) == "0":
            del fields[USED]
            return StoredProvenance(urlencode(fields))
        if old is None or self.has_field(USED) or not old.has_field(USED):
            return self
        return StoredProvenance(f"{self.text}&{USED}={dict(parse_qsl(old.text)).get(USED, 1)}")


PROVENANCE_SETTING = ExtensionSetting("provenance", StoredProvenance)


def admits_only_root(bucket: Bucket) -> bool:
    """Returns whether a bucket is part of a backup, or is being restored from one."""
    if b"closed=" not in bucket.attributes:  # a shortcut, because every request asks
        return False
    provenance = PROVENANCE_SETTING.of(bucket)
    return provenance is not None and provenance.has_field(CLOSED)


def is_unused_copy(bucket: Bucket) -> bool:
    """Returns whether a bucket is a copy in which no client has changed an object so far."""
    if b"provenance" not in bucket.attributes:  # a shortcut, because every write asks
        return False
    provenance = PROVENANCE_SETTING.of(bucket)
    return provenance is not None and not provenance.has_field(USED)


def with_first_use(settings: BucketSettings, now_ms: int) -> BucketSettings:
    """Returns the settings of a copy with the note that clients change it, which `storectl migrate` respects."""
    old = PROVENANCE_SETTING.within(settings)
    if old is None or old.has_field(USED):
        return settings
    return PROVENANCE_SETTING.set_to(StoredProvenance(f"{old.text}&{USED}={now_ms}"))(settings)
