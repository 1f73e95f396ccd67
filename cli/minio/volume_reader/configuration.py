"""Finds the restrictions of access that `mc admin config set` has stored on a volume. None of them is imported."""

import os

import msgspec

from cli.migrate.report import Finding, MigrationReport
from cli.minio.volume_reader.base import Volume
from cli.minio.volume_reader.gaps import GapError, as_gap
from ext.minio.launch.restrictions import find_restrictions
from ext.minio.launch.variables import CORS_VARIABLE

_OF_ACCESS = ("api", "root_access"), ("policy_plugin", "url"), ("policy_opa", "url")
_UNREADABLE = "MinIO's configuration cannot be read. Whatever `mc admin config set` has restricted is allowed here."
_ORIGINS = (
    "MinIO's configuration limits the origins whose pages may send requests, and is not imported. Set "
    f"{CORS_VARIABLE} to its value."
)


class _Setting(msgspec.Struct, frozen=True):
    key: str
    value: str


_CONFIGURATION = msgspec.json.Decoder(dict[str, dict[str, list[_Setting] | None] | None])


def report_stored_restrictions(volume: Volume, report: MigrationReport) -> None:
    """Reports a loss for each setting without which a key or a web page could do more than on MinIO. It blocks."""
    try:
        with as_gap():
            stored = _CONFIGURATION.decode(volume.read_own("config/config.json") or b"{}")
    except GapError:
        report.add(Finding(is_loss=False, reason=_UNREADABLE, subject="configuration"))
        return

    def value_of(section: str, key: str) -> str:
        settings = (stored.get(section) or {}).get("_") or ()
        return next((setting.value for setting in settings if setting.key == key), "")

    for section, key in _OF_ACCESS:
        as_variable = {f"MINIO_{section}_{key}".upper(): value_of(section, key)}
        for advice in find_restrictions(as_variable).values():
            reason = f"This restriction in MinIO's configuration is not enforced: {advice}."
            report.add(Finding(is_loss=True, reason=reason, subject=f"{section} {key}"))
    origins = value_of("api", "cors_allow_origin")
    # On MinIO, too, the variable takes precedence.
    if origins not in {"", "*"} and not os.environ.get(CORS_VARIABLE):
        subject = f"api cors_allow_origin={origins}"
        report.add(Finding(is_loss=True, reason=_ORIGINS, subject=subject))
