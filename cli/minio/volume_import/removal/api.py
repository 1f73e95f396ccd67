"""The admin operations behind `node remove-minio-files`. Only a node on MinIO's volumes has them."""

from collections.abc import Sequence

import msgspec

from cli.migrate.report import FindingGroup
from cluster.admin.api.base import AdminRequest, AdminResponse
from cluster.objects.import_state import ImportPhase


class RemovalSurvey(msgspec.Struct):
    """What the removal of MinIO's files would do. The numbers count versions.

    Attributes:
        begun_ms: The wall time at its start, which identifies it.
        external: Those that will be moved.
        equal: Those that the store has already.
        missing: Those that it does not have. They include `gaps`, `stranded` and `unverified`.
        gaps: Those that the import could not read.
        stranded: Those that have a record, but whose files are gone.
        unverified: Those whose copy can be compared neither with its original nor with its ETag.
        damaged: Those whose copy in the store is damaged, or differs.
        accepted_gaps: See ImportState.
        is_changed: MinIO has changed its data since the import began.
        failure: Why the survey could not be completed.
        refusal: What space or which disk the move lacks, if it has not begun.
    """

    begun_ms: int
    external: int = 0
    external_bytes: int = 0
    equal: int = 0
    equal_bytes: int = 0
    missing: int = 0
    gaps: int = 0
    stranded: int = 0
    damaged: int = 0
    accepted_gaps: int = 0
    is_changed: bool = False
    findings: list[FindingGroup] = []
    failure: str = ""
    unverified: int = 0
    refusal: str = ""


class MinioImportStatus(AdminResponse, frozen=True):
    """The state of the import."""

    volumes: Sequence[str]
    phase: ImportPhase
    progress: str = ""
    problem: str = ""  # why the import has stalled
    findings: Sequence[FindingGroup] = ()  # about the keys that the move has left
    is_surveying: bool = False
    survey: RemovalSurvey | None = None  # the latest


class GetMinioImport(AdminRequest[MinioImportStatus], frozen=True):
    """Returns the state of the import of MinIO's volumes."""

    route = "GET /minio-import"
    audience = "local"


class SurveyMinioFiles(AdminRequest[None], frozen=True):
    """Begins to compare MinIO's files with the store, as soon as all keys are imported."""

    route = "POST /minio-import/survey"
    audience = "local"
    is_read_only = True


class RemoveMinioFiles(AdminRequest[None], frozen=True):
    """Gives up the way back to MinIO, and all that the latest survey has found missing. The move then begins."""

    route = "POST /minio-import/remove"
    audience = "local"
    survey: int  # its `begun_ms`
