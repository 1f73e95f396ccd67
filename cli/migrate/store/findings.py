"""What the steps of a backup or a restore report in the same words."""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

from cli.migrate.context import Migration
from cli.migrate.report import Finding
from s3.remote import RemoteError

_CONNECTION = (
    "Connections to other systems are not copied, because both stores would then act on them. Keep them in a "
    "declaration, apply that after a restore, and add --skip-connections to this command."
)
_SKIPPED = "Connections to other systems are not copied. Set them up again after a restore."


def report_connections(
    run: Migration, bucket: str, subjects: Iterable[str], *, is_loss: bool
) -> None:
    """Reports connections to other systems, which are never copied."""
    reason = _CONNECTION if is_loss else _SKIPPED
    for subject in subjects:
        run.report.add(Finding(is_loss=is_loss, reason=reason, bucket=bucket, subject=subject))


@asynccontextmanager
async def reporting(run: Migration, subject: str) -> AsyncIterator[None]:
    """Reports a refusal within the block, so that the other steps are still taken."""
    try:
        yield
    except RemoteError as error:
        if error.is_general:
            raise
        reason = f"These are incomplete. {error}"
        run.report.add(Finding(is_loss=True, reason=reason, subject=subject))
