"""Counts what a migration has done, and collects what it could not carry over."""

import csv
import re
from typing import TextIO

import attrs
import msgspec

from cluster.base.printable_json import printable_json
from ext.remotes.listing import ListedVersion

EXAMPLES_KEPT = 10  # for each reason
_FORMULA = re.compile(r"['\t\r\n]|\s*[=+\-@]")
_MAX_REASONS = 200  # the messages of a server may differ for each object
_OTHER_REASONS = "Other reasons."


class Finding(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Something that differs between the source and the target after the migration.

    Attributes:
        is_loss: The target lacks something. Otherwise the finding is only worth knowing.
        reason: What happened and what to do, in words that are the same for all findings of its kind.
        subject: A setting, a user or a policy, if the finding is not about an object.
    """

    is_loss: bool
    reason: str
    bucket: str = ""
    key: str = ""
    version_id: str = ""
    subject: str = ""


class FindingGroup(msgspec.Struct):
    """The findings that have one reason."""

    reason: str
    is_loss: bool
    count: int = 0
    examples: list[Finding] = []


class MigrationCounts(msgspec.Struct):
    """The progress of a migration. In a dry run, it counts what would be done."""

    buckets: int = 0
    copied_versions: int = 0
    copied_markers: int = 0
    copied_bytes: int = 0
    present_versions: int = 0  # including delete markers
    present_bytes: int = 0
    updated_versions: int = 0  # their tags, retention or legal hold had changed
    deleted_versions: int = 0
    compared_bytes: int = 0
    examined_keys: int = 0
    identity_changes: int = 0  # to policies, groups, users and keys
    setting_changes: int = 0  # counted only when a whole store is copied

    @property
    def has_changes(self) -> bool:
        """Whether anything was copied, changed or deleted."""
        of_versions = self.copied_versions + self.copied_markers + self.updated_versions
        return (
            of_versions + self.deleted_versions + self.identity_changes + self.setting_changes > 0
        )


@attrs.define
class MigrationReport:
    """The outcome of a migration, in bounded memory.

    Attributes:
        findings_file: Gets every finding as a line of JSON.
        version_ids_file: Gets the bucket, key, old id and new id of every version as a line of CSV.
    """

    findings_file: TextIO | None = None
    version_ids_file: TextIO | None = None
    counts: MigrationCounts = attrs.field(factory=MigrationCounts)
    groups: dict[tuple[str, bool], FindingGroup] = attrs.field(factory=dict)

    @property
    def is_complete(self) -> bool:
        """Whether the target lacks nothing."""
        return not any(group.is_loss for group in self.groups.values())

    def count_losses(self) -> int:
        """Returns the number of findings that are losses."""
        return sum(group.count for group in self.groups.values() if group.is_loss)

    def add(self, finding: Finding) -> None:
        """Records a finding."""
        if self.findings_file is not None:
            self.findings_file.write(printable_json(finding) + "\n")
        name = finding.reason, finding.is_loss
        if name not in self.groups and len(self.groups) >= _MAX_REASONS:
            name = _OTHER_REASONS, finding.is_loss
        group = self.groups.setdefault(name, FindingGroup(*name))
        group.count += 1
        if len(group.examples) < EXAMPLES_KEPT:
            group.examples.append(finding)

    def add_version_id(self, bucket: str, key: str, original: ListedVersion, new_id: str) -> None:
        """Records the id that a version has in the target."""
        if self.version_ids_file is not None and new_id not in {"", "null"}:
            cells = bucket, key, original.version_id, new_id
            csv.writer(self.version_ids_file).writerow(map(_as_text, cells))


def _as_text(cell: str) -> str:
    """Puts an apostrophe before a formula (CWE-1236), and before an apostrophe, so that removing one restores it."""
    return f"'{cell}" if _FORMULA.match(cell) else cell
