"""Sends requests, as botocore's model serializes them, through the gateway to a store in memory."""

import base64
import hashlib
import random
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import attrs
import botocore.session
import trio
from botocore.awsrequest import HeadersDict
from botocore.parsers import create_parser
from botocore.serialize import create_serializer
from botocore.utils import percent_encode_sequence

from s3.policies.language import EVERYTHING
from s3.protocol.messages import Headers, RequestHead
from s3.request import Context, Credential, Identity
from s3.service import S3Service, S3ServiceSettings
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD, sign_request
from tests.support.s3.client import Raw
from tests.support.s3.compatibility import EXTENSION_OPERATIONS
from tests.support.s3.fake_objects import START_MS, FakeObjects
from tests.support.s3.keys import NamedKeys
from tests.support.s3.service import ACCESS, SECRET, FixedHealth, OneKey

MODEL = botocore.session.get_session().get_service_model("s3")
NOW = START_MS // 1000 + 500
_DATE = f"{datetime.fromtimestamp(NOW, UTC):%Y%m%dT%H%M%SZ}"
_SERIALIZER = create_serializer("rest-xml", include_validation=False)
_PARSER = create_parser("rest-xml")


@attrs.frozen
class Outcome:
    """Everything that a request has caused."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    objects: FakeObjects
    parsed: Mapping[str, Any] = attrs.field(eq=False)

    @property
    def code(self) -> str:
        return self.parsed.get("Error", {}).get("Code", "")


@attrs.define
class Store:
    """A store whose every answer depends only on the requests so far."""

    objects: FakeObjects = attrs.field(factory=FakeObjects)

    def copy(self) -> Store:
        mutable = {
            name: dict(getattr(self.objects, name))
            for name in ("buckets", "rows", "parts", "bodies")
        }
        return Store(attrs.evolve(self.objects, **mutable))

    async def must(self, operation: str, **parameters: Any) -> Mapping[str, Any]:
        outcome = await self.call(operation, parameters)
        assert outcome.status < 300, (operation, outcome.body)
        return outcome.parsed

    async def call(
        self, operation: str, parameters: Mapping[str, Any], *, edit=lambda request: None
    ) -> Outcome:
        """Sends a request. `edit` may change botocore's dictionary of it first."""
        model = MODEL.operation_model(operation)
        request = _SERIALIZER.serialize_to_request(parameters, model)
        edit(request)
        head = _signed_head(request)
        response = await self._gateway().handle(head, Raw(request["body"]))
        assert response.status != 500, operation
        headers = {name.decode().lower(): value.decode() for name, value in response.headers}
        body = response.body
        parsed = _PARSER.parse(
            {"status_code": response.status, "headers": HeadersDict(headers), "body": body},
            model.output_shape,
        )
        return Outcome(response.status, headers, body, self.copy().objects, parsed)

    def _gateway(self) -> S3Service:
        keys = NamedKeys()
        keys.keys = {name.encode(): name.encode().ljust(32) for name in keys.names}
        context = Context(
            objects=self.objects,
            region="",
            now=lambda: NOW,
            offload=trio.to_thread.run_sync,
            key_encryption_keys=keys,
            find_registered=_find_registered,
        )
        credential = Credential(
            identity=Identity(access_key=ACCESS, owner="root", grants=EVERYTHING), secret=SECRET
        )
        return S3Service(
            context, settings=S3ServiceSettings(), credentials=OneKey(credential), health=FixedHealth(),
            rng=random.Random(1), emit=lambda _event: None, operations=EXTENSION_OPERATIONS,
        )  # fmt: skip


def _signed_head(request) -> RequestHead:
    path, _, query = request["url_path"].partition("?")
    query = "&".join(filter(None, [query, percent_encode_sequence(request["query_string"])]))
    headers = {name.lower(): str(value) for name, value in request["headers"].items()}
    md5 = base64.b64encode(hashlib.md5(request["body"]).digest()).decode()
    if query.startswith("delete"):
        headers["content-md5"] = md5
    headers |= {"host": "s3", "content-length": str(len(request["body"]))}
    items = [(name.encode(), value.encode()) for name, value in headers.items()]

    def head() -> RequestHead:
        return RequestHead(
            method=request["method"], path=path.encode(), query=query.encode(), headers=Headers(items),
            remote="test", scheme="https",
        )  # fmt: skip

    items += sign_request(
        head(),
        access_key=ACCESS,
        secret=SECRET,
        region="us-east-1",
        amz_date=_DATE,
        payload=UNSIGNED_PAYLOAD,
    )
    return head()


async def _find_registered(kind, settings):
    if kind == "tier":
        return {"GLACIER": settings()}
    if kind == "remote":
        return {"west": settings(url="https://west", access_key="key")}
    return {"hook": settings(kind="webhook", url="http://hook")} if kind == "target" else {}
