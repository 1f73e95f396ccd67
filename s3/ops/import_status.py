"""GetImportStatus, by which `storectl migrate` learns what the store has imported from MinIO in place (ADR 117)."""

import msgspec

from s3.errors import S3Error
from s3.objects.imports import IMPORT_STATUS, NOTHING_IMPORTED, ImportStatus
from s3.protocol.messages import Response
from s3.request import Context, S3Request


async def get_import_status(context: Context, request: S3Request) -> Response:
    """GetImportStatus. It answers for one bucket, so that no caller learns the names of other accounts' buckets."""
    imported = await context.find_imported_buckets()
    if imported is None:
        raise S3Error(NOTHING_IMPORTED, "This store has not imported MinIO's volumes.")
    bucket = request.query.get(IMPORT_STATUS)
    status = ImportStatus(is_bucket_imported=bucket in imported)
    headers = [(b"Content-Type", b"application/json")]
    return Response(status=200, headers=headers, body=msgspec.json.encode(status))
