"""Publishes AdminCall for the requests to the admin listener that no admin operation has published.

These are the refused ones, and those to other routes that need a credential, such as /metrics or an extension's.
Public files are left out, and so are S3 requests, which have their own event.
"""

from functools import partial

import attrs
import trio
from starlette.requests import Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from cluster.admin.api.base import API_PREFIX, AdminCaller
from cluster.admin.service import AdminCall
from cluster.base.supervision import Emit
from s3.answered import NO_RESPONSE

_AUDIT = "storectl.audit"  # the key of the CallAudit in the ASGI scope
_REFUSALS = frozenset({401, 403, 429})


@attrs.define
class CallAudit:
    """What is known about a request so far. Its route fills it in."""

    is_change: bool
    action: str = ""  # if empty, the method and the route stand for it
    caller: AdminCaller | None = None
    is_published: bool = False  # by the operation itself


def audit_of(request: Request) -> CallAudit:
    """Returns the audit of a request to the admin listener."""
    audit: CallAudit = request.scope[_AUDIT]
    return audit


def publishing_calls(app: ASGIApp, emit: Emit) -> ASGIApp:
    """Wraps the application of the admin listener."""
    return partial(_answer, app, emit)


async def _answer(app: ASGIApp, emit: Emit, scope: Scope, receive: Receive, send: Send) -> None:
    audit = CallAudit(is_change=scope["method"] not in {"GET", "HEAD"})
    scope[_AUDIT] = audit
    status = NO_RESPONSE
    began = trio.current_time()

    async def send_and_note(message: Message) -> None:
        nonlocal status
        status = message.get("status", status)
        await send(message)

    try:
        await app(scope, receive, send_and_note)
    finally:
        is_s3 = audit.caller is not None and scope["path"] == f"{API_PREFIX}/s3"
        has_own_event = audit.is_published or is_s3
        needed_credential = audit.caller or audit.action or status in _REFUSALS
        if needed_credential and not has_own_event:
            remote, _ = scope.get("client") or ("", 0)
            # The client's spelling of the path could disguise the call, and would multiply the labels of a metric.
            route = getattr(scope.get("route"), "path", "")
            emit(
                AdminCall(
                    action=audit.action or f"{scope['method']} {route}",
                    is_change=audit.is_change,
                    caller=audit.caller or AdminCaller("anonymous", "", remote=remote),
                    status=status,
                    seconds=trio.current_time() - began,
                )
            )
