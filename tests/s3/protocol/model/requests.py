"""Builds the sample requests of each supported operation of botocore's model."""

from collections.abc import Iterator

import trio

from tests.support.s3 import model_samples as samples
from tests.support.s3.compatibility import answer_of
from tests.support.s3.model_samples import CONFIGURATIONS, DOCUMENTS
from tests.support.s3.model_store import MODEL

SUPPORTED = [
    n for n in MODEL.operation_names if not answer_of(MODEL.operation_model(n)).startswith("no:")
]
STORE, UPLOADS, MORE_GROUPS = trio.run(samples.prepare)
REQUIRED = {
    "Bucket": "bkt", "Key": "k", "CopySource": "bkt/parts", "PartNumber": 1, "Id": "id",
    "ObjectAttributes": ["ObjectParts"],
}  # fmt: skip


def shape_of(operation):
    return MODEL.operation_model(operation).input_shape


def payload_of(operation) -> str | None:
    return shape_of(operation).serialization.get("payload")


def request_of(operation, more=None) -> dict:
    """Returns the simplest request of an operation, with more members."""
    shape, more = shape_of(operation), more or {}
    known = REQUIRED | {"UploadId": UPLOADS.get(more.get("Key", "k"))}
    request = {name: known[name] for name in shape.required_members if name in known}
    if operation == "CreateBucket":
        request["Bucket"] = "new"
    has_grants = any(name.startswith(("ACL", "Grant")) for name in more)
    if payload_of(operation) and not (operation.endswith("Acl") and has_grants):
        request[payload_of(operation)] = documents_of(operation)[0]
    return request | more


def documents_of(operation) -> list:
    return [*CONFIGURATIONS.get(operation, ()), *DOCUMENTS.get(operation, ())]


def sample_requests(operation) -> Iterator[tuple[dict, dict]]:
    """Yields requests, each with those of its members that it is a sample of."""
    members = shape_of(operation).members
    yield request_of(operation), request_of(operation)
    for document in documents_of(operation)[1:]:
        yield (
            request_of(operation, {payload_of(operation): document}),
            {payload_of(operation): document},
        )
    for group in (*samples.GROUPS, *MORE_GROUPS):
        more = {
            name: value
            for name, value in group.items()
            if name in members
            and isinstance(value, dict) == (members[name].type_name in {"structure", "map"})
        }
        if more.keys() - {"Key"}:
            yield request_of(operation, more), more


def is_listed(path, endings) -> bool:
    text = "." + ".".join(path)
    return any(text.endswith(ending if "." in ending else f".{ending}") for ending in endings)


async def send(operation, headers=(), query=()):
    def edit(request):
        request["headers"].update(headers)
        request["query_string"].update(query)

    return await STORE.copy().call(operation, request_of(operation), edit=edit)
