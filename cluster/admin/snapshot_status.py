"""Adds the snapshots to the status of the cluster."""

from collections.abc import Sequence

from msgspec.structs import replace

from cluster.admin.api.snapshots import SnapshotSummary
from cluster.admin.api.status import ClusterStatus
from cluster.admin.document_reads import read_if_possible
from cluster.drives.drive import FULL, DriveStatus
from cluster.node.core import Core
from cluster.objects.snapshots.overview import SnapshotSurvey, overview_document

_LOW_SHARE = 0.1


async def read_survey(core: Core) -> SnapshotSurvey | None:
    """Returns what is known of all snapshots, or None if that cannot be read now."""
    overview = await read_if_possible(core, overview_document(core.registers))
    return None if overview is None else overview.survey


def _is_short_of_space(drive: DriveStatus) -> bool:
    """Large uploads are refused before a drive is full."""
    usage = drive.usage
    return drive.state in FULL or (usage is not None and usage.available < usage.total * _LOW_SHARE)


def with_snapshots(
    status: ClusterStatus, survey: SnapshotSurvey | None, drives: Sequence[DriveStatus]
) -> ClusterStatus:
    """Returns the status with the summary of the snapshots, and with the warnings about them. Pure."""
    if survey is None:
        return status
    warnings = [*status.warnings]
    if survey.unprotected:
        warnings.append(
            f"the schedule of snapshots does not protect all buckets ({survey.unprotected:,} have no new one): "
            f"{survey.problem}"
        )
    if survey.kept_bytes and any(map(_is_short_of_space, drives)):
        warnings.append(
            f"snapshots hold {survey.kept_bytes / (1 << 20):,.1f} MiB of deleted and replaced objects, and none is "
            "removed to make space. `storectl snapshot list` shows them, and `storectl snapshot remove` frees it"
        )
    summary = SnapshotSummary(
        count=survey.snapshots,
        buckets=survey.buckets,
        kept_bytes=survey.kept_bytes,
        unprotected_buckets=survey.unprotected,
    )
    return replace(status, snapshots=summary, warnings=warnings)
