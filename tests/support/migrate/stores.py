"""Fills a source with all that a migration must carry over, and reads stores back with botocore to compare them."""

import hashlib
import json
import os
import random
from datetime import UTC, datetime

import botocore.session
from botocore.config import Config
from botocore.exceptions import ClientError

from storectl.__main__ import STORECTL_COMMAND
from tests.support.e2e.forking import run_forked

SESSION = botocore.session.get_session()  # each new one would parse the model of S3 again
ODD_KEYS = ["a b+c%20&<d>", " leading", "directory/", "ünï/çödé/😀", "question?#", "z" * 200]
LATER = datetime(2099, 1, 1, tzinfo=UTC)
_HEADERS = (
    "ETag", "LastModified", "ContentType", "CacheControl", "ContentDisposition", "ContentEncoding", "Metadata",
    "ObjectLockMode", "ObjectLockRetainUntilDate", "ServerSideEncryption",
)  # fmt: skip


def connect(server, service="s3"):
    """Returns a botocore client for anything that has an endpoint and a key pair."""
    return SESSION.create_client(
        service,
        endpoint_url=server.endpoint,
        region_name="us-east-1",
        aws_access_key_id=server.access_key,
        aws_secret_access_key=server.secret_key,
        config=Config(request_checksum_calculation="when_required"),
    )


def migration(source, target, *arguments, source_url=None, target_url=None):
    """Returns the keyword arguments with which subprocess runs `storectl migrate`."""
    urls = source_url or source.endpoint, target_url or target.endpoint
    return {
        "args": [*STORECTL_COMMAND, "migrate", *urls, *map(str, arguments)],
        "env": os.environ
        | {
            "STORECTL_SOURCE_ACCESS_KEY": source.access_key,
            "STORECTL_SOURCE_SECRET_KEY": source.secret_key,
            "STORECTL_ACCESS_KEY": target.access_key,
            "STORECTL_SECRET_KEY": target.secret_key,
        },
    }


def run_to_end(command):
    """Runs what `migration` has returned to its end, and returns a CompletedProcess."""
    return run_forked(command["args"][len(STORECTL_COMMAND) :], command["env"], timeout=600)


def migrate(source, target, *arguments, status=0, **urls):
    """Runs a migration, and returns its report. A `status` of None allows any."""
    done = run_to_end(migration(source, target, *arguments, "--json", **urls))
    assert status in {None, done.returncode}, done.stdout + done.stderr
    return json.loads(done.stdout)


def put_parts(s3, bucket, key, sizes, numbers=(1, 2, 3), **arguments):
    where = {"Bucket": bucket, "Key": key}
    where["UploadId"] = s3.create_multipart_upload(**where, **arguments)["UploadId"]
    parts = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(**where, PartNumber=number, Body=random.randbytes(size))["ETag"],
        }
        for number, size in zip(numbers, sizes, strict=False)
    ]
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})


def fill(s3):
    """Creates the buckets plain, versioned, suspended and locked."""
    for bucket in ("plain", "versioned", "suspended"):
        s3.create_bucket(Bucket=bucket)
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    for key in ODD_KEYS:
        s3.put_object(Bucket="plain", Key=key, Body=b"" if key.endswith("/") else key.encode())
    s3.put_object(
        Bucket="plain",
        Key="described",
        Body=random.randbytes(300_000),
        ContentType="text/x-odd; a=b",
        ContentEncoding="gzip",
        CacheControl="max-age=9",
        ContentDisposition='attachment; filename="a b"',
        Metadata={"colour": "dark  red"},
        Tagging="team=a%20b&empty=",
    )
    s3.put_object(Bucket="plain", Key="encrypted", Body=b"secret", ServerSideEncryption="AES256")
    put_parts(s3, "plain", "parts", [(5 << 20) + 3, 1000], Metadata={"a": "b"}, Tagging="c=d")
    put_parts(s3, "plain", "parts-with-gaps", [5 << 20, 1], (3, 7))
    put_parts(s3, "plain", "empty-part", [0])
    put_parts(s3, "plain", "encrypted-part", [70_000], ServerSideEncryption="AES256")

    for bucket in ("versioned", "suspended"):
        s3.put_object(Bucket=bucket, Key="history", Body=b"from before versioning")
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        for body in (b"one", b"one", None, None, b"two"):
            if body is None:
                s3.delete_object(Bucket=bucket, Key="history")
            else:
                s3.put_object(Bucket=bucket, Key="history", Body=body, Tagging=f"n={len(body)}")
        s3.put_object(Bucket=bucket, Key="deleted", Body=b"hidden")
        s3.delete_object(Bucket=bucket, Key="deleted")
    s3.put_bucket_versioning(Bucket="suspended", VersioningConfiguration={"Status": "Suspended"})
    s3.put_object(Bucket="suspended", Key="history", Body=b"the null version")

    s3.put_object(Bucket="locked", Key="free", Body=b"from before the default retention")
    lock = {"ObjectLockRetainUntilDate": LATER, "ChecksumAlgorithm": "CRC32"}
    s3.put_object(Bucket="locked", Key="kept", Body=b"1", ObjectLockMode="COMPLIANCE", **lock)
    s3.put_object(Bucket="locked", Key="kept", Body=b"2", ObjectLockMode="GOVERNANCE", **lock)
    s3.put_object(Bucket="locked", Key="held", Body=b"3")
    s3.put_object_legal_hold(Bucket="locked", Key="held", LegalHold={"Status": "ON"})
    default = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    s3.put_bucket_encryption(
        Bucket="suspended", ServerSideEncryptionConfiguration={"Rules": [default]}
    )
    configure(s3)


def configure(s3):
    """Gives the buckets locked, plain and versioned their settings."""
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 30}}
    s3.put_object_lock_configuration(
        Bucket="locked", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": ["*"]},
        "Action": ["s3:GetObject"],
        "Resource": ["arn:aws:s3:::plain/described"],
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    s3.put_bucket_policy(Bucket="plain", Policy=policy)
    s3.put_bucket_tagging(Bucket="plain", Tagging={"TagSet": [{"Key": "team", "Value": "blue"}]})
    expiry = {
        "ID": "old",
        "Status": "Enabled",
        "Filter": {"Prefix": "tmp/"},
        "Expiration": {"Days": 3},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 4},
    }
    s3.put_bucket_lifecycle_configuration(
        Bucket="versioned", LifecycleConfiguration={"Rules": [expiry]}
    )


def snapshot(s3, bucket):
    """Returns the settings and all versions of a bucket, in a form that is equal for equal buckets."""
    keys = {}
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
        for entry in [*page.get("Versions", ()), *page.get("DeleteMarkers", ())]:
            described = _describe(s3, bucket, entry) if "ETag" in entry else "delete marker"
            second = entry["LastModified"].replace(microsecond=0)
            keys.setdefault(entry["Key"], []).append((second, entry["IsLatest"], described))
    settings = {
        "versioning": s3.get_bucket_versioning(Bucket=bucket).get("Status"),
        "policy": json.loads(
            _setting(s3.get_bucket_policy, bucket, "Policy") or "null",
            object_hook=_with_sorted_lists,
        ),
        "tags": _setting(s3.get_bucket_tagging, bucket, "TagSet"),
        "cors": _setting(s3.get_bucket_cors, bucket, "CORSRules"),
        "lifecycle": _setting(s3.get_bucket_lifecycle_configuration, bucket, "Rules"),
        "lock": _setting(s3.get_object_lock_configuration, bucket, "ObjectLockConfiguration"),
    }
    encryption = _setting(s3.get_bucket_encryption, bucket, "ServerSideEncryptionConfiguration")
    settings["encryption"] = (
        encryption and encryption["Rules"][0]["ApplyServerSideEncryptionByDefault"]
    )
    return {"settings": settings, "keys": keys}


def _with_sorted_lists(fields):
    """MinIO keeps the actions and resources of a policy in sets, whose order differs between its answers."""
    return {
        name: sorted(value, key=repr) if isinstance(value, list) else value
        for name, value in fields.items()
    }


def _describe(s3, bucket, entry):
    where = {"Bucket": bucket, "Key": entry["Key"], "VersionId": entry["VersionId"]}
    found = s3.get_object(**where)
    tags = s3.get_object_tagging(**where)["TagSet"] if found.get("TagCount") else []
    names = (*_HEADERS, "BucketKeyEnabled") if found.get("BucketKeyEnabled") else _HEADERS
    return {name: found.get(name) for name in names} | {
        "data": hashlib.sha256(found["Body"].read()).hexdigest(),
        "tags": {tag["Key"]: tag["Value"] for tag in tags},
        "is held": found.get("ObjectLockLegalHoldStatus") == "ON",
    }


def _setting(get, bucket, name):
    try:
        return get(Bucket=bucket)[name]
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
            raise
        return None
