"""What MinIO reads from an S3 request beyond AWS's model is honoured, refused, or known to be harmless.

The lists come from the router, the S3 handlers and internal/http/headers.go of MinIO's RELEASE.2025-01-20T14-49-07Z.
Other tests cover `metadata=true`, `x-amz-tagging-directive: ACCESS`, `?events` and the fields of forms. Two
parameters are harmless: `withUpdatedAt` asks for an optional response header, and `ping` sets how often a watch gets
blank lines.
"""

import pytest

from tests.s3.protocol.model.requests import STORE, request_of, send

OBJECT_OPERATIONS = (
    "GetObject", "HeadObject", "PutObject", "CopyObject", "CreateMultipartUpload", "UploadPart",
    "CompleteMultipartUpload", "DeleteObject", "DeleteObjects", "PutObjectTagging", "ListObjectsV2", "CreateBucket",
)  # fmt: skip
REFUSED_HEADERS = (
    "x-minio-check-replication-ready", "x-minio-extract", "x-minio-force-create", "x-minio-force-delete",
    "x-minio-meta-colour", "x-minio-replication-actual-object-size", "x-minio-replication-encrypted-multipart",
    "x-minio-replication-server-side-encryption-iv", "x-minio-replication-server-side-encryption-seal-algorithm",
    "x-minio-replication-server-side-encryption-sealed-key", "x-minio-replication-ssec-crc",
    "x-minio-source-deletemarker", "x-minio-source-etag", "x-minio-source-mtime", "x-minio-source-proxy-request",
    "x-minio-source-replication-check", "x-minio-source-replication-legalhold-timestamp",
    "x-minio-source-replication-request", "x-minio-source-replication-retention-timestamp",
    "x-minio-source-replication-tagging-timestamp", "x-amz-meta-snowball-auto-extract",
    "x-amz-meta-minio-snowball-ignore-dirs", "x-amz-meta-minio-snowball-ignore-errors",
    "x-amz-meta-minio-snowball-prefix",
)  # fmt: skip
DESCRIPTIONS = {
    "Cache-Control": "no-cache", "Content-Disposition": "inline", "Content-Encoding": "gzip", "Content-Language": "de",
    "Content-Type": "text/plain", "Expires": "Fri, 01 Jan 2100 00:00:00 GMT",
}  # fmt: skip
REPLICA = {"x-amz-replication-status": "REPLICA"}


@pytest.mark.parametrize("operation", OBJECT_OPERATIONS)
async def test_the_headers_of_minio_are_refused(operation):
    for name in REFUSED_HEADERS:
        assert (await send(operation, {name: "true"})).status == 501, name


@pytest.mark.parametrize(
    ("operation", "headers", "query", "status"),
    [
        ("GetObject", {}, {"lambdaArn": "arn"}, 501),
        ("ListObjects", {}, {"replication-check": ""}, 501),
        ("ListObjects", {}, {"replication-metrics": "2"}, 501),
        ("ListObjects", {}, {"replication-reset-status": "", "arn": "arn"}, 501),
        ("CreateBucket", {}, {"replication-reset": "", "older-than": "1h", "reset-id": "1"}, 501),
        ("PutObject", REPLICA, {}, 501),
        ("CreateMultipartUpload", REPLICA, {}, 501),
        ("DeleteObject", REPLICA, {}, 501),
        ("PutObject", {}, {"x-amz-meta-colour": "red"}, 400),
        ("PutObject", {}, {"x-amz-storage-class": "STANDARD_IA"}, 400),
        ("PutObject", {}, {"X-Amz-Tagging": "a=b"}, 400),
        ("PutObject", {}, {"x-amz-expected-bucket-owner": "other"}, 400),
        ("CopyObject", {}, {"x-amz-metadata-directive": "REPLACE"}, 400),
        ("PutObject", {}, {"Cache-Control": "a\r\nSet-Cookie: b"}, 400),
        # A client that changes the metadata of a replica sends back the headers of a response.
        ("CopyObject", REPLICA, {}, 200),
    ],
)  # fmt: skip
async def test_a_request_is_refused_unless_the_answer_is_that_of_minio(
    operation, headers, query, status
):
    outcome = await send(operation, headers, query)
    assert outcome.status == status
    assert status < 300 or outcome.objects == STORE.objects


async def test_parameters_describe_a_new_object_unless_headers_do():
    store, request = STORE.copy(), request_of("PutObject", {"ContentLanguage": "fr"})
    await store.call(
        "PutObject", request, edit=lambda sent: sent["query_string"].update(DESCRIPTIONS)
    )
    found = (await store.call("HeadObject", request_of("HeadObject"))).headers
    expected = DESCRIPTIONS | {"Content-Language": "fr"}
    assert {name: found.get(name.lower()) for name in expected} == expected
