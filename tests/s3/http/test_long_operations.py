"""Copies and completions keep their connections alive, and the Date header has the time of the response."""

import xml.etree.ElementTree as ET

import attrs
import pytest

from s3.protocol.messages import http_date
from tests.support.s3.client import Client, Raw, etag
from tests.support.s3.service import NOW, gateway, request

PARTS = (
    "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>"
    f"<ETag>{etag(b'x')}</ETag></Part></CompleteMultipartUpload>"
)
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
# The checksum is in the body, too.
LATE_HEADERS = {b"x-amz-version-id", b"x-amz-checksum-crc64nvme", b"x-amz-checksum-type", b"Vary"}


@attrs.define
class WaitingBody(Raw):
    start: object = None

    def allow_early_start(self, start):
        self.start = start


async def send(client, method, target, body="", source=b"bkt/source"):
    more = [(b"x-amz-copy-source", source)] if method == "PUT" else []
    head, raw = (
        request(method, target, more=more, payload="UNSIGNED-PAYLOAD"),
        WaitingBody(body.encode()),
    )
    return await gateway(client.objects, []).handle(head, raw), raw.start


@pytest.mark.parametrize(("is_versioned", "delays"), [(False, [2, 2, 2]), (True, [20, 2, 20])])
async def test_copies_and_completions_may_start_their_response_early(is_versioned, delays):
    client = Client()
    await client("PUT", "/bkt")
    if is_versioned:
        await client("PUT", "/bkt", "versioning", body=VERSIONING)
    await client.put("/bkt/source", b"x")
    upload = f"/bkt/k?uploadId={(await client('POST', '/bkt/k', 'uploads')).text('UploadId')}"
    calls = [("PUT", "/bkt/copy"), ("PUT", f"{upload}&partNumber=1"), ("POST", upload, PARTS)]
    for call, delay in zip(calls, delays, strict=True):
        response, start = await send(client, *call)
        assert (response.status, start.after_seconds) == (200, delay)
        assert set(start.headers()) <= set(response.headers)
        assert {name for name, _ in set(response.headers) - set(start.headers())} <= LATE_HEADERS
        assert ET.fromstring(
            start.prefix + b"  " + response.body.removeprefix(start.prefix)
        ).tag.endswith("Result")
    response, start = await send(client, "PUT", "/bkt/copy", source=b"bkt/missing")
    assert (response.status, start) == (404, None)


async def test_the_date_is_that_of_the_response():
    front, clock = gateway(Client().objects, []), [NOW]

    class SlowBody(Raw):
        async def readinto(self, buffer):
            clock[0] = NOW + 8
            return await super().readinto(buffer)

    front._context = attrs.evolve(front._context, now=lambda: clock[0])
    head = request("PUT", "/bkt", more=[(b"content-length", b"1")], payload="UNSIGNED-PAYLOAD")
    assert (b"Date", http_date(int(NOW) + 8)) in (await front.handle(head, SlowBody(b"x"))).headers
