"""Applies MinIO's identities and quotas to the target, through its admin socket or its admin listener."""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path

from msgspec import UNSET
from msgspec.structs import replace

from cli.client import send_request
from cli.declared.current import read_users, without_ldap
from cli.declared.ldap import read_ldap
from cli.declared.model import Declaration
from cli.declared.planning import plan_declaration
from cli.declared.steps import given
from cli.migrate.context import Migration
from cli.migrate.minio.export import IamExport
from cli.migrate.minio.identities import ImportedIdentities, convert_export
from cli.migrate.minio.ldap import look_up_entries
from cli.migrate.report import Finding
from cluster.admin.api.base import AdminError
from cluster.admin.api.buckets import ListAllBuckets, SetBucketQuota
from cluster.base.errors import ConfigError
from s3.remote import RemoteError

_DIFFERS = (
    "This differs from MinIO, and may have been revoked or restricted in the target on purpose, so it stays as it is. "
    "--delete carries it over."
)
_NOT_IN_EXPORT = (
    "This exists only in the target. If it was removed from MinIO since an earlier run, "
    "remove it here, too."
)


def import_identities(run: Migration, export: IamExport, state: Path | None) -> None:
    """Brings policies, groups, users and keys to the state of the export. It blocks, and deletes none of them.

    Once the target has one of these users, a difference may be a revocation there. Only a run that deletes then does
    more than disable. It stops at the first step that fails, so that no key is created for a user who lacks a Deny.
    Raises OSError.
    """
    subject = ""
    now_ms = int(run.target.now() * 1000)
    try:
        entries = look_up_entries(state, export)
        imported = convert_export(
            export, source_key=run.source.access_key, now_ms=now_ms, entries=entries
        )
        for finding in imported.findings:
            run.report.add(finding)
        if entries:
            _report_surplus(run, _only_in_directory(state, imported))
        _report_surplus(run, _only_in_store(state, imported))
        plan = partial(plan_declaration, state, directory=Path(), environment=imported.secrets)
        steps = plan(imported.declaration)
        earlier = None if run.deletes else _imported_part(state, imported.declaration)
        kept = set() if earlier is None else {step.subject for step in plan(earlier)}
        for step in steps:
            if step.subject in kept and (step.verb, step.details) != ("change", ("+ disabled",)):
                run.report.add(Finding(is_loss=True, reason=_DIFFERS, subject=step.subject))
                continue
            subject = step.subject
            if not run.is_dry_run:
                step.run()
            run.report.counts.identity_changes += 1
    except (AdminError, ConfigError) as error:
        reason = f"The import of the identities stopped, and is incomplete: {error}"
        run.report.add(Finding(is_loss=True, reason=reason, subject=subject or "identities"))


def _imported_part(state: Path | None, declared: Declaration) -> Declaration | None:
    """Returns what an earlier run has imported, judging by the users and LDAP groups that the target has."""
    if declared.ldap and (current := read_ldap(state)):
        users = given(current.users, {}).keys() & given(declared.ldap.users, {})
        if users or given(current.groups, {}).keys() & given(declared.ldap.groups, {}):
            return declared
    if read_users(state).keys() & given(declared.users, {}):
        return replace(declared, ldap=UNSET)  # the directory may have been connected since
    return None


def _report_surplus(run: Migration, subjects: Iterable[str]) -> None:
    for subject in subjects:
        run.report.add(Finding(is_loss=False, reason=_NOT_IN_EXPORT, subject=subject))


def _only_in_store(state: Path | None, imported: ImportedIdentities) -> Iterator[str]:
    """Yields the target's own users and keys that the export lacks."""
    for name, user in without_ldap(read_users(state)).items():
        if name not in given(imported.declaration.users, {}):
            yield f"user {name}"
            continue
        for key in given(user.keys, {}):
            if key not in imported.secrets:
                yield f"key {key}"


def _only_in_directory(state: Path | None, imported: ImportedIdentities) -> Iterator[str]:
    """Yields the LDAP groups, users and keys of the target that the export lacks."""
    current = read_ldap(state)
    declared = imported.declaration.ldap
    if not (current and declared):
        return
    for dn in given(current.groups, {}).keys() - given(declared.groups, {}):
        yield f"group {dn}"
    for dn, user in given(current.users, {}).items():
        if user is None or dn not in given(declared.users, {}):
            yield f"user {dn}"
            continue
        for key in given(user.keys, {}).keys() - imported.secrets:
            yield f"key {key}"


async def import_quotas(run: Migration, names: Sequence[str], state: Path | None) -> None:
    """Copies the quotas of those buckets that have one in MinIO, and reports what fails."""
    for name in names:
        try:
            size = await run.source.quota_bytes(name)
            if size and not run.is_dry_run:
                _set_quota(state, name, size)
        except (RemoteError, AdminError, OSError) as error:
            if not (isinstance(error, RemoteError) and error.status == 404):
                reason = f"This setting was not copied. {error}"
                run.report.add(Finding(is_loss=True, reason=reason, bucket=name, subject="quota"))


def _set_quota(state: Path | None, name: str, size: int) -> None:
    """Blocks, which is harmless after all transfers have ended."""
    for bucket in send_request(state, ListAllBuckets()):
        if bucket.bucket == name and bucket.quota_bytes != size:
            send_request(state, SetBucketQuota(name, size, bucket.quota_objects or 0))
