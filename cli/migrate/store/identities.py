"""Passes the identities of one store on to another, in pages that this process cannot decrypt."""

from typing import get_args

from cli.migrate.context import Migration
from cli.migrate.report import Finding
from cli.migrate.store.client import StoreSide
from cli.migrate.store.findings import reporting
from cluster.admin.api import backup as api


async def copy_identities(run: Migration, source: StoreSide, target: StoreSide) -> None:
    """Makes the identities of the target equal to those of the source, and reports what fails. Raises RemoteError."""
    for kind in get_args(api.IdentityKind):
        async with reporting(run, f"identities of the kind {kind}"):
            changes = await _transfer(source, target, kind, is_dry_run=run.is_dry_run)
            run.report.counts.identity_changes += changes.changed
            for subject, reason in changes.problems:
                run.report.add(Finding(is_loss=True, reason=reason, subject=subject))


async def compare_identities(source: StoreSide, target: StoreSide) -> list[api.IdentityChanges]:
    """Returns how the identities of each kind compare, and changes nothing. Raises RemoteError."""
    kinds = get_args(api.IdentityKind)
    return [await _transfer(source, target, kind, is_dry_run=True) for kind in kinds]


async def _transfer(
    source: StoreSide, target: StoreSide, kind: api.IdentityKind, *, is_dry_run: bool
) -> api.IdentityChanges:
    """Passes on all pages of a kind, and adds up the results."""
    total = api.IdentityChanges(present=0, shared=0, changed=0, problems=[])
    after: str | None = ""
    while after is not None:
        page = await source.call(api.ExportIdentities(kind, target.description.recipient, after))
        changes = await target.call(api.ImportIdentities(page.encrypted, is_dry_run))
        total = api.IdentityChanges(
            present=total.present + changes.present,
            shared=total.shared + changes.shared,
            changed=total.changed + changes.changed,
            problems=total.problems + changes.problems,
        )
        after = page.after
    return total
