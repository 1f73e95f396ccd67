"""Sends requests exactly as they are written, which no SDK does, and reduces the answers to what applications see."""

import base64
import hashlib
import hmac
import http.client
import json
import re
import xml.etree.ElementTree as ET
from collections.abc import Mapping
from contextlib import closing
from datetime import UTC, datetime
from typing import NamedTuple

from s3.protocol.messages import Headers, RequestHead
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD, sign_request, signing_key

_SHOWN_HEADERS = re.compile(
    "cache-control|content-(disposition|encoding|language|range)|x-amz-(meta-.*|tagging-count|delete-marker)"
)
_SHOWN_ELEMENTS = re.compile(
    "Key|Prefix|Value|Size|Status|Days|IsTruncated|Code|BucketKeyEnabled|Mode|Checksum(CRC|SHA).+"
)
# The error of minio-go prints only its message, and so applications compare that.
_KNOWN_BY_TEXT = {
    "AccessDenied", "BucketAlreadyOwnedByYou", "BucketNotEmpty", "NoSuchBucket", "NoSuchBucketPolicy", "NoSuchKey",
    "NoSuchLifecycleConfiguration", "NoSuchTagSet", "PreconditionFailed",
}  # fmt: skip


class Sent(NamedTuple):
    """A request. Its texts may contain BUCKET, and UPLOAD for the id of the last upload.

    `line` is the method and what follows the bucket in the URL. A header whose value is None is left out. With `form`,
    the body is a signed form with these fields, and the policy has `conditions` besides one for each field.
    """

    line: str
    headers: Mapping[str, str | None] = {}
    body: str = ""
    is_signed: bool = True
    unsigned_headers: Mapping[str, str] = {}
    form: Mapping[str, str] | None = None
    conditions: tuple[object, ...] = ()


class Seen(NamedTuple):
    status: int
    content: object  # the code of an error, the significant elements of a document, or the body
    headers: Mapping[str, str]


class RawSession:
    """The requests to one bucket of a server."""

    def __init__(self, server, bucket: str) -> None:
        self._server, self._names = server, {"BUCKET": bucket}

    def send(self, sent: Sent | str) -> Seen:
        sent = Sent(sent) if isinstance(sent, str) else sent
        method, _, rest = sent.line.partition(" ")
        target = self._fill(rest if "/BUCKET" in rest else f"/BUCKET{rest}")
        host = self._server.endpoint.removeprefix("http://")
        date = f"{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
        body, headers = self._fill(sent.body).encode(), {"host": host}
        if sent.form is not None:
            body, headers["content-type"] = (
                self._form(sent, date),
                "multipart/form-data; boundary=B",
            )
        elif body:
            headers["content-md5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
        if body or method in {"PUT", "POST"}:
            headers["content-length"] = str(len(body))
        given = (headers | sent.headers).items()
        items = [(n.encode(), self._fill(v).encode()) for n, v in given if v is not None]
        if sent.is_signed and sent.form is None:
            path, _, query = target.encode().partition(b"?")
            items += sign_request(
                RequestHead(method=method, path=path, query=query, headers=Headers(items), remote=""),
                access_key=self._server.access_key, secret=self._server.secret_key, region="us-east-1",
                amz_date=date, payload=UNSIGNED_PAYLOAD,
            )  # fmt: skip
        with closing(http.client.HTTPConnection(host, timeout=60)) as connection:
            connection.putrequest(method, target, skip_host=True, skip_accept_encoding=True)
            for name, value in (*items, *sent.unsigned_headers.items()):
                connection.putheader(name, value)
            connection.endheaders(body)
            return self._reduce(connection.getresponse())

    def _fill(self, text: str) -> str:
        for name, value in self._names.items():
            text = text.replace(name, value)
        return text

    def _form(self, sent: Sent, date: str) -> bytes:
        fields = {
            "x-amz-algorithm": "AWS4-HMAC-SHA256", "x-amz-date": date,
            "x-amz-credential": f"{self._server.access_key}/{date[:8]}/us-east-1/s3/aws4_request", **sent.form,
        }  # fmt: skip
        expiration = fields.pop("expiration", "2099-01-01T00:00:00Z")
        conditions = [{"bucket": "BUCKET"}, *({n: v} for n, v in fields.items()), *sent.conditions]
        policy = self._fill(json.dumps({"expiration": expiration, "conditions": conditions}))
        encoded = base64.b64encode(policy.encode())
        key = signing_key(self._server.secret_key, date[:8], "us-east-1")
        signature = hmac.digest(key, encoded, "sha256").hex()
        fields |= {"policy": encoded.decode(), "x-amz-signature": signature, "file": "content"}
        part = '--B\r\nContent-Disposition: form-data; name="{}"\r\n\r\n{}\r\n'
        return ("".join(part.format(*field) for field in fields.items()) + "--B--\r\n").encode()

    def _reduce(self, answer: http.client.HTTPResponse) -> Seen:
        content = text = answer.read().decode()
        if answer.status >= 300:
            code, message = ("".join(re.findall(f"<{n}>(.*?)<", text)) for n in ("Code", "Message"))
            return Seen(answer.status, (code, message) if code in _KNOWN_BY_TEXT else code, {})
        if text.startswith("<"):
            texts = [(e.tag.rpartition("}")[2], e.text) for e in ET.fromstring(text).iter()]
            content = sorted(f"{n}={t}" for n, t in texts if t and _SHOWN_ELEMENTS.fullmatch(n))
            if upload := dict(texts).get("UploadId"):
                self._names["UPLOAD"] = upload
        headers = {name.lower(): value for name, value in answer.getheaders()}
        shown = {name: value for name, value in headers.items() if _SHOWN_HEADERS.fullmatch(name)}
        return Seen(answer.status, content, shown)
