"""Reads the settings and the keys of a bucket on a volume."""

from collections.abc import Iterator, Mapping

import attrs
import msgspec

from cli.migrate.report import Finding
from cli.minio.volume_reader.base import Volume, VolumeKey
from cli.minio.volume_reader.files import KeyRange
from cli.minio.volume_reader.gaps import GAP_FORMAT, GAP_METADATA, GapError, as_gap
from ext.minio.values import MinioQuota
from s3.errors import S3Error
from s3.protocol.xml import Element, parse_xml  # noqa: TID251 - the target checks the documents

_HEADER = b"\1\0\1\0"
_FIELDS = {
    "policy": "PolicyConfigJSON",
    "quota": "QuotaConfigJSON",
    "notification": "NotificationConfigXML",
    "lifecycle": "LifecycleConfigXML",
    "object-lock": "ObjectLockConfigXML",
    "versioning": "VersioningConfigXML",
    "encryption": "EncryptionConfigXML",
    "tagging": "TaggingConfigXML",
    "replication": "ReplicationConfigXML",
}
_OLD_FILES = "policy.json", "lifecycle.xml", "notification.xml"  # from before .metadata.bin
_RECORD = msgspec.msgpack.Decoder(dict[str, msgspec.Raw])
_FIELD = msgspec.msgpack.Decoder(bytes | None)
_QUOTA = msgspec.json.Decoder(MinioQuota)
_VERSIONED = Element("VersioningConfiguration", children=[Element("Status", "Enabled")])
_NO_SETTINGS = (
    "The settings of this bucket cannot be read, so set them again. It gets versioning, in case it has "
    "versions."
)
_NO_VERSIONING = (
    "The bucket has no versioning, so this old version or delete marker is left out. To keep it, enable versioning "
    "in MinIO."
)


@attrs.frozen
class VolumeBucket:
    """A bucket. `settings` are named like their sub-resources, and `gap` says why they could not be read."""

    volume: Volume
    name: str
    settings: Mapping[str, Element]
    quota_bytes: int = 0
    gap: str = ""

    def walk(self, keys: KeyRange | None = None) -> Iterator[VolumeKey]:
        """Yields the keys in order. A walk without a range begins with any finding about the settings. It blocks."""
        if keys is None:
            yield from self.report_settings()
        yield from map(self._storable, self.volume.walk(self.name, keys))

    def report_settings(self) -> Iterator[VolumeKey]:
        """Yields a finding if the settings could not be read."""
        if self.gap:
            reason = f"{_NO_SETTINGS} {self.gap}"
            finding = Finding(is_loss=True, reason=reason, bucket=self.name, subject="settings")
            yield VolumeKey(self.name, "", findings=[finding])

    def find(self, key: str) -> VolumeKey:
        """Returns one key. It blocks."""
        return self._storable(self.volume.find(self.name, key))

    def _storable(self, volume_key: VolumeKey) -> VolumeKey:
        """Leaves out and reports the versions that a bucket without versioning cannot hold."""
        if "versioning" not in self.settings:
            kept = [version for version in volume_key.versions[-1:] if not version.is_marker]
            for version in volume_key.versions[: len(volume_key.versions) - len(kept)]:
                volume_key.report(_NO_VERSIONING, version.version_id)
            volume_key.versions[:] = kept
            volume_key.history[:] = [
                msgspec.structs.replace(version, version_id="null")
                for version in volume_key.history[-1:]
                if not version.is_marker
            ]
        return volume_key


def read_volume_bucket(volume: Volume, name: str) -> VolumeBucket:
    """Reads the settings of a bucket. It blocks."""
    try:
        with as_gap():
            stored = _read_documents(volume, name)
            quota = _QUOTA.decode(stored.pop("quota", None) or b"{}")
        parsed = {setting: _parse(setting, text) for setting, text in stored.items() if text}
    except GapError as error:
        return VolumeBucket(volume, name, {"versioning": _VERSIONED}, gap=str(error))
    settings = {setting: root for setting, root in parsed.items() if _has_content(root)}
    return VolumeBucket(volume, name, settings, quota.size or quota.quota)


def _read_documents(volume: Volume, name: str) -> dict[str, bytes | None]:
    """Returns the stored settings of a bucket by the names of their sub-resources. Raises GapError."""
    stored = volume.read_own(f"buckets/{name}/.metadata.bin")
    if stored is None:
        return {
            file.split(".")[0]: volume.read_own(f"buckets/{name}/{file}") for file in _OLD_FILES
        }
    if not stored.startswith(_HEADER):
        raise GapError(GAP_FORMAT)
    record = _RECORD.decode(stored.removeprefix(_HEADER))
    return {
        setting: _FIELD.decode(record[field])
        for setting, field in _FIELDS.items()
        if field in record
    }


def _parse(setting: str, text: bytes) -> Element:
    if setting == "policy":
        return Element(setting, text.decode(errors="replace"))
    try:
        root = parse_xml(text, None)
    except S3Error as error:
        raise GapError(GAP_METADATA) from error
    # MinIO adds a time to the lifecycle rules, and keeps it after they were removed.
    kept = [child for child in root.children if child.name != "ExpiryUpdatedAt"]
    return Element(root.name, children=[child for child in kept if _has_content(child)])


def _has_content(element: Element) -> bool:
    return bool(element.children or element.text.strip())
