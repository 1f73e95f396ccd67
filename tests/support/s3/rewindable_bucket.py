"""A versioned bucket behind the whole S3 service, which a test can write to, read and rewind."""

import random
import re
import time
import xml.etree.ElementTree as ET
from urllib.parse import unquote

import trio

from cluster.admin.api.rewind import DeletedVersions, RewoundKey
from cluster.objects.model import Rewind
from ext.rewind.deleted_versions import merge_pages
from ext.rewind.opening import Targets
from ext.rewind.pages import Rewinder
from s3.delegation import DelegatedS3, S3Call, local_caller
from s3.protocol.messages import Headers
from s3.request import Context
from s3.service import S3Service, S3ServiceSettings
from tests.support.s3.client import Raw, _read, md5_header
from tests.support.s3.fake_objects import START_MS, FakeObjects
from tests.support.s3.keys import NamedKeys
from tests.support.s3.service import FixedHealth, OneKey
from tests.support.s3.versioning import configuration

ROOT = local_caller("uid=0")
_OF_ONE_VERSION = {"x-amz-request-id", "x-amz-id-2", "date", "last-modified", "x-amz-version-id"}


class RewindableBucket:
    """The bucket `bkt`. In the store in memory, each write takes a second."""

    def __init__(self, objects=None):
        self.objects = objects or FakeObjects()
        self.is_fake = objects is None
        self.keys = NamedKeys()
        self.deleted = {}  # see DeletedVersions
        context = Context(
            objects=self.objects, region="", now=lambda: self.now_ms() / 1000,
            offload=trio.to_thread.run_sync, key_encryption_keys=self.keys,
        )  # fmt: skip
        service = S3Service(
            context, settings=S3ServiceSettings(), credentials=OneKey(None), health=FixedHealth(),
            rng=random.Random(1), emit=lambda _: None,
        )  # fmt: skip
        self.s3 = DelegatedS3(service, context)

    def now_ms(self):
        if self.is_fake:
            return START_MS + 1000 * self.objects.ticks + 500
        return time.time_ns() // 1_000_000

    async def mark(self):
        """Returns a time that lies between the earlier and the later writes."""
        await trio.sleep(0 if self.is_fake else 0.005)
        time_ms = self.now_ms()
        await trio.sleep(0 if self.is_fake else 0.005)
        return time_ms

    def pass_days(self, days):
        self.objects.ticks += days * 86_400

    async def ask(self, method, key=None, body=b"", headers=None, **query):
        headers = {"content-length": str(len(body)), **(headers or {})}
        items = Headers((name.lower().encode(), value.encode()) for name, value in headers.items())
        call = S3Call(method, "bkt", key, query=tuple(query.items()), headers=items)
        response = await self.s3.run(call, ROOT, Raw(body))
        answer = await _read(response)
        response.end(received=0, sent=0, is_complete=True)
        assert answer.status < 300, answer.body
        return answer

    async def create(self, *, is_versioned=True, **headers):
        await self.ask("PUT", headers={k.replace("_", "-"): v for k, v in headers.items()})
        if is_versioned:
            await self.set_versioning("Enabled")
        return self

    async def set_versioning(self, status):
        await self.ask("PUT", body=configuration(status), versioning="")

    async def configure(self, name, body, key=None, **query):
        await self.ask("PUT", key, body, md5_header(body), **{name: ""}, **query)

    async def upload(self, key, parts, headers):
        created = await self.ask("POST", key, headers=headers, uploads="")
        upload = re.search("<UploadId>(.*)</UploadId>", created.body.decode())[1]
        listed = ""
        for number, data in parts.items():
            part = await self.ask("PUT", key, data, partNumber=str(number), uploadId=upload)
            listed += (
                f"<Part><PartNumber>{number}</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
            )
        body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
        await self.ask("POST", key, body, uploadId=upload)

    async def read_state(self):
        """Returns all that a client can read of each current object."""
        listing = await self.ask("GET", **{"encoding-type": "url"})
        state = {}
        for key in map(unquote, listing.texts("Contents/Key")):
            answer = await self.ask("GET", key, headers={"x-amz-checksum-mode": "ENABLED"})
            headers = {k: v for k, v in answer.headers.items() if k not in _OF_ONE_VERSION}
            tags = (await self.ask("GET", key, tagging="")).body
            acl = (await self.ask("GET", key, acl="")).body
            state[key] = answer.body, headers, tags, acl
        return state

    async def read_bodies(self):
        return {key: stored[0] for key, stored in (await self.read_state()).items()}

    async def list_version_ids(self):
        listing = await self.ask("GET", versions="", **{"encoding-type": "url"})
        assert listing.text("IsTruncated") == "false"
        return {ET.tostring(node) for node in listing.xml.iter("VersionId")}

    async def open(self, to_ms, prefix="", caller=ROOT):
        query = (("versions", ""), ("prefix", prefix))
        request = await self.s3.admit(S3Call("GET", "bkt", query=query), caller)
        bucket = await request.access.bucket("bkt")
        targets = Targets(self.s3.context, bucket, lambda hybrid: hybrid, self.find_deleted)
        target = await targets.open(Rewind(planned=0, prefix=prefix, to_ms=to_ms))
        return Rewinder(self.s3.context, request, bucket, target)

    async def read(self):
        return await self.objects.get_bucket("bkt")

    async def find_deleted(self, request):
        orders = {key: order for key, order in self.deleted.items() if key > request.after}
        return merge_pages([DeletedVersions(orders)])

    async def rewind(self, to_ms, prefix="", *, caller=ROOT, planned=None, is_dry=False):
        """Returns the keys of all pages."""
        planned = planned or await self.mark()
        keys: list[RewoundKey] = []
        after = ""
        while after is not None:
            rewinder = await self.open(to_ms, prefix, caller)
            page = await (
                rewinder.plan(after) if is_dry else rewinder.run(after, planned, self.read)
            )
            keys += page.keys
            after = page.after
        return keys
