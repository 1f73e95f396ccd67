"""Handles the operations with which `storectl apply` keeps the ledger of `apply.file` up to date."""

from cluster.access.ledger import LEDGER_ENTRY, LEDGERS
from cluster.admin.api import ledger as api
from cluster.admin.service import AdminContext, AdminOperation


async def _has_ledger(context: AdminContext, _: api.CheckLedger) -> bool:
    return LEDGER_ENTRY in await context.node.core.registries.of(LEDGERS).read()


async def _record(context: AdminContext, request: api.RecordAppliedValues) -> None:
    core = context.node.core
    registry = core.registries.of(LEDGERS)
    entry = (await registry.read()).get(LEDGER_ENTRY)
    if entry is None or (core.vault.is_open and not core.vault.can_open(entry.stored_secret)):
        return  # without its key, the ledger counts every value as applied
    key = registry.secret_of(entry).encode()
    values = [value.keyed(key) for value in request.values]
    await registry.update(LEDGER_ENTRY, lambda ledger: ledger and ledger.with_enforced(values))


LEDGER_OPERATIONS = (
    AdminOperation(api.CheckLedger, _has_ledger),
    AdminOperation(api.RecordAppliedValues, _record),
)
