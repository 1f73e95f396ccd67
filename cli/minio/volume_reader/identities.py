"""Reads the users, groups, keys and policies on a volume into the form in which MinIO exports them."""

import base64
import json
from typing import Any

import msgspec

from cli.migrate.minio.export import IamExport
from cli.migrate.minio.identities import DIAGNOSTIC_ACTIONS
from cli.migrate.report import Finding, MigrationReport
from cli.minio.volume_reader.base import Volume, require_no_loss
from cli.minio.volume_reader.gaps import GapError, as_gap
from ext.minio.launch.volumes import MINIO_DIRECTORY
from s3.policies.language import BUILT_IN, allow_everywhere

# For each file of an export, the directory of its entries, and the end of their keys.
_PLACES = {
    "policies": ("policies", "/policy.json"),
    "users": ("users", "/identity.json"),
    "groups": ("groups", "/members.json"),
    "svcaccts": ("service-accounts", "/identity.json"),
    "user_mappings": ("policydb/users", ".json"),
    "group_mappings": ("policydb/groups", ".json"),
    "stsuser_mappings": ("policydb/sts-users", ".json"),
}
_MAX_BYTES = 256 << 20  # of all entries
_LEFT_OUT = (
    "All users, groups, keys and policies are left out, because one of their files cannot be read, and it may hold a "
    "Deny. Start MinIO on the volume, run `mc admin cluster iam export`, and give the result to `storectl migrate "
    "--iam-export`, for a store that has not imported the volume in place. In one that has, create them again."
)
_NOT_JSON = "The file is malformed, or encrypted, as it is if MinIO has a KMS."
_OBJECT = msgspec.json.Decoder(dict[str, Any])


def read_identities(volume: Volume, report: MigrationReport) -> IamExport:
    """Returns all identities but the temporary ones, or reports why it returns none. It blocks."""
    files: dict[str, dict[str, Any]] = {kind: {} for kind in _PLACES}
    path = ""
    total = 0
    try:
        with as_gap(_NOT_JSON):
            for kind, (directory, suffix) in _PLACES.items():
                for volume_key in volume.walk(f"{MINIO_DIRECTORY}/config/iam/{directory}"):
                    path = f"config/iam/{directory}/{volume_key.key}"
                    require_no_loss(volume_key)
                    if volume_key.versions and volume_key.key.endswith(suffix):
                        text = volume.read_own(path) or b""
                        total += len(text)
                        if total > _MAX_BYTES:
                            raise GapError("The files are too large.")  # noqa: TRY301
                        files[kind][volume_key.key.removesuffix(suffix)] = _exported(kind, text)
            path = "config/iam"
            return _with_default_policies(msgspec.convert(files, IamExport))
    except GapError as error:
        subject = f"{MINIO_DIRECTORY}/{path}"
        report.add(Finding(is_loss=True, reason=f"{_LEFT_OUT} {error}", subject=subject))
        return IamExport({})


def _exported(kind: str, text: bytes) -> object:
    """Converts a stored entry to the form that it has in the file `kind` of an export."""
    stored = _OBJECT.decode(text)
    if kind == "policies":
        return stored.get("Policy", stored)
    if kind not in {"users", "svcaccts"}:
        return stored
    key = msgspec.convert(stored.get("credentials"), dict[str, Any])
    is_enabled = key.get("status", "") in ("", "on", "enabled")
    if kind == "users":
        return key | {"status": "enabled" if is_enabled else "disabled"}
    # A forger of this token could also write any other identity, so its signature is not verified.
    _, payload, _ = str(key.get("sessionToken")).split(".")
    claims = _decode(payload)
    policy = claims.get("sessionPolicy")
    return key | {
        "status": "on" if is_enabled else "off",
        "parent": key.get("parentUser"),
        "claims": claims,
        "sessionPolicy": _decode(str(policy)) if policy else None,
    }


def _decode(text: str) -> dict[str, Any]:
    return _OBJECT.decode(base64.urlsafe_b64decode(text + "=="))


def _with_default_policies(export: IamExport) -> IamExport:
    """Adds those that are in use of the policies that MinIO has without storing them."""
    mappings = export.user_mappings, export.group_mappings, export.stsuser_mappings
    held = {name for kind in mappings for mapping in kind.values() for name in mapping.names}
    defaults = {**BUILT_IN, "diagnostics": allow_everywhere(*DIAGNOSTIC_ACTIONS)}
    policies = {name: json.loads(text) for name, text in defaults.items() if name in held}
    return msgspec.structs.replace(export, policies=policies | export.policies)
