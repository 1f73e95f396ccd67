"""Uses tags, public objects and browser requests with boto3, as web applications do.

tests/e2e/s3/test_clients.py runs it. Arguments: ENDPOINT ACCESS SECRET.
"""

import datetime as dt
import hashlib
import http.client
import json
import os
import sys
import tempfile
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

endpoint, access, secret = sys.argv[1:4]
client = boto3.client(
    "s3", endpoint_url=endpoint, aws_access_key_id=access, aws_secret_access_key=secret, region_name="us-east-1",
    config=Config(s3={"addressing_style": "path"}, retries={"max_attempts": 1}),
)  # fmt: skip
BUCKET = "web"
PAGE = "https://shop.example"


def refusal(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    raise AssertionError(f"{call.__name__} should have been refused")


def ask(method, path, body=None, **headers):
    """Sends an anonymous request, and returns the status, headers and body."""
    sent = {name.replace("_", "-"): value for name, value in headers.items()}
    target = urllib.request.Request(f"{endpoint}{path}", body, sent, method=method)
    try:
        with urllib.request.urlopen(target) as answer:
            return answer.status, answer.headers, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.headers, error.read()


def tags():
    client.create_bucket(Bucket=BUCKET)
    client.create_bucket(Bucket=BUCKET)  # again, as scripts do
    wanted = [{"Key": "team", "Value": "shop"}, {"Key": "über", "Value": ""}]
    client.put_bucket_tagging(Bucket=BUCKET, Tagging={"TagSet": wanted})
    assert client.get_bucket_tagging(Bucket=BUCKET)["TagSet"] == wanted
    client.delete_bucket_tagging(Bucket=BUCKET)
    assert refusal(client.get_bucket_tagging, Bucket=BUCKET) == "NoSuchTagSet"
    put = client.put_object(Bucket=BUCKET, Key="tagged", Body=b"x", Tagging="a=1&b=2")
    assert client.get_object(Bucket=BUCKET, Key="tagged")["TagCount"] == 2
    client.put_object_tagging(Bucket=BUCKET, Key="tagged", Tagging={"TagSet": wanted})
    assert client.get_object_tagging(Bucket=BUCKET, Key="tagged")["TagSet"] == wanted
    assert client.head_object(Bucket=BUCKET, Key="tagged")["ETag"] == put["ETag"]
    client.delete_object_tagging(Bucket=BUCKET, Key="tagged")
    assert client.get_object_tagging(Bucket=BUCKET, Key="tagged")["TagSet"] == []


def public():
    client.put_object(Bucket=BUCKET, Key="logo.png", Body=b"logo", ACL="public-read")
    assert ask("GET", f"/{BUCKET}/logo.png")[::2] == (200, b"logo")
    assert ask("GET", f"/{BUCKET}/tagged")[0] == 403
    client.put_object_acl(Bucket=BUCKET, Key="logo.png", ACL="private")
    assert ask("GET", f"/{BUCKET}/logo.png")[0] == 403
    grants = client.get_object_acl(Bucket=BUCKET, Key="logo.png")["Grants"]
    assert [grant["Permission"] for grant in grants] == ["FULL_CONTROL"]
    client.put_bucket_acl(Bucket=BUCKET, ACL="public-read")
    assert b"logo.png" in ask("GET", f"/{BUCKET}")[2]
    client.put_bucket_acl(Bucket=BUCKET, ACL="private")
    rules = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    client.put_bucket_ownership_controls(Bucket=BUCKET, OwnershipControls=rules)
    assert client.get_bucket_ownership_controls(Bucket=BUCKET)["OwnershipControls"] == rules
    assert refusal(client.put_object, Bucket=BUCKET, Key="k", ACL="public-read") == (
        "AccessControlListNotSupported"
    )
    client.delete_bucket_ownership_controls(Bucket=BUCKET)


def policies():
    assert refusal(client.get_bucket_policy, Bucket=BUCKET) == "NoSuchBucketPolicy"
    read = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{BUCKET}/open/*",
    }
    keep = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:DeleteObject",
        "Resource": f"arn:aws:s3:::{BUCKET}/open/*",
    }
    document = json.dumps({"Version": "2012-10-17", "Statement": [read, keep]})
    client.put_bucket_policy(Bucket=BUCKET, Policy=document)
    assert client.get_bucket_policy(Bucket=BUCKET)["Policy"] == document
    assert client.get_bucket_policy_status(Bucket=BUCKET)["PolicyStatus"]["IsPublic"] is True
    client.put_object(Bucket=BUCKET, Key="open/page", Body=b"page")
    assert ask("GET", f"/{BUCKET}/open/page")[::2] == (200, b"page")
    assert refusal(client.delete_object, Bucket=BUCKET, Key="open/page") == "AccessDenied"
    block = {
        "BlockPublicAcls": False,
        "IgnorePublicAcls": False,
        "BlockPublicPolicy": False,
        "RestrictPublicBuckets": True,
    }
    client.put_public_access_block(Bucket=BUCKET, PublicAccessBlockConfiguration=block)
    assert client.get_public_access_block(Bucket=BUCKET)["PublicAccessBlockConfiguration"] == block
    assert ask("GET", f"/{BUCKET}/open/page")[0] == 403
    client.delete_public_access_block(Bucket=BUCKET)
    client.delete_bucket_policy(Bucket=BUCKET)
    client.delete_object(Bucket=BUCKET, Key="open/page")


def locks():
    bucket = f"{BUCKET}-locked"
    client.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    assert client.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    until = dt.datetime.now(dt.UTC) + dt.timedelta(days=1)
    version = client.put_object(
        Bucket=bucket,
        Key="k",
        Body=b"x",
        ObjectLockMode="GOVERNANCE",
        ObjectLockRetainUntilDate=until,
    )["VersionId"]
    where = {"Bucket": bucket, "Key": "k", "VersionId": version}
    reported = client.get_object_retention(**where)["Retention"]
    assert (reported["Mode"], abs(reported["RetainUntilDate"] - until).total_seconds() < 1) == (
        "GOVERNANCE",
        True,
    )
    assert refusal(client.delete_object, **where) == "AccessDenied"
    client.put_object_legal_hold(**where, LegalHold={"Status": "ON"})
    assert refusal(client.delete_object, **where, BypassGovernanceRetention=True) == "AccessDenied"
    client.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
    client.delete_object(**where, BypassGovernanceRetention=True)
    client.delete_bucket(Bucket=bucket)


def browsers():
    assert refusal(client.get_bucket_cors, Bucket=BUCKET) == "NoSuchCORSConfiguration"
    rule = {
        "AllowedMethods": ["GET", "POST"], "AllowedOrigins": ["https://*.example"], "AllowedHeaders": ["*"],
        "ExposeHeaders": ["ETag"], "MaxAgeSeconds": 60,
    }  # fmt: skip
    client.put_bucket_cors(Bucket=BUCKET, CORSConfiguration={"CORSRules": [rule]})
    assert client.get_bucket_cors(Bucket=BUCKET)["CORSRules"] == [rule]
    wish = {"Origin": PAGE, "Access-Control-Request-Method": "POST"}
    status, headers, _ = ask("OPTIONS", f"/{BUCKET}", **wish)
    assert (status, headers["Access-Control-Allow-Origin"]) == (200, PAGE)
    assert ask("OPTIONS", f"/{BUCKET}", **wish | {"Origin": "https://else.where"})[0] == 403
    made = client.generate_presigned_post(
        BUCKET, "in/${filename}", Fields={"acl": "public-read"},
        Conditions=[{"acl": "public-read"}, ["content-length-range", 1, 10 << 20]],
    )  # fmt: skip
    photo = os.urandom(3 << 20)
    parts = "".join(
        f'--frontier\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
        for name, value in made["fields"].items()
    )
    parts += '--frontier\r\nContent-Disposition: form-data; name="file"; filename="a b.jpg"\r\n\r\n'
    form = parts.encode() + photo + b"\r\n--frontier--\r\n"
    kind = {"Content-Type": "multipart/form-data; boundary=frontier", "Origin": PAGE}
    status, headers, text = ask("POST", urllib.parse.urlsplit(made["url"]).path, form, **kind)
    assert (status, headers["Access-Control-Expose-Headers"]) == (204, "ETag"), text
    assert ask("GET", f"/{BUCKET}/in/a%20b.jpg")[::2] == (200, photo)


def checksums():
    for algorithm, kind in (("SHA256", "COMPOSITE"), ("CRC32", "FULL_OBJECT")):
        where = {"Bucket": BUCKET, "Key": algorithm}
        upload = client.create_multipart_upload(
            **where, ChecksumAlgorithm=algorithm, ChecksumType=kind
        )["UploadId"]
        bodies, listed, name = [os.urandom(5 << 20), b"tail"], [], f"Checksum{algorithm}"
        for number, body in enumerate(bodies, 1):
            part = client.upload_part(
                **where, UploadId=upload, PartNumber=number, Body=body, ChecksumAlgorithm=algorithm
            )
            listed.append({"PartNumber": number, "ETag": part["ETag"], name: part[name]})
        done = client.complete_multipart_upload(
            **where, UploadId=upload, MultipartUpload={"Parts": listed}, ChecksumType=kind
        )
        assert done["ChecksumType"] == kind
        reported = client.get_object_attributes(
            **where, ObjectAttributes=["Checksum", "ObjectParts"]
        )
        assert reported["Checksum"] == {name: done[name], "ChecksumType": kind}
        assert [part[name] for part in reported["ObjectParts"]["Parts"]] == [
            p[name] for p in listed
        ]
        for number, body in enumerate(bodies, 1):
            got = client.get_object(**where, PartNumber=number, ChecksumMode="ENABLED")
            assert (got["Body"].read(), got[name]) == (body, listed[number - 1][name])


def encryption():
    body, where = os.urandom(6 << 20), {"Bucket": BUCKET, "Key": "secret"}
    reported = client.put_object(**where, Body=body, ServerSideEncryption="AES256")
    assert reported["ServerSideEncryption"] == "AES256"
    assert client.get_object(**where)["Body"].read() == body
    assert (
        client.get_object(**where, Range="bytes=70000-5000000")["Body"].read()
        == (body[70_000:5_000_001])
    )
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    client.put_bucket_encryption(Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": [rule]})
    with tempfile.TemporaryDirectory() as directory:
        sent, back = Path(directory, "sent"), Path(directory, "back")
        sent.write_bytes(body * 4)  # boto3 sends parts from 8 MiB
        client.upload_file(str(sent), BUCKET, "parts")
        client.download_file(BUCKET, "parts", str(back))
        assert back.read_bytes() == sent.read_bytes()
    client.copy_object(**where, CopySource={"Bucket": BUCKET, "Key": "parts"})
    copied = client.get_object(**where)
    assert (copied["ServerSideEncryption"], copied["Body"].read()) == ("AES256", body * 4)
    sizes = {e["Key"]: e["Size"] for e in client.list_objects_v2(Bucket=BUCKET)["Contents"]}
    assert sizes["secret"] == sizes["parts"] == 4 * len(body)
    kms = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "shop"}
    reported = client.put_object(**where, Body=body, **kms, SSEKMSEncryptionContext="eyJhIjoiMSJ9")
    assert reported["ETag"] != f'"{hashlib.md5(body).hexdigest()}"'
    got = client.get_object(**where)
    assert (got["SSEKMSKeyId"], got["Body"].read()) == ("shop", body)
    unknown = {**kms, "SSEKMSKeyId": "other"}
    assert refusal(client.put_object, **where, **unknown) == "KMS.NotFoundException"
    rule["ApplyServerSideEncryptionByDefault"] = {
        "SSEAlgorithm": "aws:kms",
        "KMSMasterKeyID": "shop",
    }
    client.put_bucket_encryption(Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": [rule]})
    assert client.put_object(**where, Body=b"x")["SSEKMSKeyId"] == "shop"
    client.delete_bucket_encryption(Bucket=BUCKET)


def odd_requests():
    def set_header(params, **_):
        params["headers"]["x-amz-meta-colour"] = "grün"

    client.meta.events.register("before-call.s3.PutObject", set_header)
    client.put_object(Bucket=BUCKET, Key="k", Body=b"x")
    client.meta.events.unregister("before-call.s3.PutObject", set_header)
    got = client.get_object(Bucket=BUCKET, Key="k")["Metadata"]
    # The bytes are as they were sent. Python sends UTF-8 and reads Latin-1.
    assert got["colour"].encode("latin-1").decode() == "grün"
    page = client.list_objects_v2(Bucket=BUCKET, ContinuationToken="")
    assert (page["ContinuationToken"], page["KeyCount"] > 0) == ("", True)
    url = client.generate_presigned_url("put_object", {"Bucket": BUCKET, "Key": "chunked"})
    address = urllib.parse.urlsplit(url)
    link = http.client.HTTPConnection(address.netloc)
    pieces = [os.urandom(100_000) for _ in range(5)]
    link.request("PUT", f"{address.path}?{address.query}", iter(pieces), encode_chunked=True,
                 headers={"Transfer-Encoding": "chunked"})  # fmt: skip
    assert link.getresponse().status == 200
    assert client.get_object(Bucket=BUCKET, Key="chunked")["Body"].read() == b"".join(pieces)
    etag = client.head_object(Bucket=BUCKET, Key="k")["ETag"]
    assert refusal(client.put_object, Bucket=BUCKET, Key="k", IfNoneMatch=etag) == (
        "PreconditionFailed"
    )
    assert refusal(client.delete_object, Bucket=BUCKET, Key="k", IfMatchSize=7) == (
        "PreconditionFailed"
    )
    client.delete_object(Bucket=BUCKET, Key="k", IfMatchSize=1)


for scenario in (tags, public, policies, locks, browsers, checksums, encryption, odd_requests):
    scenario()
    print(scenario.__name__, "ok", flush=True)
