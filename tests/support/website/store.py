"""An S3 service with websites and access logs, on a store in memory."""

import json
import random
from collections.abc import Callable

import trio

from cluster.base.errors import UnavailableError
from ext.access_log.configuration import LOGGING_OPERATIONS
from ext.website.configuration import WEBSITE_OPERATIONS
from ext.website.extension import website_claim
from ext.website.hosts import WebsiteHosts
from s3.delegation import DelegatedS3
from s3.policies.language import EVERYTHING
from s3.protocol.messages import Headers, RequestHead
from s3.request import Context, Identity
from s3.service import Failure, S3Service, S3ServiceSettings
from tests.support.s3.client import Answer, Raw, _read
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import FixedHealth, OneKey

ROOT = Identity(access_key="AK", owner="root", grants=EVERYTHING)
SALES = Identity(access_key="AS", owner="sales", grants=EVERYTHING)
NOW = 1_798_280_102  # 2026-12-26 10:15:02


def policy(*statements: dict) -> bytes:
    return json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()


def statement(action: str, path: str, principal: object = "*", **more: object) -> dict:
    named = {"Principal": principal} if principal else {}
    return {
        "Effect": "Allow",
        "Action": action,
        "Resource": f"arn:aws:s3:::{path}",
        **named,
        **more,
    }


class Outages(FakeObjects):
    """A store in which the buckets in `down` have no quorum, and those in `uncached` never stay in the cache."""

    down: frozenset[str] = frozenset()
    uncached: frozenset[str] = frozenset()

    def known_bucket(self, name):
        return None if name in self.uncached else super().known_bucket(name)

    async def get_bucket(self, name):
        if name in self.down:
            raise UnavailableError("no quorum")
        return await super().get_bucket(name)


class WebStore:
    """The service. `consume` gets each of its events."""

    def __init__(self) -> None:
        async def find_id(account, _user):
            return account

        self.objects = Outages()
        self.events = []
        self.consume: Callable[[object], None] = lambda _: None
        self.context = Context(
            objects=self.objects,
            region="",
            now=lambda: NOW,
            offload=trio.to_thread.run_sync,
            find_id=find_id,
        )
        self._service = S3Service(
            self.context,
            settings=S3ServiceSettings(),
            credentials=OneKey(None),
            health=FixedHealth(),
            rng=random.Random(1),
            emit=self.emit,
            operations=[*WEBSITE_OPERATIONS, *LOGGING_OPERATIONS],
            hosts=[website_claim(WebsiteHosts(domains=("web",)), self.context)],
        )
        self.delegated = DelegatedS3(self._service, self.context)

    def emit(self, event: object) -> None:
        if isinstance(event, Failure):
            raise event.error
        self.events.append(event)
        self.consume(event)

    async def send(
        self,
        method: str,
        target: str,
        body: bytes = b"",
        *,
        caller: Identity | None = ROOT,
        **headers: str,
    ) -> Answer:
        """Sends a request. Without a `caller`, it is authenticated as on the S3 port."""

        async def identify():
            return caller

        headers = {"host": "s3", "content_length": str(len(body))} | headers
        path, _, query = target.encode().partition(b"?")
        items = [
            (name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()
        ]
        head = RequestHead(
            method=method, path=path, query=query, headers=Headers(items), remote="192.0.2.7"
        )
        response = await self._service.handle(head, Raw(body), identify if caller else None)
        answer = await _read(response)
        response.end(received=len(body), sent=len(answer.body), is_complete=True)
        return answer

    async def put(self, target: str, body: bytes = b"", **options) -> None:
        answer = await self.send("PUT", target, body, **options)
        assert answer.status < 300, answer.body

    async def visit(self, target: str, method: str = "GET", **headers: str) -> Answer:
        """Sends a request to the website of the bucket "site"."""
        return await self.send(method, target, caller=None, **{"host": "site.web:81"} | headers)
