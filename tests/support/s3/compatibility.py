"""Writes docs/s3-compatibility.md, which says how this server handles each operation in AWS's model of S3.

`python -m tests.support.s3.compatibility` writes the file. tests/s3/test_compatibility.py fails if it is out of date.
"""

import re
from collections import defaultdict

import botocore.session

from ext.access_log.configuration import LOGGING_OPERATIONS
from ext.notifications.s3_operations import NOTIFICATION_OPERATIONS
from ext.replication.configuration import replication_operations
from ext.tier.restore import RestoreOutcome
from ext.tier.restore_object import restore_operation
from ext.website.configuration import WEBSITE_OPERATIONS
from s3.operations import S3_OPERATIONS
from s3.ops.buckets import EMPTY_CONFIGURATIONS, NOT_CONFIGURED
from s3.protocol.messages import Headers, RequestHead
from s3.protocol.router import NOT_IMPLEMENTED, S3Router
from tests.support.checkout import ROOT


async def _begin_nothing(_bucket, _scan_queues):
    return 0


FILE = ROOT / "docs" / "s3-compatibility.md"


async def _restore_nothing(*_):
    """Answers for a store without tiers."""
    return RestoreOutcome.NOT_TIERED, None


EXTENSION_OPERATIONS = [  # of the built-in extensions
    restore_operation(_restore_nothing),
    *LOGGING_OPERATIONS,
    *NOTIFICATION_OPERATIONS,
    *replication_operations(_begin_nothing),
    *WEBSITE_OPERATIONS,
]
ROUTER = S3Router([*S3_OPERATIONS, *EXTENSION_OPERATIONS])
NOTES = {
    "CreateBucket": "with tags; only in the region `s3.region`",
    "CreateMultipartUpload": "a key may have 1,000 open uploads",
    "ListObjectAnnotations": "the list is always empty, and needs the permission to read the object",
    "PutBucketAcl": "grants to accounts, and to the groups AllUsers and AuthenticatedUsers",
    "PutBucketEncryption": "AES256, and aws:kms with named keys of the cluster; SSE-C can be blocked",
    "PutBucketLifecycleConfiguration": "the storage class of a transition must be [a tier](how-to/cold-tier.md)",
    "PutBucketLogging": "see [the guide](how-to/audit-log.md#log-the-requests-to-a-bucket); no target grants",
    "PutBucketNotificationConfiguration": (
        "[targets](how-to/notifications.md) take the place of queues; no topics, "
        "functions or EventBridge"
    ),
    "PutBucketPolicy": "condition keys for access points, VPCs, organizations and bucket tags are refused",
    "PutBucketReplication": (
        "to a remote that an administrator has named; see [the guide](how-to/replication.md)"
    ),
    "PutBucketVersioning": "no MFA delete",
    "PutBucketWebsite": "see [the guide](how-to/websites.md)",
    "PutObject": (
        "SSE-S3, SSE-KMS with named keys of the cluster, and SSE-C over HTTPS; "
        "all storage classes except the archive classes are accepted, and stored alike"
    ),
    "PutObjectAcl": "as PutBucketAcl",
    "RestoreObject": "only with `Days`; all retrieval tiers are alike, and objects can be read without a restore",
}
ELSEWHERE = {"WriteGetObjectResponse": "Lambda", "ListDirectoryBuckets": "directory buckets"}
HEAD = """# S3 compatibility

This page shows which S3 operations storectl supports. The table of operations is generated from AWS's API model and the
server's routes, and a test keeps it up to date.

storectl also supports uploads from HTML forms, presigned URLs of both signature versions, and anonymous access through
policies and ACLs. Conditional requests may use all forms of RFC 9110, including those that AWS refuses. A write that
would exceed a quota fails with 403 QuotaExceeded.
The S3 port also serves [part of STS](reference/access-control.md#sts), and optionally [of IAM](how-to/iam-api.md).

## What is refused

A request is either honored in full or refused. A test checks this for every member of every supported request in AWS's
model.

| The request contains | Response |
|---|---|
| an XML element that S3 does not have, or a second one where S3 allows one | 400 MalformedXML |
| an element or a header of a missing feature: MFA, event holds, grants on access logs, appending, directory buckets | 501 NotImplemented |
| in a request that changes something, any `x-amz-*` header, precondition or `Content-Range` that the operation does not evaluate | 501 NotImplemented |
| in such a request, `versionId`, `partNumber`, `prefix` or `delimiter` where it does not apply | 400 InvalidArgument |
| an `x-amz-*` query parameter outside a presigned URL, unless a header has the same value | 400 InvalidArgument |
| an extension of MinIO, Ceph, Google Cloud Storage or another server, such as `x-minio-force-delete` on an object | 501 NotImplemented |
| metadata, tags, a storage class or an encryption algorithm on a part or a completion that differ from those of the upload | 400 InvalidArgument |

Some members are accepted because they cannot change anything here: `x-amz-request-payer`,
`x-amz-object-annotation-directive`, and a header whose value is empty or `false`.
A bucket key is stored and reported. As in S3, a copy ignores the metadata
and the tags of the request unless their directive is `REPLACE`. Unknown headers of GET and HEAD, and other unknown
query parameters, are ignored. So are response headers that a client sends back, and the `x-amz-copy-source-*` headers
that the AWS Common Runtime repeats with the other requests of a multipart copy.

## Extensions of MinIO

With `metadata=true`, listings of objects and of versions include each entry's `UserMetadata` and `UserTags`, which
`mc find` and `mc mirror` use. As on MinIO, the first is omitted where the caller may not read the object, and the
second where it may not read the tags, so a job that selects by tags needs `s3:GetObjectTagging`. If the name of a
metadata item cannot be that of an XML element, the listing is refused with 501. With `x-amz-tagging-directive: ACCESS`,
GET and HEAD return the tags in the header `x-amz-tagging`.

As on MinIO, an upload can give `Content-Type`, `Cache-Control`, `Content-Disposition`, `Content-Encoding`,
`Content-Language` and `Expires` as query parameters. A header with the same name takes precedence. MinIO's other
extensions are refused with 501, including the form field `x-minio-fanout-list`, and `x-amz-replication-status: REPLICA`
on an upload or a deletion.

## Conditional uploads

`If-Match` and `If-None-Match` are also accepted on CreateMultipartUpload, where minio-go sends them. They are evaluated
at once, and again when the upload is completed. A condition on the ETag, size or time fails with 404 if the key is
missing or has a delete marker, also in a deletion.

## Applications

`make interop` runs these programs against real nodes. The last three use a key that is limited to one bucket.

| Program | What is verified |
|---|---|
| mc | mirror, copy, lifecycle rules, encryption and tags |
| minio-go 7.0.84, minio-java 8.5.17, minio-js 8.0.7 | with the extension `minio`: the functional tests of the first, except three that `tests/interop/test_minio_sdks.py` explains, and sessions of the others that also run on MinIO |
| OpenTofu with the AWS provider | buckets are created, changed and destroyed without drift |
| Docker registry, with skopeo | an image with a multipart layer is pushed, pulled with equal digests, deleted and garbage-collected |
| pgBackRest, over HTTPS | full and incremental backups, WAL archiving, expiry, `verify`, and a restore with equal rows |
| delta-rs | three processes append through three nodes with conditional PUTs, and lose no commit; optimize and vacuum; the key is limited to the table's prefix |

## Checksums

The algorithms are CRC32, CRC32C, CRC64NVME, MD5, SHA1, SHA256, SHA512, XXHASH64, XXHASH3 and XXHASH128. If the client
chooses none, the object gets a CRC64NVME of its whole content, even if it is uploaded in parts. In multipart uploads,
CRC64NVME has the type `FULL_OBJECT`, CRC32 and CRC32C have either type, and the others are `COMPOSITE`.

## Operations

| Operations | Supported |
|---|---|
"""


def answer_of(model) -> str:
    """Describes the response that a client gets for this operation."""
    if model.name in ELSEWHERE:
        return f"no: it belongs to {ELSEWHERE[model.name]}"
    uri = re.sub(r"\{Key\+?\}", "key", model.http["requestUri"].replace("{Bucket}", "bucket"))
    path, _, query = uri.partition("?")
    headers = [(b"x-amz-copy-source", b"bucket/key")] if "Copy" in model.name else []
    shape = model.input_shape
    required = (
        [shape.members[name].serialization for name in shape.required_members] if shape else []
    )
    query += "".join(
        f"&{place['name']}=1" for place in required if place.get("location") == "querystring"
    )
    head = RequestHead(
        method=model.http["method"], path=path.encode(), query=query.encode(), headers=Headers(headers), remote=""
    )  # fmt: skip
    found = ROUTER.route(head).operation
    if found == NOT_IMPLEMENTED:
        return "no: 501 NotImplemented"
    is_replaced = any(one.name == found for one in EXTENSION_OPERATIONS)
    if not is_replaced and (found in NOT_CONFIGURED or found in EMPTY_CONFIGURATIONS):
        return "reports that nothing is configured"
    return f"yes; {NOTES[model.name]}" if model.name in NOTES else "yes"


def write() -> str:
    """Returns the text of the document."""
    service = botocore.session.get_session().get_service_model("s3")
    names_by_answer = defaultdict(list)
    for name in service.operation_names:
        names_by_answer[answer_of(service.operation_model(name))].append(name)
    answers = sorted(names_by_answer, key=lambda answer: answer[0], reverse=True)  # yes before no
    rows = [f"| {', '.join(names_by_answer[answer])} | {answer} |" for answer in answers]
    return HEAD + "\n".join(rows) + "\n"


if __name__ == "__main__":
    FILE.write_text(write())
