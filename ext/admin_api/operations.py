"""Serves the table of admin operations at /api/v1, to callers who are allowed them."""

from collections.abc import Mapping
from functools import partial
from hashlib import sha256
from typing import Any

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from cluster.admin.api.base import API_PREFIX, AdminError, AdminRequest
from cluster.admin.encoding import decode_http_request
from ext.admin_api.application import json_response, read_limited_body
from ext.admin_api.audit import audit_of
from ext.site import AdminSite, WebCaller
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD


def operation_routes(site: AdminSite) -> list[Route]:
    """Returns one route for each path of the table, so that a 405 lists all methods of its path."""
    by_path: dict[str, dict[str, type[AdminRequest[Any]]]] = {}
    for operation in site.service.operations:
        method, path = operation.request.route.split()
        by_path.setdefault(path, {})[method] = operation.request
    return [
        Route(API_PREFIX + path, partial(_execute, site, kinds), methods=list(kinds))
        for path, kinds in by_path.items()
    ]


async def _execute(
    site: AdminSite, kinds: Mapping[str, type[AdminRequest[Any]]], request: Request
) -> Response:
    kind = kinds["GET" if request.method == "HEAD" else request.method]
    audit = audit_of(request)
    audit.action = kind.action()
    audit.is_change = kind.is_change()
    caller = await _authorize(site, kind, request)
    body = await read_limited_body(request)
    if kind.has_body():  # the client may have held its body back until after a revocation
        caller = await _authorize(site, kind, request)
    _verify_payload(caller, body)
    decoded = decode_http_request(kind, caller.head.parameters, body)
    audit.is_published = True
    return json_response(await site.service.execute(decoded, caller.admin, caller.credential))


async def _authorize(site: AdminSite, kind: type[AdminRequest[Any]], request: Request) -> WebCaller:
    caller = await site.authenticate(request, without_quorum=kind.works_without_quorum)
    if refusal := caller.refusal_of(kind):
        raise AdminError(403, refusal)
    return caller


def _verify_payload(caller: WebCaller, body: bytes) -> None:
    if caller.signed_payload not in {None, UNSIGNED_PAYLOAD, sha256(body).hexdigest()}:
        raise AdminError(400, "x-amz-content-sha256 is not the SHA-256 of the body")
