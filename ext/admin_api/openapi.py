"""Generates the OpenAPI 3.1 description of the admin API from the types of its requests and responses."""

import functools
import inspect
from collections.abc import Sequence
from typing import Any

import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from cluster.admin.api.base import API_PREFIX, AdminRequest
from cluster.admin.api.callers import CONSOLE_HEADER
from cluster.admin.encoding import encode_admin_response
from cluster.base.version import __version__

_Json = dict[str, Any]

_ERRORS = {
    "400": "The request is invalid, or cannot be carried out. The message says what to do.",
    "401": "The credential is missing, wrong or expired.",
    "403": "The caller is not allowed this operation.",
    "404": "Something that the request names does not exist.",
    "409": "The request conflicts with something that exists.",
    "413": "The body is too large.",
    "429": "Too many attempts with a password or a secret have failed.",
    "503": "A quorum is lost, or a node that the operation needs is down.",
    "507": "The drives are out of space.",
}
_SECURITY_SCHEMES = {
    "token": {
        "type": "http",
        "scheme": "bearer",
        "description": "A token from `storectl token create`.",
    },
    "accessKey": {
        "type": "apiKey",
        "in": "header",
        "name": "Authorization",
        "description": "AWS Signature Version 4 for the service s3 and any region.",
        "x-amazon-apigateway-authtype": "awsSigv4",
    },
}
_CONSOLE_PARAMETER = {
    "name": CONSOLE_HEADER,
    "in": "header",
    "required": True,
    "description": "Protects against cross-site request forgery. Every change by a session needs it.",
    "schema": {"type": "string", "enum": ["1"]},
}


class ErrorBody(msgspec.Struct, frozen=True):
    """Why a request was refused, or has failed."""

    error: str


def openapi_route(kinds: Sequence[type[AdminRequest[Any]]]) -> Route:
    """Returns the route of the description, which is public. It is generated at the first request."""
    document = functools.cache(lambda: encode_admin_response(describe_api(kinds)))

    async def answer(_: Request) -> Response:
        return Response(document(), media_type="application/json")

    return Route(f"{API_PREFIX}/openapi.json", answer)


def describe_api(kinds: Sequence[type[AdminRequest[Any]]]) -> _Json:
    """Returns the OpenAPI document for those of the operations that the admin listener accepts."""
    kinds = [kind for kind in kinds if kind.audience != "local"]
    (error, *schemas), components = msgspec.json.schema_components(
        [ErrorBody, *kinds, *(kind.response_type() for kind in kinds)],
        ref_template="#/components/schemas/{name}",
    )
    paths: dict[str, _Json] = {}
    requests = schemas[: len(kinds)]
    responses = schemas[len(kinds) :]
    for kind, request, response in zip(kinds, requests, responses, strict=True):
        method, path = kind.route.split()
        operation = _describe_operation(kind, response)
        if method == "POST":
            is_required = any(field.required for field in msgspec.structs.fields(kind))
            operation["requestBody"] = {"required": is_required, **_content(request)}
        else:
            component_name = request["$ref"].split("/")[-1]
            operation["parameters"] = _parameters(components.pop(component_name))
        if kind.audience == "public":
            operation |= {"security": [], "parameters": [_CONSOLE_PARAMETER]}
        paths.setdefault(API_PREFIX + path, {})[method.lower()] = operation
    errors = {status: {"description": text, **_content(error)} for status, text in _ERRORS.items()}
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "storectl admin API",
            "version": __version__,
            "description": "Any node answers for the whole cluster. Fields that end in `_ms` are milliseconds.",
        },
        "paths": paths,
        "security": [{name: []} for name in _SECURITY_SCHEMES],
        "components": {
            "schemas": components,
            "responses": errors,
            "securitySchemes": _SECURITY_SCHEMES,
        },
    }


def _describe_operation(kind: type[AdminRequest[Any]], response: _Json) -> _Json:
    description = inspect.getdoc(kind) or ""
    errors = {status: {"$ref": f"#/components/responses/{status}"} for status in _ERRORS}
    return {
        "operationId": kind.__name__,
        "summary": description.partition("\n\n")[0].replace("\n", " "),
        "description": description,
        "tags": [kind.__module__.rpartition(".")[2]],
        "x-iam-action": kind.action(),
        "x-audience": kind.audience,
        "responses": {
            "200": {"description": "The result.", **_content(response)},
            "431": {"description": "The query and the headers are too large."},
            **errors,
        },
    }


def _parameters(request: _Json) -> list[_Json]:
    """Describes the fields of a request as query parameters, in which null is expressed by omission."""
    parameters = []
    for name, field in request["properties"].items():
        schema = field
        choices = [choice for choice in field.get("anyOf", ()) if choice != {"type": "null"}]
        if choices:
            schema = choices[0] if len(choices) == 1 else {"anyOf": choices}
        is_required = name in request["required"]
        parameters.append({"name": name, "in": "query", "required": is_required, "schema": schema})
    return parameters


def _content(schema: _Json) -> _Json:
    return {"content": {"application/json": {"schema": schema}}}
