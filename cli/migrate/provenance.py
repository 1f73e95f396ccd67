"""What a target bucket remembers of earlier runs, and what a run may therefore destroy in it. There is no I/O here."""

import hashlib
import json
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import parse_qsl, urlencode

import msgspec

from s3.buckets.provenance import USED
from s3.protocol.xml import Element

_CREATED = "created"
_COPIED = "copied"
_SKEW_MS = 2000  # between the clocks of the target's nodes


class Provenance(msgspec.Struct, frozen=True):
    """The record in a target bucket (docs/formats/imports.md).

    Attributes:
        created_ms: When the source bucket was created, or 0 if that is unknown.
        settings: The `setting_digest` of each setting as the last run has left it in the target.
        copied_ms: The date of the newest version that the last run to list the whole source has seen, if known.
        used_ms: When a client has first changed an object in the target, or 0. Only the target writes this.
    """

    created_ms: int = 0
    settings: Mapping[str, str] = {}
    copied_ms: int | None = None
    used_ms: int = 0

    @classmethod
    def parse(cls, text: str) -> Provenance | None:
        """Returns None if the text is no record."""
        fields = dict(parse_qsl(text))
        created = fields.pop(_CREATED, "")
        copied = fields.pop(_COPIED, "")
        used = fields.pop(USED, "")
        if not created.isdecimal():
            return None
        copied_ms = int(copied) if copied.isdecimal() else None
        return cls(int(created), fields, copied_ms, int(used) if used.isdecimal() else 0)

    def encode(self) -> str:
        """Returns the text of the record."""
        present = sorted(pair for pair in self.settings.items() if pair[1])
        copied = [] if self.copied_ms is None else [(_COPIED, self.copied_ms)]
        return urlencode([(_CREATED, self.created_ms), *copied, *present])

    def may_have_deleted(self, mtime_ms: int) -> bool:
        """Returns whether a version of this date may be missing in the target because a client has deleted it."""
        copied_ms = self.used_ms if self.copied_ms is None else self.copied_ms
        return self.used_ms > 0 and mtime_ms <= copied_ms

    def may_have_written(self, mtime_ms: int) -> bool:
        """Returns whether a version of the target with this date may be a client's, and no copy."""
        return 0 < self.used_ms <= mtime_ms + _SKEW_MS


class BucketBirth(msgspec.Struct, frozen=True):
    """When a bucket was created, or 0 if that is unknown.

    It `is_reliable` on storectl and MinIO. AWS changes the date with some settings, and rclone with every new file.
    """

    created_ms: int = 0
    is_reliable: bool = False
    is_backup: bool = False  # --whole-store has created it as part of a backup


def judge_source(source: BucketBirth, recorded_ms: int, target_ms: int) -> bool | None:
    """Returns whether a bucket is the one that was copied before, or None if only their versions can show that.

    `recorded_ms` is from the target's Provenance, and `target_ms` is when the target was created. Both may be 0.
    """
    if not source.created_ms:
        return None
    # ListBuckets shows only seconds, so the same bucket may have been recorded with less precision.
    if recorded_ms in {source.created_ms, source.created_ms // 1000 * 1000}:
        return True
    if not source.is_reliable:
        return None
    # A bucket that is being restored shares versions with its backup, but is younger.
    is_younger = 0 < target_ms < source.created_ms
    return False if recorded_ms or is_younger else None


def setting_digest(setting: Element | None) -> str:
    """Returns a text that is equal for settings that differ only in their order or format, and "" for None."""
    if setting is None:
        return ""
    text = _canonical(setting)
    if setting.name == "policy":
        with suppress(ValueError, RecursionError):
            text = json.dumps(json.loads(setting.text), sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _canonical(element: Element) -> str:
    content = "".join(sorted(map(_canonical, element.children))) or element.text.strip()
    return "" if content in {"", "false"} else f"<{element.name}>{content}</>"


def weakens_lock(wanted: Element, actual: Element | None) -> bool:
    """Returns whether one ObjectLockConfiguration has a shorter or a weaker default retention than another."""
    pairs = zip(_strength(wanted), _strength(actual or Element("")), strict=True)
    return any(new < old for new, old in pairs)


def _strength(lock: Element) -> tuple[bool, int]:
    default = lock.child("Rule").child("DefaultRetention")
    days, years = (default.get(unit) or "" for unit in ("Days", "Years"))
    length = (int(days) if days.isdecimal() else 0) + (365 * int(years) if years.isdecimal() else 0)
    return default.get("Mode") == "COMPLIANCE", length
