"""GetImportStatus, by which `storectl migrate` learns which buckets it must not bring back (ADR 43, ADR 117)."""

import msgspec

from s3.errors import S3Error
from s3.objects.imports import IMPORT_STATUS, NOTHING_IMPORTED, ImportStatus
from s3.protocol.messages import Response
from s3.protocol.names import is_bucket_name
from s3.request import Context, S3Request


async def get_import_status(context: Context, request: S3Request) -> Response:
    """GetImportStatus. It answers for one bucket, so that no caller learns the names of other accounts' buckets."""
    imported = await context.find_imported_buckets()
    bucket = request.query.get(IMPORT_STATUS) or ""
    deleted_copy = ""
    if context.deleted_copies is not None and is_bucket_name(bucket):
        deleted_copy = await context.deleted_copies.find(request.identity.owner_id, bucket)
    if imported is None and not deleted_copy:
        raise S3Error(NOTHING_IMPORTED, "This store has not imported MinIO's volumes.")
    status = ImportStatus(is_bucket_imported=bucket in (imported or ()), deleted_copy=deleted_copy)
    headers = [(b"Content-Type", b"application/json")]
    return Response(status=200, headers=headers, body=msgspec.json.encode(status))
