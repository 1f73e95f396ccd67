"""Tells the ledger of `apply.file` what `storectl apply` has set (ADR 123). It blocks."""

from itertools import batched
from pathlib import Path

from cli.client import send_request
from cli.declared.ledger import digest_value
from cli.declared.steps import DeclarationPlan
from cluster.admin.api.base import AdminError
from cluster.admin.api.ledger import CheckLedger, RecordAppliedValues

_BATCH_VALUES = 200


def must_record(state: Path | None) -> bool:
    """Returns whether the store has a ledger. Raises AdminError if it has, and the caller may not write to it."""
    try:
        has_ledger = send_request(state, CheckLedger())
    except AdminError as error:
        if error.status == 404:  # a node of 2.1
            return False
        raise
    if has_ledger:
        send_request(state, RecordAppliedValues([]))
    return has_ledger


def record_applied(plan: DeclarationPlan, done: int) -> None:
    """Records the values of a plan, except those that wait for a step after the first `done`."""
    waiting = {(step.subject, field) for step in plan.steps[done:] for field in step.fields}
    applied = (value for value in plan.values if (value.subject, value.field) not in waiting)
    for batch in batched(map(digest_value, applied), _BATCH_VALUES, strict=False):
        send_request(plan.state, RecordAppliedValues(list(batch)))
