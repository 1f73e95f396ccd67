"""Writes docs/s3-compatibility.md: every operation of AWS's own model of S3, and what this server makes of it.

`python -m tests.s3.compatibility` writes the file. tests/s3/test_compatibility.py fails where it is out of date.
"""

import re
from pathlib import Path

import botocore.session

from s3.messages import Headers, RequestHead
from s3.ops.buckets import EMPTY_CONFIGURATIONS, NOT_CONFIGURED
from s3.router import NOT_IMPLEMENTED
from tests.s3.client import route

FILE = Path(__file__).parents[2] / "docs" / "s3-compatibility.md"
NOTES = {
    "CreateBucket": "no bucket in another region than `s3.region`",
    "CreateMultipartUpload": "a key may have 1,000 open uploads",
    "PutBucketAcl": "grants to everybody, to all who sign, and to accounts",
    "PutBucketEncryption": "AES256, and aws:kms with named keys of the cluster",
    "PutBucketLifecycleConfiguration": "no transitions: there is one kind of storage",
    "PutBucketPolicy": "condition keys of what does not exist here (access points, VPCs, organizations, tags of buckets) are refused",
    "PutBucketVersioning": "no MFA delete",
    "PutObject": "encryption by AES256, with keys of the cluster (named ones as with a KMS) or of customers (over HTTPS); every storage class but the archives is taken, and stored alike",
    "PutObjectAcl": "as PutBucketAcl",
}
ELSEWHERE = {"WriteGetObjectResponse": "Lambda", "ListDirectoryBuckets": "directory buckets"}
HEAD = """# S3 compatibility

What this version does with each operation of S3. The table is made from AWS's model and the server's own routes, so it
is always true. Beside it there are uploads by HTML forms, presigned URLs of both signature versions, and anonymous
access by policies and ACLs. Conditional requests take all forms of RFC 9110, also those that S3 refuses. What a quota
does not allow is refused by 403 QuotaExceeded.

| operation | |
|---|---|
"""


def answer_of(model) -> str:
    """What a client gets that calls this operation."""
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
    found = route(head).operation
    if found == NOT_IMPLEMENTED:
        return "no: 501 NotImplemented"
    if found in NOT_CONFIGURED or found in EMPTY_CONFIGURATIONS:
        return "answers that nothing is configured"
    return f"yes; {NOTES[model.name]}" if model.name in NOTES else "yes"


def write() -> str:
    """The whole document."""
    service = botocore.session.get_session().get_service_model("s3")
    rows = [
        f"| {name} | {answer_of(service.operation_model(name))} |"
        for name in service.operation_names
    ]
    return HEAD + "\n".join(rows) + "\n"


if __name__ == "__main__":
    FILE.write_text(write())
