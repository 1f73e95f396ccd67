"""Requests that applications send by accident. Each case has a bucket of its own, with the objects `k` and `d/k`."""

import base64
import hashlib
import json

from tests.interop.raw_requests import Sent

LIST = "GET ?list-type=2"
_ETAG = hashlib.md5(b"x").hexdigest()
_SHA256 = base64.b64encode(hashlib.sha256(b"x").digest()).decode()
_PART = f"<PartNumber>1</PartNumber><ETag>{_ETAG}</ETag>"
_TAG = "<Tag><Key>a</Key><Value>b</Value></Tag>"
_DAY = "<Expiration><Days>1</Days></Expiration>"


def _xml(path: str, content: str) -> str:
    for name in reversed(path.split("/")):
        content = f"<{name}>{content}</{name}>"
    return content


def _setting(target: str, path: str, content: str) -> list:
    return [Sent(f"PUT {target}", body=_xml(path, content)), f"GET {target}"]


def _lifecycle(rule: str) -> list:
    return _setting("?lifecycle", "LifecycleConfiguration/Rule", f"<Status>Enabled</Status>{rule}")


def _copy(source: str, target: str = "/n", **more: str) -> list:
    headers = {f"x-amz-{name.replace('_', '-')}": value for name, value in more.items()}
    return [Sent(f"PUT {target}", {"x-amz-copy-source": source, **headers}), f"GET {target}"]


def _delete(content: str) -> list:
    return [Sent("POST ?delete", body=_xml("Delete", content)), LIST]


def _begin(key: str = "/n") -> list:
    return [f"POST {key}?uploads", Sent(f"PUT {key}?uploadId=UPLOAD&partNumber=1", body="x")]


def _complete(
    part: str = _PART, key: str = "/n", root: str = "CompleteMultipartUpload", headers=None
) -> list:
    return [Sent(f"POST {key}?uploadId=UPLOAD", headers or {}, _xml(f"{root}/Part", part)), LIST]


def _form(*conditions: object, **fields: str) -> list:
    return [Sent("POST", form={"key": "n", **fields}, conditions=conditions), LIST]


def _rule(
    effect: str = "Allow", action: object = "s3:GetObject", on: str = "BUCKET/*", **more
) -> dict:
    return {
        "Effect": effect,
        "Principal": "*",
        "Action": action,
        "Resource": f"arn:aws:s3:::{on}",
        **more,
    }


def _policy(
    *rules: dict, then=("GET /k", "GET /d/k", "GET /missing", "GET", "HEAD"), **more
) -> list:
    """Sets a bucket policy, and then sends each request without and with a signature."""
    text = json.dumps({"Version": "2012-10-17", "Statement": rules, **more})
    return [Sent("PUT ?policy", body=text), *(Sent(line, is_signed=False) for line in then), *then]


def _header(line: str) -> dict[str, str]:
    name, _, value = line.partition(":")
    return {name: value.strip()}


_LINES = (
    "GET //k", "HEAD //k", "GET ///k", "GET /%2Fk", "GET //d/k", "GET /d//k", "GET /./k", "GET /d/../k", "GET /k/",
    "GET /d", "GET /d/", "HEAD /d/", "GET /d%2Fk", "GET /d%5Ck", "GET /", "GET //", "HEAD //", "GET //BUCKET/k",
    "GET /BUCKET%2Fk", "GET //k?tagging", "GET //missing", "DELETE //k", "DELETE /d//k", "DELETE /d/", "DELETE //",
    "PUT //", "PUT", "PUT /", "DELETE", "GET /k?versionId=", "GET /k?versionId=null", "GET /k?versionId=undefined",
    "HEAD /k?versionId=", "DELETE /k?versionId=", "DELETE /k?versionId=null", "GET /k?tagging&versionId=",
    "GET /k?versionId=11111111-2222-3333-4444-555555555555", "GET /k?partNumber=", "GET /k?partNumber=0",
    "GET /k?partNumber=1", "GET /k?partNumber=2", "GET /k?uploadId=", "GET /k?1700000000", "GET /k?a=1&a=2",
    "GET /k?download", "GET /k?policy", "GET /k?location", "GET /k?x-amz-meta-a=b", "GET /k?acl", "GET /k?retention",
    "GET /k?legal-hold", "GET /k?response-content-disposition=attachment%3B%20filename%3D%C3%A4",
    "GET /k?Response-Content-Disposition=inline", "GET /k?response-cache-control=", "GET /k?response-expires=0",
    "DELETE /k?x", "DELETE /k?prefix=", "DELETE /missing?tagging", "DELETE /k?uploadId=none",
    *(f"GET ?{query}" for query in (
        "prefix=/", "prefix=/d", "prefix=/d/&delimiter=/", "prefix=/&delimiter=/", "prefix=d//", "prefix=./",
        "list-type=2&prefix=/d/", "list-type=2&prefix=/&delimiter=/", "list-type=2&prefix=//d", "versions&prefix=/d",
        "prefix=&delimiter=&marker=&encoding-type=", "max-keys=", "max-keys=0", "max-keys=-1", "max-keys=1",
        "max-keys=5000", "max-keys=9223372036854775807", "max-keys=%2B1", "encoding-type=URL", "encoding-type=none",
        "list-type=1", "list-type=2&continuation-token=", "list-type=2&start-after=", "list-type=2&marker=d/k",
        "list-type=2&start-after=/d/k", "marker=/d/k", "list-type=2&fetch-owner=", "delimiter=k", "prefix=k&marker=a",
        "versions&key-marker=&version-id-marker=", "versions&version-id-marker=null", "versions=true",
        "versions&key-marker=d/k&version-id-marker=null", "uploads&max-uploads=", "uploads&upload-id-marker=",
        "location", "acl", "cors", "policy", "policyStatus", "tagging", "lifecycle", "encryption", "versioning",
        "object-lock", "replication", "notification", "website", "logging", "accelerate", "requestPayment",
    )),
    *(f"DELETE ?{name}" for name in ("policy", "tagging", "lifecycle", "encryption", "replication", "website")),
)  # fmt: skip
_NEW_KEYS = (
    "//n", "///n", "/%2Fn", "//e/", "/e/", "/e//n", "/e/./n", "/a+b", "/a%20b", "/a%2Bb", "/n%20", "/a;b", "/a%5Cb",
    "/[a]|{b}", "/%C3%A4", "/n?versionId=", "/n?versionId=null", "/n?cache", "/n?t=1", "/n?partNumber=1",
    "/n?x-amz-acl=private", "/n?x-amz-meta-a=b",
)  # fmt: skip
_READ_HEADERS = (
    *(f"range: {text}" for text in (
        "", "bytes=0-", "bytes=-0", "bytes=-99", "bytes=5-99", "bytes=5-2", "bytes=10-", "bytes=0-1,3-4", "0-1",
        "bytes=0--1", "bytes 0-1", "Bytes=0-1", "bytes=a-b",
    )),
    "if-match:", "if-match: *", "if-match: other", "if-none-match:", "if-none-match: *", "if-modified-since: never",
    "if-modified-since: Fri, 01 Jan 2100 00:00:00 GMT", "if-unmodified-since: 0", "x-amz-acl: private",
    "x-amz-server-side-encryption: AES256", "x-amz-checksum-mode: enabled", "x-amz-expected-bucket-owner:",
    "x-amz-expected-bucket-owner: 123456789012", "x-amz-security-token:", "x-amz-request-payer: requester",
)  # fmt: skip
_WRITE_HEADERS = (
    "content-md5:", f"content-md5: {_ETAG}", "content-type:", "content-encoding: identity", "content-encoding:",
    "content-disposition: attachment; filename=ä", "expires: 0", "if-match:", "if-none-match:", "if-match: *",
    "if-unmodified-since: Fri, 01 Jan 2100 00:00:00 GMT", "content-range: bytes 0-0/1", "x-minio-meta-a: b",
    *(f"x-amz-{text}" for text in (
        "acl:", "acl: public", "acl: PublicRead", "acl: none", "acl: public-read", "acl: bucket-owner-full-control",
        "acl: aws-exec-read", "grant-read:", "grant-read: id=nobody", "storage-class:", "storage-class: standard",
        "storage-class: REDUCED_REDUNDANCY", "storage-class: GLACIER", "tagging:", "tagging: a", "tagging: a=b&",
        "tagging: a=b c", "tagging: a=b,c", "tagging: a=1&a=2", "tagging: aws:a=b", "tagging: a=b=c", "meta-a:",
        "meta-a: ä", "meta-a_b: c", "meta-: c", "meta-a: b  c", "server-side-encryption:",
        "server-side-encryption: aes256", "server-side-encryption-aws-kms-key-id:",
        "server-side-encryption-bucket-key-enabled: true", "server-side-encryption-bucket-key-enabled:",
        "website-redirect-location: page", "object-lock-mode:", "object-lock-legal-hold: OFF", "copy-source:",
        "checksum-crc32:", "checksum-algorithm:", "checksum-algorithm: CRC32", "sdk-checksum-algorithm: CRC32",
        "metadata-directive: REPLACE", "decoded-content-length: 1", "unknown: 1",
    )),
)  # fmt: skip
_SOURCES = (
    "/BUCKET//k", "BUCKET/%2Fk", "//BUCKET/k", "BUCKET%2Fk", "%2FBUCKET%2F%2Fk", "BUCKET/d//k", "BUCKET/k?versionId=",
    "BUCKET/k?versionId=null", "BUCKET/k?a=b", "http://example.org/BUCKET/k", "BUCKET//",
)  # fmt: skip
_OF_PREFIX = {"StringLike": {"s3:prefix": "d/*"}}
_SPELLINGS = (
    "GET //k",
    "GET //d/k",
    "GET /%2Fd/k",
    "GET ///d/k",
    "GET /d/k?versionId=",
    "GET /d/k?versionId=null",
)

CASES: dict[str, list] = {
    **{line: [line] if line.startswith(("GET", "HEAD")) else [line, LIST] for line in _LINES},
    **{f"PUT {key}": [f"PUT {key}", LIST] for key in _NEW_KEYS},
    **{f"GET with {line}": [Sent("GET /k", _header(line))] for line in _READ_HEADERS},
    **{f"PUT with {line}": [Sent("PUT /n", _header(line), "x"), "GET /n"] for line in _WRITE_HEADERS},
    **{f"copy of {source}": _copy(source) for source in _SOURCES},
    "PUT without a length": [Sent("PUT /n", {"content-length": None}), LIST],
    "PUT with an unsigned header": [Sent("PUT /n", unsigned_headers={"x-amz-meta-a": "b"}), "GET /n"],
    "PUT with long metadata": [Sent("PUT /n", {"x-amz-meta-a": "b" * 3000})],
    "PUT in chunks": [
        Sent("PUT /n",
             {"content-length": None, "content-md5": None, "transfer-encoding": "chunked"}, "1\r\nx\r\n0\r\n\r\n"),
    ],
    "bucket with an unknown ACL": [Sent("PUT /BUCKET-new", {"x-amz-acl": "public"})],
    "bucket with an empty lock": [Sent("PUT /BUCKET-new", {"x-amz-bucket-object-lock-enabled": ""})],
    "bucket with an empty location": [Sent("PUT /BUCKET-new",
                                           body=_xml("CreateBucketConfiguration/LocationConstraint", ""))],
    "missing bucket": ["GET /BUCKET-missing", "GET /BUCKET-missing//k"],
    "bucket with a reserved name": ["PUT /BUCKET-s3alias"],
    "suffix of an empty object": ["PUT /n", Sent("GET /n", {"range": "bytes=-8"})],
    "start of an empty object": ["PUT /n", Sent("GET /n", {"range": "bytes=0-"})],
    "copy to a slash": [*_copy("BUCKET/k", "//n"), LIST],
    "copy onto itself": _copy("BUCKET/k", "/k"),
    "copy onto itself with tags": _copy("BUCKET/k", "/k", tagging_directive="REPLACE", tagging="a=b"),
    "copy onto itself that decrypts": [
        Sent("PUT /n", {"x-amz-server-side-encryption": "AES256"}, "x"), *_copy("BUCKET/n"),
    ],
    "copy with a directive in lower case": _copy("BUCKET/k", metadata_directive="replace"),
    "copy with an empty condition": _copy("BUCKET/k", copy_source_if_match=""),
    "copy of a space as a plus": ["PUT /a%20b", *_copy("BUCKET/a+b")],
    "copy of a plus": ["PUT /a%2Bb", *_copy("BUCKET/a+b")],
    "copy of a space": ["PUT /a%20b", *_copy("BUCKET/a b")],
    "deletion of a slash": _delete(_xml("Object/Key", "/k")),
    "deletion of nothing": _delete(""),
    "deletion of an empty key": _delete(_xml("Object/Key", "") + _xml("Object/Key", "k")),
    "deletion of an empty version": _delete(_xml("Object", "<Key>k</Key><VersionId/>")),
    "deletion with Quiet 1": _delete("<Quiet>1</Quiet>" + _xml("Object/Key", "k")),
    "deletion with an unknown element": _delete(_xml("Object", "<Key>k</Key><Name>k</Name>")),
    "deletion without a digest": [Sent("POST ?delete", {"content-md5": None}, _xml("Delete/Object/Key", "k"))],
    "upload": [*_begin(), "GET /n?uploadId=UPLOAD", "GET ?uploads", *_complete()],
    "upload to a slash": [*_begin("//n"), *_complete(key="//n")],
    "uploads listed by a slash": [*_begin("//n"), "GET ?uploads&prefix=/n"],
    "upload under both names": [*_begin("//n"), *_complete()],
    "upload aborted twice": [*_begin(), *["DELETE /n?uploadId=UPLOAD"] * 2],
    "upload with listed parts": [
        *_begin(), *_complete(f"{_PART}<Size>1</Size><LastModified>2026-01-01T00:00:00.000Z</LastModified>"),
    ],
    "upload with empty checksums": [*_begin(), *_complete(f"{_PART}<ChecksumCRC32/><ChecksumSHA1/>")],
    "upload with another root": [*_begin(), *_complete(root="CompletedMultipartUpload")],
    "upload with late metadata": [*_begin(), *_complete(headers={"x-amz-meta-a": "b"})],
    "upload with an ACL for each part": [
        Sent("POST /n?uploads", {"x-amz-acl": "public-read"}),
        Sent("PUT /n?uploadId=UPLOAD&partNumber=1", {"x-amz-acl": "public-read"}, "x"),
        *_complete(headers={"x-amz-acl": "public-read"}),
    ],
    "upload with part 0": ["POST /n?uploads", Sent("PUT /n?uploadId=UPLOAD&partNumber=0", body="x")],
    "upload with a copied part": [
        "POST /n?uploads", Sent("PUT /n?uploadId=UPLOAD&partNumber=1", {"x-amz-copy-source": "BUCKET//k"}),
    ],
    "upload with a checksum": [
        Sent("POST /n?uploads", {"x-amz-checksum-algorithm": "SHA256"}),
        Sent("PUT /n?uploadId=UPLOAD&partNumber=1", {"x-amz-checksum-sha256": _SHA256}, "x"),
        *_complete(f"{_PART}<ChecksumSHA256>{_SHA256}</ChecksumSHA256>"),
        Sent("GET /n?attributes", {"x-amz-object-attributes": "Checksum"}),
    ],
    "form with a slash": _form(key="/n"),
    "form with limits as text": _form(["content-length-range", "0", "100"]),
    "form beyond limits as text": _form(["content-length-range", "0", "3"]),
    "form with limits as fractions": _form(["content-length-range", 0.0, 1e6]),
    "form with a number": _form({"success_action_status": 201}, success_action_status="201"),
    "form with a time zone": _form(expiration="2099-01-01T00:00:00+08:00"),
    "form with a missing field": _form(["starts-with", "$Content-Type", ""]),
    "form with an unknown ACL": _form(acl="public"),
    "tags of a bucket": _setting("?tagging", "Tagging/TagSet", _TAG),
    "tags of an object": _setting("/k?tagging", "Tagging/TagSet", _TAG),
    "tags without a value": _setting("/k?tagging", "Tagging/TagSet/Tag/Key", "a"),
    "tags without a set": _setting("/k?tagging", "Tagging", ""),
    "versioning with an empty MfaDelete": _setting(
        "?versioning", "VersioningConfiguration", "<Status>Enabled</Status><MfaDelete/>"
    ),
    "versioning with MFADelete": _setting(
        "?versioning", "VersioningConfiguration", "<Status>Enabled</Status><MFADelete>Disabled</MFADelete>"
    ),
    "versioning without exclusions": _setting(
        "?versioning", "VersioningConfiguration", "<Status>Enabled</Status><ExcludeFolders>false</ExcludeFolders>"
    ),
    "encryption": _setting(
        "?encryption",
        "ServerSideEncryptionConfiguration/Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm", "AES256"
    ),
    "lifecycle without a filter": _lifecycle(_DAY),
    "lifecycle with both filters": _lifecycle(f"<Prefix/><Filter><Prefix>d</Prefix></Filter>{_DAY}"),
    "lifecycle with an empty And": _lifecycle(f"<Filter><And/><Prefix>d</Prefix></Filter>{_DAY}"),
    "lifecycle with a tag and an empty prefix": _lifecycle(f"<Filter><Prefix/>{_TAG}</Filter>{_DAY}"),
    "lifecycle with days and no marker": _lifecycle(
        "<Filter/><Expiration><Days>1</Days><ExpiredObjectDeleteMarker>false</ExpiredObjectDeleteMarker></Expiration>"
    ),
    "lifecycle with an empty action": _lifecycle(f"<Filter/>{_DAY}<AbortIncompleteMultipartUpload/>"),
    "policy that opens": _policy(_rule()),
    "policy and overrides": _policy(_rule(), then=["GET /k?response-content-disposition=attachment"]),
    "policy and a type for scripts": _policy(_rule(), then=["GET /k?response-content-type=text/html"]),
    "policy and a version": _policy(_rule(), then=["GET /k?versionId=null"]),
    "policy that only writes": _policy(_rule(action="s3:PutObject")),
    "policy that demands HTTPS": _policy(_rule("Deny", Condition={"Bool": {"aws:SecureTransport": "false"}})),
    "policy against hotlinks": _policy(_rule(), _rule("Deny", Condition={"StringNotLike": {"aws:Referer": "https://a/*"}})),
    "policy that denies the listing": _policy(_rule("Deny", "s3:ListBucket", "BUCKET"), _rule()),
    "policy that denies everything": _policy(_rule("Deny", "s3:*"), _rule("Deny", "s3:ListBucket", "BUCKET")),
    "policy that denies a prefix": _policy(_rule(action="s3:*"), _rule("Deny", on="BUCKET/d/*"), then=_SPELLINGS),
    "policy that opens a slash": _policy(_rule(on="BUCKET//*"), then=_SPELLINGS),
    "policy that lists a prefix": _policy(
        _rule(), _rule(action="s3:ListBucket", on="BUCKET", Condition=_OF_PREFIX),
        then=["GET /d/missing", "GET ?prefix=d/", "GET ?prefix=/d/", "GET ?prefix=/"],
    ),
    "policy with a Deny that cannot apply": _policy(_rule(), _rule("Deny", Condition=_OF_PREFIX)),
    "policy with a star after the bucket": _policy(_rule(on="BUCKET*")),
    "policy for all buckets": _policy(_rule(on="*")),
    "policy for another bucket, too": _policy(_rule(), _rule(on="other/*")),
    "policy for an unknown user": _policy(_rule(Principal={"AWS": ["arn:aws:iam::1:user/ann"]})),
    "policy without statements": _policy(),
    "policy with empty fields": _policy(_rule(Sid=""), ID=""),
    "policy with an empty condition": _policy(_rule(Condition={}), then=()),
    "policy with null fields": _policy(_rule(Sid=None, Condition=None)),
    "policy in lower case": _policy({name.lower(): value for name, value in _rule().items()}),
}  # fmt: skip
